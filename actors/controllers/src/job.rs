//! Job controller: runs pods until enough have succeeded, and counts each pod exactly once.
//!
//! Follows Kubernetes' pkg/controller/job. A reconcile takes a snapshot of the Job and its pods (`snapshot.rs`), checks
//! whether the Job has succeeded or failed (`outcome.rs`), creates or deletes pods (`pods.rs`) and counts finished pods
//! (`accounting.rs`). Counts are exact because a pod keeps its tracking finalizer until the stored status lists it as
//! uncounted, and enters a counter only once the finalizer is gone. Lost or repeated writes therefore give the same
//! result.

mod accounting;
mod failure_policy;
mod indexes;
mod new_job_pod;
mod outcome;
mod pods;
mod snapshot;
mod status;

use std::collections::BTreeSet;
use std::sync::Arc;

use kactor_cache::jobs::TRACKING_FINALIZER;
use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Job, Object, ObjectChange, OwnerRef, Pod, kinds};
use kactor_protocol::store::Key;
use serde_json::json;

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::owner::ControllerRefManager;
use crate::plan::{EventSeverity, ObjectEvent, Plan, PlanOperation, SendMode};
use pods::JobPodCounts;
use snapshot::JobSnapshot;

pub struct JobController;

impl Controller for JobController {
    const NAME: &'static str = "job-controller";
    const WATCHES: Watches = Watches::Only(&[watches::JOBS, watches::PODS]);
    type KeyState = NoState;

    /// An orphaned pod is queued under its own key, because its tracking finalizer must be removed.
    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let mut keys = Vec::new();
        for state in change.states() {
            match state {
                Object::Job(job) => keys.push(job.meta.key.clone()),
                Object::Pod(pod) => keys.extend(keys_for_pod(pod, cache)),
                _ => {}
            }
        }
        if let (Some(Object::Job(job)), None) = (&change.before, &change.after) {
            let remaining_pods = cache.pods().owned_by(job.meta.namespace(), &job.meta.uid);
            let remaining_pods = remaining_pods.filter(|it| has_tracking_finalizer(it));
            keys.extend(remaining_pods.map(|it| it.meta.key.clone()));
        }
        keys.sort();
        keys.dedup();
        keys
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        plan.send_mode = SendMode::Concurrent;
        if let Some(pod) = ctx.cache.pods().get(ctx.key) {
            if has_tracking_finalizer(pod) && is_orphan(pod, ctx.cache) {
                remove_tracking_finalizer(&mut plan, pod);
            }
            return plan;
        }
        let Some(job) = ctx.cache.jobs().get(ctx.key).filter(|it| !it.is_managed_elsewhere) else {
            return plan;
        };
        if job.finished().is_some() {
            let owned = ctx.cache.pods().owned_by(job.meta.namespace(), &job.meta.uid);
            owned
                .filter(|it| has_tracking_finalizer(it) && it.meta.is_controlled_by(&job.meta.uid))
                .for_each(|it| remove_tracking_finalizer(&mut plan, it));
            return plan;
        }
        let pods = claim_pods(&mut plan, job, ctx.cache);
        sync_job(&mut plan, &JobSnapshot::new(job, pods, ctx));
        plan
    }
}

/// Reconciles a Job that has not finished.
fn sync_job(plan: &mut Plan, snapshot: &JobSnapshot<'_>) {
    let mut counts = JobPodCounts::from_snapshot(snapshot);
    let mut outcome = outcome::evaluate(snapshot);
    if outcome.is_some() {
        counts.delete_active_pods(plan, snapshot);
    } else if !snapshot.job.meta.is_terminating() {
        counts.manage_pods(plan, snapshot);
        if let Some(deadline) = outcome::deadline(snapshot) {
            plan.requeue_at(deadline);
        }
    }
    if outcome.is_none() && counts.active == 0 {
        outcome = outcome::completed(snapshot);
    }
    let accounting = accounting::count_pods(snapshot, outcome.as_ref());
    // A pod that this plan already changes gets a new revision, so its finalizer is removed in the next reconcile.
    let modified_keys: BTreeSet<Key> = plan.requests.iter().map(|it| it.key.clone()).collect();
    for pod in
        accounting.finalizers_to_remove.iter().filter(|it| !modified_keys.contains(&it.meta.key))
    {
        remove_tracking_finalizer(plan, pod);
    }
    status::plan_status(plan, snapshot, &counts, outcome.as_ref(), accounting.status);
}

/// The keys for a pod change: its Job, potential adopters, or the pod itself if it is orphaned.
fn keys_for_pod(pod: &Pod, cache: &ClusterCache) -> Vec<Key> {
    let pod_key = || has_tracking_finalizer(pod).then(|| pod.meta.key.clone());
    match pod.meta.controller() {
        Some(owner) if is_job(owner) => match cache.by_uid(&owner.uid) {
            Some(job) => vec![job.key.clone()],
            None => pod_key().into_iter().collect(),
        },
        Some(_) => Vec::new(),
        None => adopters(pod, cache).map(|it| it.meta.key.clone()).chain(pod_key()).collect(),
    }
}

fn is_job(owner: &OwnerRef) -> bool {
    owner.kind == "Job" && kinds::group_of(&owner.api_version) == "batch"
}

fn adopters<'a>(pod: &'a Pod, cache: &'a ClusterCache) -> impl Iterator<Item = &'a Arc<Job>> {
    cache.jobs().in_namespace(pod.meta.namespace()).filter(move |it| {
        !it.is_managed_elsewhere && it.finished().is_none() && it.selector.matches(&pod.meta.labels)
    })
}

/// Whether no Job will ever count the pod.
fn is_orphan(pod: &Pod, cache: &ClusterCache) -> bool {
    match pod.meta.controller() {
        Some(owner) => is_job(owner) && cache.by_uid(&owner.uid).is_none(),
        None => {
            pod.meta.is_terminating() || adopters(pod, cache).all(|it| it.meta.is_terminating())
        }
    }
}

fn has_tracking_finalizer(pod: &Pod) -> bool {
    pod.meta.has_finalizer(TRACKING_FINALIZER)
}

/// Removes the tracking finalizer from the pod.
fn remove_tracking_finalizer(plan: &mut Plan, pod: &Pod) {
    plan.patch_if_unchanged(&pod.meta, json!({"metadata": {"finalizers": other_finalizers(pod)}}));
}

fn other_finalizers(pod: &Pod) -> Vec<&str> {
    let finalizers = pod.meta.finalizers.iter().map(String::as_str);
    finalizers.filter(|it| *it != TRACKING_FINALIZER).collect()
}

fn ref_manager(job: &Job) -> ControllerRefManager<'_> {
    ControllerRefManager {
        api_version: "batch/v1",
        kind: "Job",
        meta: &job.meta,
        selector: &job.selector,
    }
}

/// Returns the Job's pods, including terminal ones. Adopted pods get the tracking finalizer, and released pods lose it.
fn claim_pods(plan: &mut Plan, job: &Job, cache: &ClusterCache) -> Vec<Arc<Pod>> {
    let n_before = plan.requests.len();
    let claimed = ref_manager(job).claim_pods(plan, cache, |_| true, |_| true);
    let adoptions_and_releases = &mut plan.requests[n_before..];
    if adoptions_and_releases.is_empty() {
        return claimed;
    }
    let owned: BTreeSet<&Key> = claimed.iter().map(|it| &it.meta.key).collect();
    for request in adoptions_and_releases {
        let Some(pod) = cache.pods().get(&request.key) else { continue };
        let PlanOperation::Patch { patch, .. } = &mut request.operation else { continue };
        let mut finalizers = other_finalizers(pod);
        if owned.contains(&request.key) {
            finalizers.push(TRACKING_FINALIZER);
        }
        patch["metadata"]["finalizers"] = json!(finalizers);
    }
    claimed
}

fn new_event(
    job: &Job,
    severity: EventSeverity,
    reason: &'static str,
    message: impl Into<String>,
) -> ObjectEvent {
    ObjectEvent::new(&job.meta.key, severity, reason, message)
}

#[cfg(test)]
mod tests;
