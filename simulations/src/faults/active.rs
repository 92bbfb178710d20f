//! What the active faults add up to, for the models of outside services and for the oracles of deadlines.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WebhookFault {
    /// It allows each request after this time.
    Slow(Duration),
    /// It cannot be called, so the API refuses the request.
    Fails,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ActiveFaults {
    pub n_faults: usize,
    /// By how much one step of a host can be late: its latency, its syncs and its wait for the processor.
    pub host_delays: BTreeMap<String, Duration>,
    pub network_delay: Duration,
    /// The hosts whose disk is full or stalled, or fails its syncs.
    pub blocked_disks: BTreeSet<String>,
    /// By resource.
    pub webhooks: BTreeMap<String, WebhookFault>,
    pub is_bucket_down: bool,
    /// The simulated time at which a suspended cluster resumes.
    pub suspended_until: Option<Duration>,
}

impl ActiveFaults {
    /// The longest time that one step of the cluster's work can take because of the faults.
    pub fn step_delay(&self) -> Duration {
        let webhooks = self.webhooks.values().map(|it| match it {
            WebhookFault::Slow(delay) => *delay,
            WebhookFault::Fails => Duration::ZERO,
        });
        self.host_delays.values().copied().chain(webhooks).sum::<Duration>() + self.network_delay
    }
}
