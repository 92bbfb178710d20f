//! Samples a running cluster for the oracles of deadlines.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::cluster::SimCluster;
use crate::deadlines::Deadlines;
use crate::oracle::OracleRunner;

/// While faults are active, every step of the runner takes a sample.
const CALM_INTERVAL: Duration = Duration::from_secs(1);
const STATUS_INTERVAL: Duration = Duration::from_secs(5);
const SIZES_INTERVAL: Duration = Duration::from_secs(24 * 3600);

pub(super) struct Watchdog {
    deadlines: Arc<Mutex<Deadlines>>,
    oracles: OracleRunner,
    next_sample_at: Cell<Duration>,
    next_status_at: Cell<Duration>,
    next_sizes_at: Cell<Duration>,
}

/// Returns whether the time has come, and then sets the next one.
fn is_due(next_at: &Cell<Duration>, now: Duration, interval: Duration) -> bool {
    let is_due = now >= next_at.get();
    if is_due {
        next_at.set(interval * (now.as_secs() / interval.as_secs() + 1) as u32);
    }
    is_due
}

impl Watchdog {
    pub fn new(deadlines: Arc<Mutex<Deadlines>>, oracles: &OracleRunner) -> Self {
        oracles.add_listener(&deadlines, Deadlines::on_event);
        let (next_sample_at, next_status_at, next_sizes_at) = Default::default();
        Self { deadlines, oracles: oracles.clone(), next_sample_at, next_status_at, next_sizes_at }
    }

    pub async fn watch(&self, cluster: &SimCluster) {
        let now = cluster.world.now();
        if !is_due(&self.next_sample_at, now, CALM_INTERVAL) && !cluster.has_active_faults() {
            return;
        }
        self.deadlines.lock().on_situation(cluster.situation());
        if let Some((rule, message)) = cluster.volumes.violation() {
            self.deadlines.lock().on_volume_violation(rule, &message);
        }
        if is_due(&self.next_status_at, now, STATUS_INTERVAL) {
            self.deadlines.lock().on_status(&cluster.reported_problems());
        }
        if is_due(&self.next_sizes_at, now, SIZES_INTERVAL) {
            let sizes = cluster.sizes().await;
            self.deadlines.lock().on_sizes(sizes);
        }
        self.oracles.tick(now);
    }
}
