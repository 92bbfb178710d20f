//! A node's CSI drivers: discovery, calls in the order that the specification requires, and persistent mount state.
//!
//! `registry` discovers drivers through their sockets, as the kubelet does. `manager` stages and publishes volumes for
//! pods and reverses that. `state` records what is staged and published, on disk, so that it survives a restart. Which
//! pod needs which volume, and the related API objects, are the agent's concern.

#![forbid(unsafe_code)]

mod checkpoint;
mod driver;
mod manager;
pub mod messages;
mod registry;
mod state;

pub use checkpoint::recorded_mounts;
pub use driver::{CsiDriverInfo, NodeCapabilities};
pub use manager::usage::{PodVolumeStats, UsageCounts, VolumeStats};
pub use manager::{CsiError, CsiManager, CsiMountRequest, CsiNodeState, PublishedVolume};
