//! The typed view of the cluster that controllers and the scheduler decide on.
//!
//! One `ClusterView` per control host: small structs, parsed once from each object's JSON and shared as `Arc`s,
//! in tables indexed by owner, node, namespace and label, consistent at one revision. It holds what decisions
//! read and no more; whole bodies stay in the store. Pure: no clock, no IO. Only the feature `feed` knows the
//! store and waits for it.

pub mod api_services;
pub mod autoscalers;
pub mod certificate_requests;
pub mod container_requests;
pub mod controller_revisions;
pub mod cron_jobs;
pub mod daemon_sets;
pub mod definitions;
pub mod devices;
pub mod disks;
pub mod ending;
pub mod events;
#[cfg(feature = "feed")]
pub mod feed;
pub mod fixture;
pub mod flow_schemas;
pub mod histogram;
pub mod jobs;
pub mod json;
pub mod kinds;
pub mod meta;
pub mod namespaces;
pub mod network_policies;
pub mod nodes;
pub mod persistent_volume_claims;
pub mod persistent_volumes;
pub mod pods;
pub mod policies;
pub mod quantity;
pub mod resource_quotas;
pub mod scheduling;
pub mod selector;
pub mod services;
pub mod stateful_sets;
pub mod storage_classes;
pub mod storage_drivers;
pub mod table;
mod view;
pub mod workloads;

pub use api_services::ApiService;
pub use autoscalers::HorizontalPodAutoscaler;
pub use certificate_requests::CertificateRequest;
pub use controller_revisions::ControllerRevision;
pub use cron_jobs::CronJob;
pub use daemon_sets::DaemonSet;
pub use definitions::Definition;
pub use devices::{DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice};
pub use flow_schemas::FlowSchema;
pub use jobs::Job;
pub use kactor_protocol::store::Key;
pub use kactor_protocol::{Reign, Revision, Timestamp, Uid};
pub use meta::{Condition, Labels, Meta, OwnerRef};
pub use namespaces::{ConfigMap, Lease, Namespace};
pub use network_policies::NetworkPolicy;
pub use nodes::{Node, Taint, TaintEffect};
pub use persistent_volume_claims::PersistentVolumeClaim;
pub use persistent_volumes::PersistentVolume;
pub use pods::{Phase, Pod, PodSpec};
pub use policies::{ClusterRole, DisruptionBudget};
pub use quantity::Resources;
pub use resource_quotas::ResourceQuota;
pub use selector::Selector;
pub use services::{EndpointSlice, Endpoints, Service, ServicePort};
pub use stateful_sets::StatefulSet;
pub use storage_classes::StorageClass;
pub use storage_drivers::{CsiNode, StorageCapacity, StorageDriver, VolumeAttachment};
pub use table::{Projected, Table};
pub use view::Current;
pub use view::{Changed, ClusterView, Object};
pub use workloads::ReplicationController;
pub use workloads::{Deployment, PodTemplate, ReplicaSet};
