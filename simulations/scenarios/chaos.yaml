# Five minutes of random crashes, partitions, full disks, clock jumps and container kills. Then the cluster converges.
name: chaos
hosts: 3+3
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 4
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers:
            - name: web
              image: "web:1"
              readinessProbe: {httpGet: {path: /, port: 80}, periodSeconds: 2}
              resources: {requests: {cpu: 100m, memory: 64Mi}}
  - apiVersion: v1
    kind: Service
    metadata: {name: web}
    spec: {selector: {app: web}, ports: [{port: 80}]}
programs:
  - {image: web, pull: 1s..5s, start: 100ms..2s, unready: 0s..3s, stop: {after: 0s..4s}}
chaos: all
faults:
  - at 1m scale deployment/web to 7
  - at 2m scale deployment/web to 2
  - at 3m scale deployment/web to 5
expect:
  - deployment/web is Available within 15m
lasts: 5m
