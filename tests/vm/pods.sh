# Checks of pods for the arm64 guest; on amd64 the black-box tests cover these. Sourced by guest.sh while `web` runs.
# shellcheck shell=bash disable=SC2016

prints() { diff <(echo "$1") <("${@:2}"); }
in_app() { kubectl exec app -- sh -ec "$1"; }
# Validation would make the emulated kubectl parse the OpenAPI documents.
create() { kubectl create --validate=false -f -; }

has_memory_limit() {
  local page
  page=$(getconf PAGESIZE)
  prints $(($1 / page * page)) in_app 'cat /sys/fs/cgroup/memory.max'
}

# No memory limit is a multiple of a page size, so the kernel rounds each one.
start_pods() {
  create <<'YAML' || return
apiVersion: v1
kind: ConfigMap
metadata: {name: app}
data: {a: config}
---
apiVersion: v1
kind: Secret
metadata: {name: app}
stringData: {a: secret}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: app}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: app}
spec:
  securityContext: {runAsUser: 1000, fsGroup: 1000, seccompProfile: {type: RuntimeDefault}}
  containers:
  - name: app
    image: busybox:1
    command: [sh, -c, "echo started; exec sleep 1d"]
    resources: {limits: {memory: 50M, cpu: 500m}}
    volumeMounts:
    - {name: files, mountPath: /files}
    - {name: memory, mountPath: /memory}
    - {name: data, mountPath: /data}
  volumes:
  - name: files
    projected: {sources: [configMap: {name: app}, secret: {name: app, items: [{key: a, path: b}]}]}
  - {name: memory, emptyDir: {medium: Memory, sizeLimit: 1M}}
  - {name: data, persistentVolumeClaim: {claimName: app}}
---
apiVersion: v1
kind: Pod
metadata: {name: oom}
spec:
  restartPolicy: Never
  containers:
  - name: oom
    image: busybox:1
    command: [dd, if=/dev/zero, of=/dev/null, bs=64M, count=1]
    resources: {limits: {memory: 20M}}
---
apiVersion: v1
kind: Pod
metadata: {name: users}
spec:
  hostUsers: false
  restartPolicy: Never
  containers:
  - {name: users, image: "busybox:1", command: [grep, -q, " 65536$", /proc/self/uid_map]}
YAML
  kubectl wait --for=condition=Ready --timeout=300s pod/app || { kubectl describe pod app && false; }
}

resize_app() {
  kubectl patch pod app --subresource resize \
    --patch '{"spec":{"containers":[{"name":"app","resources":{"limits":{"memory":"70M"},"requests":{"memory":"70M"}}}]}}' &&
    eventually pod_field_is app '.status.containerStatuses[0].resources.limits.memory' 70M && has_memory_limit 70000000
}

# Without the filter, an unprivileged process may create a user namespace.
seccomp_filters() { in_app 'grep "^Seccomp:.2" /proc/1/status; unshare -U true 2>&1 | grep "not permitted"'; }

app_reaches_web() { in_app 'timeout 5 wget -qO- http://web' | grep -x hello; }
app_is_blocked() { in_app '! timeout 5 wget -qO- http://web'; }

policy_blocks_app() {
  app_reaches_web && create <<'YAML' &&
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: deny}
spec: {podSelector: {}}
YAML
    eventually app_is_blocked && kubectl delete networkpolicy deny && eventually app_reaches_web
}

# The proxy runs under a seccomp filter that lists each system call.
ingress_responds() {
  kubectl create ingress web --class kactor --rule 'web.test/*=web:80' &&
    eventually prints hello curl -sSk --max-time 5 --resolve web.test:443:192.0.2.10 https://web.test
}

check "pages have $(cat page-size) bytes" prints "$(cat page-size)" getconf PAGESIZE
check "the node has the label of its architecture" prints node/vm kubectl get nodes -l kubernetes.io/arch=arm64 -o name
check "a pod with volumes, limits and a seccomp profile starts" start_pods
check "its log can be read" prints started kubectl logs app
check "it reads a ConfigMap and a Secret" prints configsecret in_app 'cat /files/a /files/b; echo'
check "it writes to a PVC and to a memory-backed volume" in_app 'echo a >/data/a; echo a >/memory/a'
check "seccomp filters its system calls" seccomp_filters
check "its cgroup has the memory limit" has_memory_limit 50000000
check "it is resized in place" resize_app
check "a container that exceeds its limit is OOMKilled" \
  eventually pod_field_is oom '.status.containerStatuses[0].state.terminated.reason' OOMKilled
check "a pod runs in a user namespace" eventually pod_field_is users .status.phase Succeeded
check "a NetworkPolicy blocks traffic" policy_blocks_app
check "an Ingress serves HTTPS" ingress_responds
check "pods and their volumes are deleted" kubectl delete --timeout=300s --grace-period=1 pod/{app,oom,users} pvc/app
