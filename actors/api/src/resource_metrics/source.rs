//! The source of resource usage, and the samples that it reports.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kactor_protocol::time::{Deadline, Timestamp};

/// Resource usage in the window that ends at `timestamp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UsageSample {
    pub timestamp: Timestamp,
    /// The window over which CPU usage is averaged.
    pub window: Duration,
    pub cpu_nano_cores: u64,
    pub memory_bytes: u64,
}

/// Namespace, Pod and container.
pub type ContainerKey = (String, String, String);

/// The usage of one node and its containers.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeUsage {
    pub node: Option<UsageSample>,
    /// `None` for a running container that has not been sampled for long enough.
    pub containers: BTreeMap<ContainerKey, Option<UsageSample>>,
}

/// A source of node and container metrics.
pub trait MetricsSource: Send + Sync {
    /// Returns the usage of those nodes that respond before the deadline.
    fn collect(
        &self,
        nodes: BTreeSet<String>,
        deadline: Deadline,
    ) -> BoxFuture<'_, BTreeMap<String, Arc<NodeUsage>>>;
}
