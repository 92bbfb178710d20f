# Cases in the form of why.yaml. The test also replaces QUICK with a short grace period.
apiVersion: v1
kind: List
items:
# The hosts are put together by the scripts, so the spec does not name them.
# why pod/denied | Cause: Pod denied cannot reach | NetworkPolicy only-front blocks | Failures that its node saw
- {apiVersion: v1, kind: Pod, metadata: {name: denied}, spec: {QUICK, containers: [{BUSYBOX, readinessProbe: {tcpSocket: {port: 80}}, command: [sh, -c, 'h=wall; while sleep 2; do nc -w 1 ${h}ed 80; done >/dev/null 2>&1']}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: walled, labels: {app: walled}}, spec: {QUICK, containers: [{BUSYBOX, command: [httpd, -f, -p, "8080"]}]}}
- {apiVersion: v1, kind: Service, metadata: {name: walled}, spec: {selector: {app: walled}, ports: [{port: 80, targetPort: 8080}]}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: only-front}, spec: {podSelector: {matchLabels: {app: walled}}, ingress: [{from: [{podSelector: {matchLabels: {app: front}}}]}]}}
# why pod/refused | Cause: Pod refused cannot reach down:80. Service down has no ready endpoint | node label disk=ssd | It printed nothing
- {apiVersion: v1, kind: Pod, metadata: {name: refused}, spec: {QUICK, containers: [{BUSYBOX, command: [sh, -c, 'h=do; nc -w 1 ${h}wn 80 >/dev/null 2>&1; exit 1']}]}}
- {apiVersion: v1, kind: Pod, metadata: {name: down, labels: {app: down}}, spec: {nodeSelector: {disk: ssd}, containers: [{BUSYBOX}]}}
- {apiVersion: v1, kind: Service, metadata: {name: down}, spec: {selector: {app: down}, ports: [{port: 80}]}}
# why pod/misspelled | Service wallde does not exist | Use the name walled
- {apiVersion: v1, kind: Pod, metadata: {name: misspelled}, spec: {QUICK, containers: [{BUSYBOX, command: [sh, -c, 'h=wall; nc -w 1 ${h}de 80 >/dev/null 2>&1; exit 1']}]}}

# why pod/unreadable | its user 1000 cannot read the files in /etc/creds | fsGroup
- {apiVersion: v1, kind: Secret, metadata: {name: creds}, stringData: {token: abc}}
- {apiVersion: v1, kind: Pod, metadata: {name: unreadable}, spec: {restartPolicy: Never, securityContext: {runAsUser: 1000, runAsGroup: 1000}, volumes: [{name: v, secret: {secretName: creds, defaultMode: 256}}], containers: [{BUSYBOX, volumeMounts: [{name: v, mountPath: /etc/creds}], command: [sh, -c, 'cat /etc/creds/token 2>/dev/null']}]}}

# why deployment/store | still runs on the same claim data | Recreate
- {apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 10Mi}}}}
- {apiVersion: apps/v1, kind: Deployment, metadata: {name: store}, spec: {selector: {matchLabels: {app: store}}, template: {metadata: {labels: {app: store}}, spec: {QUICK, volumes: [{name: v, persistentVolumeClaim: {claimName: data}}], containers: [{BUSYBOX, readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 2}, volumeMounts: [{name: v, mountPath: /data}], command: [sh, -c, 'mkdir /data/LOCK 2>/dev/null && httpd -f -p 8080']}]}}}}
# why statefulset/db | publishes no DNS name | wait for each other | publishNotReadyAddresses: true
- {apiVersion: v1, kind: Service, metadata: {name: db}, spec: {clusterIP: None, selector: {app: db}, ports: [{port: 8080}]}}
- {apiVersion: apps/v1, kind: StatefulSet, metadata: {name: db}, spec: {replicas: 2, serviceName: db, podManagementPolicy: Parallel, selector: {matchLabels: {app: db}}, template: {metadata: {labels: {app: db}}, spec: {QUICK, containers: [{BUSYBOX, readinessProbe: {tcpSocket: {port: 8080}}, env: [{name: PEERS, value: db-0.db.default.svc.cluster.local db-1.db.default.svc.cluster.local}], command: [sh, -c, 'for p in $PEERS; do until nslookup $p >/dev/null 2>&1; do sleep 4; done; done; httpd -f -p 8080']}]}}}}

# Each of these has a ready pod most of the time.
# why deployment/throttled | runs at its CPU limit of 10m nearly all the time
- {apiVersion: apps/v1, kind: Deployment, metadata: {name: throttled}, spec: {selector: {matchLabels: {app: throttled}}, template: {metadata: {labels: {app: throttled}}, spec: {QUICK, containers: [{BUSYBOX, resources: {limits: {cpu: 10m}}, command: [sh, -c, 'while :; do :; done']}]}}}}
# why deployment/flap | keeps losing readiness | failureThreshold
- {apiVersion: apps/v1, kind: Deployment, metadata: {name: flap}, spec: {selector: {matchLabels: {app: flap}}, template: {metadata: {labels: {app: flap}}, spec: {QUICK, containers: [{BUSYBOX, readinessProbe: {exec: {command: [cat, /ok]}, periodSeconds: 2, failureThreshold: 1, timeoutSeconds: 4}, command: [sh, -c, 'while :; do touch /ok; sleep 10; rm /ok; sleep 5; done']}]}}}}
# why statefulset/cache | times in | Raise the sizeLimit of the emptyDir v
- {apiVersion: apps/v1, kind: StatefulSet, metadata: {name: cache}, spec: {selector: {matchLabels: {app: cache}}, template: {metadata: {labels: {app: cache}}, spec: {QUICK, volumes: [{name: v, emptyDir: {sizeLimit: 2Mi}}], containers: [{BUSYBOX, volumeMounts: [{name: v, mountPath: /cache}], command: [sh, -c, 'sleep 10; dd if=/dev/zero of=/cache/x bs=1M count=8 2>/dev/null; sleep 1d']}]}}}}
# why service/web | A pod of Deployment web was evicted | Raise the sizeLimit of the emptyDir v
- {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
- {apiVersion: apps/v1, kind: Deployment, metadata: {name: web}, spec: {selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}, spec: {QUICK, volumes: [{name: v, emptyDir: {sizeLimit: 2Mi}}], containers: [{BUSYBOX, volumeMounts: [{name: v, mountPath: /cache}], command: [sh, -c, 'httpd -p 8080; sleep 10; dd if=/dev/zero of=/cache/x bs=1M count=8 2>/dev/null; sleep 1d']}]}}}}

# Neither of these has a problem.
# why pod/slow | its probes allow 10 minutes
- {apiVersion: v1, kind: Pod, metadata: {name: slow}, spec: {QUICK, containers: [{BUSYBOX, startupProbe: {httpGet: {port: 8080}, failureThreshold: 60}, command: [sleep, 1d]}]}}
# why pod/optional | is running and ready | cannot reach tracer
- {apiVersion: v1, kind: Pod, metadata: {name: optional}, spec: {QUICK, containers: [{BUSYBOX, command: [sh, -c, 'h=trace; while sleep 2; do nc -w 1 ${h}r 80; done >/dev/null 2>&1']}]}}
