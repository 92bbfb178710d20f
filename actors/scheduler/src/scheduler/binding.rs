//! The Bind phase: each node's queue of assumed pods, and the results of their bindings.
//!
//! A node with a backlog gets several pods in one transaction, under one precondition on its allocation key. Each of
//! them passes the filters at that revision while the others are assumed on the node, so they also fit together.
//!
//! Every reservation ends with exactly one call of the plugins' `post_bind` or `unreserve`.

use std::collections::VecDeque;
use std::sync::Arc;

use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Uid};

use super::{BindOutcome, BindRequest, Scheduler, SchedulerStep, SchedulingOutcome};
use crate::plugin::{PendingPod, Verdict};
use crate::scheduling_cycle;

/// Maximum number of bindings in one transaction.
const BATCH_SIZE_MAX: usize = 64;
/// Minimum number of waiting pods for batching. With fewer, each pod is bound in its own transaction and keeps its own
/// trace ID; a batch has only one.
const BACKLOG_MIN: usize = 8;

/// A pod that the Reserve and Permit plugins accepted, and its node.
#[derive(Debug)]
pub(super) struct Reservation {
    pub pod: PendingPod,
    pub node: Arc<str>,
}

/// The bindings of one node.
#[derive(Debug, Default)]
pub(super) struct NodeBindQueue {
    /// The pods of the current transaction that have no result yet.
    in_flight: Vec<Reservation>,
    /// How many pods of the current transaction have returned to the front of `waiting` after a conflict.
    n_retries: usize,
    /// The number of times to halve the maximum batch size. A large batch takes longer to plan, so on a node whose pods
    /// change often it could conflict forever.
    n_halvings: u32,
    /// The allocation revision that the last transaction required. The next one waits until the cache shows a different
    /// revision.
    stale_allocation: Option<Option<Revision>>,
    waiting: VecDeque<(Key, Uid)>,
}

impl NodeBindQueue {
    /// Returns the size of the next batch, which halves after a conflict and otherwise doubles.
    fn next_batch_size(&mut self) -> usize {
        self.n_halvings = match std::mem::take(&mut self.n_retries) {
            0 => self.n_halvings.saturating_sub(1),
            _ => (self.n_halvings + 1).min(BATCH_SIZE_MAX.ilog2()),
        };
        if self.waiting.len() < BACKLOG_MIN { 1 } else { BATCH_SIZE_MAX >> self.n_halvings }
    }
}

impl Scheduler {
    pub(super) fn enqueue_binding(
        &mut self,
        pod: &PendingPod,
        node: &Arc<str>,
        step: &mut SchedulerStep,
    ) {
        let bind_queue = self.bind_queues.entry(node.clone()).or_default();
        bind_queue.waiting.push_back((pod.key.clone(), Uid::from(pod.uid.as_str())));
        self.start_next_bindings(node, step);
    }

    /// Starts the node's next transaction, unless one is in flight.
    pub(super) fn start_next_bindings(&mut self, node: &Arc<str>, step: &mut SchedulerStep) {
        let allocation = self.nodes.allocation(node);
        let is_blocked = |it: &NodeBindQueue| {
            !it.in_flight.is_empty() || it.stale_allocation == Some(allocation)
        };
        if self.bind_queues.get(node).is_some_and(is_blocked) {
            return;
        }
        let Some(mut bind_queue) = self.bind_queues.remove(node) else { return };
        bind_queue.stale_allocation = None;
        let mut batch_size = bind_queue.next_batch_size();
        while bind_queue.in_flight.len() < batch_size
            && let Some((key, uid)) = bind_queue.waiting.pop_front()
        {
            let Some(pod) = self.queue.get(&key).filter(|it| it.uid == uid.as_str()).cloned()
            else {
                continue;
            };
            let binder = self.extender_calls.binder_of(&pod);
            // An extender writes the binding itself, so its pod cannot share a transaction.
            if binder.is_some() {
                batch_size = 1;
                if !bind_queue.in_flight.is_empty() {
                    bind_queue.waiting.push_front((key, uid));
                    break;
                }
            }
            let fits = self.still_fits(&pod, node);
            let profile = self.profile_of(&pod.spec.scheduler_name).filter(|_| fits);
            let Some(body) = profile.and_then(|it| it.binders().find_map(|it| it.bind(&pod, node)))
            else {
                self.forget_and_requeue(&key);
                continue;
            };
            let Some(reservation) = self.reservations.remove(&key) else { continue };
            bind_queue.in_flight.push(reservation);
            step.binds.push(BindRequest {
                pod: key,
                uid,
                node: node.clone(),
                body,
                allocation,
                binder,
            });
        }
        if !bind_queue.in_flight.is_empty() {
            self.bind_queues.insert(node.clone(), bind_queue);
        }
    }

    /// Whether the pod, which is assumed on the node, still passes the filters there.
    fn still_fits(&mut self, pending_pod: &PendingPod, node: &str) -> bool {
        let Some(index) = self.nodes.index_of(node) else { return false };
        let Some(placed) = self.nodes.pods[index].get(&pending_pod.key).cloned() else {
            return false;
        };
        self.nodes.forget(&pending_pod.key);
        if self.nodes.n_nodes() > scheduling_cycle::FEASIBLE_NODES_MIN
            && !pending_pod.spec.spread.is_empty()
        {
            // Without current node classes, topology spreading would have to count the pods on every node.
            self.nodes.refresh_node_classes(pending_pod.topology_labels());
        }
        let profile = self.profile_of(&pending_pod.spec.scheduler_name);
        let fits = profile.is_some_and(|it| {
            scheduling_cycle::filter_node(it, pending_pod, &self.nodes, index) == Verdict::Fits
        });
        self.nodes.restore(placed, node);
        fits
    }

    /// Handles the result of a binding. Once all of a node's bindings have a result, the next step starts more.
    pub fn finish_binding(
        &mut self,
        request: &BindRequest,
        outcome: BindOutcome,
    ) -> Option<SchedulingOutcome> {
        let BindRequest { pod: key, uid, node, allocation, .. } = request;
        let bind_queue = self.bind_queues.get_mut(node)?;
        let position = bind_queue.in_flight.iter().position(|it| it.pod.key == *key)?;
        let reservation = bind_queue.in_flight.swap_remove(position);
        self.dirty_nodes.insert(node.clone());
        // The pod may have been deleted and replaced by a pending pod of the same name.
        let is_queued = self.queue.get(key).is_some_and(|it| it.uid == uid.as_str());
        match outcome {
            BindOutcome::Bound => {
                bind_queue.stale_allocation = Some(*allocation);
                if is_queued {
                    self.queue.remove(key);
                }
                if self.is_sandbox {
                    self.unreserve(&reservation);
                } else if let Some(profile) = self.profile_of(&reservation.pod.spec.scheduler_name)
                {
                    profile.binders().for_each(|it| it.post_bind(&reservation.pod, node));
                }
                let (pod, uid, node) = (key.clone(), uid.clone(), node.clone());
                return Some(SchedulingOutcome::Bound { pod, uid, node });
            }
            BindOutcome::Conflict { allocation: current } if current != *allocation => {
                // Retry on this node once the cache shows the conflicting write.
                bind_queue.stale_allocation = Some(*allocation);
                if is_queued {
                    bind_queue.waiting.insert(bind_queue.n_retries, (key.clone(), uid.clone()));
                    bind_queue.n_retries += 1;
                    self.reservations.insert(key.clone(), reservation);
                    return None;
                }
            }
            // The allocation key is unchanged, so the node's queue must not wait for a change. The pod itself was bound
            // elsewhere, for example by a binding that was in flight when a leader lost its lease and regained it in
            // the same epoch. Retry after a backoff, unless the cache already shows that binding and the pod has left
            // the queue.
            BindOutcome::Conflict { .. } | BindOutcome::Rejected | BindOutcome::Failed => {
                if is_queued {
                    self.forget_and_requeue(key);
                }
            }
        }
        self.unreserve(&reservation);
        None
    }

    /// Releases the resources that an assumed pod reserved on its node, and retries the pod after a backoff.
    pub(super) fn forget_and_requeue(&mut self, pod: &Key) {
        self.cancel_reservation(pod);
        self.forget_assumed(pod);
        self.queue.requeue(pod);
    }

    /// Does nothing while the pod's binding is in flight, because its result ends the reservation.
    pub(super) fn cancel_reservation(&mut self, pod: &Key) {
        if let Some(reservation) = self.reservations.remove(pod) {
            self.unreserve(&reservation);
        }
    }

    /// Discards the scheduler and cancels all reservations, because the plugins outlive it.
    pub fn shut_down(self) {
        let in_flight = self.bind_queues.values().flat_map(|it| &it.in_flight);
        self.reservations.values().chain(in_flight).for_each(|it| self.unreserve(it));
    }

    fn unreserve(&self, Reservation { pod, node }: &Reservation) {
        if let Some(profile) = self.profile_of(&pod.spec.scheduler_name) {
            profile.reserves().for_each(|(_, it)| it.unreserve(pod, node));
        }
    }
}
