//! The clients that read and write: which host they use, and how fast they go.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kactor_simulations::SimRng;
use kactor_tests::harness::is_full_run;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::mix::OperationMix;
use super::recorder::CallRecorder;
use crate::cluster::checker::history::{ApiAnswer, FENCE_KEY};

/// The pause between two requests of a client. Without it, the clients would take all CPU time from the hosts.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// The pause while the test waits for something else, such as an election or a certificate's renewal.
const BACKGROUND_REQUEST_INTERVAL: Duration = Duration::from_millis(400);
/// How long the clients keep the full rate after the test has checked their progress. Tests inject a fault right after
/// such a check, so the fault occurs under full load.
const FULL_RATE_TIME: Duration = Duration::from_millis(1500);
/// How many sequences of one client may wait for a host at once.
const PENDING_SEQUENCES_MAX: usize = 32;

/// What the test tells its clients.
#[derive(Default)]
pub struct ClientControl {
    pub stop: AtomicBool,
    /// Since the start of the run.
    pub progress_checked_at: Mutex<Duration>,
    /// The hosts that get another mix of operations during a fault.
    pub host_mixes: Mutex<BTreeMap<usize, OperationMix>>,
}

pub struct WorkloadClient {
    pub recorder: Arc<CallRecorder>,
    pub control: Arc<ClientControl>,
    pub mix: OperationMix,
    pub rng: SimRng,
}

impl WorkloadClient {
    pub async fn run(self, first_host: usize) {
        match self.mix {
            OperationMix::UniqueValues => self.run_with_failover(first_host).await,
            _ => self.run_on_all_hosts().await,
        }
    }

    /// Sends one request at a time, and moves on to the next host when one fails.
    async fn run_with_failover(&self, mut host: usize) {
        while !self.control.stop.load(Ordering::SeqCst) {
            let answer = self.call(host % self.recorder.hosts.len(), 0, self.pick(FENCE_KEY)).await;
            host += usize::from(!answer.is_definite());
            sleep(self.request_interval()).await;
        }
    }

    /// Starts sequences at a steady rate, whether or not the earlier ones have ended. A client that waited for a host
    /// would send it nothing in the moments after a fault, when it is most likely to answer wrongly.
    async fn run_on_all_hosts(&self) {
        let mut pending = FuturesUnordered::new();
        while !self.control.stop.load(Ordering::SeqCst) {
            if pending.len() < PENDING_SEQUENCES_MAX {
                pending.push(self.run_sequence());
            }
            let percent = 50 + self.pick(100) as u32;
            let pause = (5 * self.request_interval()).min(BACKGROUND_REQUEST_INTERVAL);
            let drive = async {
                while pending.next().await.is_some() {}
                std::future::pending::<()>().await;
            };
            let _ = timeout(pause * percent / 100, drive).await;
        }
        while pending.next().await.is_some() {}
    }

    /// Uses one object through several hosts without a pause, so that a host often lags behind the previous answer.
    async fn run_sequence(&self) {
        let (collection, key) = (self.pick(self.recorder.collections.len()), self.pick(FENCE_KEY));
        for _ in 0..=self.pick(3) {
            let host = self.pick(self.recorder.hosts.len());
            if !self.call(host, collection, key).await.is_definite() {
                return;
            }
        }
    }

    async fn call(&self, host: usize, collection: usize, key: usize) -> ApiAnswer {
        let known = self.recorder.recording().known[collection][key].clone();
        let state = known.as_ref().map(|it| it.state);
        let mix = self.control.host_mixes.lock().get(&host).copied().unwrap_or(self.mix);
        let operation =
            mix.choose(&self.rng, self.recorder.collections[collection].kind, key, state);
        let full_uid = known.as_ref().map(|it| it.full_uid.as_str());
        self.recorder.call(host, collection, operation, full_uid).await
    }

    fn pick(&self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    fn request_interval(&self) -> Duration {
        let full_rate_until = *self.control.progress_checked_at.lock() + FULL_RATE_TIME;
        if is_full_run() || self.recorder.start.elapsed() < full_rate_until {
            REQUEST_INTERVAL
        } else {
            BACKGROUND_REQUEST_INTERVAL
        }
    }
}
