//! The TCP proxy on a worker that forwards API connections to a live control host.
//!
//! A kubeconfig or a pod can therefore use any host of the cluster and keeps working when a control host fails. The
//! proxy holds no keys and does not inspect traffic: TLS is between the client and the control host. The caller
//! supplies the live hosts in order of preference, because the cluster's peer connections detect a failure sooner than
//! a connection attempt does. When a host is removed from the list, its connections are closed immediately, so that a
//! watch on an unresponsive host restarts on another host instead of hanging. After a failed connection attempt, a host
//! is tried last for a while.

#![forbid(unsafe_code)]

pub mod balancer;
mod forward;
pub mod proxy;

pub use proxy::{ApiProxy, ProxyLimits, ProxyStats};
