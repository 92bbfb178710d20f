//! Tests of a worker and its sessions: it runs pods through any control host, and loses nothing when one fails.
//!
//! A session is a node's channel to one control host, which carries its API requests, watches and heartbeats.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

mod container_lifecycle;
mod failing_host_actor;
mod harness;
mod node_calls;
mod sessions;
mod streams;
