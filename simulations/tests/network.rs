//! Tests of the simulated network: what is delivered, when, in what order, and what the sender observes.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod connections;
mod faults;
mod harness;
