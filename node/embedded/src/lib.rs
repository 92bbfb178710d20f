//! The embedded container runtime, with one shim per pod.
//!
//! The crate has code for two processes. `EmbeddedDriver` runs in the node agent: it prepares root file systems,
//! `config.json` and cgroups, and sends requests to the shims. The shim (`shim_main`) is a single-threaded process per
//! pod that runs the containers and records their exit status. The two processes share only `protocol` (frozen at v1)
//! and the directories in `layout`, so a pod keeps running when its agent stops, and a new agent discovers the pod on
//! disk.

mod apparmor;
mod cdi;
pub mod config_json;
mod device_filter;
pub mod driver;
pub mod layout;
mod named_netns;
mod oci_spec;
pub mod protocol;
pub mod records;
mod runtime_handlers;
pub mod sealed_executable;
pub mod seccomp;
pub mod shim;
pub mod user;

pub(crate) use kactor_drivers::cgroups;

pub use apparmor::{AppArmorError, check_default_profile};
pub use device_filter::check_device_filter_support;
pub use driver::{EmbeddedConfig, EmbeddedDriver, LINUX_MIN, ShimProgram, purge_node};
pub use runtime_handlers::{RuntimeHandler, RuntimeHandlers};
pub use shim::shim_main;
