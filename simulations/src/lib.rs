//! Deterministic simulation of whole clusters: scenarios, faults, oracles (invariant checkers) and timelines.
//!
//! The production code runs in the seeded simulation of `kactor-sim-world`, which this crate re-exports.

#![forbid(unsafe_code)]

pub mod api_exchange;
mod api_workload;
pub mod availability;
pub mod ca;
pub mod cluster;
pub mod container_runtime;
pub mod deadlines;
pub mod events;
pub mod faults;
pub mod first_run;
pub mod fuzz;
pub mod linearizability;
pub mod model_log;
mod object_index;
pub mod observer;
pub mod oracle;
pub mod oracles;
pub mod scenario;
mod situation;
pub mod timeline;
mod workload;

pub use cluster::{Consensus, SimCluster, SimClusterSpec, SimHooks, SimInstruments, WorkerSpec};
pub use container_runtime::{BehaviorRules, SimContainerRuntime};
pub use events::{FinalState, ObservedEvent, SimEvent};
pub use faults::{
    Fault, FaultInjectable, FaultPlan, FaultProfile, FaultTargets, HostFault, HostSelector,
    TimedFault,
};
pub use kactor_sim_world::{
    DurationRange, DurationRangeError, FaultyDisk, NetworkConditions, SimConnectionTimeouts,
    SimHost, SimNetwork, SimRng, SimWorld, Trace, disk, duration_range, network, parse_duration,
    rng, trace, world,
};
pub use observer::HostObserver;
pub use oracle::{Oracle, OracleRunner, Violation};
