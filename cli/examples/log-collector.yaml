# Collects the logs of all pods on all nodes and prints each line once, with its node and file. Replace `sed`
# to send the lines to your log storage.
apiVersion: v1
kind: Namespace
metadata:
  name: logging
  labels:
    pod-security.kubernetes.io/enforce: privileged # `baseline` forbids hostPath volumes
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: log-collector
  namespace: logging
spec:
  selector:
    matchLabels:
      app: log-collector
  template:
    metadata:
      labels:
        app: log-collector
    spec:
      terminationGracePeriodSeconds: 1 # a shell running as PID 1 ignores SIGTERM
      automountServiceAccountToken: false
      tolerations:
        - operator: Exists # run on every node, regardless of taints
      containers:
        - name: log-collector
          image: busybox:1.36
          workingDir: /logs
          command:
            - sh
            - -c
            - |
              while true; do
                for log in */*/*.log; do
                  # Skip the logs of this collector, which would loop forever.
                  case "$log" in logging_*) continue ;; esac
                  place="/places/${log//\//:}"
                  from=$(cat "$place" 2>/dev/null || echo 0)
                  size=$(stat -c %s "$log" 2>/dev/null || echo 0)
                  [ "$size" -ge "$from" ] || from=0 # the log was rotated
                  [ "$size" -gt "$from" ] || continue
                  tail -c "+$((from + 1))" "$log" | head -c "$((size - from))" | sed "s|^|$NODE_NAME $log |"
                  echo "$size" >"$place"
                done
                sleep 2
              done
          env:
            - name: NODE_NAME
              valueFrom:
                fieldRef:
                  fieldPath: spec.nodeName
          resources:
            requests:
              cpu: 20m
              memory: 16Mi
            limits:
              memory: 64Mi
          securityContext:
            runAsUser: 0 # the log files are owned by root
            readOnlyRootFilesystem: true
            allowPrivilegeEscalation: false
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: logs
              mountPath: /logs
              readOnly: true
            - name: places
              mountPath: /places
      volumes:
        - name: logs
          hostPath:
            path: /var/log/pods # with `up --data-dir`, also pass `--host-log-dir /var/log`
            type: DirectoryOrCreate
        - name: places # read offset of each log, so that a restarted container resumes there
          emptyDir: {}
