# A job in two thousand parts. Each pod finds the number of its part, 0 to 1999, in JOB_COMPLETION_INDEX.
apiVersion: batch/v1
kind: Job
metadata:
  name: batch
spec:
  completionMode: Indexed
  completions: 2000
  parallelism: 100 # at a time; those for which no node has room wait
  backoffLimitPerIndex: 2 # a part that fails is tried again by itself
  maxFailedIndexes: 10 # with more the job ends: the fault is hardly theirs
  ttlSecondsAfterFinished: 86400 # then the job goes, with its pods and their logs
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
