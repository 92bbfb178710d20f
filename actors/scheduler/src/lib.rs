//! The scheduler: framework, plugins, node cache and actor.
//!
//! Only the actor and its API client do IO; the Cargo feature `shell` enables them. `Scheduler::step` takes the cache's
//! changes and the current time, and returns the bindings to request and the reasons why other pods are unschedulable.
//! Each change updates the node cache incrementally, and equivalent nodes are evaluated only once.
//!
//! [`plugin`] is the API for plugins, and the only stable part of this crate.

#![warn(unreachable_pub)]
#![forbid(unsafe_code)]

#[cfg(feature = "shell")]
mod api_client;
#[cfg(feature = "shell")]
mod attempt_facts;
#[cfg(feature = "shell")]
mod bind_batches;
mod builtin_plugins;
pub mod configuration;
mod default_plugins;
mod extender_api;
#[cfg(feature = "shell")]
mod extender_client;
pub mod metrics;
#[cfg(feature = "shell")]
mod outbox;
pub mod plugin;
mod released;
#[cfg(feature = "shell")]
mod request_messages;
pub mod scheduler;
#[cfg(feature = "shell")]
mod scheduler_actor;
mod scheduling_cycle;
mod scheduling_queue;
mod state;
#[cfg(feature = "shell")]
mod stepper;
mod throttle;

pub use configuration::SchedulerConfiguration;
pub use extender_api::{Extender, ExtenderResult};
pub use plugin::profile::{PluginRegistry, Profile};
#[doc(hidden)]
pub use released::*;
pub use scheduler::{Scheduler, SchedulingOutcome};
#[cfg(feature = "shell")]
pub use scheduler_actor::start;
