//! Tests an operator against a cluster with faults, for `kactor chaos`.
//!
//! `search` starts one worker process for each run. A worker has a cluster in memory, the operator as its child, and a
//! proxy between the two that injects the faults. See the README.

#![forbid(unsafe_code)]

mod baseline;
mod cluster;
mod expectations;
mod fault;
mod finding;
mod journal;
mod normalize;
mod operator;
mod plan;
mod proxy;
mod run;
mod scenario;
mod search;
mod settle;
mod watch;
mod worker;

pub use fault::FaultKind;
pub use scenario::{ReplayFile, Scenario};
pub use search::{Failure, Report, Search};
pub use worker::{RunSpec, WORKER_COMMAND, WorkerSetup, print_result, run_worker};
