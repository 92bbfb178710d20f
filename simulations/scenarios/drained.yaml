# Two workers are drained in turn while the leader is killed. The pods move, and the PodDisruptionBudget holds.
name: drained
hosts: 3+3
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 6
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers:
            - {name: web, image: "web:1", resources: {requests: {cpu: 100m, memory: 64Mi}}}
  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: web}
    spec: {minAvailable: 5, selector: {matchLabels: {app: web}}}
faults:
  - at 20s drain w1
  - at 20s kill leader for 5s
  - at 60s drain w2
expect:
  - deployment/web is Available within 20s
  - never fewer than 5 ready of deployment/web
lasts: 2m
