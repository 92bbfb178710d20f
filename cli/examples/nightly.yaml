# Backs up the database from postgresql.yaml every night and keeps two weeks of backups. To run it now:
#
#   kubectl create job tonight --from=cronjob/nightly
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups
spec:
  accessModes: ["ReadWriteOnce"]
  resources:
    requests:
      storage: 20Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: nightly
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  startingDeadlineSeconds: 10800 # a run missed at 03:00 can still start until 06:00
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        spec:
          restartPolicy: Never # keeps the logs of failed attempts
          securityContext:
            runAsNonRoot: true
            runAsUser: 999 # the image's postgres user
            runAsGroup: 999
            fsGroup: 999
          containers:
            - name: dump
              image: postgres:16 # must not be older than the server
              command:
                - sh
                - -ec
                - |
                  dump=/backups/$(date +%Y-%m-%d).dump
                  pg_dump --format=custom --file="$dump"
                  pg_restore --list "$dump" # fails if the dump is unreadable
                  find /backups -name '*.dump' -mtime +14 -exec rm {} +
              env:
                - name: PGHOST
                  value: postgresql
                - name: PGUSER
                  value: postgres
                - name: PGPASSWORD
                  valueFrom:
                    secretKeyRef:
                      name: postgresql
                      key: password
              resources:
                requests:
                  cpu: 100m
                  memory: 64Mi
                limits:
                  memory: 512Mi
              securityContext:
                allowPrivilegeEscalation: false
                capabilities:
                  drop: ["ALL"]
              volumeMounts:
                - name: backups
                  mountPath: /backups
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: backups
