//! All tests that run in a simulated cluster or world, in one binary.

mod acme;
mod actors;
mod background_work;
mod costs;
mod determinism;
mod failover;
mod faults;
mod full_cluster;
mod hardware;
mod injected_bugs;
mod lasting_faults;
mod model_log;
mod network;
mod scenarios;
mod simulated_containers;
mod task_coverage;
mod timers;
mod verdicts;
mod worker;
mod world;
