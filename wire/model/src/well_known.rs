//! Well-known labels, annotations, taints, finalizers and other names that several components share.
//!
//! A name that only one controller or admission plugin uses is defined in that controller's or plugin's file.

// Labels of nodes and namespaces.
pub const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
pub const OS_LABEL: &str = "kubernetes.io/os";
pub const ARCH_LABEL: &str = "kubernetes.io/arch";
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
pub const REGION_LABEL: &str = "topology.kubernetes.io/region";
/// On the Node of a kactor host, for users' node selectors. Older hosts lack it, so code uses [`crate::hosts`] instead.
pub const KACTOR_HOST_LABEL: &str = "kactor.dev/host";
pub const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";

// Entries of a node's `status.declaredFeatures`. Each has the name of its feature gate.
pub const EXTENDED_RESOURCE_FEATURE: &str = "DRAExtendedResource";
pub const POD_CERTIFICATE_FEATURE: &str = "PodCertificateRequest";
pub const POD_LEVEL_RESIZE_FEATURE: &str = "InPlacePodLevelResourcesVerticalScaling";
pub const RESTART_ALL_FEATURE: &str = "RestartAllContainersOnContainerExits";
pub const TRUST_BUNDLE_FEATURE: &str = "ClusterTrustBundleProjection";
/// Not a feature gate. 0.2 replaces the list, so a rollback removes this entry.
pub const PATH_PROBES_FEATURE: &str = "KactorPathProbes";
/// Not a feature gate. The host has real pods on the built-in network, and publishes `PATH_RESULTS_ANNOTATION`.
pub const PATH_RESULTS_FEATURE: &str = "KactorPathResults";

// Taints of nodes.
pub const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
pub const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
pub const UNSCHEDULABLE_TAINT: &str = "node.kubernetes.io/unschedulable";
pub const MEMORY_PRESSURE_TAINT: &str = "node.kubernetes.io/memory-pressure";
pub const DISK_PRESSURE_TAINT: &str = "node.kubernetes.io/disk-pressure";
pub const PID_PRESSURE_TAINT: &str = "node.kubernetes.io/pid-pressure";
pub const NETWORK_UNAVAILABLE_TAINT: &str = "node.kubernetes.io/network-unavailable";
pub const OUT_OF_SERVICE_TAINT: &str = "node.kubernetes.io/out-of-service";

// Pods and workloads.
pub const MIRROR_POD_ANNOTATION: &str = "kubernetes.io/config.mirror";
pub const POD_DELETION_COST_ANNOTATION: &str = "controller.kubernetes.io/pod-deletion-cost";
pub const SECCOMP_POD_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
pub const SECCOMP_CONTAINER_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
pub const APPARMOR_CONTAINER_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
pub const POD_TEMPLATE_HASH_LABEL: &str = "pod-template-hash";
/// Both a label and an annotation on the pods of an indexed Job.
pub const JOB_COMPLETION_INDEX_KEY: &str = "batch.kubernetes.io/job-completion-index";
pub const CRON_JOB_SCHEDULED_ANNOTATION: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

// Services and Ingress.
pub const SERVICE_NAME_LABEL: &str = "kubernetes.io/service-name";
pub const ENDPOINT_SLICE_MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
pub const IP_ADDRESS_MANAGED_BY_LABEL: &str = "ipaddress.kubernetes.io/managed-by";
pub const LOAD_BALANCER_FINALIZER: &str = "service.kubernetes.io/load-balancer-cleanup";
pub const INGRESS_CLASS_ANNOTATION: &str = "kubernetes.io/ingress.class";
pub const DEFAULT_INGRESS_CLASS_ANNOTATION: &str = "ingressclass.kubernetes.io/is-default-class";
/// Marks a Service or an EndpointSlice that is only for DNS.
pub const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
/// On the `kube-system` Namespace: the address pool for LoadBalancer Services.
pub const LOAD_BALANCER_POOL_ANNOTATION: &str = "kactor.dev/load-balancer-pool";
/// On a LoadBalancer Service: the addresses that it requests.
pub const METALLB_IPS_ANNOTATION: &str = "metallb.io/loadBalancerIPs";
/// The controller name that assigns an IngressClass or GatewayClass to the built-in controller.
pub const INGRESS_CONTROLLER: &str = "kactor.dev/ingress";
/// On the Service of a Gateway with its own address: the Gateway's `NAMESPACE/NAME`. Nodes do not forward such a
/// Service to other nodes.
pub const GATEWAY_ANNOTATION: &str = "kactor.dev/gateway";

// Pod network and DNS.
/// On a Node that encrypts pod traffic: its public key. The other nodes get it from their Node watch.
pub const POD_KEY_ANNOTATION: &str = "kactor.dev/pod-key";
/// On the Node of a host that answers path probes: the public key of its tunnel, also without `--pod-encryption`.
pub const PATH_KEY_ANNOTATION: &str = "kactor.dev/path-key";
/// Set by the user on a Node: the path of pod traffic between it and every other host.
pub const POD_PATH_ANNOTATION: &str = "kactor.dev/pod-path";
/// On a Node: the first few hosts that it does not reach by the usual path, as text for people.
pub const PATH_FALLBACKS_ANNOTATION: &str = "kactor.dev/path-fallbacks";
/// On a Node: the hosts for which its probes have a result. See [`crate::path_results`].
pub const PATH_RESULTS_ANNOTATION: &str = "kactor.dev/path-results";
/// On a Node: the addresses besides its InternalIP from which the host reaches other hosts' pods, with commas between.
pub const ROUTE_SOURCES_ANNOTATION: &str = "kactor.dev/route-sources";
/// The value of `--nat` on a Node's host, unless it is `off`.
pub const NAT_ANNOTATION: &str = "kactor.dev/nat";
/// Marks the Node of a control host. NodeRestriction forbids a node to set it.
pub const CONTROL_PLANE_LABEL: &str = "node-role.kubernetes.io/control-plane";
/// A worker whose Node has this label serves Ingresses. The label's value is ignored.
pub const INGRESS_NODE_LABEL: &str = "node-role.kubernetes.io/ingress";
/// On a kactor host's Node, while other kinds of nodes exist: the address at which it answers their DNS queries.
pub const DNS_ENDPOINT_ANNOTATION: &str = "kactor.dev/dns-endpoint";
/// A Node's flannel lease: whether it has one, the backend, the backend's data and the node's address.
pub const FLANNEL_ANNOTATIONS: [&str; 4] = [
    "flannel.alpha.coreos.com/kube-subnet-manager",
    "flannel.alpha.coreos.com/backend-type",
    "flannel.alpha.coreos.com/backend-data",
    "flannel.alpha.coreos.com/public-ip",
];
/// On a Node that replaces a deleted one: the pod CIDRs that its running pods use, separated by a comma.
pub const PREVIOUS_POD_CIDRS_ANNOTATION: &str = "kactor.dev/previous-pod-cidrs";
/// On the Service `kube-system/kube-dns`: custom DNS records. `node/network/src/dns/zone/custom_records.rs` describes
/// the format. It is separate from the annotation that configures upstream nameservers, because older nodes reject
/// unknown entries there.
pub const DNS_RECORDS_ANNOTATION: &str = "kactor.dev/dns-records";

// Storage.
/// On a PVC or PV: the controller chose the binding; the user did not pre-bind it.
pub const BOUND_BY_CONTROLLER_ANNOTATION: &str = "pv.kubernetes.io/bound-by-controller";
/// The predecessor of `spec.storageClassName`.
pub const STORAGE_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";
pub const SELECTED_NODE_ANNOTATION: &str = "volume.kubernetes.io/selected-node";
pub const PROVISIONED_BY_ANNOTATION: &str = "pv.kubernetes.io/provisioned-by";
/// The provisioner of classes whose volumes are created manually.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Marks a local PV that was expanded, so that its node updates the PVC's capacity.
pub const EXPANDED_ANNOTATION: &str = "kactor.dev/grown";
/// On a local PV: whether its node has created its directory. Only a pending directory may be created, because a missing
/// one has otherwise been lost with its data. PVs of earlier versions have no such annotation.
pub const DIRECTORY_ANNOTATION: &str = "kactor.dev/directory";
pub const DIRECTORY_PENDING: &str = "pending";
pub const DIRECTORY_CREATED: &str = "created";
/// On a PV whose data is being copied or replaced: why, as in "being restored". Meanwhile no pod that uses it is
/// scheduled or started, and an unbound PVC is not bound to it. Pods that already run are not affected.
pub const HOLD_ANNOTATION: &str = "kactor.dev/hold";
/// On a local PV: the identity of the copy that pods may write to.
pub const COPY_ANNOTATION: &str = "kactor.dev/copy";
/// On a local PV that is held because it is not known which of its copies is the newest.
pub const SURVEY_ANNOTATION: &str = "kactor.dev/survey";
/// On a local PV: the order to fill it from a backup.
pub const RESTORE_ANNOTATION: &str = "kactor.dev/restore";
/// On a local PV: the state of the move or clone that copies its data.
pub const TRANSFER_ANNOTATION: &str = "kactor.dev/transfer";
/// On a local PV: the state of its standby copy.
pub const STANDBY_ANNOTATION: &str = "kactor.dev/standby";
/// On a PVC: how much of its writes a failover may lose. The provisioner copies it, or the class's, to the PV.
pub const MAX_LOSS_ANNOTATION: &str = "kactor.dev/max-loss";
/// The same as a parameter of a StorageClass.
pub const MAX_LOSS_PARAMETER: &str = "maxLoss";
pub const PV_PROTECTION_FINALIZER: &str = "kubernetes.io/pv-protection";
pub const PVC_PROTECTION_FINALIZER: &str = "kubernetes.io/pvc-protection";
pub const VAC_PROTECTION_FINALIZER: &str = "kubernetes.io/vac-protection";

// Service accounts, users and certificates.
pub const BOOTSTRAP_TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";
pub const SERVICE_ACCOUNT_TOKEN_TYPE: &str = "kubernetes.io/service-account-token";
pub const SERVICE_ACCOUNT_NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";
pub const SERVICE_ACCOUNT_UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";
pub const MOUNTABLE_SECRETS_ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";
/// The key in a user's `extra` that names the node to which its token is bound.
pub const NODE_NAME_EXTRA_KEY: &str = "authentication.kubernetes.io/node-name";
pub const API_SERVER_CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
pub const KUBELET_CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client-kubelet";
pub const KUBELET_SERVING_SIGNER: &str = "kubernetes.io/kubelet-serving";

// Client-side apply.
pub const LAST_APPLIED_ANNOTATION: &str = "kubectl.kubernetes.io/last-applied-configuration";

// Watches.
/// Marks the bookmark that follows the initial events of a streaming list.
pub const INITIAL_EVENTS_END_ANNOTATION: &str = "k8s.io/initial-events-end";

// Restores.
/// On the `kube-system` Namespace of a cluster that is a trial of a restore: why it is one. The API server copies it to
/// the Nodes of the hosts, which do not watch Namespaces.
pub const TRIAL_ANNOTATION: &str = "kactor.dev/trial";

// CronJobs.
/// On the kube-system namespace: the time zone of CronJobs without `timeZone`. Without the annotation it is UTC.
pub const CRON_TIME_ZONE_ANNOTATION: &str = "kactor.dev/cron-time-zone";
/// The value of `CRON_TIME_ZONE_ANNOTATION` for the zone of the host that runs the controllers.
pub const HOST_TIME_ZONE: &str = "Local";

// Nodes.
/// The message of a Node's Ready condition during a graceful shutdown, as the kubelet words it.
pub const SHUTDOWN_NOT_READY_MESSAGE: &str = "node is shutting down";
