//! The scheduler: framework, plugins, node cache and actor.
//!
//! Only the actor and its API client do IO; the Cargo feature `shell` enables them. `Scheduler::step` takes the cache's
//! changes and the current time, and returns the bindings to request and the reasons why other pods are unschedulable.
//! Each change updates the node cache incrementally, and equivalent nodes are evaluated only once.

#[cfg(feature = "shell")]
mod api_client;
pub mod arguments;
pub mod config;
pub mod cycle;
mod default_plugins;
mod deprecated;
pub mod devices;
pub mod extender;
#[cfg(feature = "shell")]
mod extender_client;
pub mod fit_error;
pub mod framework;
pub mod metrics;
pub mod node_cache;
pub mod node_classes;
pub mod nominated;
#[cfg(feature = "shell")]
mod outbox;
pub mod plugins;
pub mod pod_groups;
pub mod queue;
#[cfg(feature = "shell")]
mod request_messages;
pub mod scheduler;
#[cfg(feature = "shell")]
mod scheduler_actor;
#[cfg(feature = "shell")]
mod stepper;
pub mod storage;
mod throttle;

pub use arguments::ConfigFieldError;
pub use config::SchedulerConfiguration;
pub use cycle::{EvaluationState, ScheduleResult};
pub use framework::{Filter, Plugin, Score, Verdict, dry_run, profile};
pub use node_cache::NodeInfoCache;
pub use profile::{ExtensionPoint, PluginConfig, PluginRegistry, PluginSet, Profile, ProfileError};
pub use scheduler::{BindRequest, Scheduler, SchedulingOutcome};
#[cfg(feature = "shell")]
pub use scheduler_actor::start;

// Deprecated scheduler plugin names: `Choice` is now `ScheduleResult`, `Columns` is now `NodeInfoCache`,
// `Configuration` is now `SchedulerConfiguration`, `Evaluations` is now `EvaluationState`,
// `Fault` is now `ConfigFieldError`, `Point` is now `ExtensionPoint`, `Registry` is now `PluginRegistry`,
// `Told` is now `SchedulingOutcome`, `figures` is now `metrics`, `herds` is now `pod_groups`,
// `looks` is now `node_classes`, `refusal` is now `fit_error`, `trial` is now `dry_run`.
#[allow(deprecated)]
pub use crate::deprecated::{
    Choice, Columns, Configuration, Evaluations, Fault, Point, Registry, Told, figures, herds,
    looks, refusal, trial,
};

#[deprecated(note = "renamed to `node_cache`")]
pub mod columns {
    pub use crate::node_cache::*;
}
