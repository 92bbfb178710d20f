//! The scheduler's indexes of the cluster, which plugins read through `NodeInfoCache`.
//!
//! Each change of the cluster cache updates them incrementally. They also hold what the scheduler has assumed and the
//! cluster cache does not show yet.

pub(crate) mod devices;
pub(crate) mod node_cache;
pub(crate) mod node_classes;
pub(crate) mod nominated;
pub(crate) mod pod_groups;
pub(crate) mod storage;
