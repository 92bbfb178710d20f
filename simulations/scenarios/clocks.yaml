# Wall clocks jump forward and backward on all kinds of hosts. No node is marked unreachable; time never goes backward.
name: clocks
hosts: 3+2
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
            - {name: web, image: "web:1"}
faults:
  - at 30s jump clock of leader by 1h for 2m
  - at 1m jump clock of w1 by -1h for 1m
  - at 90s scale deployment/web to 6
  - at 3m jump clock of c2 by -10m
  - at 200s crash leader for 20s
expect:
  - deployment/web is Available within 30s
  - never fewer than 4 ready of deployment/web
lasts: 5m
