//! The Kubernetes rules that the API server, the controllers, the scheduler and the node must agree on.
//!
//! Each rule exists once, as a pure function. The crate contains neither the registry of kinds nor their validation
//! strategies, so the node can use it without depending on `kactor-objects`. Behavior and messages follow the
//! Kubernetes release in [`version`].

#![forbid(unsafe_code)]

pub mod built_in_pods;
pub mod components;
pub mod csi_names;
pub mod field_error;
pub mod fuzz;
pub mod hosts;
pub mod ip_warnings;
pub mod json;
pub mod labels;
pub mod meta;
pub mod names;
pub mod node_affinity;
pub mod path_pairs;
pub mod path_results;
pub mod pod_resources;
pub mod qos;
pub mod renamed_annotations;
pub mod resource_list;
pub mod resource_names;
pub mod resources;
pub mod taints;
pub mod version;
pub mod volume_paths;
pub mod volume_transfer;
pub mod well_known;

pub use kactor_quantity::{self as quantity, Quantity};
pub use labels::Labels;
pub use qos::QosClass;
pub use resource_list::ResourceList;
pub use resources::Resources;
pub use taints::{Taint, TaintEffect, Toleration};
