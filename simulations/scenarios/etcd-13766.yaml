# etcd issue 13766: the applied index was saved before the data. Replicas must agree after any crash.
name: etcd-13766
hosts: 3+1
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
  - at 10s crash c1 for 3s
  - at 20s crash c2 for 3s
  - at 30s crash c3 for 3s
  - at 40s kill leader for 3s
  - at 50s crash leader for 3s
  - at 51s scale deployment/web to 5
  - at 60s crash leader for 3s
expect:
  - deployment/web is Available within 2m
lasts: 80s
