//! The typed cache of the cluster that controllers and the scheduler read, like client-go's shared informers.
//!
//! Each control host has one `ClusterCache`. It holds small structs (projections) that are parsed once from each
//! object's JSON and shared as `Arc`s. Each kind has a `Table` (like a client-go Indexer) that is indexed by owner,
//! node, namespace and label, and all tables are at the same revision. Projections contain only the fields that
//! controllers need; complete objects stay in the store. The crate uses no clock and no IO, except for the `reflector`
//! and `leader` modules, which watch the store.

#![forbid(unsafe_code)]
#![warn(unreachable_pub)]

pub mod api_services;
pub mod autoscalers;
pub mod certificate_requests;
pub mod container_requests;
pub mod controller_revisions;
pub mod cron_jobs;
pub mod daemon_sets;
pub mod definitions;
pub mod device_taint_rules;
pub mod devices;
pub mod disks;
pub mod events;
pub mod extended_requests;
pub mod fixture;
pub mod flow_schemas;
#[cfg(feature = "reflector")]
pub mod reflector;

mod cluster_cache;
pub mod jobs;
pub mod json;
pub mod kinds;
#[cfg(feature = "reflector")]
pub mod leader;
pub mod meta;
pub mod namespaces;
pub mod network_policies;
pub mod nodes;
#[cfg(feature = "reflector")]
mod outages;
pub mod persistent_volume_claims;
pub mod persistent_volumes;
mod pod_changes;
pub mod pods;
pub mod policies;
mod released;
pub mod resource_quotas;
pub mod scheduling;
pub mod service_cidrs;
pub mod services;
pub mod stateful_sets;
pub mod storage_classes;
pub mod storage_drivers;
pub mod storage_migrations;
pub mod table;
pub mod termination;
pub mod trust_bundles;
pub mod watches;
pub mod workloads;

pub use api_services::ApiService;
pub use autoscalers::HorizontalPodAutoscaler;
pub use certificate_requests::CertificateRequest;
pub use cluster_cache::CurrentValue;
pub use cluster_cache::{ClusterCache, Object, ObjectChange};
pub use controller_revisions::ControllerRevision;
pub use cron_jobs::CronJob;
pub use daemon_sets::DaemonSet;
pub use definitions::Definition;
pub use device_taint_rules::DeviceTaintRule;
pub use devices::{DeviceClass, ResourceClaim, ResourceClaimTemplate, ResourceSlice};
pub use flow_schemas::FlowSchema;
pub use jobs::Job;
pub use kactor_model::resources as quantity;
pub use kactor_protocol::store::Key;
pub use kactor_protocol::{LeaderEpoch, Revision, Timestamp, Uid};
pub use kactor_rules::selector;
pub use meta::{Condition, Labels, Meta, OwnerRef};
pub use namespaces::{ConfigMap, Lease, Namespace};
pub use network_policies::NetworkPolicy;
pub use nodes::{Node, Taint, TaintEffect};
pub use persistent_volume_claims::PersistentVolumeClaim;
pub use persistent_volumes::PersistentVolume;
pub use pod_changes::PodChange;
pub use pods::{Phase, Pod, PodSpec};
pub use policies::{ClusterRole, DisruptionBudget};
pub use quantity::Resources;
pub use resource_quotas::ResourceQuota;
pub use selector::Selector;
pub use service_cidrs::ServiceCidr;
pub use services::{EndpointSlice, Endpoints, Service, ServicePort};
pub use stateful_sets::StatefulSet;
pub use storage_classes::StorageClass;
pub use storage_drivers::{CsiNode, StorageCapacity, StorageDriver, VolumeAttachment};
pub use table::{Projected, Table};
pub use trust_bundles::TrustBundle;
pub use workloads::ReplicationController;
pub use workloads::{Deployment, PodTemplate, ReplicaSet};
