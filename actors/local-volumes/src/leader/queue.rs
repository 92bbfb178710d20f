//! When the leader performs the next step of each volume, and which failures it reports. Pure.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_controllers::work_queue::{ReconcileResult, WorkQueue};
use kactor_protocol::store::Key;
use kactor_protocol::work::{QueueItem, object_name};
use kactor_runtime::retry::RetryPolicy;

/// The least time between two steps that do not advance, because each may ask all hosts.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// A retry that has run for this long is copying data, so the error before it no longer counts.
const RECOVERED_AFTER: Duration = Duration::from_secs(45);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum StepOutcome {
    Idle,
    /// The next step follows at once.
    Advanced,
    Waiting {
        delay_max: Duration,
    },
    Failed {
        error: String,
        delay_max: Duration,
    },
}

#[derive(Default)]
struct Backoff {
    /// The steps in a row that have not advanced.
    n_steps: u32,
    not_before: Duration,
}

struct Failure {
    error: String,
    /// Set while the retry runs.
    expires_at: Option<Duration>,
}

/// Times are monotonic.
#[derive(Default)]
pub(super) struct StepQueue {
    queue: WorkQueue,
    backoffs: BTreeMap<Key, Backoff>,
    /// By key, so that one volume's success does not hide another's failure.
    failures: BTreeMap<Key, Failure>,
}

impl StepQueue {
    /// Ends the key's backoff. It must not be running.
    pub fn wake(&mut self, key: Key, at: Duration) {
        let not_before = self.backoffs.get(&key).map_or(at, |it| it.not_before);
        self.queue.enqueue(key, at.max(not_before));
    }

    /// The keys are running until `finish`.
    pub fn take_due(&mut self, now: Duration) -> Vec<Key> {
        let keys = self.queue.take_due(now, usize::MAX);
        for key in &keys {
            if let Some(failure) = self.failures.get_mut(key) {
                failure.expires_at = Some(now + RECOVERED_AFTER);
            }
        }
        keys
    }

    pub fn finish(&mut self, key: &Key, outcome: StepOutcome, now: Duration) {
        self.failures.remove(key);
        let result = match outcome {
            StepOutcome::Idle => {
                self.backoffs.remove(key);
                ReconcileResult::Done
            }
            StepOutcome::Advanced => {
                self.backoffs.remove(key);
                ReconcileResult::RequeueAt(now)
            }
            StepOutcome::Waiting { delay_max } => {
                ReconcileResult::RequeueAt(self.back_off(key, delay_max, now))
            }
            StepOutcome::Failed { error, delay_max } => {
                self.queue.record_error(key, &error);
                self.failures.insert(key.clone(), Failure { error, expires_at: None });
                ReconcileResult::RetryAt(self.back_off(key, delay_max, now))
            }
        };
        self.queue.finish(key, now, result);
    }

    /// Returns when the key is due again.
    fn back_off(&mut self, key: &Key, delay_max: Duration, now: Duration) -> Duration {
        let backoff = self.backoffs.entry(key.clone()).or_default();
        backoff.n_steps = backoff.n_steps.saturating_add(1);
        backoff.not_before = now + STEP_INTERVAL;
        now + RetryPolicy { first_delay: STEP_INTERVAL, delay_max }.delay(backoff.n_steps, None)
    }

    /// Returns whether a failure has stopped counting.
    pub fn expire_failures(&mut self, now: Duration) -> bool {
        let n_before = self.failures.len();
        self.failures.retain(|_, it| it.expires_at.is_none_or(|at| now < at));
        self.failures.len() < n_before
    }

    /// The first failure, for `kactor status`.
    pub fn health(&self) -> Result<(), String> {
        self.failures.first_key_value().map_or(Ok(()), |(key, failure)| {
            Err(format!("{}: {}", object_name(key.as_str()), failure.error))
        })
    }

    pub fn error(&self, key: &Key) -> Option<&str> {
        self.failures.get(key).map(|it| it.error.as_str())
    }

    pub fn next_deadline(&self) -> Option<Duration> {
        let expiries = self.failures.values().filter_map(|it| it.expires_at);
        expiries.chain(self.queue.next_deadline()).min()
    }

    pub fn items(&self, now: Duration) -> Vec<QueueItem> {
        self.queue.items(now)
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::work::QueueItemState;

    use super::*;

    #[test]
    fn failing_volume_backs_off_until_it_changes_and_is_reported_until_a_retry_lasts() {
        let (mut queue, at) = (StepQueue::default(), Duration::from_secs);
        let key = Key::new("", "persistentvolumes", "", "v").unwrap();
        queue.wake(key.clone(), at(0));
        for (now, next) in [(0, 1), (1, 3), (3, 7), (7, 12)] {
            assert_eq!(queue.take_due(at(now)).len(), 1);
            let outcome = StepOutcome::Failed { error: "no".to_owned(), delay_max: at(5) };
            queue.finish(&key, outcome, at(now));
            assert_eq!(queue.next_deadline(), Some(at(next)));
        }
        let item = queue.items(at(7)).remove(0);
        assert_eq!((item.state, item.retries), (QueueItemState::Retrying, 4));
        queue.wake(key.clone(), at(7));
        assert_eq!(queue.next_deadline(), Some(at(8)));
        queue.take_due(at(8));
        assert_eq!(queue.health(), Err("persistentvolumes/v: no".to_owned()));
        assert!(queue.expire_failures(queue.next_deadline().unwrap()));
        assert_eq!(queue.health(), Ok(()));
        queue.finish(&key, StepOutcome::Idle, at(99));
        assert_eq!((queue.items(at(99)), queue.next_deadline()), (Vec::new(), None));
    }
}
