//! The controllers: pure reconcile functions, and the actor that runs them.
//!
//! A controller is a function `reconcile(ctx, state) -> Plan` (`controller.rs`) that uses no clock, IO or channels.
//! Each controller has its own module. All of them run in the same kind of actor (`controller_actor.rs`), which makes
//! no decisions itself.
//!
//! The `shell` feature enables the modules that need the actor runtime or the API server.

#![forbid(unsafe_code)]

#[cfg(feature = "shell")]
mod api_client;
pub mod api_services;
pub mod attach_detach;
pub mod attributes_class_protection;
pub mod bootstrap_tokens;
#[cfg(feature = "shell")]
mod cached_fields;
pub mod certificate_requests;
pub mod cluster_dns;
pub mod clusterrole_aggregation;
mod conditions;
pub mod controller;
#[cfg(feature = "shell")]
mod controller_actor;
#[cfg(feature = "shell")]
mod controller_entry;
pub mod crd;
pub mod cronjob;
pub mod daemonset;
pub mod deployment;
pub mod device_taint_eviction;
mod disabled_components;
pub mod disruption;
pub mod endpoint_mirroring;
pub mod endpoints;
pub mod endpointslice;
pub mod ephemeral_volume;
#[cfg(feature = "shell")]
mod failing_keys;
mod finalizers;
pub mod flow_schemas;
pub mod garbage_collector;
#[cfg(any(test, feature = "shell"))]
pub mod horizontal_pod_autoscaler;
pub mod job;
pub mod load_balancer;
pub mod local_path_provisioner;
pub mod merge_patch;
pub mod namespace;
pub mod node_eviction;
pub mod node_ipam;
pub mod node_lifecycle;
#[cfg(feature = "shell")]
pub mod node_metrics;
mod node_taints;
pub mod node_zones;
mod owner;
pub mod persistent_volume_binder;
pub mod plan;
#[cfg(feature = "shell")]
mod plan_messages;
pub mod pod_certificate_cleaner;
pub mod pod_gc;
mod pod_tracker;
pub mod pv_protection;
pub mod pvc_protection;
pub mod query;
#[cfg(feature = "shell")]
pub mod queue_metrics;
#[cfg(feature = "shell")]
mod reconcile_facts;
pub mod replicaset;
pub mod replication_controller;
pub mod resource_claim;
pub mod resource_quota;
mod revisions;
pub mod root_ca;
pub mod selection;
pub mod service_account;
pub mod service_cidrs;
pub mod serving_trust_bundle;
#[cfg(feature = "shell")]
pub mod start;
pub mod statefulset;
#[cfg(feature = "shell")]
pub mod stepper;
pub mod storage_version_migrator;
#[cfg(feature = "shell")]
mod table;
pub mod taint_eviction;
#[cfg(test)]
mod testing;
pub mod token_secrets;
mod trashed_volumes;
pub mod ttl_after_finished;
pub mod work_queue;
mod write_throttle;

pub use controller::{Controller, ReconcileContext};
pub use plan::{
    EventSeverity, ObjectEvent, Observations, Plan, PlanOperation, PlannedRequest,
    PlannedRequestOutcome, RequestFailure,
};
