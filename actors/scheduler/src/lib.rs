//! The scheduler: framework, plugins, columns, and its shell.
//!
//! Pure but for the shell: `Scheduler::step` takes the view's changes and the time and says which Pods to bind where and
//! what to tell of the others. Nodes are columns, updated by each change; those that look alike are judged once.

pub mod arguments;
#[cfg(feature = "shell")]
mod ask;
pub mod columns;
pub mod config;
pub mod cycle;
pub mod devices;
pub mod extender;
pub mod figures;
pub mod framework;
pub mod herds;
pub mod looks;
pub mod nominated;
#[cfg(feature = "shell")]
mod outbox;
pub mod plugins;
pub mod profile;
pub mod queue;
pub mod refusal;
mod rest;
pub mod scheduler;
#[cfg(feature = "shell")]
mod scheduler_actor;
#[cfg(feature = "shell")]
mod send;
pub mod storage;
pub mod trial;

pub use arguments::Fault;
pub use columns::Columns;
pub use config::Configuration;
pub use cycle::{Choice, Evaluations};
pub use framework::{Filter, Plugin, Score, Verdict};
pub use profile::{PluginConfig, PluginSet, Point, Profile, ProfileError, Registry};
pub use scheduler::{BindRequest, Scheduler, Told};
#[cfg(feature = "shell")]
pub use scheduler_actor::start;
