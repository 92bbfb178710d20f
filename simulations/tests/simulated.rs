//! All tests that run in a simulated cluster or world, in one binary.

mod actors;
mod determinism;
mod faults;
mod hardware;
mod model_log;
mod network;
mod runtime;
mod sabotages;
mod scenarios;
mod whole_cluster;
mod worker;
mod world;

/// As the binary has it: simulations are most of what CI computes.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
