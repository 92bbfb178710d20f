//! Per-kind defaulting, preparation, validation and table cells. There is one file per kind, and all functions are
//! pure.
//!
//! Each file contains its kind's registry entry and the functions that the entry refers to. Rules and messages follow
//! upstream's pkg/apis/*/v1/defaults.go, pkg/apis/*/validation and pkg/registry/*/strategy.go.

pub mod admission_policy;
pub mod api_service;
pub(crate) mod binding;
pub mod certificate_signing_request;
pub mod client_config;
pub mod cluster_trust_bundle;
pub mod component_status;
mod conditions;
pub mod config_map;
pub mod controller_revision;
pub mod crd;
pub mod cron_job;
pub mod csi_driver;
pub mod csi_node;
pub mod csi_storage_capacity;
pub mod daemon_set;
pub mod deployment;
pub mod device_class;
pub mod device_taint_rule;
pub mod dra;
pub mod endpoint_slice;
pub mod endpoints;
pub mod event;
pub mod flow_schema;
pub mod horizontal_pod_autoscaler;
pub mod ingress;
pub mod ingress_class;
pub mod ip_address;
pub mod job;
pub mod lease;
pub mod limit_range;
pub mod namespace;
pub mod network_policy;
pub mod node;
pub mod persistent_volume;
pub mod persistent_volume_claim;
pub mod pod;
pub mod pod_certificate_request;
pub mod pod_disruption_budget;
pub mod pod_template;
pub mod pod_template_kind;
mod ports;
pub mod priority_class;
pub mod priority_level;
mod quantities;
pub mod rbac;
pub mod replica_set;
pub mod replication_controller;
pub mod resource_claim;
pub mod resource_quota;
pub mod resource_slice;
pub mod review;
pub mod runtime_class;
pub mod secret;
pub mod service;
pub mod service_account;
pub mod service_cidr;
mod signer;
pub mod stateful_set;
pub mod storage_class;
pub mod storage_version_migration;
pub mod volume_attachment;
pub mod volume_attributes_class;
pub mod volume_fields;
pub mod webhook_configuration;

use kactor_model::resource_names;

#[cfg(test)]
mod tests;
