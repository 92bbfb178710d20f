# A Deployment is rolled out. The number of available pods never drops below what the strategy allows.
name: rolling-update
hosts: 3+3
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 4
      strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 1, maxSurge: 1}}
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec:
          containers:
            - {name: web, image: "web:1", resources: {requests: {cpu: 100m, memory: 64Mi}}}
  - apiVersion: v1
    kind: Service
    metadata: {name: web}
    spec: {selector: {app: web}, ports: [{port: 80}]}
faults:
  - at 20s scale deployment/web to 6
  - at 40s crash leader for 20s
expect:
  - deployment/web is Available within 30s
  - never fewer than 3 ready of deployment/web
lasts: 2m
