//! The PreBind phase. A pod stays assumed on its node while its volumes and devices are prepared, and is bound when
//! they are ready.
//!
//! A plugin's patches are sent once. After that, the plugins are polled to see whether other controllers have finished,
//! or whether a patch was reverted, in which case the pod is scheduled again.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Timestamp, Uid};

use super::{Scheduler, SchedulerStep};
use crate::builtin_plugins::dynamic_resources::{
    self, deallocate_blocking_claim, pending_binding_conditions,
};
use crate::plugin::fit_error::FitError;
use crate::plugin::{
    PendingPod, PreBind, PreBindFailed, PreBindPatch, PreBindPending, PreBindStatus, QueueingHint,
};
use crate::state::devices::assumed::AssumedAllocations;

/// The patches to apply before a pod is bound.
#[derive(Debug, Clone, PartialEq)]
pub struct PreBindRequest {
    pub pod: Key,
    pub uid: Uid,
    pub node: Arc<str>,
    /// The patches to send.
    pub patches: Vec<PreBindPatch>,
}

/// An assumed pod that waits for PreBind.
#[derive(Debug)]
pub(super) struct PreBindEntry {
    uid: String,
    node: Arc<str>,
    deadline: Duration,
    /// The revision of the last patch; `None` while the request is in flight.
    applied_at: Option<Revision>,
    /// When the binding conditions of the pod's devices time out, if it waits for any.
    conditions_deadline: Option<Duration>,
}

impl Scheduler {
    /// Starts PreBind for an assumed pod, and queues its binding once nothing else is needed.
    pub(super) fn begin_binding(
        &mut self,
        pending_pod: &PendingPod,
        node: &Arc<str>,
        now: Duration,
        step: &mut SchedulerStep,
    ) {
        let patches = match self.run_pre_bind(pending_pod, node) {
            PreBindStatus::Ready => return self.enqueue_binding(pending_pod, node, step),
            PreBindFailed => return self.forget_and_requeue(&pending_pod.key),
            PreBindPending(patches) => patches,
        };
        let profile = self.profile_of(&pending_pod.spec.scheduler_name);
        let timeout = profile.and_then(|it| it.pre_binds().map(PreBind::wait_max).max());
        let entry = PreBindEntry {
            uid: pending_pod.uid.clone(),
            node: node.clone(),
            deadline: now + timeout.unwrap_or_default(),
            applied_at: patches.is_empty().then(Revision::default),
            conditions_deadline: None,
        };
        self.pre_binding.insert(pending_pod.key.clone(), entry);
        if patches.is_empty() {
            return self.track_binding_conditions(pending_pod, now, step);
        }
        for patch in &patches {
            if let Some(claim) = patch.bound_claim() {
                self.nodes.storage.assume(patch.key.name(), claim.clone());
            }
            if !patch.allocated_devices().is_empty() {
                let assumed = &mut self.nodes.storage.devices.assumed;
                assumed.insert(patch.key.clone(), &patch.patch, patch.allocated_devices());
            }
        }
        let (pod, uid) = (pending_pod.key.clone(), Uid::from(pending_pod.uid.as_str()));
        step.pre_binds.push(PreBindRequest { pod, uid, node: node.clone(), patches });
    }

    /// The `bindingTimeout` of the pod's profile; `None` if the profile does not allocate devices.
    fn binding_timeout(&self, pending_pod: &PendingPod) -> Option<Duration> {
        let profile = self.profile_of(&pending_pod.spec.scheduler_name)?;
        profile.pre_bind_of(dynamic_resources::NAME).map(PreBind::wait_max)
    }

    /// Notes when the binding conditions of a waiting pod time out, and reports the start of the wait.
    fn track_binding_conditions(
        &mut self,
        pending_pod: &PendingPod,
        now: Duration,
        step: &mut SchedulerStep,
    ) {
        let timeout = self.binding_timeout(pending_pod);
        let time_left =
            timeout.and_then(|it| pending_binding_conditions(pending_pod, &self.nodes, it));
        let Some(entry) = self.pre_binding.get_mut(&pending_pod.key) else { return };
        if time_left.is_some() && entry.conditions_deadline.is_none() {
            step.binding_waits.push((pending_pod.key.clone(), entry.node.clone()));
        }
        entry.conditions_deadline = time_left.map(|it| now + it);
    }

    /// Sets the wall time for the next steps, which stamps allocations and times out their binding conditions.
    pub fn set_wall_time(&mut self, now: Timestamp) {
        self.nodes.storage.devices.now = Some(now);
    }

    /// Takes over the allocations that the previous scheduler has in flight. Within one leader epoch nothing fences
    /// their writes, so their devices are not free.
    pub fn inherit_allocations(&mut self, previous: &mut Self) {
        self.nodes.storage.devices.assumed =
            std::mem::take(&mut previous.nodes.storage.devices.assumed);
    }

    /// Forgets the allocations in flight, because a new leader epoch has fenced their writes.
    pub fn forget_allocations(&mut self) {
        self.nodes.storage.devices.assumed = AssumedAllocations::default();
    }

    /// Records the result of a request's allocations. The request may be one of a previous scheduler.
    pub fn finish_allocations(&mut self, request: &PreBindRequest, applied_at: Option<Revision>) {
        for it in request.patches.iter().filter(|it| !it.allocated_devices().is_empty()) {
            self.nodes.storage.devices.assumed.finish(&it.key, &it.patch, applied_at);
            if applied_at.is_none() {
                self.requeue_for(QueueingHint::StorageChanged);
            }
        }
    }

    fn run_pre_bind(&self, pending_pod: &PendingPod, node: &str) -> PreBindStatus {
        let profile = self.profile_of(&pending_pod.spec.scheduler_name);
        let (Some(profile), Some(index)) = (profile, self.nodes.index_of(node)) else {
            return PreBindFailed;
        };
        let mut patches: Option<Vec<PreBindPatch>> = None;
        for plugin in profile.pre_binds() {
            // `before` is the plugin API's name for running PreBind.
            match plugin.before(pending_pod, &self.nodes, index) {
                PreBindStatus::Ready => {}
                PreBindPending(changes) => patches.get_or_insert_default().extend(changes),
                PreBindFailed => return PreBindFailed,
            }
        }
        patches.map_or(PreBindStatus::Ready, PreBindPending)
    }

    /// Polls the pods that wait for PreBind.
    pub(super) fn poll_pre_bind(&mut self, now: Duration, step: &mut SchedulerStep) {
        let revision = self.nodes.storage.revision();
        if self.nodes.storage.devices.assumed.expire(revision) {
            self.requeue_for(QueueingHint::StorageChanged);
        }
        let pods: Vec<Key> = self.pre_binding.keys().cloned().collect();
        for pod in pods {
            let PreBindEntry { uid, node, deadline, applied_at, .. } = &self.pre_binding[&pod];
            let (node, applied_at, is_timed_out) = (node.clone(), *applied_at, now >= *deadline);
            let pending_pod = self.queue.get(&pod).filter(|it| it.uid == *uid).cloned();
            let Some(pending_pod) = pending_pod else {
                self.pre_binding.remove(&pod); // The pod was deleted, which already released its resources.
                continue;
            };
            let is_cached = applied_at.is_some_and(|it| it <= revision);
            if !is_cached && !is_timed_out {
                continue;
            }
            match self.run_pre_bind(&pending_pod, &node) {
                PreBindPending(patches) if patches.is_empty() && !is_timed_out => {
                    self.track_binding_conditions(&pending_pod, now, step);
                    continue;
                }
                PreBindStatus::Ready => self.enqueue_binding(&pending_pod, &node, step),
                PreBindPending(_) | PreBindFailed => self.forget_and_requeue(&pod),
            }
            self.pre_binding.remove(&pod);
        }
    }

    /// Deallocates a claim that ties the pod to a node where it cannot run.
    pub(super) fn deallocate_claim(
        &self,
        pending_pod: &PendingPod,
        fit_error: &FitError,
    ) -> Option<PreBindRequest> {
        let timeout = self.binding_timeout(pending_pod)?;
        let patches =
            vec![deallocate_blocking_claim(pending_pod, &self.nodes, fit_error, timeout)?];
        let (pod, uid) = (pending_pod.key.clone(), Uid::from(pending_pod.uid.as_str()));
        Some(PreBindRequest { pod, uid, node: Arc::from(""), patches }) // The pod is not assumed on any node.
    }

    /// The earliest PreBind timeout.
    pub(super) fn pre_bind_deadline(&self) -> Option<Duration> {
        let entries = self.pre_binding.values();
        entries.flat_map(|it| [Some(it.deadline), it.conditions_deadline]).flatten().min()
    }

    /// Handles the result of a request: the revision of its last patch, or `None` if it failed. Patches that succeeded
    /// before the failure have been removed from the request, so they stay assumed until the cache shows them.
    pub fn finish_pre_bind(&mut self, request: &PreBindRequest, applied_at: Option<Revision>) {
        self.finish_allocations(request, applied_at);
        if applied_at.is_none() {
            for it in request.patches.iter().filter(|it| it.bound_claim().is_some()) {
                self.nodes.storage.forget(it.key.name());
                self.requeue_for(QueueingHint::StorageChanged);
            }
        }
        let Some(entry) = self.pre_binding.get_mut(&request.pod) else { return };
        if entry.uid != request.uid.as_str() || entry.node != request.node {
            return;
        }
        entry.applied_at = applied_at;
        if applied_at.is_none() {
            self.pre_binding.remove(&request.pod);
            self.forget_and_requeue(&request.pod);
        }
    }
}

#[cfg(test)]
mod tests {
    use kactor_cache::ObjectChange;
    use kactor_cache::fixture::{self, ClusterFixture};

    use super::*;
    use crate::plugin::profile::Profile;

    const CLAIM: &str = "pvc/data class=s size=1Gi mode=ReadWriteOnce";

    struct Harness {
        fixture: ClusterFixture,
        scheduler: Scheduler,
        now: Duration,
    }

    impl Harness {
        fn new(storage: &str) -> Self {
            let fixture =
                fixture::parse(&format!("node/a\nnode/b\n{CLAIM}\n{storage}\npod/p claim=data"));
            let mut scheduler = Scheduler::new(vec![Profile::default_scheduler()], 1);
            let changes: Vec<ObjectChange> =
                fixture.cache().objects().cloned().map(ObjectChange::added).collect();
            scheduler.apply_changes(&changes, fixture.cache());
            Self { fixture, scheduler, now: Duration::ZERO }
        }

        /// Applies a fixture line and returns its revision.
        fn apply_line(&mut self, line: &str) -> Revision {
            let change = self.fixture.apply_line(line);
            let revision = change.revision;
            self.scheduler.apply_changes(&[change], self.fixture.cache());
            revision
        }

        fn step(&mut self) -> SchedulerStep {
            self.now += Duration::from_secs(20);
            self.scheduler.step(self.fixture.cache(), self.now)
        }

        /// Steps, and returns the single PreBind request. The step must not bind.
        fn next_request(&mut self) -> PreBindRequest {
            let mut step = self.step();
            assert!(step.binds.is_empty() && step.pre_binds.len() == 1, "{step:?}");
            step.pre_binds.remove(0)
        }
    }

    #[test]
    fn binds_pod_after_volume_is_provisioned_on_selected_node() {
        let mut harness = Harness::new("sc/s provisioner=x/y wait-for-consumer");
        let request = harness.next_request();
        let node = request.node.to_string();
        let annotations = &request.patches[0].patch["metadata"]["annotations"];
        assert_eq!(annotations["volume.kubernetes.io/selected-node"], node.as_str());
        let revision = harness.apply_line(&format!("{CLAIM} selected-node={node}"));
        assert!(harness.step().binds.is_empty(), "the patch is still in flight");
        harness.scheduler.finish_pre_bind(&request, Some(revision));
        let step = harness.step();
        assert!(step.binds.is_empty() && step.pre_binds.is_empty(), "{step:?}");
        harness.apply_line(&format!("pv/v node={node} claim=default/data@uid-pvc-data"));
        harness.apply_line(&format!("{CLAIM} selected-node={node} bound=v"));
        let binds = harness.step().binds;
        assert_eq!(binds.len(), 1);
        assert_eq!(&*binds[0].node, node);
    }

    #[test]
    fn assumes_available_volume_for_pvc() {
        let mut harness = Harness::new(
            "sc/s provisioner=kubernetes.io/no-provisioner wait-for-consumer\npv/v class=s size=1Gi mode=ReadWriteOnce phase=Available node=b",
        );
        let request = harness.next_request();
        assert_eq!((&*request.node, request.patches[0].key.name()), ("b", "v"));
        assert_eq!(request.patches[0].patch["spec"]["claimRef"]["uid"], "uid-pvc-data");
        harness.apply_line("pvc/other class=s size=1Gi mode=ReadWriteOnce");
        harness.apply_line("pod/q claim=other");
        let outcomes = harness.step().outcomes;
        assert_eq!(outcomes.len(), 1, "the volume is assumed for the first PVC: {outcomes:?}");
    }

    /// `kactor.dev/folder` is the built-in local PV provisioner. Nodes that support it have the annotation below.
    #[test]
    fn local_volume_requires_supporting_node() {
        let mut harness = Harness::new("sc/s provisioner=kactor.dev/folder wait-for-consumer");
        let step = harness.step();
        assert!(step.pre_binds.is_empty() && step.outcomes.len() == 1, "{step:?}");
        harness.apply_line(r#"node/b .metadata.annotations={"kactor.dev/folders":"/data"}"#);
        assert_eq!(&*harness.next_request().node, "b");
    }

    const WITH_CAPACITY_TRACKING: &str =
        "sc/s provisioner=x.io wait-for-consumer\ncsidriver/x.io storage-capacity";

    #[test]
    fn retries_pod_when_storage_capacity_grows() {
        for (change, is_retried, is_placed) in [
            ("capacity/k class=s node=b size=100Mi", false, false),
            ("capacity/k class=s node=b size=600Mi", true, false),
            ("capacity/k class=s node=b size=1Gi", true, true),
            ("capacity/l class=s node=a size=1Gi", true, true),
            ("csidriver/y.io storage-capacity", false, false),
            ("csidriver/x.io", true, true),
        ] {
            let mut harness = Harness::new(&format!(
                "{WITH_CAPACITY_TRACKING}\ncapacity/k class=s node=b size=500Mi"
            ));
            assert_eq!(harness.step().outcomes.len(), 1);
            harness.apply_line(change);
            let step = harness.step();
            let actual =
                (step.outcomes.len() + step.pre_binds.len() == 1, step.pre_binds.len() == 1);
            assert_eq!(actual, (is_retried, is_placed), "{change}");
        }
    }

    #[test]
    fn retries_pod_when_driver_is_installed_or_no_longer_required() {
        for change in ["csinode/b volume-limit=x.io:1", "csidriver/x.io"] {
            let mut harness = Harness::new(
                "sc/s provisioner=x.io wait-for-consumer\ncsidriver/x.io .spec.preventPodSchedulingIfMissing=true",
            );
            assert_eq!(harness.step().outcomes.len(), 1);
            harness.apply_line(change);
            assert_eq!(harness.step().pre_binds.len(), 1, "{change}");
        }
    }

    #[test]
    fn keeps_node_when_own_volume_uses_last_capacity() {
        let mut harness =
            Harness::new(&format!("{WITH_CAPACITY_TRACKING}\ncapacity/k class=s node=b size=1Gi"));
        let request = harness.next_request();
        let revision = harness.apply_line(&format!("{CLAIM} selected-node=b"));
        harness.scheduler.finish_pre_bind(&request, Some(revision));
        harness.apply_line("capacity/k class=s node=b size=0");
        harness.apply_line("pvc/other class=s size=1Gi");
        harness.apply_line("pod/q claim=other");
        let step = harness.step();
        assert!(
            step.pre_binds.is_empty() && step.outcomes.len() == 1,
            "only q is unschedulable: {step:?}"
        );
        harness.apply_line("pv/v node=b claim=default/data@uid-pvc-data");
        harness.apply_line(&format!("{CLAIM} selected-node=b bound=v"));
        assert_eq!(&*harness.step().binds[0].node, "b");
    }

    #[test]
    fn retries_after_failed_or_reverted_patch() {
        let mut harness = Harness::new("sc/s provisioner=x/y wait-for-consumer");
        let failed = harness.next_request();
        harness.scheduler.finish_pre_bind(&failed, None);
        let request = harness.next_request();
        let revision = harness.apply_line(&format!("{CLAIM} selected-node={}", request.node));
        harness.scheduler.finish_pre_bind(&request, Some(revision));
        assert!(harness.step().pre_binds.is_empty());
        harness.apply_line(CLAIM); // The provisioner removes the selected node.
        harness.next_request();
    }

    /// Three devices that are available on all nodes, and pods that claim them.
    const DEVICES: &str = r#"deviceclass/gpu .spec={}
devices/d .spec={"driver":"x.y","allNodes":true,"pool":{"name":"n","generation":1,"resourceSliceCount":1},"devices":[{"name":"1"},{"name":"2"},{"name":"3"}]}
claim/x .spec={"devices":{"requests":[{"name":"g","exactly":{"deviceClassName":"gpu"}}]}}
claim/y .spec={"devices":{"requests":[{"name":"g","exactly":{"deviceClassName":"gpu"}}]}}
pod/q .spec.resourceClaims=[{"name":"g","resourceClaimName":"x"}]
pod/r .spec.resourceClaims=[{"name":"g","resourceClaimName":"x"}]
pod/s .spec.resourceClaims=[{"name":"g","resourceClaimName":"y"}]"#;

    #[test]
    fn assumed_devices_are_not_allocated_twice() {
        let mut harness = Harness::new(DEVICES);
        let mut step = harness.step();
        let changes = step.pre_binds.iter().flat_map(|it| &it.patches);
        let allocated: Vec<&str> =
            changes.flat_map(|it| it.allocated_devices()).map(|it| it.name.as_str()).collect();
        assert_eq!(allocated, ["1", "2"], "q and r share a claim");
        let n_allocated = |harness: &Harness| {
            harness.scheduler.node_cache().storage.devices.allocated_devices().len()
        };
        let mut request = step.pre_binds.remove(0);
        let applied_patches = std::mem::take(&mut request.patches);
        harness.scheduler.finish_pre_bind(&request, None);
        assert_eq!(n_allocated(&harness), 2, "patches applied before the failure stay assumed");
        request.patches = applied_patches;
        harness.scheduler.finish_pre_bind(&request, None);
        assert_eq!(n_allocated(&harness), 1);
    }

    #[test]
    fn shares_in_flight_count_and_survive_a_resync() {
        let mut lines = r#"deviceclass/gpu .spec={}
devices/d .spec={"driver":"x.y","allNodes":true,"pool":{"name":"n"},"devices":[{"name":"1","allowMultipleAllocations":true,"capacity":{"memory":{"value":"10"}}}]}"#.to_owned();
        for name in ["q", "r", "s"] {
            lines += &format!(
                r#"
claim/{name} .spec={{"devices":{{"requests":[{{"name":"g","exactly":{{"deviceClassName":"gpu","capacity":{{"requests":{{"memory":"4"}}}}}}}}]}}}}
pod/{name} .spec.resourceClaims=[{{"name":"g","resourceClaimName":"{name}"}}]"#
            );
        }
        let mut previous = Harness::new(&lines);
        let requests = previous.step().pre_binds;
        assert_eq!(requests.len(), 2, "the device has room for two shares");
        let mut harness = Harness::new(&lines);
        harness.scheduler.inherit_allocations(&mut previous.scheduler);
        assert!(harness.step().pre_binds.is_empty(), "both shares are still in flight");
        harness.scheduler.finish_allocations(&requests[0], None);
        harness.next_request();
    }

    #[test]
    fn wakes_up_and_deallocates_when_binding_conditions_time_out() {
        let mut harness = Harness::new(
            r#"claim/x .status={"allocation":{"allocationTimestamp":"1970-01-01T00:00:00Z","devices":{"results":[{"device":"1","bindingConditions":["Attached"]}]}},"reservedFor":[{"uid":"uid-pod-q"}]}
pod/q .spec.resourceClaims=[{"name":"g","resourceClaimName":"x"}]"#,
        );
        harness.scheduler.set_wall_time(Timestamp::from_seconds(590));
        let step = harness.step();
        assert_eq!((step.binds.len(), step.binding_waits.len()), (0, 1));
        assert_eq!(
            harness.scheduler.pre_bind_deadline(),
            Some(harness.now + Duration::from_secs(10))
        );
        harness.scheduler.set_wall_time(Timestamp::from_seconds(600));
        let requests = [harness.step().pre_binds, harness.step().pre_binds].concat();
        assert_eq!(
            requests[0].patches[0].patch["status"].get("allocation"),
            Some(&serde_json::Value::Null)
        );
    }

    #[test]
    fn deallocates_unshared_claim_on_infeasible_node() {
        for (others, expected) in
            [("", 1), (r#",{"resource":"pods","name":"r","uid":"uid-pod-r"}"#, 0)]
        {
            let mut harness = Harness::new(
                "pod/q .spec.resourceClaims=[{\"name\":\"g\",\"resourceClaimName\":\"x\"}]",
            );
            harness.apply_line("node/a .spec.unschedulable=true");
            let on_a = r#"{"nodeSelectorTerms":[{"matchFields":[{"key":"metadata.name","operator":"In","values":["a"]}]}]}"#;
            harness.apply_line(&format!(
                r#"claim/x .status={{"allocation":{{"nodeSelector":{on_a}}},"reservedFor":[{{"resource":"pods","name":"q","uid":"uid-pod-q"}}{others}]}}"#
            ));
            let step = harness.step();
            assert!(step.binds.is_empty());
            assert_eq!(step.pre_binds.len(), expected, "{step:?}");
        }
    }
}
