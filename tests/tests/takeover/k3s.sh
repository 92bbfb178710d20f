#!/usr/bin/env bash
# Stands in for k3s' service: runs the real etcd, containerd and kubelet with k3s' paths. To save processor time, only
# the server at API_IP runs Kubernetes' control plane. Environment: API_IP, ETCD_MEMBERS, K3S_DIR, PAUSE_IMAGE
# and WITH_PROXY.
set -euo pipefail
cd "$MACHINE_DIR"
k3s=$K3S_DIR socket=/run/k3s/containerd/containerd.sock
PATH=$k3s/data/0a1b/bin:$PATH

start_control_plane() {
  kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$NODE_IP" \
    --service-cluster-ip-range 10.43.0.0/16 --authorization-mode Node,RBAC --anonymous-auth=false \
    --client-ca-file keys/client-ca.crt --tls-cert-file keys/serving-kube-apiserver.crt \
    --tls-private-key-file keys/leaf.key --service-account-key-file keys/service.key \
    --service-account-signing-key-file keys/service.key \
    --service-account-issuer https://kubernetes.default.svc.cluster.local 2>kube-apiserver.log &
  until kubectl --kubeconfig keys/admin.yaml get --raw /readyz >/dev/null 2>&1; do sleep 1; done
  local flags=(--kubeconfig keys/admin.yaml --leader-elect=false --secure-port 0)
  kube-controller-manager "${flags[@]}" --allocate-node-cidrs --cluster-cidr 10.42.0.0/16 \
    --root-ca-file keys/server-ca.crt --node-monitor-grace-period 1h 2>kube-controller-manager.log &
  kube-scheduler "${flags[@]}" 2>kube-scheduler.log &
}

if [ "$ROLE" = server ]; then
  etcd --name "$NODE_NAME" --data-dir "$k3s/server/db/etcd" --initial-cluster "$ETCD_MEMBERS" \
    --listen-peer-urls "http://$NODE_IP:2380" --initial-advertise-peer-urls "http://$NODE_IP:2380" \
    --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --heartbeat-interval 500 --election-timeout 5000 2>etcd.log &
fi
if [ "$NODE_IP" = "$API_IP" ]; then start_control_plane; fi

# shellcheck source=/dev/null
source node.sh
if [ "$WITH_PROXY" = true ]; then
  cp keys/kube-proxy.yaml kube-proxy.kubeconfig
  start_kube_proxy
fi
write_containerd_config
containerd --config containerd.toml --root "$k3s/agent/containerd" --state /run/k3s/containerd --address "$socket" \
  --log-level warn 2>containerd.log &
for image in pause.tar app.tar; do
  until ctr --address "$socket" --namespace k8s.io images import "$image" >/dev/null 2>&1; do sleep 0.5; done
done
mkdir -p "$k3s/agent/pod-manifests"
cp static.json "$k3s/agent/pod-manifests"
run_kubelet --kubeconfig "keys/$NODE_NAME.yaml" --container-runtime-endpoint "unix://$socket" \
  --pod-manifest-path "$k3s/agent/pod-manifests" --cluster-dns 10.43.0.10 &
wait
