//! The rules that the server acts on, and that `kactor why` and `kactor try` must apply in the same way. Does no IO.

#![forbid(unsafe_code)]

pub mod cron;
pub mod network_policy;
pub mod rbac;
pub mod selector;
