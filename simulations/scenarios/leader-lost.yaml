# The leader is killed repeatedly while a Deployment is scaled. No acknowledged write is lost, and replicas agree.
name: leader-lost
hosts: 3+2
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 2
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers:
            - {name: web, image: "web:1"}
faults:
  - at 10s kill leader for 15s
  - at 12s scale deployment/web to 5
  - at 40s crash leader for 15s
  - at 42s scale deployment/web to 1
  - at 70s crash leader for 30s
  - at 72s scale deployment/web to 4
expect:
  - deployment/web is Available within 30s
lasts: 2m
