# A worker is partitioned for three minutes. Pods with a 90-second toleration are recreated elsewhere; the others stay.
name: tolerations
hosts: 1+3
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: hasty}
    spec:
      replicas: 3
      selector: {matchLabels: {app: hasty}}
      template:
        metadata: {labels: {app: hasty}}
        spec:
          containers: [{name: web, image: "web:1"}]
          tolerations:
            - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 90}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: patient}
    spec:
      replicas: 3
      selector: {matchLabels: {app: patient}}
      template:
        metadata: {labels: {app: patient}}
        spec: {containers: [{name: web, image: "web:1"}]}
faults:
  - at 10s isolate w1 for 3m
expect:
  - deployment/hasty is Available within 4m
lasts: 190s
