# etcd issue 14685: a crash during defragmentation applied entries twice. Revisions must match on all replicas.
name: etcd-14685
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
  - at 4m slow disk of c2 to 50ms..500ms for 4m
  - at 5m crash c1 for 5s
  - at 310s crash c2 for 5s
  - at 330s crash c3 for 5s
  - at 6m crash leader for 5s
  - at 400s crash c2 for 5s
expect:
  - deployment/web is Available within 2m
lasts: 8m
