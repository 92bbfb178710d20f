//! All tests that run in a simulated cluster or world, in one binary.

mod actors;
mod determinism;
mod faults;
mod full_cluster;
mod hardware;
mod injected_bugs;
mod model_log;
mod network;
mod scenarios;
mod simulated_containers;
mod worker;
mod world;

/// The same allocator as the `kactor` binary. Simulations take most of the CPU time in CI.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
