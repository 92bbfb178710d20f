//! Scenario fragments for the tests that inject controller bugs. Each is appended to a base scenario that has the
//! Deployment `web`.
//!
//! In scenario YAML, `lasts` is the minimum duration of the run, `programs` sets the behavior of containers, and `ends`
//! makes a container exit.

/// Work for each controller: EndpointSlices, a replica count outside the HPA's range, a quota, a PVC that is deleted
/// while in use, a deleted Deployment with a ReplicaSet, and a CronJob that runs every minute.
pub const CONTROLLER_WORKLOAD: &str = "  - apiVersion: v1
    kind: Service
    metadata: {name: web}
    spec: {selector: {app: web}, ports: [{port: 80}]}
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: web}
    spec:
      scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
      minReplicas: 2
      maxReplicas: 4
  - apiVersion: v1
    kind: ResourceQuota
    metadata: {name: all}
    spec: {hard: {configmaps: '9'}}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: disk}
    spec: {capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /data}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: files}
    spec: {storageClassName: '', accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: reader}
    spec:
      containers: [{name: reader, image: 'reader:1', volumeMounts: [{name: files, mountPath: /files}]}]
      volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: old}
    spec:
      selector: {matchLabels: {app: old}}
      template:
        metadata: {labels: {app: old}}
        spec: {containers: [{name: old, image: 'old:1'}]}
  - apiVersion: batch/v1
    kind: CronJob
    metadata: {name: tick}
    spec:
      schedule: '* * * * *'
      concurrencyPolicy: Forbid
      jobTemplate:
        spec:
          template:
            spec: {restartPolicy: Never, containers: [{name: tick, image: 'tick:1'}]}
programs: [{image: tick, ends: {after: 5s}}]
faults:
  - at 10s write 3 objects of 1kB
  - at 12s delete deployment/old
  - at 15s delete persistentvolumeclaim/files
  - at 25s delete pod/reader
lasts: 65s";

/// A node is unreachable for less time than its pods tolerate, but for longer than the 50 s that the controller waits
/// whatever the age of a taint.
pub const UNREACHABLE_NODE: &str = "  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: short-toleration}
    spec:
      replicas: 4
      selector: {matchLabels: {app: short-toleration}}
      template:
        metadata: {labels: {app: short-toleration}}
        spec:
          containers: [{name: web, image: 'short-toleration:1'}]
          tolerations:
            - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 120}
faults: [at 40s isolate w1 for 120s]
lasts: 162s";
