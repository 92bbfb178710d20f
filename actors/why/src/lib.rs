//! Finds the root cause of an object's state and what would fix it, by reading objects and Events from the API.

#![forbid(unsafe_code)]

mod access_log;
mod admission;
mod autoscalers;
mod budgets;
mod certificates;
mod cluster;
pub mod code;
mod command;
mod comparison;
mod conditions;
mod config_drift;
mod config_uses;
mod controllers;
mod deletion;
mod discovery;
mod dns;
mod evidence;
pub mod explain;
mod explanation;
mod finding;
mod fix;
mod foreign_text;
mod former_pods;
mod history;
pub mod ingress;
mod intent;
mod jobs;
mod listeners;
mod missing;
pub mod near_miss;
pub mod network_policy;
mod node;
mod node_pairs;
pub mod object;
mod owned;
pub mod pod;
mod problems;
mod proxy_errors;
mod rbac;
mod selection;
pub mod service;
mod state;
mod storage;
#[cfg(test)]
mod tests;
mod traffic;
mod traffic_path;
mod volume_copies;
mod workloads;

pub use cluster::{ApiReadError, ApiReader};
pub use code::{Code, Confidence};
pub use command::{Command, Risk};
pub use discovery::discover_key;
pub use explain::{explain, is_missing};
pub use explanation::Explanation;
pub use finding::{ChainLink, Finding, HealthVerdict, LastChange, Quote, QuoteSource};
pub use object::ObjectRef;
pub use problems::{
    ProblemGroup, ProblemList, find_problems, find_problems_of_kind, find_workload_problems,
};
pub use state::{current_state, describe_pod, state_lines};
pub use traffic::{DestinationError, TrafficDestination, check_traffic};
