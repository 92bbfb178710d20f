# A backup is restored on one host and then on another. The others rejoin automatically, and no cache stays stale.
name: restored
hosts: 3+2
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 3
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers:
            - {name: web, image: "web:1", resources: {requests: {cpu: 100m, memory: 64Mi}}}
faults:
  - at 20s save snapshot
  - at 30s scale deployment/web to 6
  - at 50s restore snapshot on c1
  - at 90s scale deployment/web to 1
  - at 2m restore snapshot on c2
expect:
  - deployment/web is Available within 20s
lasts: 3m
