//! Host resource statistics for node-pressure eviction.

/// The capacity of a host resource and the available amount.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceStats {
    pub capacity: u64,
    pub available: u64,
}

/// The host resources that all pods share. `None` means not measured.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HostStats {
    pub memory: Option<ResourceStats>,
    /// The file system that holds this node's pods.
    pub disk: Option<ResourceStats>,
    pub inodes: Option<ResourceStats>,
    /// Processes and threads.
    pub pids: Option<ResourceStats>,
}

/// Measures the host's resources.
pub trait HostStatsProvider: Send + Sync {
    fn host_stats(&self) -> HostStats;
}
