# PostgreSQL with its data on a persistent volume. Create the password Secret before or after applying this file:
#
#   kubectl create secret generic postgresql --from-literal=password=...
#
# Clients in the same namespace connect to postgresql:5432 as the user postgres. nightly.yaml adds nightly backups.
apiVersion: v1
kind: Service
metadata:
  name: postgresql
spec:
  clusterIP: None # headless: DNS resolves to the single pod, so no load balancing is needed
  selector:
    app: postgresql
  ports:
    - name: postgresql
      port: 5432
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: postgresql
spec:
  serviceName: postgresql
  replicas: 1 # a second replica would be a separate, empty database
  selector:
    matchLabels:
      app: postgresql
  template:
    metadata:
      labels:
        app: postgresql
    spec:
      terminationGracePeriodSeconds: 120 # allows time for the shutdown checkpoint
      securityContext:
        runAsNonRoot: true
        runAsUser: 999 # the image's postgres user
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch # avoids changing the ownership of every file on each start
      containers:
        - name: postgresql
          image: postgres:16
          env:
            - name: POSTGRES_PASSWORD # used only at initialization; change it later with ALTER USER
              valueFrom:
                secretKeyRef:
                  name: postgresql
                  key: password
            - name: PGDATA # a subdirectory: the volume's root may be non-empty and has different permissions
              value: /var/lib/postgresql/data/pgdata
          ports:
            - name: postgresql
              containerPort: 5432
          # Probe over TCP, which PostgreSQL accepts only after initialization. There is no liveness probe, because it
          # would interrupt a long recovery.
          readinessProbe:
            exec:
              command: ["pg_isready", "--host=127.0.0.1", "--username=postgres"]
            periodSeconds: 2
            timeoutSeconds: 3
          resources:
            requests:
              cpu: 250m
              memory: 256Mi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: ["ALL"]
          volumeMounts:
            - name: data
              mountPath: /var/lib/postgresql/data
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 10Gi
