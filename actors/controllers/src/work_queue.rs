//! A controller's work queue: deduplicated keys, oldest first, with per-key backoff after failures.
//!
//! A plan is the set of API requests that one reconcile produces. The caller passes in the current time.
//!
//! A key that is added while its plan is in flight is reconciled again afterward, behind
//! the keys that are already waiting. Backoff follows client-go's rate limiter: 5 ms, doubling up to 1000 s, and reset
//! on success, but it never exceeds the time for which the key has been failing. A key is throttled after a slow
//! reconcile, so that a Job of 10,000 pods is not recounted for each pod change.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::store::Key;
use kactor_protocol::work::{QueueItem, QueueItemState};

const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_secs(1000);
/// Maximum backoff if the key was added during the failed reconcile, because that change may fix the failure.
const BACKOFF_AFTER_CHANGE_MAX: Duration = Duration::from_secs(10);
/// A reconcile shorter than this is not throttled.
const SLOW_RECONCILE_MIN: Duration = Duration::from_micros(500);
/// The pause is this multiple of the reconcile's duration, so that one key uses at most 10% of the executor.
const THROTTLE_FACTOR: u32 = 9;
const THROTTLE_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct QueuePosition {
    due_at: Duration,
    sequence: u64,
}

#[derive(Debug, Default)]
struct QueueEntry {
    position: Option<QueuePosition>,
    is_running: bool,
    /// When to reconcile again, if the key was added while it was running.
    requeue_at: Option<Duration>,
    failures: u32,
    last_error: Option<Box<str>>,
    /// When the key became due for the first reconcile that has not succeeded yet.
    due_since: Option<Duration>,
    /// The first cause of the next reconcile, and that of the running one.
    next_trigger: Option<ReconcileTrigger>,
    trigger: Option<ReconcileTrigger>,
}

/// Why a key is reconciled.
#[derive(Debug, Clone, serde::Serialize, serde::Deserialize)]
pub enum ReconcileTrigger {
    Added(Key),
    Modified(Key),
    Deleted(Key),
    Resync,
    Retry(u32),
    Requeue,
}

/// The result of a reconcile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReconcileResult {
    Done,
    /// Reconcile again at this time.
    RequeueAt(Duration),
    Failed,
    /// Failed, for a caller with a backoff of its own.
    RetryAt(Duration),
}

#[derive(Debug, Default)]
pub struct WorkQueue {
    waiting: BTreeMap<QueuePosition, Key>,
    entries: BTreeMap<Key, QueueEntry>,
    /// Keys that must not run before the given time.
    throttled: BTreeMap<Key, Duration>,
    n_running: usize,
    sequence: u64,
}

impl WorkQueue {
    /// Schedules the key for `due_at`, unless it is already scheduled earlier.
    pub fn enqueue(&mut self, key: Key, due_at: Duration) {
        self.enqueue_for(key, due_at, None);
    }

    /// Like `enqueue`, and remembers the cause.
    pub fn enqueue_for(&mut self, key: Key, due_at: Duration, trigger: Option<&ReconcileTrigger>) {
        let entry = self.entries.entry(key.clone()).or_default();
        if entry.next_trigger.is_none() {
            entry.next_trigger = trigger.cloned();
        }
        if entry.is_running {
            entry.requeue_at = Some(entry.requeue_at.map_or(due_at, |it| it.min(due_at)));
            return;
        }
        let due_at = self.throttled.get(&key).map_or(due_at, |it| due_at.max(*it));
        match entry.position {
            Some(position) if position.due_at <= due_at => return,
            Some(position) => {
                self.waiting.remove(&position);
            }
            None => {}
        }
        self.sequence += 1;
        let position = QueuePosition { due_at, sequence: self.sequence };
        entry.position = Some(position);
        self.waiting.insert(position, key);
    }

    /// Takes up to `max` due keys, oldest first. They are running until `finish`.
    pub fn take_due(&mut self, now: Duration, max: usize) -> Vec<Key> {
        self.take_due_with_queue_times(now, max).into_iter().map(|it| it.0).collect()
    }

    /// Like `take_due`, but also returns how long each key has been due.
    pub fn take_due_with_queue_times(&mut self, now: Duration, max: usize) -> Vec<(Key, Duration)> {
        self.throttled.retain(|_, until| *until > now);
        let mut taken = Vec::new();
        while taken.len() < max {
            let Some(first) = self.waiting.first_entry().filter(|it| it.key().due_at <= now) else {
                break;
            };
            let (position, key) = first.remove_entry();
            let entry = self.entries.get_mut(&key).expect("a waiting key has an entry");
            entry.position = None;
            entry.is_running = true;
            entry.trigger = entry.next_trigger.take();
            entry.due_since.get_or_insert(position.due_at);
            self.n_running += 1;
            taken.push((key, now - position.due_at));
        }
        taken
    }

    /// Records how long a running key's `reconcile` call took, and throttles the key if it was slow.
    pub fn record_duration(&mut self, key: &Key, now: Duration, elapsed: Duration) {
        if elapsed >= SLOW_RECONCILE_MIN {
            self.throttled.insert(key.clone(), now + (elapsed * THROTTLE_FACTOR).min(THROTTLE_MAX));
        }
    }

    /// Finishes a key's reconcile, after all its requests have been sent.
    ///
    /// # Panics
    /// If the key is not running, which would mean that it had two plans in flight.
    pub fn finish(&mut self, key: &Key, now: Duration, result: ReconcileResult) {
        let entry = self.entries.get_mut(key).expect("a finished key was taken from the queue");
        assert!(entry.is_running, "a reconcile must finish only once");
        entry.is_running = false;
        self.n_running -= 1;
        let requeued = entry.requeue_at.take();
        if matches!(result, ReconcileResult::Done | ReconcileResult::RequeueAt(_)) {
            (entry.failures, entry.last_error, entry.due_since) = (0, None, None);
        }
        let due_at = match result {
            ReconcileResult::Done => requeued,
            ReconcileResult::RequeueAt(due_at) => {
                Some(requeued.map_or(due_at, |it| it.min(due_at)))
            }
            ReconcileResult::RetryAt(due_at) => {
                entry.failures = entry.failures.saturating_add(1);
                Some(due_at)
            }
            ReconcileResult::Failed => {
                entry.failures = entry.failures.saturating_add(1);
                // A change does not bypass the backoff, because the reconcile may have caused that change.
                let backoff_max =
                    if requeued.is_some() { BACKOFF_AFTER_CHANGE_MAX } else { BACKOFF_MAX };
                // Changes cause attempts too. Without this bound, a few of them would make a short outage a long wait.
                let failing_for = now.saturating_sub(entry.due_since.unwrap_or(now));
                let backoff_max = backoff_max.min(failing_for + BACKOFF_MIN);
                Some(now + backoff_delay(entry.failures).min(backoff_max))
            }
        };
        match due_at {
            Some(due_at) => self.enqueue(key.clone(), due_at),
            None => {
                self.entries.remove(key);
            }
        }
    }

    /// Why a running key is reconciled.
    pub fn trigger(&self, key: &Key) -> ReconcileTrigger {
        match self.entries.get(key) {
            Some(QueueEntry { trigger: Some(trigger), .. }) => trigger.clone(),
            Some(QueueEntry { failures: nth @ 1.., .. }) => ReconcileTrigger::Retry(*nth),
            _ => ReconcileTrigger::Requeue,
        }
    }

    /// Keeps an error until the key's next success.
    pub fn record_error(&mut self, key: &Key, error: &str) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.last_error = Some(error.into());
        }
    }

    /// Lists all keys for `kactor queue`.
    pub fn items(&self, now: Duration) -> Vec<QueueItem> {
        let item = |(key, entry): (&Key, &QueueEntry)| {
            let due_at = entry.position.map(|it| it.due_at);
            let since = entry.due_since.or(due_at).unwrap_or(now);
            QueueItem {
                key: key.clone(),
                state: match due_at {
                    None => QueueItemState::Running,
                    Some(_) if entry.failures > 0 => QueueItemState::Retrying,
                    Some(at) if at <= now || entry.next_trigger.is_some() => QueueItemState::Queued,
                    Some(_) => QueueItemState::Timer,
                },
                age_ms: now.saturating_sub(since).as_millis() as u64,
                retries: entry.failures,
                last_error: entry.last_error.as_deref().map(str::to_owned),
                next_attempt_ms: due_at.map(|it| it.saturating_sub(now).as_millis() as u64),
                waits_for: None,
            }
        };
        self.entries.iter().map(item).collect()
    }

    /// When the next key is due.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.waiting.first_key_value().map(|(position, _)| position.due_at)
    }

    /// The number of waiting keys.
    pub fn n_waiting(&self) -> usize {
        self.waiting.len()
    }

    /// The number of waiting keys that are due. Takes linear time.
    pub fn n_due(&self, now: Duration) -> usize {
        self.waiting.keys().take_while(|it| it.due_at <= now).count()
    }

    /// The number of keys with a plan in flight.
    pub fn n_running(&self) -> usize {
        self.n_running
    }

    /// Whether the key is waiting or running.
    pub fn contains(&self, key: &Key) -> bool {
        self.entries.contains_key(key)
    }

    /// The key's consecutive failures.
    pub fn failures(&self, key: &Key) -> u32 {
        self.entries.get(key).map_or(0, |it| it.failures)
    }
}

fn backoff_delay(failures: u32) -> Duration {
    let doublings = failures.saturating_sub(1).min(20);
    (BACKOFF_MIN * 2_u32.pow(doublings)).min(BACKOFF_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_cache::fixture::key_of;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn deduplicates_key_at_earliest_time() {
        let mut queue = WorkQueue::default();
        queue.enqueue(key_of("pod/a"), ms(30));
        queue.enqueue(key_of("pod/a"), ms(10));
        queue.enqueue(key_of("pod/a"), ms(20));
        assert_eq!(queue.next_deadline(), Some(ms(10)));
        assert_eq!((queue.n_due(ms(9)), queue.n_due(ms(10))), (0, 1));
        assert_eq!(queue.take_due_with_queue_times(ms(30), 9), [(key_of("pod/a"), ms(20))]);
        assert_eq!((queue.n_waiting(), queue.contains(&key_of("pod/a"))), (0, true));
        queue.finish(&key_of("pod/a"), ms(30), ReconcileResult::Done);
        assert!(!queue.contains(&key_of("pod/a")));
    }

    #[test]
    fn running_key_is_not_taken_twice() {
        let mut queue = WorkQueue::default();
        queue.enqueue(key_of("pod/a"), ms(0));
        queue.take_due(ms(0), 9);
        queue.enqueue(key_of("pod/a"), ms(1));
        assert!(queue.take_due(ms(5), 9).is_empty());
        queue.finish(&key_of("pod/a"), ms(5), ReconcileResult::Done);
        assert_eq!(queue.take_due(ms(5), 9), [key_of("pod/a")]);
    }

    #[test]
    fn throttles_only_slow_key() {
        let (large, small) = (key_of("pod/large"), key_of("pod/small"));
        for (elapsed, until) in [(ms(0), 1000), (ms(10), 1090), (ms(900), 2000)] {
            let mut queue = WorkQueue::default();
            queue.enqueue(large.clone(), ms(0));
            queue.take_due(ms(0), 9);
            queue.record_duration(&large, ms(1000), elapsed);
            queue.finish(&large, ms(1000), ReconcileResult::Done);
            queue.enqueue(small.clone(), ms(1000));
            queue.enqueue(large.clone(), ms(1000));
            assert_eq!(queue.take_due(ms(1000), 1), std::slice::from_ref(&small));
            assert_eq!(queue.next_deadline(), Some(ms(until)));
            assert_eq!(queue.take_due(ms(until), 9), std::slice::from_ref(&large));
            assert!(queue.throttled.is_empty());
        }
    }

    #[test]
    fn takes_oldest_keys_first() {
        let mut queue = WorkQueue::default();
        for name in ["pod/c", "pod/a", "pod/b"] {
            queue.enqueue(key_of(name), ms(0));
        }
        assert_eq!(queue.take_due(ms(0), 2), [key_of("pod/c"), key_of("pod/a")]);
        queue.finish(&key_of("pod/c"), ms(0), ReconcileResult::RequeueAt(ms(0)));
        assert_eq!(queue.take_due(ms(0), 9), [key_of("pod/b"), key_of("pod/c")]);
    }

    #[test]
    fn backoff_is_per_key_and_resets_on_success() {
        let mut queue = WorkQueue::default();
        let key = key_of("pod/a");
        queue.enqueue(key.clone(), ms(0));
        for (failures, pause) in [(1, 5), (2, 10), (3, 20)] {
            let now = queue.next_deadline().unwrap();
            queue.take_due(now, 1);
            queue.enqueue(key.clone(), now);
            queue.finish(&key, now, ReconcileResult::Failed);
            assert_eq!(queue.failures(&key), failures);
            assert_eq!(queue.next_deadline(), Some(now + ms(pause)));
        }
        queue.enqueue(key_of("pod/b"), ms(0));
        assert_eq!(queue.take_due(ms(0), 9), [key_of("pod/b")]);
        let now = queue.next_deadline().unwrap();
        queue.take_due(now, 9);
        queue.finish(&key, now, ReconcileResult::Done);
        assert_eq!((queue.failures(&key), queue.next_deadline()), (0, None));
        assert_eq!(backoff_delay(60), BACKOFF_MAX);
    }

    #[test]
    fn backoff_is_no_longer_than_the_failure_so_far() {
        let (mut queue, key) = (WorkQueue::default(), key_of("pod/a"));
        for now in (0..=2000).step_by(100).map(ms) {
            queue.enqueue(key.clone(), now);
            queue.take_due(now, 1);
            queue.finish(&key, now, ReconcileResult::Failed);
        }
        assert_eq!(queue.next_deadline(), Some(ms(4005)));
    }

    #[test]
    fn change_during_failure_caps_backoff() {
        let mut queue = WorkQueue::default();
        let key = key_of("pod/a");
        queue.enqueue(key.clone(), ms(0));
        let mut fail = |is_requeued: bool| {
            let now = queue.next_deadline().unwrap();
            queue.take_due(now, 1);
            if is_requeued {
                queue.enqueue(key.clone(), now);
            }
            queue.finish(&key, now, ReconcileResult::Failed);
            queue.next_deadline().unwrap() - now
        };
        for _ in 0..20 {
            fail(false);
        }
        assert_eq!((fail(false), fail(true)), (BACKOFF_MAX, BACKOFF_AFTER_CHANGE_MAX));
    }

    proptest::proptest! {
        #[test]
        fn no_key_is_lost_or_duplicated(steps in proptest::collection::vec((0..4_u8, 0..5_u8), 0..80)) {
            let mut queue = WorkQueue::default();
            let mut running: Vec<Key> = Vec::new();
            let mut requeued = std::collections::BTreeSet::new();
            for (now, (name, action)) in steps.into_iter().enumerate() {
                let (now, key) = (ms(now as u64 * 2000), key_of(&format!("pod/p{name}")));
                match action {
                    0 | 1 => {
                        queue.enqueue(key.clone(), now);
                        requeued.insert(key);
                    }
                    2 => {
                        for key in queue.take_due(now, 2) {
                            proptest::prop_assert!(!running.contains(&key));
                            requeued.remove(&key);
                            running.push(key);
                        }
                    }
                    _ => if let Some(key) = running.pop() {
                        queue.finish(&key, now, if action == 3 { ReconcileResult::Done } else { ReconcileResult::Failed });
                    },
                }
                proptest::prop_assert_eq!(queue.n_running(), running.len());
            }
            for key in running {
                queue.finish(&key, ms(0), ReconcileResult::Done);
            }
            let remaining = queue.take_due(Duration::MAX, usize::MAX);
            for key in requeued {
                proptest::prop_assert!(remaining.contains(&key), "{key} was enqueued and never ran");
            }
        }
    }
}
