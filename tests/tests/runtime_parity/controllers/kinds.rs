//! The kinds whose objects are compared, and their URLs.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Deployment,
    ReplicaSet,
    StatefulSet,
    DaemonSet,
    Job,
    ControllerRevision,
    Pod,
    Service,
    Endpoints,
    EndpointSlice,
    PersistentVolumeClaim,
    PersistentVolume,
    ConfigMap,
    ServiceAccount,
    Event,
}

use Kind::*;

impl Kind {
    pub const WORKLOADS: [Kind; 5] = [Deployment, ReplicaSet, StatefulSet, DaemonSet, Job];
    pub const OTHERS: [Kind; 10] = [
        ControllerRevision,
        Pod,
        Service,
        Endpoints,
        EndpointSlice,
        PersistentVolumeClaim,
        PersistentVolume,
        ConfigMap,
        ServiceAccount,
        Event,
    ];

    pub fn all() -> impl Iterator<Item = Kind> {
        Self::WORKLOADS.into_iter().chain(Self::OTHERS)
    }

    pub fn name(self) -> String {
        format!("{self:?}")
    }

    pub fn api_version(self) -> &'static str {
        match self {
            Deployment | ReplicaSet | StatefulSet | DaemonSet | ControllerRevision => "apps/v1",
            Job => "batch/v1",
            EndpointSlice => "discovery.k8s.io/v1",
            _ => "v1",
        }
    }

    /// The URL of the objects of all namespaces.
    pub fn cluster_path(self) -> String {
        format!("{}/{}", self.group_path(), self.plural())
    }

    pub fn collection_path(self, namespace: &str) -> String {
        match self {
            PersistentVolume => self.cluster_path(),
            _ => format!("{}/namespaces/{namespace}/{}", self.group_path(), self.plural()),
        }
    }

    pub fn object_path(self, namespace: &str, name: &str) -> String {
        format!("{}/{name}", self.collection_path(namespace))
    }

    fn group_path(self) -> String {
        match self.api_version() {
            "v1" => "/api/v1".to_owned(),
            it => format!("/apis/{it}"),
        }
    }

    fn plural(self) -> String {
        format!("{}s", self.name().to_lowercase().trim_end_matches('s'))
    }
}
