# Control host disks become slow, then full. Writes wait or are rejected, and no acknowledged write is lost.
name: slow-and-full-disks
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
            - {name: web, image: "web:1"}
faults:
  - at 15s slow disk of leader to 300ms for 40s
  - at 20s scale deployment/web to 6
  - at 80s fill disk of c2 for 60s
  - at 90s scale deployment/web to 2
  - at 100s crash c2 for 30s
  - at 3m crash c3 for 10s
expect:
  - deployment/web is Available within 1m
lasts: 4m
