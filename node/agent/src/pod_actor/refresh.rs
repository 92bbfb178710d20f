//! Refreshes a pod's volumes and cached API objects, periodically, when its metadata or spec changes, and when a
//! container starts or a probe changes its state.
//!
//! The kubelet does so at every pod sync, and operators annotate a pod to deliver a new ConfigMap or Secret at once.
//! One refresh runs at a time, so that calls to a hung CSI driver do not pile up and old content never replaces new.

use std::sync::Arc;
use std::time::Duration;

use kactor_pod::action_outcome::ActionOutcome;
use kactor_pod::event::warning;
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{ActionTarget, SetupState};
use kactor_protocol::ErrorChain;
use kactor_runtime::prelude::*;

use super::PodActor;
use crate::api::{ApiCallError, get_object};
use crate::dependencies::AgentDependencies;
use crate::object_cache::{SlowReadPolicy, restart_targets};
use crate::periodic::run_every;
use crate::start_limiter::RefreshPermit;
use crate::volumes::error::PodVolumeError;
use crate::volumes::setup::refresh_volumes;

/// The kubelet's syncFrequency.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// For this long after the mount its files count as current, so that a quick start reads each object once.
const FRESH_TIME: Duration = Duration::from_secs(2);

impl PodActor {
    pub(super) fn start_periodic_refresh(&mut self, ctx: &mut Context<Self>) {
        // A new pod fills the cache as it starts, but a pod from before an agent restart does not.
        self.is_refresh_due |=
            self.starting_since.is_none() && self.pod().is_some_and(|it| self.has_objects(&it));
        run_every(ctx, &self.deps.env, REFRESH_INTERVAL, |actor, ctx| {
            actor.is_refresh_due |= actor.refresh_task.is_none();
            actor.refresh_if_due(ctx);
            if actor.recheck_readiness() {
                actor.sync(ctx);
            }
        });
    }

    pub(super) fn refresh_after_action(&mut self, outcome: &ActionOutcome) {
        match outcome {
            ActionOutcome::VolumesReady { .. } => self.mounted_at = self.deps.env.monotonic(),
            ActionOutcome::ContainerStarted { .. } => self.refresh_after_container_change(),
            _ => {}
        }
    }

    pub(super) fn refresh_after_container_change(&mut self) {
        // A host's extra hollow nodes start slowly only when it is overloaded, which more reads would make worse.
        self.is_refresh_due |= self.deps.start_limiter.is_none()
            && self.deps.env.monotonic() > self.mounted_at + FRESH_TIME;
    }

    /// A refresh stays due during the first mount or another refresh, which may have read the objects too early.
    pub(super) fn refresh_if_due(&mut self, ctx: &mut Context<Self>) {
        if !self.is_refresh_due || self.refresh_task.is_some() || self.pod_to_refresh().is_none() {
            return;
        }
        let Some(limiter) = self.deps.start_limiter.clone() else { return self.refresh(None, ctx) };
        let permit = limiter.acquire_for_refresh().into_actor(self);
        self.refresh_task =
            Some(ctx.spawn(permit.map(|it, actor, ctx| actor.refresh(Some(it), ctx))));
    }

    /// A refresh that outlived the pod's teardown would mount its volumes again.
    pub(super) fn cancel_refresh(&mut self, ctx: &mut Context<Self>) {
        if let Some(task) = self.refresh_task.take() {
            ctx.cancel_future(task);
        }
    }

    fn pod_to_refresh(&self) -> Option<Arc<Pod>> {
        let is_mounted = self.observed.volumes == SetupState::Ready
            && !self.observed.actions_in_flight.contains(&ActionTarget::Volumes);
        let pod = self.pod().filter(|it| is_mounted && it.metadata.deletion_timestamp.is_none());
        pod.filter(|it| !it.spec.volumes.is_empty() || self.has_objects(it))
    }

    fn has_objects(&self, pod: &Pod) -> bool {
        !restart_targets(pod, self.deps.node_credentials.as_deref()).is_empty()
    }

    /// Holds `permit` until the refresh has finished.
    fn refresh(&mut self, permit: Option<RefreshPermit>, ctx: &mut Context<Self>) {
        (self.is_refresh_due, self.refresh_task) = (false, None);
        let Some(pod) = self.pod_to_refresh() else { return };
        let (deps, observed) = (self.deps.clone(), self.observed.clone());
        let work = self.track_for_quarantine(&pod.clone(), async move {
            refresh_objects(&deps, &pod).await;
            refresh_volumes(&deps.volume_context(), &pod, &observed).await
        });
        self.refresh_task =
            Some(ctx.spawn(work.into_actor(self).map(move |result, actor, ctx| {
                drop(permit);
                actor.refresh_task = None;
                if let (Err(error), Some(pod)) = (result, actor.pod()) {
                    let reason = ErrorChain(&error);
                    actor.trace_pod(
                        &pod,
                        &format!("failed to refresh volumes; keeping the old files: {reason}"),
                    );
                    if is_fault_of_volume(&error) {
                        actor.record_event(&pod, warning("FailedMount", reason.to_string()), ctx);
                    }
                }
                actor.refresh_if_due(ctx);
            })));
    }
}

/// An outage of the control plane is not reported for each pod.
fn is_fault_of_volume(error: &PodVolumeError) -> bool {
    match error {
        PodVolumeError::SetUp { source, .. } => {
            matches!(**source, PodVolumeError::Content(_) | PodVolumeError::Csi(_))
        }
        _ => false,
    }
}

/// An object that cannot be read keeps its last known version.
async fn refresh_objects(deps: &AgentDependencies, pod: &Pod) {
    let api = deps.with_cached_reads(&pod.metadata.uid, SlowReadPolicy::Wait).control_plane;
    for target in restart_targets(pod, deps.node_credentials.as_deref()) {
        if let Err(ApiCallError::NoResponse(_)) = get_object(api.as_ref(), target).await {
            return;
        }
    }
}
