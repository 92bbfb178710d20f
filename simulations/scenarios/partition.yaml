# The leader and one worker are partitioned, then in one direction only. The majority continues, and all hosts rejoin.
name: partition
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
            - {name: web, image: "web:1"}
faults:
  - at 20s isolate leader for 30s
  - at 25s scale deployment/web to 8
  - at 1m partition c1,w1|c2,c3,w2,w3 for 90s
  - at 70s scale deployment/web to 3
  - at 3m cut c2 -> c1 for 30s
  - at 3m cut c2 -> c3 for 30s
  - at 4m slow network by 30ms for 1m
expect:
  - deployment/web is Available within 30s
lasts: 5m
