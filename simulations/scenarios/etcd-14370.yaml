# etcd issue 14370: a single member responded before its fsync. Acknowledged writes must survive a power loss.
name: etcd-14370
hosts: 1+1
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
  - at 10s crash c1 for 2s
  - at 17s crash c1 for 2s
  - at 24s scale deployment/web to 4
  - at 24500ms crash c1 for 2s
  - at 33s slow disk of c1 to 20ms..400ms for 20s
  - at 41s crash c1 for 2s
  - at 49s crash c1 for 2s
expect:
  - deployment/web is Available within 2m
lasts: 70s
