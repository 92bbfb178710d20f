//! Authorization: `system:masters`, then the Node authorizer, then RBAC. A configured chain (`chain.rs`) replaces the
//! last two.
//!
//! The first authorizer that allows a request decides. If none does, the request is rejected with Kubernetes' message.
//! Node and RBAC read caches of the store that catch up before every decision (`kactor_store::MirrorWatch`), so a new
//! binding takes effect as soon as its write is acknowledged.

mod access_review;
pub mod attributes;
pub(crate) mod authorizer;
pub(crate) mod builtin;
pub mod chain;
mod conditions;
mod config;
pub mod coverage;
pub mod decision;
pub mod escalation;
mod impersonation;
pub(crate) mod kubelet_client;
pub mod node;
pub(crate) mod permission_checks;
pub(crate) mod privileged_paths;
mod rbac;
mod webhook;
