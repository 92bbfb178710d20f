# etcd issues 15220, 15271: watchers got progress notifications too early, and events older than requested.
name: etcd-15220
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
  - at 5s slow c2 by 150ms for 100s
  - at 5s slow c3 by 80ms for 100s
  - at 20s scale deployment/web to 6
  - at 30s break link c1 - c2
  - at 40s isolate c3 for 15s
  - at 45s scale deployment/web to 2
  - at 70s kill leader for 5s
  - at 72s scale deployment/web to 5
expect:
  - deployment/web is Available within 2m
lasts: 2m
