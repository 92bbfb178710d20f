# A StatefulSet is updated during a partition and a leader crash. No ordinal runs twice; at most one pod is missing.
# w1 loses only the control hosts, so its pod keeps serving.
name: stateful
hosts: 3+4
objects:
  - apiVersion: v1
    kind: Service
    metadata: {name: db}
    spec: {clusterIP: None, selector: {app: db}, ports: [{port: 80}]}
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      replicas: 3
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec:
          containers:
            - {name: db, image: "db:1", resources: {requests: {cpu: 100m, memory: 64Mi}}}
programs:
  - {image: db, stop: {after: 1s..3s}}
faults:
  - at 15s partition w1|c1,c2,c3 for 30s
  - at 17s restart statefulset/db
  - at 20s crash leader for 15s
expect:
  - never fewer than 2 ready of statefulset/db
lasts: 1m
