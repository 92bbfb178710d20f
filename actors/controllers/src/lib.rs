//! The controllers: pure reconcile functions and the one shell that feeds them.
//!
//! A controller is `reconcile(view, key, facts, memory, now) -> Plan` (`controller.rs`): no clock, no IO, no channel.
//! One file each; the shell (`controller_actor.rs`) is the same for all and decides nothing.

pub mod api_services;
pub mod attach_detach;
pub mod attributes_class_protection;
pub mod certificate_requests;
pub mod claim_protection;
pub mod cluster_dns;
pub mod clusterrole_aggregation;
mod conditions;
pub mod controller;
#[cfg(feature = "shell")]
mod controller_actor;
pub mod cronjob;
pub mod daemonset;
pub mod definitions;
pub mod deployment;
pub mod device_taint_eviction;
pub mod disruption;
pub mod endpoint_mirroring;
pub mod endpoints;
pub mod endpointslice;
pub mod ephemeral_volume;
mod finalizers;
pub mod flow_schemas;
pub mod folder_provisioner;
pub mod garbage_collector;
#[cfg(any(test, feature = "shell"))]
pub mod horizontal_pod_autoscaler;
pub mod job;
pub mod load_balancer;
pub mod merge_patch;
pub mod namespace;
pub mod node_eviction;
#[cfg(feature = "shell")]
pub mod node_figures;
pub mod node_ipam;
pub mod node_lifecycle;
mod node_taints;
pub mod node_zones;
mod owner;
pub mod persistent_volume_binder;
pub mod plan;
pub mod pod_gc;
pub mod question;
#[cfg(feature = "shell")]
pub mod queue_figures;
pub mod replicaset;
pub mod replication_controller;
pub mod resource_claim;
pub mod resource_quota;
mod revisions;
pub mod root_ca;
#[cfg(feature = "shell")]
mod send;
pub mod service_account;
#[cfg(feature = "shell")]
pub mod start;
pub mod statefulset;
pub mod taint_eviction;
#[cfg(test)]
mod testing;
pub mod token_secrets;
pub mod ttl_after_finished;
pub mod volume_protection;
pub mod work_queue;

pub use controller::{Controller, Pass};
pub use plan::{Effect, Facts, Note, Outcome, Plan, Refusal, Request, Severity};
