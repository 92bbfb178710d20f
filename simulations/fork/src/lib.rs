//! Runs an isolated copy of a cluster in memory, with simulated nodes.
//!
//! `kactor fork` serves the copy over HTTPS, and `kactor try` also judges a change to it.
//! `kactor sim run --from-snapshot` runs it on virtual time to simulate the loss of hosts, with one run per host.

mod admin;
pub mod change;
mod cluster_copy;
mod copied_pods;
mod egress;
pub mod host_loss;
mod nodes;
mod sandbox;
mod server;
mod source;
mod trial;

pub use sandbox::{forbid_connections, forbid_connections_in_new_threads};
pub use server::{CONTEXT_NAME, Fork};
pub use source::{ExternalServer, SourceCluster};
pub use trial::{Trial, TrialResult};
