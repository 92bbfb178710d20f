//! Deterministic simulation: a seeded clock, disk and network behind `Env`, kactor's interface to the operating system.
//!
//! One seed determines the entire run. The code under test is the unmodified production code, running on a simulated
//! `Env`.

#![forbid(unsafe_code)]

mod clock;
pub mod disk;
pub mod duration_range;
mod livelock;
pub mod network;
mod processor;
pub mod rng;
pub mod trace;
pub mod world;

pub use disk::FaultyDisk;
pub use duration_range::{DurationRange, DurationRangeError, parse_duration};
pub use network::{NetworkConditions, SimConnectionTimeouts, SimNetwork};
pub use rng::SimRng;
pub use trace::Trace;
pub use world::{SimHost, SimWorld};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeExamples;
