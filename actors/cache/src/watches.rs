//! The resources whose changes a subscriber of the cache receives.

use kactor_protocol::store::Key;

/// An API group and a resource.
pub type WatchedResource = (&'static str, &'static str);

/// The resources that a controller or the scheduler watches.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Watches {
    /// Every resource, including custom resources.
    #[default]
    All,
    Only(&'static [WatchedResource]),
}

impl Watches {
    pub fn includes(self, key: &Key) -> bool {
        self.includes_resource(key.group(), key.resource())
    }

    pub fn includes_resource(self, group: &str, resource: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(resources) => resources.iter().any(|it| it.1 == resource && it.0 == group),
        }
    }
}

pub const API_SERVICES: WatchedResource = ("apiregistration.k8s.io", "apiservices");
pub const ATTRIBUTES_CLASSES: WatchedResource = ("storage.k8s.io", "volumeattributesclasses");
pub const CERTIFICATE_SIGNING_REQUESTS: WatchedResource =
    ("certificates.k8s.io", "certificatesigningrequests");
pub const CLUSTER_ROLES: WatchedResource = ("rbac.authorization.k8s.io", "clusterroles");
pub const CONFIG_MAPS: WatchedResource = ("", "configmaps");
pub const CONTROLLER_REVISIONS: WatchedResource = ("apps", "controllerrevisions");
pub const CRDS: WatchedResource = ("apiextensions.k8s.io", "customresourcedefinitions");
pub const CRON_JOBS: WatchedResource = ("batch", "cronjobs");
pub const CSI_DRIVERS: WatchedResource = ("storage.k8s.io", "csidrivers");
pub const CSI_NODES: WatchedResource = ("storage.k8s.io", "csinodes");
pub const CSI_STORAGE_CAPACITIES: WatchedResource = ("storage.k8s.io", "csistoragecapacities");
pub const DAEMON_SETS: WatchedResource = ("apps", "daemonsets");
pub const DEPLOYMENTS: WatchedResource = ("apps", "deployments");
pub const DEVICE_CLASSES: WatchedResource = ("resource.k8s.io", "deviceclasses");
pub const DEVICE_TAINT_RULES: WatchedResource = ("resource.k8s.io", "devicetaintrules");
pub const ENDPOINTS: WatchedResource = ("", "endpoints");
pub const ENDPOINT_SLICES: WatchedResource = ("discovery.k8s.io", "endpointslices");
pub const FLOW_SCHEMAS: WatchedResource = ("flowcontrol.apiserver.k8s.io", "flowschemas");
pub const HPAS: WatchedResource = ("autoscaling", "horizontalpodautoscalers");
pub const IP_ADDRESSES: WatchedResource = ("networking.k8s.io", "ipaddresses");
pub const JOBS: WatchedResource = ("batch", "jobs");
pub const LEASES: WatchedResource = ("coordination.k8s.io", "leases");
pub const NAMESPACES: WatchedResource = ("", "namespaces");
pub const NODES: WatchedResource = ("", "nodes");
pub const PODS: WatchedResource = ("", "pods");
pub const POD_CERTIFICATE_REQUESTS: WatchedResource =
    ("certificates.k8s.io", "podcertificaterequests");
pub const PRIORITY_LEVELS: WatchedResource =
    ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations");
pub const PVCS: WatchedResource = ("", "persistentvolumeclaims");
pub const PVS: WatchedResource = ("", "persistentvolumes");
pub const REPLICATION_CONTROLLERS: WatchedResource = ("", "replicationcontrollers");
pub const REPLICA_SETS: WatchedResource = ("apps", "replicasets");
pub const RESOURCE_CLAIMS: WatchedResource = ("resource.k8s.io", "resourceclaims");
pub const RESOURCE_CLAIM_TEMPLATES: WatchedResource = ("resource.k8s.io", "resourceclaimtemplates");
pub const RESOURCE_QUOTAS: WatchedResource = ("", "resourcequotas");
pub const RESOURCE_SLICES: WatchedResource = ("resource.k8s.io", "resourceslices");
pub const SECRETS: WatchedResource = ("", "secrets");
pub const SERVICES: WatchedResource = ("", "services");
pub const SERVICE_ACCOUNTS: WatchedResource = ("", "serviceaccounts");
pub const SERVICE_CIDRS: WatchedResource = ("networking.k8s.io", "servicecidrs");
pub const STATEFUL_SETS: WatchedResource = ("apps", "statefulsets");
pub const STORAGE_CLASSES: WatchedResource = ("storage.k8s.io", "storageclasses");
pub const TRUST_BUNDLES: WatchedResource = ("certificates.k8s.io", "clustertrustbundles");
pub const STORAGE_MIGRATIONS: WatchedResource =
    ("storagemigration.k8s.io", "storageversionmigrations");
pub const VOLUME_ATTACHMENTS: WatchedResource = ("storage.k8s.io", "volumeattachments");
