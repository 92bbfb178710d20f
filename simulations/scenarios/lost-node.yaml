# A worker loses power permanently. Its pods are recreated elsewhere after their toleration (five minutes).
name: lost-node
hosts: 1+3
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
  - at 1m crash w1
expect:
  - deployment/web is Available within 8m
lasts: 8m
