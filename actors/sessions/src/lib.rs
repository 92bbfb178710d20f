//! NodeSession: a node's only path to the control plane. The node's messages become API requests as `system:node:NAME`.
//!
//! `call` converts a node's message to a request, and `node_watch` converts an API watch to batches. `node_cache` holds
//! what nodes know about each other and is maintained by `node_cache_actor`. `policies` resolves the NetworkPolicies of
//! a node's pods, and `policy_watch` sends the result. `session_actor` runs these for one node, and `sessions_actor`
//! opens sessions for nodes on other hosts. `heartbeats` records node heartbeats, `heartbeats_actor` forwards them to
//! the leader, and `lease_actor` renews the nodes' Leases in batches. `streams` and `streams_actor` carry exec, attach,
//! logs and port-forward to and from the node. `write_limiter` bounds the nodes' concurrent writes.

#![forbid(unsafe_code)]

pub mod call;
pub mod heartbeats;
pub mod heartbeats_actor;
pub mod internal_calls;
pub mod lease_actor;
pub mod node_cache;
pub mod node_cache_actor;
pub mod node_watch;
pub mod object_format;
pub mod policies;
pub mod policy_watch;
pub mod session_actor;
pub mod sessions_actor;
pub mod streams;
pub mod streams_actor;
pub mod write_limiter;
