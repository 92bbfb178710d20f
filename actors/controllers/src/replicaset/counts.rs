//! Counts a ReplicaSet's pods, either by scanning all of them or, for a large ReplicaSet, incrementally.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_cache::{Pod, ReplicaSet};
use kactor_protocol::Timestamp;

use crate::controller::ReconcileContext;
use crate::pod_tracker::PodTracker;

/// The pod counts in a ReplicaSet's status.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PodCounts {
    pub active: usize,
    pub fully_labeled: usize,
    pub ready: usize,
    pub available: usize,
    pub terminating: usize,
    /// The next time at which a ready pod reaches `minReadySeconds`.
    pub next_available_at: Option<Timestamp>,
}

impl PodCounts {
    /// `active` are the active pods that the ReplicaSet controls or adopts.
    pub fn of(replica_set: &ReplicaSet, active: &[Arc<Pod>], ctx: &ReconcileContext<'_>) -> Self {
        let count =
            |predicate: &dyn Fn(&Pod) -> bool| active.iter().filter(|it| predicate(it)).count();
        let (meta, min_ready) = (&replica_set.meta, replica_set.min_ready_seconds);
        let owned = ctx.cache.pods().owned_by(meta.namespace(), &meta.uid);
        let available_at = active.iter().filter_map(|it| it.available_at(min_ready));
        Self {
            active: active.len(),
            fully_labeled: count(&|it| is_fully_labeled(replica_set, it)),
            ready: count(&Pod::is_ready),
            available: count(&|it| it.is_available(min_ready, ctx.now)),
            terminating: owned.filter(|it| is_terminating(it)).count(),
            next_available_at: available_at.filter(|it| *it > ctx.now).min(),
        }
    }
}

fn is_fully_labeled(replica_set: &ReplicaSet, pod: &Pod) -> bool {
    replica_set.template.labels.iter().all(|(key, value)| pod.meta.labels.get(key) == Some(value))
}

fn is_terminating(pod: &Pod) -> bool {
    pod.meta.is_terminating() && !pod.is_terminal()
}

/// How one pod counts for a ReplicaSet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PodClass {
    Active {
        is_fully_labeled: bool,
        is_ready: bool,
        available_at: Option<Timestamp>,
    },
    Terminating,
    /// The pod must be adopted or released.
    Unclaimed,
}

impl PodClass {
    fn of(replica_set: &ReplicaSet, pod: &Pod) -> Option<Self> {
        let uid = &replica_set.meta.uid;
        if !pod.is_active() {
            let is_owned = pod.meta.owners.iter().any(|it| it.uid == *uid);
            return (is_owned && is_terminating(pod)).then_some(Self::Terminating);
        }
        let is_controller = pod.meta.controller().map(|it| it.uid == *uid);
        match (is_controller, replica_set.selector.matches(&pod.meta.labels)) {
            (Some(true), true) => Some(Self::Active {
                is_fully_labeled: is_fully_labeled(replica_set, pod),
                is_ready: pod.is_ready(),
                available_at: pod.available_at(replica_set.min_ready_seconds),
            }),
            (Some(true), false) | (None, true) => Some(Self::Unclaimed),
            (Some(false), _) | (None, false) => None,
        }
    }
}

/// Keeps the counts of one ReplicaSet up to date.
#[derive(Debug, Default)]
pub(super) struct PodCounter {
    /// The ReplicaSet for which the pods were classified.
    replica_set: Option<Arc<ReplicaSet>>,
    pods: PodTracker<PodClass>,
    class_sizes: BTreeMap<PodClass, usize>,
}

impl PodCounter {
    /// Returns the current counts, or `None` if pods must be adopted or released first.
    pub fn count(
        &mut self,
        replica_set: &Arc<ReplicaSet>,
        ctx: &ReconcileContext<'_>,
    ) -> Option<PodCounts> {
        self.update(replica_set, ctx);
        let mut counts = PodCounts::default();
        for (class, &n_pods) in &self.class_sizes {
            match *class {
                PodClass::Unclaimed => return None,
                PodClass::Terminating => counts.terminating += n_pods,
                PodClass::Active { is_fully_labeled, is_ready, available_at } => {
                    counts.active += n_pods;
                    counts.fully_labeled += n_pods * usize::from(is_fully_labeled);
                    counts.ready += n_pods * usize::from(is_ready);
                    match available_at {
                        Some(time) if time <= ctx.now => counts.available += n_pods,
                        Some(time) => {
                            let earliest = counts.next_available_at.map_or(time, |it| it.min(time));
                            counts.next_available_at = Some(earliest);
                        }
                        None => {}
                    }
                }
            }
        }
        Some(counts)
    }

    fn update(&mut self, replica_set: &Arc<ReplicaSet>, ctx: &ReconcileContext<'_>) {
        let previous = self.replica_set.replace(replica_set.clone());
        if !previous.is_some_and(|it| has_same_classification_inputs(&it, replica_set)) {
            self.pods.invalidate();
        }
        let (meta, pods) = (&replica_set.meta, ctx.cache.pods());
        let list_pods = || {
            let mut listed = pods.selected(meta.namespace(), &replica_set.selector);
            listed.extend(pods.owned_by(meta.namespace(), &meta.uid));
            listed
        };
        let class_of = |pod: &Pod| PodClass::of(replica_set, pod);
        self.pods.update(ctx.cache, meta.namespace(), list_pods, class_of, |_, old, new| {
            if let Some(size) = old.and_then(|it| self.class_sizes.get_mut(it)) {
                *size -= 1;
            }
            if let Some(class) = new {
                *self.class_sizes.entry(*class).or_default() += 1;
            }
        });
        self.class_sizes.retain(|_, size| *size > 0);
    }
}

/// Whether the fields that `PodClass::of` reads are equal.
fn has_same_classification_inputs(a: &ReplicaSet, b: &ReplicaSet) -> bool {
    (&a.meta.uid, &a.selector, &a.template.labels, a.min_ready_seconds)
        == (&b.meta.uid, &b.selector, &b.template.labels, b.min_ready_seconds)
}
