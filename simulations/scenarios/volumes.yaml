# PVCs are bound while the leader is killed and a worker crashes. A deleted PVC remains until its pod is gone.
name: volumes
hosts: 3+3
objects:
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: small}
    spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data/small}}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: large}
    spec: {capacity: {storage: 5Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data/large}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: files}
    spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: more}
    spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: too-many}
    spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: reader}
    spec:
      containers: [{name: reader, image: "reader:1", volumeMounts: [{name: files, mountPath: /files}]}]
      volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      replicas: 2
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec:
          containers: [{name: db, image: "db:1", volumeMounts: [{name: data, mountPath: /data}]}]
      volumeClaimTemplates:
        - metadata: {name: data}
          spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
faults:
  - at 1s kill leader for 8s
  - at 15s crash w1 for 8s
  - at 25s delete persistentvolumeclaim/files
  - at 30s restart statefulset/db
  - at 32s kill leader for 8s
  - at 45s delete pod/reader
expect:
  - persistentvolumeclaim/files is gone within 90s
lasts: 60s
