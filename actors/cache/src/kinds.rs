//! Maps built-in kinds to resources. Owner references name kinds, but requests name resources.
//!
//! The cache resolves other kinds (custom resources) from CRDs and from the objects it has seen.

/// A built-in kind in its preferred version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KindMapping {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    pub resource: &'static str,
    pub namespaced: bool,
}

const fn mapping(
    group: &'static str,
    kind: &'static str,
    resource: &'static str,
    namespaced: bool,
) -> KindMapping {
    KindMapping { group, version: "v1", kind, resource, namespaced }
}

pub const KINDS: &[KindMapping] = &[
    mapping("", "Namespace", "namespaces", false),
    mapping("", "Node", "nodes", false),
    mapping("", "PersistentVolume", "persistentvolumes", false),
    mapping("", "Pod", "pods", true),
    mapping("", "Service", "services", true),
    mapping("", "Endpoints", "endpoints", true),
    mapping("", "ConfigMap", "configmaps", true),
    mapping("", "Secret", "secrets", true),
    mapping("", "ServiceAccount", "serviceaccounts", true),
    mapping("", "Event", "events", true),
    mapping("", "PersistentVolumeClaim", "persistentvolumeclaims", true),
    mapping("", "ReplicationController", "replicationcontrollers", true),
    mapping("", "LimitRange", "limitranges", true),
    mapping("", "ResourceQuota", "resourcequotas", true),
    mapping("", "PodTemplate", "podtemplates", true),
    mapping("apiregistration.k8s.io", "APIService", "apiservices", false),
    mapping("apps", "ControllerRevision", "controllerrevisions", true),
    mapping("apps", "DaemonSet", "daemonsets", true),
    mapping("apps", "Deployment", "deployments", true),
    mapping("apps", "ReplicaSet", "replicasets", true),
    mapping("apps", "StatefulSet", "statefulsets", true),
    KindMapping {
        version: "v2",
        ..mapping("autoscaling", "HorizontalPodAutoscaler", "horizontalpodautoscalers", true)
    },
    mapping("batch", "CronJob", "cronjobs", true),
    mapping("batch", "Job", "jobs", true),
    mapping(
        "certificates.k8s.io",
        "CertificateSigningRequest",
        "certificatesigningrequests",
        false,
    ),
    mapping("certificates.k8s.io", "ClusterTrustBundle", "clustertrustbundles", false),
    mapping("certificates.k8s.io", "PodCertificateRequest", "podcertificaterequests", true),
    mapping("networking.k8s.io", "IngressClass", "ingressclasses", false),
    mapping("networking.k8s.io", "Ingress", "ingresses", true),
    mapping("networking.k8s.io", "IPAddress", "ipaddresses", false),
    mapping("networking.k8s.io", "NetworkPolicy", "networkpolicies", true),
    mapping("networking.k8s.io", "ServiceCIDR", "servicecidrs", false),
    mapping("policy", "PodDisruptionBudget", "poddisruptionbudgets", true),
    mapping("rbac.authorization.k8s.io", "ClusterRoleBinding", "clusterrolebindings", false),
    mapping("rbac.authorization.k8s.io", "ClusterRole", "clusterroles", false),
    mapping("rbac.authorization.k8s.io", "RoleBinding", "rolebindings", true),
    mapping("rbac.authorization.k8s.io", "Role", "roles", true),
    mapping("storage.k8s.io", "CSIDriver", "csidrivers", false),
    mapping("storage.k8s.io", "CSINode", "csinodes", false),
    mapping("storage.k8s.io", "CSIStorageCapacity", "csistoragecapacities", true),
    mapping("storage.k8s.io", "StorageClass", "storageclasses", false),
    mapping("storage.k8s.io", "VolumeAttachment", "volumeattachments", false),
    mapping("storage.k8s.io", "VolumeAttributesClass", "volumeattributesclasses", false),
    mapping(
        "admissionregistration.k8s.io",
        "MutatingAdmissionPolicy",
        "mutatingadmissionpolicies",
        false,
    ),
    mapping(
        "admissionregistration.k8s.io",
        "MutatingAdmissionPolicyBinding",
        "mutatingadmissionpolicybindings",
        false,
    ),
    mapping(
        "admissionregistration.k8s.io",
        "MutatingWebhookConfiguration",
        "mutatingwebhookconfigurations",
        false,
    ),
    mapping(
        "admissionregistration.k8s.io",
        "ValidatingAdmissionPolicy",
        "validatingadmissionpolicies",
        false,
    ),
    mapping(
        "admissionregistration.k8s.io",
        "ValidatingAdmissionPolicyBinding",
        "validatingadmissionpolicybindings",
        false,
    ),
    mapping(
        "admissionregistration.k8s.io",
        "ValidatingWebhookConfiguration",
        "validatingwebhookconfigurations",
        false,
    ),
    mapping(
        "storagemigration.k8s.io",
        "StorageVersionMigration",
        "storageversionmigrations",
        false,
    ),
    mapping("apiextensions.k8s.io", "CustomResourceDefinition", "customresourcedefinitions", false),
    mapping("scheduling.k8s.io", "PriorityClass", "priorityclasses", false),
    mapping("coordination.k8s.io", "Lease", "leases", true),
    mapping("node.k8s.io", "RuntimeClass", "runtimeclasses", false),
    mapping("discovery.k8s.io", "EndpointSlice", "endpointslices", true),
    mapping("resource.k8s.io", "DeviceClass", "deviceclasses", false),
    mapping("resource.k8s.io", "DeviceTaintRule", "devicetaintrules", false),
    mapping("resource.k8s.io", "ResourceClaim", "resourceclaims", true),
    mapping("resource.k8s.io", "ResourceClaimTemplate", "resourceclaimtemplates", true),
    mapping("resource.k8s.io", "ResourceSlice", "resourceslices", false),
    mapping("flowcontrol.apiserver.k8s.io", "FlowSchema", "flowschemas", false),
    mapping(
        "flowcontrol.apiserver.k8s.io",
        "PriorityLevelConfiguration",
        "prioritylevelconfigurations",
        false,
    ),
];

/// The group of an `apiVersion`: `apps/v1` → `apps`, `v1` → ``.
pub fn group_of(api_version: &str) -> &str {
    api_version.split_once('/').map_or("", |(group, _)| group)
}

/// The version of an `apiVersion`: `apps/v1` → `v1`.
pub fn version_of(api_version: &str) -> &str {
    api_version.rsplit('/').next().unwrap_or_default()
}

pub fn by_kind(group: &str, kind: &str) -> Option<&'static KindMapping> {
    KINDS.iter().find(|it| it.group == group && it.kind == kind)
}

pub fn by_resource(group: &str, resource: &str) -> Option<&'static KindMapping> {
    KINDS.iter().find(|it| it.group == group && it.resource == resource)
}
