//! What the tests of a plugin need to schedule one pod in a cluster that is described as text.
//!
//! Parse the cluster with [`fixture::parse`], and apply each of its objects to a `NodeInfoCache` with
//! [`ObjectChange::added`]. Then take a profile from [`SchedulerConfiguration::read`], and call [`schedule_pod`].

pub use kactor_cache::{ObjectChange, fixture};

pub use crate::configuration::SchedulerConfiguration;
pub use crate::plugin::profile::{PluginRegistry, Profile};
pub use crate::scheduling_cycle::{
    EvaluationState, NoFeasibleNode, ScheduleResult, filter_node, schedule_pod,
};
