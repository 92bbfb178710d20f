# An fsync fails on each control host, and then a disk is rolled back. The hosts restart; the stale replica is replaced.
# After a failed fsync (the leader's comes first), earlier writes cannot be trusted, so the process exits.
name: failed-syncs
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
        spec: {containers: [{name: web, image: "web:1"}]}
faults:
  - at 10s fail 1 syncs of leader
  - at 40s fail 1 syncs of c2
  - at 1m10s fail 1 syncs of c3
  - at 1m40s fail 3 syncs of c1
  - at 2m10s roll back disk of c2
expect:
  - deployment/web is Available within 30s
lasts: 3m
