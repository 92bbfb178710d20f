# A control host falls so far behind that it needs a snapshot, and crashes while receiving it. It always recovers.
# Later it misses less, and catches up from the log in sled unless that has failed.
name: behind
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
  - at 10s kill c3 for 20s
  - at 11s write 50 objects of 120kB
  - at 35s scale deployment/web to 3
  - at 40s kill c3 for 5s
  - at 50s crash c2 for 20s
  - at 51s write 50 objects of 120kB
  - at 69s kill c2 at any write for 10s
  - at 80s crash c2 at any write for 10s
  - at 95s crash c1 for 20s
  - at 96s write 50 objects of 120kB
  - at 114s crash c1 at any write for 10s
  - at 130s kill c1 for 5s
  - at 140s write 10 objects of 120kB
  - at 142s kill c3 for 5s
  - at 143s write 20 objects of 120kB
  - at 150s kill c2 for 5s
  - at 151s write 20 objects of 120kB
expect:
  - deployment/web is Available within 30s
lasts: 165s
