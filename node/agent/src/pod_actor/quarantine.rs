//! Attributes crashes to the pod that was being synced, and skips quarantined pods.
//!
//! A pod is quarantined after kactor has crashed several times while handling it. This prevents a crash loop.

use std::future::Future;

use kactor_pod::event::warning;
use kactor_pod::spec::Pod;
use kactor_runtime::prelude::*;
use kactor_runtime::quarantine::{EVENT_REASON, ObjectId, TrackedFuture};

use super::PodActor;

fn with_object_id<T>(pod: &Pod, use_id: impl FnOnce(ObjectId<'_>) -> T) -> T {
    let meta = &pod.metadata;
    let key = format!("//pods/{}/{}", meta.namespace, meta.name);
    let generation = i64::try_from(meta.generation).unwrap_or(i64::MAX);
    use_id(ObjectId { key: &key, uid: &meta.uid, generation })
}

impl PodActor {
    pub(super) fn track_for_quarantine<F: Future>(&self, pod: &Pod, work: F) -> TrackedFuture<F> {
        with_object_id(pod, |id| self.deps.env.quarantine.track(id, work))
    }

    pub(super) fn is_quarantined(&self, pod: &Pod) -> bool {
        with_object_id(pod, |id| self.deps.env.quarantine.contains(id))
    }

    /// Returns whether the pod is quarantined, and records an Event the first time.
    pub(super) fn report_if_quarantined(&mut self, pod: &Pod, ctx: &mut Context<Self>) -> bool {
        let is_quarantined = self.is_quarantined(pod);
        if is_quarantined && !std::mem::replace(&mut self.has_reported_quarantine, true) {
            let message = self.deps.env.quarantine.explanation();
            self.trace_pod(pod, &message);
            self.record_event(pod, warning(EVENT_REASON, message), ctx);
        }
        is_quarantined
    }
}
