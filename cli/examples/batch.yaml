# An indexed Job with 2,000 completions. Each pod reads its index, 0 to 1999, from JOB_COMPLETION_INDEX.
apiVersion: batch/v1
kind: Job
metadata:
  name: batch
spec:
  completionMode: Indexed
  completions: 2000
  parallelism: 100 # pods that fit on no node stay Pending
  backoffLimitPerIndex: 2 # each failed index is retried separately
  maxFailedIndexes: 10 # more failures suggest a common cause, so the Job fails
  ttlSecondsAfterFinished: 86400 # then the Job is deleted, with its pods and their logs
  template:
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      containers:
        - name: part
          image: busybox:1.36
          command: ["sh", "-c", "echo part $JOB_COMPLETION_INDEX of 2000"]
          resources:
            requests:
              cpu: 100m
              memory: 16Mi
            limits:
              memory: 64Mi
          securityContext:
            runAsNonRoot: true
            runAsUser: 65534
            allowPrivilegeEscalation: false
            capabilities:
              drop: ["ALL"]
