//! The scheduling queue. A pending pod is active, backing off, or unschedulable until a relevant cluster event.
//!
//! An unschedulable pod records the plugins that rejected it. It is requeued by those plugins' queueing hints, or after
//! five minutes. A requeued pod still waits out its backoff, which by default starts at 1 s and doubles with each
//! attempt up to 10 s, as in Kubernetes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use kactor_protocol::work::{QueueItem, QueueItemState};

use crate::plugin::{PendingPod, QueueingHint};

/// The longest time that a pod stays unschedulable without a retry.
const UNSCHEDULABLE_MAX: Duration = Duration::from_secs(300);

/// The delay after a failed attempt. It starts at `min` and doubles up to `max`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackOff {
    pub min: Duration,
    pub max: Duration,
}

impl Default for BackOff {
    fn default() -> Self {
        Self { min: Duration::from_secs(1), max: Duration::from_secs(10) }
    }
}

impl BackOff {
    fn delay_after(self, attempts: u32) -> Duration {
        match attempts {
            0 => Duration::ZERO,
            _ => self.min.saturating_mul(2_u32.pow((attempts - 1).min(31))).min(self.max),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum QueueState {
    Active,
    BackingOff,
    Unschedulable {
        plugins: BTreeSet<&'static str>,
    },
    /// Being scheduled or bound.
    InFlight,
}

#[derive(Debug)]
struct QueuedPod {
    pod: Arc<PendingPod>,
    state: QueueState,
    attempts: u32,
    last_attempt_at: Duration,
    bind_error: Option<Box<str>>,
}

/// Indexes the pods by state, so that a step's cost does not depend on the queue length.
#[derive(Debug, Default)]
struct QueueIndex {
    n_active: usize,
    /// The pods that became active, or changed while active, since the last `take`.
    unsorted: BTreeMap<Key, Arc<PendingPod>>,
    /// The other active pods in scheduling order, and stale entries of pods that have since changed or left that state.
    sorted: VecDeque<Arc<PendingPod>>,
    /// Pods that become active at a known time, ordered by that time.
    by_time: BTreeSet<(Duration, Key)>,
    /// Unschedulable pods, grouped by the plugins that rejected them, so that a hint is checked once per group.
    unschedulable: BTreeMap<BTreeSet<&'static str>, BTreeSet<Key>>,
    back_off: BackOff,
}

impl QueueIndex {
    fn insert(&mut self, key: &Key, entry: &QueuedPod) {
        match (&entry.state, entry.active_at(self.back_off)) {
            (QueueState::Active, _) => {
                self.n_active += 1;
                self.unsorted.insert(key.clone(), entry.pod.clone());
            }
            (state, Some(active_at)) => {
                self.by_time.insert((active_at, key.clone()));
                if let QueueState::Unschedulable { plugins } = state {
                    self.unschedulable.entry(plugins.clone()).or_default().insert(key.clone());
                }
            }
            (_, None) => {}
        }
    }

    fn remove(&mut self, key: &Key, entry: &QueuedPod) {
        match (&entry.state, entry.active_at(self.back_off)) {
            (QueueState::Active, _) => {
                self.n_active -= 1;
                self.unsorted.remove(key);
            }
            (state, Some(active_at)) => {
                self.by_time.remove(&(active_at, key.clone()));
                if let QueueState::Unschedulable { plugins } = state
                    && let Some(keys) = self.unschedulable.get_mut(plugins)
                {
                    keys.remove(key);
                    if keys.is_empty() {
                        self.unschedulable.remove(plugins);
                    }
                }
            }
            (_, None) => {}
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct SchedulingQueue {
    pods: BTreeMap<Key, QueuedPod>,
    index: QueueIndex,
}

impl SchedulingQueue {
    pub(crate) fn new(backoff: BackOff) -> Self {
        Self {
            pods: BTreeMap::new(),
            index: QueueIndex { back_off: backoff, ..QueueIndex::default() },
        }
    }

    /// Adds or updates a pending pod. A change of its spec or labels requeues it if it is unschedulable.
    pub(crate) fn put(&mut self, pod: PendingPod) {
        let (key, pod) = (pod.key.clone(), Arc::new(pod));
        match self.pods.get(&key) {
            Some(existing) if existing.pod.uid == pod.uid => {
                let is_same = existing.pod.spec == pod.spec && existing.pod.labels == pod.labels;
                self.update(&key, |it| it.pod = pod);
                if !is_same {
                    self.requeue_if_unschedulable(&key);
                }
            }
            _ => {
                self.remove(&key);
                let (state, last_attempt_at) = (QueueState::Active, Duration::ZERO);
                let entry =
                    QueuedPod { pod, state, attempts: 0, last_attempt_at, bind_error: None };
                self.index.insert(&key, &entry);
                self.pods.insert(key, entry);
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<PendingPod> {
        let entry = self.pods.remove(key)?;
        self.index.remove(key, &entry);
        Some(Arc::unwrap_or_clone(entry.pod))
    }

    /// Updates an entry and keeps the index consistent. All state transitions go through here.
    fn update(&mut self, key: &Key, change: impl FnOnce(&mut QueuedPod)) {
        if let Some(entry) = self.pods.get_mut(key) {
            self.index.remove(key, entry);
            change(entry);
            self.index.insert(key, entry);
        }
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&PendingPod> {
        self.pods.get(key).map(|it| &*it.pod)
    }

    pub(crate) fn attempts(&self, key: &Key) -> u32 {
        self.pods.get(key).map_or(0, |it| it.attempts)
    }

    pub(crate) fn items(&self, now: Duration, wall: Timestamp) -> Vec<QueueItem> {
        let item = |(key, entry): (&Key, &QueuedPod)| {
            let (state, last_error) = match &entry.state {
                QueueState::Active => (QueueItemState::Queued, None),
                QueueState::BackingOff => (QueueItemState::Retrying, None),
                QueueState::InFlight => (QueueItemState::Running, None),
                QueueState::Unschedulable { plugins } => {
                    let plugins = Vec::from_iter(plugins.iter().copied()).join(", ");
                    let cause = if plugins.is_empty() { "there are none" } else { &plugins };
                    (QueueItemState::Unschedulable, Some(format!("no node fits: {cause}")))
                }
            };
            let active_at = entry.active_at(self.index.back_off);
            QueueItem {
                key: key.clone(),
                state,
                age_ms: wall.since(entry.pod.created).as_millis() as u64,
                retries: entry.attempts.saturating_sub((state == QueueItemState::Running).into()),
                last_error: last_error.or_else(|| entry.bind_error.as_deref().map(str::to_owned)),
                next_attempt_ms: active_at.map(|it| it.saturating_sub(now).as_millis() as u64),
                waits_for: None,
            }
        };
        self.pods.iter().map(item).collect()
    }

    pub(crate) fn record_bind_error(&mut self, key: &Key, error: &str) {
        if let Some(entry) = self.pods.get_mut(key) {
            entry.bind_error = Some(error.into());
        }
    }

    /// The number of active, backing off, unschedulable and in-flight pods.
    pub(crate) fn counts(&self) -> [usize; 4] {
        let (n_active, n_timed) = (self.index.n_active, self.index.by_time.len());
        let n_unschedulable: usize = self.index.unschedulable.values().map(BTreeSet::len).sum();
        [n_active, n_timed - n_unschedulable, n_unschedulable, self.pods.len() - n_active - n_timed]
    }

    /// Takes up to `max` active pods, ordered by `compare`, and marks them as in flight.
    pub(crate) fn take(
        &mut self,
        now: Duration,
        max: usize,
        compare: impl Fn(&PendingPod, &PendingPod) -> std::cmp::Ordering,
    ) -> Vec<PendingPod> {
        self.index.sorted.retain(|it| is_active(&self.pods, it));
        self.index.sorted.make_contiguous().sort_by(|a, b| compare(a, b));
        self.take_in_fixed_order(now, max, compare)
    }

    /// Like `take`, but sorts each pod only once, so every call must pass the same order.
    pub(crate) fn take_in_fixed_order(
        &mut self,
        now: Duration,
        max: usize,
        compare: impl Fn(&PendingPod, &PendingPod) -> std::cmp::Ordering,
    ) -> Vec<PendingPod> {
        self.activate_due_pods(now);
        let QueueIndex { n_active, unsorted, sorted, .. } = &mut self.index;
        if sorted.len() > 2 * *n_active {
            sorted.retain(|it| is_active(&self.pods, it));
        }
        let mut added: Vec<_> = std::mem::take(unsorted).into_values().collect();
        added.sort_by(|a, b| compare(a, b));
        for pod in added {
            sorted.insert(sorted.partition_point(|it| compare(it, &pod).is_le()), pod);
        }
        let mut taken = Vec::new();
        while taken.len() < max
            && let Some(pod) = self.index.sorted.pop_front()
        {
            if !is_active(&self.pods, &pod) {
                continue;
            }
            taken.push(PendingPod::clone(&pod));
            self.update(&pod.key, |entry| {
                entry.state = QueueState::InFlight;
                entry.attempts += 1;
                entry.last_attempt_at = now;
            });
        }
        taken
    }

    /// Marks the pod as rejected by these plugins.
    pub(crate) fn mark_unschedulable(&mut self, key: &Key, plugins: BTreeSet<&'static str>) {
        self.update(key, |it| it.state = QueueState::Unschedulable { plugins });
    }

    /// Retries the pod after its backoff.
    pub(crate) fn requeue(&mut self, key: &Key) {
        self.update(key, |it| it.state = QueueState::BackingOff);
    }

    /// Retries the pod after its backoff if it is unschedulable.
    pub(crate) fn requeue_if_unschedulable(&mut self, key: &Key) {
        if self.pods.get(key).is_some_and(|it| matches!(it.state, QueueState::Unschedulable { .. }))
        {
            self.requeue(key);
        }
    }

    /// Requeues the unschedulable pods that this event may help. `hints_of` returns a plugin's hints.
    pub(crate) fn hint(
        &mut self,
        hint: QueueingHint,
        hints_of: impl Fn(&str) -> &'static [QueueingHint],
    ) {
        let may_help = |plugins: &BTreeSet<&'static str>| match plugins.is_empty() {
            // No plugin rejected the pod, so the cluster had no nodes: only a new node helps.
            true => hint == QueueingHint::NodeAdded,
            false => plugins.iter().any(|it| hints_of(it).contains(&hint)),
        };
        let requeued = self.index.unschedulable.iter().filter(|it| may_help(it.0));
        let requeued: Vec<Key> = requeued.flat_map(|it| it.1).cloned().collect();
        requeued.iter().for_each(|it| self.requeue(it));
    }

    /// The next time at which a pod becomes active without an event.
    pub(crate) fn next_deadline(&self) -> Option<Duration> {
        match self.index.n_active == 0 {
            true => self.index.by_time.first().map(|it| it.0),
            false => Some(Duration::ZERO),
        }
    }

    fn activate_due_pods(&mut self, now: Duration) {
        while let Some((active_at, key)) = self.index.by_time.first().cloned()
            && active_at <= now
        {
            self.update(&key, |it| it.state = QueueState::Active);
        }
    }
}

/// Whether `pod` is the current version of an active pod.
fn is_active(pods: &BTreeMap<Key, QueuedPod>, pod: &Arc<PendingPod>) -> bool {
    pods.get(&pod.key).is_some_and(|it| it.state == QueueState::Active && Arc::ptr_eq(&it.pod, pod))
}

impl QueuedPod {
    fn active_at(&self, backoff: BackOff) -> Option<Duration> {
        match self.state {
            QueueState::Active => Some(Duration::ZERO),
            QueueState::BackingOff => {
                Some(self.last_attempt_at + backoff.delay_after(self.attempts))
            }
            QueueState::Unschedulable { .. } => Some(self.last_attempt_at + UNSCHEDULABLE_MAX),
            QueueState::InFlight => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugin::profile::Profile;
    use kactor_cache::fixture;

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn build_queue(pods: &str) -> (SchedulingQueue, Profile) {
        let mut queue = SchedulingQueue::default();
        for object in fixture::parse(pods).cache().pods().iter() {
            queue.put(PendingPod::new(object, Vec::new()));
        }
        (queue, Profile::default_scheduler())
    }

    fn take(queue: &mut SchedulingQueue, profile: &Profile, now: Duration) -> Vec<String> {
        let taken = queue.take(now, 9, |a, b| profile.compare(a, b));
        taken.into_iter().map(|it| it.key.name().to_owned()).collect()
    }

    #[test]
    fn orders_by_priority_then_age() {
        let (mut queue, profile) =
            build_queue("pod/a created=5\npod/b created=3\npod/c created=9 .spec.priority=10");
        assert_eq!(take(&mut queue, &profile, secs(0)), ["c", "b", "a"]);
    }

    #[test]
    fn sorts_each_pod_once_and_follows_changes() {
        let (mut queue, profile) = build_queue("pod/a\npod/b\npod/c\npod/d\npod/e");
        queue.take(secs(0), 1, |a, b| profile.compare(a, b));
        assert_eq!(
            queue.take_in_fixed_order(secs(0), 1, |_, _| panic!("sorted again"))[0].key.name(),
            "b"
        );
        queue.remove(&fixture::key_of("pod/d"));
        for pod in fixture::parse("pod/c created=99\npod/f .spec.priority=1").cache().pods().iter()
        {
            queue.put(PendingPod::new(pod, Vec::new()));
        }
        assert_eq!(take(&mut queue, &profile, secs(0)), ["f", "e", "c"]);
        assert_eq!(queue.counts(), [0, 0, 0, 5]);
    }

    #[test]
    fn follows_an_order_that_changes() {
        let (mut queue, _) = build_queue("pod/a\npod/b\npod/c");
        assert_eq!(queue.take(secs(0), 1, |a, b| a.key.cmp(&b.key))[0].key.name(), "a");
        assert_eq!(queue.take(secs(0), 1, |a, b| b.key.cmp(&a.key))[0].key.name(), "c");
    }

    #[test]
    fn hint_requeues_unschedulable_pod_after_backoff() {
        let (mut queue, profile) = build_queue("pod/a");
        let hints: fn(&str) -> &'static [QueueingHint] = |_| &[QueueingHint::PodLeft];
        let key = fixture::key_of("pod/a");
        take(&mut queue, &profile, secs(10));
        queue.mark_unschedulable(&key, ["NodeResourcesFit"].into());
        queue.hint(QueueingHint::NodeChanged, hints);
        assert!(take(&mut queue, &profile, secs(20)).is_empty());
        assert_eq!(queue.next_deadline(), Some(secs(310)));
        queue.hint(QueueingHint::PodLeft, hints);
        assert_eq!(queue.next_deadline(), Some(secs(11)));
        assert!(take(&mut queue, &profile, Duration::from_millis(10_999)).is_empty());
        assert_eq!(take(&mut queue, &profile, secs(11)), ["a"]);
        queue.requeue(&key);
        assert_eq!(queue.next_deadline(), Some(secs(13)), "the second backoff is twice as long");
    }

    #[test]
    fn checks_hint_once_per_plugin_set() {
        let (mut queue, profile) = build_queue("pod/a\npod/b\npod/c\npod/d");
        take(&mut queue, &profile, secs(0));
        for (pod, plugin) in [("pod/a", "x"), ("pod/b", "x"), ("pod/c", "y")] {
            queue.mark_unschedulable(&fixture::key_of(pod), [plugin].into());
        }
        assert_eq!(queue.counts(), [0, 0, 3, 1]);
        let n_calls = std::cell::Cell::new(0);
        queue.hint(QueueingHint::PodLeft, |plugin| {
            n_calls.set(n_calls.get() + 1);
            if plugin == "x" { &[QueueingHint::PodLeft] } else { &[] }
        });
        assert_eq!((n_calls.get(), queue.counts()), (2, [0, 2, 1, 1]));
    }

    #[test]
    fn backoff_doubles_up_to_max() {
        let configured = BackOff { min: secs(3), max: secs(20) };
        assert_eq!(
            [0, 1, 2, 3, 4, 99].map(|it| configured.delay_after(it)),
            [0, 3, 6, 12, 20, 20].map(secs)
        );
    }

    #[test]
    fn only_new_node_requeues_pod_in_empty_cluster() {
        let (mut queue, profile) = build_queue("pod/a");
        take(&mut queue, &profile, secs(0));
        queue.mark_unschedulable(&fixture::key_of("pod/a"), BTreeSet::new());
        queue.hint(QueueingHint::PodLeft, |_| &[]);
        assert!(take(&mut queue, &profile, secs(5)).is_empty());
        queue.hint(QueueingHint::NodeAdded, |_| &[]);
        assert_eq!(take(&mut queue, &profile, secs(5)), ["a"]);
    }
}
