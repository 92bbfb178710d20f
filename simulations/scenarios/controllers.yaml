# Every controller finishes its work while leaders are killed and partitioned and a worker crashes.
name: controllers
hosts: 3+3
objects:
  # Namespaces: one with a quota, one with defaults, one to be deleted.
  - {apiVersion: v1, kind: Namespace, metadata: {name: shop}}
  - {apiVersion: v1, kind: Namespace, metadata: {name: lab}}
  - {apiVersion: v1, kind: Namespace, metadata: {name: fair}}
  - {apiVersion: v1, kind: ResourceQuota, metadata: {name: all, namespace: shop}, spec: {hard: {configmaps: "9"}}}
  - {apiVersion: v1, kind: ConfigMap, metadata: {name: stall, namespace: fair}}
  - {apiVersion: v1, kind: ServiceAccount, metadata: {name: robot}}
  - apiVersion: v1
    kind: Secret
    metadata: {name: robot, annotations: {kubernetes.io/service-account.name: robot}}
    type: kubernetes.io/service-account-token

  # An outdated bundle of the API server's signer.
  - apiVersion: certificates.k8s.io/v1
    kind: ClusterTrustBundle
    metadata: {name: "kubernetes.io:kube-apiserver-serving:old"}
    spec:
      signerName: kubernetes.io/kube-apiserver-serving
      trustBundle: |
        Outdated
        -----BEGIN CERTIFICATE-----
        MIHlMIGYoAMCAQICAQEwBQYDK2VwMBIxEDAOBgNVBAMMB3Rlc3QtY2EwHhcNMjYx
        MjMwMDUyMDQ1WhcNMzYxMjI3MDUyMDQ1WjASMRAwDgYDVQQDDAd0ZXN0LWNhMCow
        BQYDK2VwAyEAEBDOPaK9ZIFaUxekrHRXv8vjOXkdJPNqnEBn+4a6OXyjEzARMA8G
        A1UdEwEB/wQFMAMBAf8wBQYDK2VwA0EAGRVJfWh0ZZ1hjspGBC38fhThO4kRppvt
        b2XwWBR4LoE45v12lOFiWgJIbLs14uEgdkZ0pJA+WnjIVNzkS5yGCA==
        -----END CERTIFICATE-----

  # Workloads.
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 3
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec: {containers: [{name: web, image: "web:1"}]}
  - apiVersion: autoscaling/v2
    kind: HorizontalPodAutoscaler
    metadata: {name: web}
    spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}, maxReplicas: 2}
  - apiVersion: policy/v1
    kind: PodDisruptionBudget
    metadata: {name: web}
    spec: {minAvailable: 1, selector: {matchLabels: {app: web}}}
  - apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: bare}
    spec:
      selector: {matchLabels: {app: bare}}
      template:
        metadata: {labels: {app: bare}}
        spec: {containers: [{name: web, image: "web:1"}]}
  - apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: old}
    spec:
      selector: {matchLabels: {app: old}}
      template:
        metadata: {labels: {app: old}}
        spec: {containers: [{name: web, image: "web:1"}]}
  - apiVersion: v1
    kind: ReplicationController
    metadata: {name: legacy}
    spec:
      template:
        metadata: {labels: {app: legacy}}
        spec: {containers: [{name: web, image: "web:1"}]}
  - apiVersion: apps/v1
    kind: StatefulSet
    metadata: {name: db}
    spec:
      serviceName: db
      selector: {matchLabels: {app: db}}
      template:
        metadata: {labels: {app: db}}
        spec: {containers: [{name: db, image: "db:1"}]}
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: log}
    spec:
      selector: {matchLabels: {app: log}}
      template:
        metadata: {labels: {app: log}}
        spec: {containers: [{name: log, image: "log:1"}]}
  - apiVersion: batch/v1
    kind: Job
    metadata: {name: once}
    spec:
      ttlSecondsAfterFinished: 5
      template:
        spec: {restartPolicy: Never, containers: [{name: once, image: "once:1"}]}
  - apiVersion: batch/v1
    kind: CronJob
    metadata: {name: tick}
    spec:
      schedule: "* * * * *"
      jobTemplate:
        spec:
          template:
            spec: {restartPolicy: Never, containers: [{name: tick, image: "once:1"}]}

  # Services: an externally reachable one for pods, and one for a server outside the cluster.
  - {apiVersion: v1, kind: Service, metadata: {name: web}, spec: {type: LoadBalancer, selector: {app: web}, ports: [{port: 80}]}}
  - {apiVersion: v1, kind: Service, metadata: {name: mail}, spec: {ports: [{port: 25}]}}
  - {apiVersion: v1, kind: Endpoints, metadata: {name: mail}, subsets: [{addresses: [{ip: 192.0.2.7}], ports: [{port: 25}]}]}

  # Nodes: one that sends no heartbeats and is tainted for repair, and pods that must be evicted.
  - apiVersion: v1
    kind: Node
    metadata: {name: spare, annotations: {volumes.kubernetes.io/controller-managed-attach-detach: "true"}}
    spec: {taints: [{key: example.com/repair, effect: NoExecute}]}
  - apiVersion: v1
    kind: Pod
    metadata: {name: guest}
    spec: {nodeName: spare, terminationGracePeriodSeconds: 0, containers: [{name: web, image: "web:1"}]}
  - {apiVersion: v1, kind: Pod, metadata: {name: stray}, spec: {nodeName: nowhere, containers: [{name: web, image: "web:1"}]}}

  # Storage: a CSI volume, an ephemeral volume in a local directory, and a class, a PVC and a PV to be deleted.
  - apiVersion: storage.k8s.io/v1
    kind: VolumeAttributesClass
    metadata: {name: unused}
    driverName: disks.example.com
    parameters: {speed: fast}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: disk}
    spec: {capacity: {storage: 2Gi}, accessModes: [ReadWriteOnce], csi: {driver: disks.example.com, volumeHandle: disk-1}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: files}
    spec: {storageClassName: "", accessModes: [ReadWriteOnce], resources: {requests: {storage: 2Gi}}}
  - apiVersion: v1
    kind: Pod
    metadata: {name: reader}
    spec:
      nodeName: spare # There is no CSI driver, so on a real worker the pod would wait for its volume forever.
      tolerations: [{operator: Exists}]
      containers: [{name: reader, image: "reader:1", volumeMounts: [{name: files, mountPath: /files}]}]
      volumes: [{name: files, persistentVolumeClaim: {claimName: files}}]
  - apiVersion: v1
    kind: Pod
    metadata: {name: builder}
    spec:
      containers: [{name: builder, image: "builder:1", volumeMounts: [{name: scratch, mountPath: /scratch}]}]
      volumes:
        - name: scratch
          ephemeral: {volumeClaimTemplate: {spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}}
  - apiVersion: v1
    kind: PersistentVolume
    metadata: {name: unused}
    spec: {capacity: {storage: 1Gi}, accessModes: [ReadOnlyMany], hostPath: {path: /data}}
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata: {name: unused}
    spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}

  # A device with a taint that its pod tolerates for a while.
  - {apiVersion: resource.k8s.io/v1, kind: DeviceClass, metadata: {name: gpu}, spec: {}}
  - apiVersion: resource.k8s.io/v1
    kind: ResourceSlice
    metadata: {name: gpus}
    spec:
      driver: gpu.example.com
      allNodes: true
      pool: {name: gpus, generation: 1, resourceSliceCount: 1}
      devices: [{name: gpu-0, taints: [{key: example.com/hot, effect: NoExecute}]}]
  - apiVersion: resource.k8s.io/v1
    kind: ResourceClaimTemplate
    metadata: {name: gpu}
    spec:
      spec:
        devices:
          requests:
            - name: gpu
              exactly:
                deviceClassName: gpu
                tolerations: [{key: example.com/hot, operator: Exists, effect: NoExecute, tolerationSeconds: 15}]
  - apiVersion: v1
    kind: Pod
    metadata: {name: trainer}
    spec:
      resourceClaims: [{name: gpu, resourceClaimTemplateName: gpu}]
      containers: [{name: trainer, image: "trainer:1"}]

  # Kinds that configure the API server.
  - apiVersion: apiextensions.k8s.io/v1
    kind: CustomResourceDefinition
    metadata: {name: carts.example.com}
    spec:
      group: example.com
      scope: Namespaced
      names: {plural: carts, kind: Cart}
      versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
  - apiVersion: apiregistration.k8s.io/v1
    kind: APIService
    metadata: {name: v1.prices.example.com}
    spec:
      group: prices.example.com
      version: v1
      groupPriorityMinimum: 100
      versionPriority: 10
      service: {namespace: lab, name: missing}
  - apiVersion: flowcontrol.apiserver.k8s.io/v1
    kind: FlowSchema
    metadata: {name: robots}
    spec: {priorityLevelConfiguration: {name: robots}}
  # It comes after its FlowSchema, which is therefore created with `Dangling`.
  - apiVersion: flowcontrol.apiserver.k8s.io/v1
    kind: PriorityLevelConfiguration
    metadata: {name: robots}
    spec: {type: Limited, limited: {limitResponse: {type: Reject}}}
  - apiVersion: storagemigration.k8s.io/v1
    kind: StorageVersionMigration
    metadata: {name: config-maps}
    spec: {resource: {group: "", resource: configmaps}}
  - {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, metadata: {name: more}, spec: {cidrs: [10.200.0.0/24]}}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: clerk}
    aggregationRule: {clusterRoleSelectors: [{matchLabels: {example.com/to-clerk: "true"}}]}
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: read-carts, labels: {example.com/to-clerk: "true"}}
    rules: [{apiGroups: [example.com], resources: [carts], verbs: [get]}]
  - apiVersion: rbac.authorization.k8s.io/v1
    kind: ClusterRole
    metadata: {name: empty-carts, labels: {example.com/to-clerk: "true"}}
    rules: [{apiGroups: [example.com], resources: [carts], verbs: [delete]}]
  - apiVersion: certificates.k8s.io/v1
    kind: CertificateSigningRequest
    metadata: {name: spare}
    spec:
      signerName: kubernetes.io/kube-apiserver-client-kubelet
      usages: [digital signature, client auth]
      # For O=system:nodes, CN=system:node:spare.
      request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHeU1HWUNBUUF3TXpFVk1CTUdBMVVFQ2d3TWMzbHpkR1Z0T201dlpHVnpNUm93R0FZRFZRUUREQkZ6ZVhOMApaVzA2Ym05a1pUcHpjR0Z5WlRBcU1BVUdBeXRsY0FNaEFOVHA5WHNuaEFLamV6dHpHV1kySlJNVUdOckRyREZRClFPQVpYTkx3MGZtTm9BQXdCUVlESzJWd0EwRUFoZk0vQVJELzFwS1dXVUlaa2h1eWkxV203Q05EVGJwS1RQL2EKYWt0Z0IxMXZmM3l4KzBPL2JZV21ZTjQ5Y2kzRU0ybDU3V2lxanRMZ21Oa1dhdXNBREE9PQotLS0tLUVORCBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0K
programs:
  - {image: once, ends: {after: 2s..4s}}
faults:
  - at 0s kill leader for 6s
  - at 8s delete namespace/fair
  - at 8s delete serviceaccount/robot
  - at 8s delete replicaset/old
  - at 8s delete clusterrole/empty-carts
  - at 8s delete service/kube-system/kube-dns
  - at 8s delete persistentvolumeclaim/unused
  - at 8s delete persistentvolume/unused
  - at 8s delete volumeattributesclass/unused
  - at 8s scale replicationcontroller/legacy to 2
  - at 8s scale statefulset/db to 2
  - at 8010ms isolate leader for 8s
  - at 12s crash w1 for 6s
  - at 20s partition c1,w1|c2,c3,w2,w3 for 8s
  - at 21s scale replicaset/bare to 2
expect:
  - pod/guest is gone within 1m
  - pod/trainer is gone within 1m
  - job/once is gone within 1m
  - secret/robot is gone within 1m
  - certificatesigningrequest/spare is Approved within 1m
lasts: 30s
