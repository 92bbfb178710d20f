# One object of every kind, without apiVersion where it is v1. The default name is `it`.
- {kind: ConfigMap, data: {a: b}}
- {kind: Endpoints, subsets: [{addresses: [{ip: 192.0.2.7}], ports: [{port: 80}]}]}
- {kind: Event, involvedObject: {kind: ConfigMap, name: it}, reason: Test}
- {kind: LimitRange, spec: {limits: [{type: PersistentVolumeClaim, max: {storage: 9Gi}}]}}
- {kind: Namespace}
- {kind: Node, spec: {unschedulable: true}}
- kind: PersistentVolume
  spec: {storageClassName: it, capacity: {storage: 1Gi}, accessModes: [ReadWriteOnce], hostPath: {path: /unused}}
- kind: PersistentVolumeClaim
  spec: {storageClassName: it, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
- {kind: Pod, spec: &pod {containers: [{name: a, image: a}], terminationGracePeriodSeconds: 1}}
- {kind: PodTemplate, template: {spec: *pod}}
- {kind: ReplicationController, spec: {selector: {app: rc}, template: {metadata: {labels: {app: rc}}, spec: *pod}}}
- {kind: ResourceQuota, spec: {hard: {secrets: "99"}}}
- {kind: Secret, stringData: {a: b}}
- {kind: ServiceAccount}
- {kind: Service, metadata: {name: cluster-ip}, spec: {selector: {app: deploy}, ports: [{port: 80}]}}
- {kind: Service, metadata: {name: headless}, spec: {clusterIP: None, selector: {app: deploy}, ports: [{port: 80}]}}
- {kind: Service, metadata: {name: node-port}, spec: {type: NodePort, selector: {app: deploy}, ports: [{port: 80}]}}
- kind: Service
  metadata: {name: load-balancer}
  spec: {type: LoadBalancer, externalTrafficPolicy: Local, selector: {app: deploy}, ports: [{port: 8088}]}
- {kind: Service, metadata: {name: external}, spec: {type: ExternalName, externalName: example.com}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: MutatingAdmissionPolicy
  spec:
    matchConstraints: &unused {resourceRules: [{apiGroups: [unused], apiVersions: [v1], operations: [CREATE], resources: [a]}]}
    mutations: [{patchType: ApplyConfiguration, applyConfiguration: {expression: "Object{}"}}]
    reinvocationPolicy: Never
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingAdmissionPolicyBinding, spec: {policyName: it}}
- {apiVersion: admissionregistration.k8s.io/v1, kind: MutatingWebhookConfiguration}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  spec: {matchConstraints: *unused, validations: [{expression: "true"}]}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  spec: {policyName: it, validationActions: [Deny]}
- {apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration}
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: gadgets.example.com}
  spec:
    group: example.com
    scope: Cluster
    names: {kind: Gadget, plural: gadgets}
    versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
- apiVersion: apiregistration.k8s.io/v1
  kind: APIService
  metadata: {name: v1.unserved.example.com}
  spec: {group: unserved.example.com, version: v1, groupPriorityMinimum: 1, versionPriority: 1}
- {apiVersion: apps/v1, kind: ControllerRevision, revision: 1, data: {a: b}}
- apiVersion: apps/v1
  kind: DaemonSet
  spec:
    selector: {matchLabels: {app: ds}}
    template:
      metadata: {labels: {app: ds}}
      spec: {containers: [{name: a, image: a}], terminationGracePeriodSeconds: 1, nodeSelector: {kubernetes.io/os: linux}}
- apiVersion: apps/v1
  kind: Deployment
  spec: {selector: {matchLabels: {app: deploy}}, template: {metadata: {labels: {app: deploy}}, spec: *pod}}
- apiVersion: apps/v1
  kind: ReplicaSet
  spec: {selector: {matchLabels: {app: rs}}, template: {metadata: {labels: {app: rs}}, spec: *pod}}
- apiVersion: apps/v1
  kind: StatefulSet
  spec: {selector: {matchLabels: {app: sts}}, template: {metadata: {labels: {app: sts}}, spec: *pod}}
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: it}}
- apiVersion: batch/v1
  kind: CronJob
  spec:
    schedule: "@yearly"
    suspend: true
    jobTemplate: {spec: {template: {spec: &job {restartPolicy: Never, containers: [{name: a, image: a}], terminationGracePeriodSeconds: 1}}}}
# A generated selector names the Job's UID, so Kubernetes too refuses such a Job's own YAML.
- apiVersion: batch/v1
  kind: Job
  spec: {manualSelector: true, selector: {matchLabels: {app: job}}, template: {metadata: {labels: {app: job}}, spec: *job}}
- apiVersion: certificates.k8s.io/v1
  kind: CertificateSigningRequest
  spec:
    signerName: example.com/it
    usages: [client auth]
    request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTU1FQUNBUUF3RFRFTE1Ba0dBMVVFQXd3Q2FYUXdLakFGQmdNclpYQURJUUFLdGRkdjg0VFdHUUM2MjNTagpNYjFyeGVhZE02U3JxcytOYlRVbmZtakZaS0FBTUFVR0F5dGxjQU5CQUxNa3p4SXl1aDhwcWZoSnJEV2YvTmxHClNoYmlRaEo3d1Y2K0d0Uk5vU0I5TU91Y0did3U2aTNwL3BuUUZuN2F2RjY2aWR0WmRIRzFsSFcvYzdQNmtRQT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
- apiVersion: certificates.k8s.io/v1
  kind: ClusterTrustBundle
  spec: {trustBundle: set by the test}
- {apiVersion: coordination.k8s.io/v1, kind: Lease}
- {apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, addressType: IPv4, endpoints: []}
- {apiVersion: example.com/v1, kind: Widget}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: FlowSchema
  spec: {priorityLevelConfiguration: {name: it}}
- apiVersion: flowcontrol.apiserver.k8s.io/v1
  kind: PriorityLevelConfiguration
  spec: {type: Limited, limited: {limitResponse: {type: Reject}}}
- apiVersion: networking.k8s.io/v1
  kind: Ingress
  spec: {ingressClassName: it, defaultBackend: {service: {name: cluster-ip, port: {number: 80}}}}
- {apiVersion: networking.k8s.io/v1, kind: IngressClass, spec: {controller: example.com/it}}
- apiVersion: networking.k8s.io/v1
  kind: IPAddress
  metadata: {name: 192.0.2.8}
  spec: {parentRef: {resource: configmaps, name: it}}
- {apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, spec: {podSelector: {matchLabels: {app: none}}}}
- {apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: [198.51.100.0/28]}}
- {apiVersion: node.k8s.io/v1, kind: RuntimeClass, handler: it}
- {apiVersion: policy/v1, kind: PodDisruptionBudget, spec: {minAvailable: 1, selector: {matchLabels: {app: deploy}}}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRole}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, roleRef: {kind: ClusterRole, name: it}}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: Role}
- {apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, roleRef: {kind: Role, name: it}}
- {apiVersion: resource.k8s.io/v1, kind: DeviceClass, spec: {}}
- {apiVersion: resource.k8s.io/v1, kind: DeviceTaintRule, spec: {taint: {key: example.com/it, effect: NoSchedule}}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceClaim
  spec: &claim {devices: {requests: [{name: a, exactly: {deviceClassName: it}}]}}
- {apiVersion: resource.k8s.io/v1, kind: ResourceClaimTemplate, spec: {spec: *claim}}
- apiVersion: resource.k8s.io/v1
  kind: ResourceSlice
  spec: {driver: example.com, allNodes: true, pool: {name: it, generation: 1, resourceSliceCount: 1}}
- {apiVersion: scheduling.k8s.io/v1, kind: PriorityClass, value: 1}
- {apiVersion: storage.k8s.io/v1, kind: CSIDriver, spec: {}}
- {apiVersion: storage.k8s.io/v1, kind: CSINode, spec: {drivers: []}}
- {apiVersion: storage.k8s.io/v1, kind: CSIStorageCapacity, storageClassName: it}
- {apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner}
- apiVersion: storage.k8s.io/v1
  kind: VolumeAttachment
  spec: {attacher: it, nodeName: it, source: {persistentVolumeName: none}}
- {apiVersion: storage.k8s.io/v1, kind: VolumeAttributesClass, driverName: it, parameters: {a: b}}
- apiVersion: storagemigration.k8s.io/v1
  kind: StorageVersionMigration
  spec: {resource: {group: coordination.k8s.io, resource: leases}}
