//! The node's model of a pod: its spec, its state machine and its status. Nothing here performs I/O or reads a clock.

#![forbid(unsafe_code)]

pub mod action_outcome;
pub mod admission;
pub mod allocation;
pub mod apparmor;
pub mod container_map;
pub mod container_spec;
pub mod downward;
pub mod environment;
pub mod event;
pub mod exit_time;
pub mod failure;
pub mod huge_pages;
pub mod image_update;
pub mod kubelet_event;
pub mod limits;
pub mod memory_policy;
pub mod observe;
pub mod pod_files;
pub mod probes;
pub mod recursive_read_only;
pub mod references;
pub mod requests;
pub mod shutdown;
pub mod spec;
pub mod state_machine;
pub mod status;
pub mod termination;
