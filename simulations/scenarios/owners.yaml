# Owners are deleted while leaders fail. Only their dependents are collected, and a CronJob runs once a minute.
# The owners are a Deployment, a namespace, a node, and a Job whose TTL expires. The CronJob's Jobs never overlap.
name: owners
hosts: 3+3
objects:
  - {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: cart, namespace: shop}
    spec:
      replicas: 2
      selector: {matchLabels: {app: cart}}
      template:
        metadata: {labels: {app: cart}}
        spec: {containers: [{name: cart, image: "web:1"}]}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: old}
    spec:
      replicas: 2
      selector: {matchLabels: {app: old}}
      template:
        metadata: {labels: {app: old}}
        spec: {containers: [{name: old, image: "web:1"}]}
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 3
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec: {containers: [{name: web, image: "web:1"}]}
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: once}
    spec:
      ttlSecondsAfterFinished: 10
      template:
        spec: {restartPolicy: Never, containers: [{name: once, image: "once:1"}]}
  - apiVersion: batch/v1
    kind: CronJob
    metadata: {name: tick}
    spec:
      schedule: "* * * * *"
      concurrencyPolicy: Forbid
      jobTemplate:
        spec:
          template:
            spec: {restartPolicy: Never, containers: [{name: tick, image: "tick:1"}]}
programs:
  - {image: once, ends: {after: 2s..4s}}
  - {image: tick, ends: {after: 65s..75s}}
faults:
  - at 10s delete deployment/old
  - at 10s kill leader for 8s
  - at 25s delete namespace/shop
  - at 26s crash leader for 10s
  - at 40s crash w3
  - at 42s delete node/w3
  - at 54s kill leader for 10s
expect:
  - deployment/old is gone within 1m
  - namespace/shop is gone within 2m
  - job/once is gone within 2m
lasts: 150s
