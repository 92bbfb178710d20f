# Workers crash while a Job and a DaemonSet run. Each Job index counts once, and no node has two DaemonSet pods.
name: jobs
hosts: 1+3
objects:
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: sums}
    spec:
      completions: 6
      parallelism: 3
      completionMode: Indexed
      backoffLimit: 20
      template:
        spec:
          restartPolicy: Never
          containers:
            - {name: sum, image: "sum:1", resources: {requests: {cpu: 100m, memory: 64Mi}}}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: log}
    spec:
      selector: {matchLabels: {app: log}}
      template:
        metadata: {labels: {app: log}}
        spec:
          containers:
            - {name: log, image: "log:1"}
programs:
  - {image: sum, ends: {after: 4s..8s}}
  - {image: log, stop: {after: 0s..2s}}
faults:
  - at 5s crash w1 for 8s
  - at 14s restart daemonset/log
  - at 15s crash w2 for 8s
expect:
  - job/sums is Complete within 4m
lasts: 40s
