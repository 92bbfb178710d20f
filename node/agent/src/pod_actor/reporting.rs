//! Reports a pod's status and Events to the API server.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_pod::admission::is_terminal;
use kactor_pod::event::{EventRequest, PodEvent};
use kactor_pod::spec::Pod;
use kactor_pod::state_machine::{LifecycleStage, lifecycle_stage};
use kactor_pod::status::conditions::{merge_foreign_conditions, overwritten_conditions};
use kactor_pod::status::patch::status_patch;
use kactor_pod::status::recovery::reports_all_final_exits;
use kactor_pod::status::{StatusHostInfo, adopt_reason_and_message, generate_pod_status};
use kactor_pod::termination::TerminationReason;
use kactor_protocol::Revision;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi, WatchPosition};
use kactor_runtime::prelude::*;
use serde::Deserialize;

use super::{PodActor, SyncState};
use crate::resources::device_health;
use crate::status_json::StatusJson;

/// Delay before a failed status update is retried.
const STATUS_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Delay before restoring a kubelet-owned condition that another client overwrote (the kubelet's status manager checks
/// every 10 s).
const RECONCILE_AFTER: Duration = Duration::from_secs(2);

/// Progress of writing the terminal status before the Pod is deleted. Controllers that hold a finalizer wait for that
/// status (kubelet `canBeDeleted`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FinalStatus {
    NotSent,
    InFlight,
    Sent,
}

impl PodActor {
    /// Whether the pod has finished and the API server does not have its exit codes yet. The sandbox must be kept until
    /// they are stored: if the agent crashed first, a container that is gone from the runtime would be reported as
    /// killed.
    pub(super) fn has_unreported_exits(&self, pod: &Pod) -> bool {
        matches!(lifecycle_stage(pod, &self.observed), LifecycleStage::Finished { .. })
            && !reports_all_final_exits(pod, &self.observed, &self.published_status.to_value())
    }

    /// Creates or updates an Event about the pod, unless the correlator suppresses it.
    pub(super) fn record_event(&mut self, pod: &Pod, event: PodEvent, ctx: &mut Context<Self>) {
        let env = &self.deps.env;
        let request = self.events.record(
            pod,
            &self.deps.config.node_name,
            &event,
            env.wall(),
            env.random_u64(),
        );
        let target = |name: Option<String>| ApiTarget {
            group: String::new(),
            version: "v1".to_owned(),
            resource: "events".to_owned(),
            subresource: None,
            namespace: Some(pod.metadata.namespace.clone()),
            name,
        };
        let build_call = |verb: ApiVerb, name: Option<String>, body: Value| CallApi {
            verb,
            target: target(name),
            options: vec![],
            body: body.to_string().into(),
        };
        let (call, if_missing) = match request {
            EventRequest::Create(event) => (build_call(ApiVerb::Create, None, event), None),
            EventRequest::Patch { name, patch, event } => (
                build_call(ApiVerb::MergePatch, Some(name), patch),
                Some(build_call(ApiVerb::Create, None, event)),
            ),
            EventRequest::Suppressed => return,
        };
        let control_plane = self.deps.control_plane.clone();
        let start_permit = self.start_permit.clone();
        // Events are best effort, so a failed request is not retried. As in client-go, a repeated occurrence recreates
        // the Event if the object has expired or was never stored.
        let sent = async move {
            let is_missing = control_plane.call(call).await.is_ok_and(|it| it.code == 404);
            if is_missing && let Some(create) = if_missing {
                let _ = control_plane.call(create).await; // Retried if the Event recurs.
            }
        };
        ctx.spawn(sent.into_actor(self).map(|(), _, _| drop(start_permit)));
    }

    /// Whether a pod sync is in progress and the published status is for an older generation of the spec. The pod is
    /// reconciled again when that sync finishes.
    pub(super) fn is_syncing_new_spec(&self, pod: &Pod) -> bool {
        self.sync_state != SyncState::Idle && !self.published_status.is_for_generation(pod)
    }

    /// Whether the pod was started offline and the API has not listed it yet. Such a pod writes no status.
    pub(super) fn is_unconfirmed(&self) -> bool {
        self.deps.offline.is_some()
            && self.desired.as_ref().is_some_and(|it| it.position == WatchPosition::default())
    }

    /// Replaces the saved status with the API's, and stops the pod if it has terminated there.
    pub(super) fn adopt_confirmed_status(&mut self) {
        let Some(desired) = &self.desired else { return };
        self.published_status = desired.status.clone();
        if desired.status.is_terminal() {
            let status = desired.status.to_value();
            let [reason, message] =
                ["reason", "message"].map(|it| status[it].as_str().unwrap_or_default().to_owned());
            self.observed.termination = Some(TerminationReason { reason, message });
        }
    }

    /// Patches the pod's status if it has changed, with one request in flight at a time.
    pub(super) fn report_status(&mut self, ctx: &mut Context<Self>) {
        let Some(desired) = &self.desired else { return };
        let (pod, position) = (desired.pod.clone(), desired.position);
        if self.is_status_write_in_flight || self.is_syncing_new_spec(&pod) {
            return;
        }
        if !self.is_unconfirmed() && self.delay_status(&pod, ctx) {
            return;
        }
        let host_info = StatusHostInfo {
            addresses: self.deps.addresses.get(),
            runtime_name: self.deps.driver.name().to_owned(),
        };
        let published = self.published_status.to_value();
        let now = self.deps.env.wall();
        let mut status = generate_pod_status(&pod, &self.observed, &published, &host_info, now);
        // A pod that ends stops being ready, which says nothing about its health.
        if lifecycle_stage(&pod, &self.observed) == LifecycleStage::Active {
            let (uid, was_ready) = (&pod.metadata.uid, is_ready(&published));
            self.deps.fact_ledger.observe_readiness(uid, was_ready, is_ready(&status), now);
        }
        if let Some(devices) = &self.deps.devices {
            device_health::add_to_status(devices, &pod, &mut status, &published);
        }
        if let Some(offline) = self.deps.offline.as_ref().filter(|_| self.is_unconfirmed()) {
            return offline.record_status(&pod.metadata.uid, &status);
        }
        if status == published {
            return;
        }
        if let (true, Some(devices)) = (is_terminal(&status), &self.deps.devices) {
            // Once the terminal status is visible, the scheduler may immediately send another pod for these devices.
            devices.device_plugins.mark_terminated(&pod.metadata.uid);
        }
        self.is_status_write_in_flight = true;
        let mut patch = status_patch(&published, &status);
        let status = StatusJson::new(&status);
        if let Some(fields) = patch.as_object_mut() {
            // The control plane owns these fields and may have newer values.
            fields.remove("resourceClaimStatuses");
            fields.remove("extendedResourceClaimStatus");
        }
        let mut body = json!({ "metadata": { "uid": pod.metadata.uid } });
        body["status"] = patch;
        let target = ApiTarget {
            group: String::new(),
            version: "v1".to_owned(),
            resource: "pods".to_owned(),
            subresource: Some("status".to_owned()),
            namespace: Some(pod.metadata.namespace.clone()),
            name: Some(pod.metadata.name.clone()),
        };
        let verb = ApiVerb::StrategicPatch;
        let call = CallApi { verb, target, options: vec![], body: body.to_string().into() };
        let control_plane = self.deps.control_plane.clone();
        let request = async move { control_plane.call(call).await };
        let observed = self.observed.clone();
        ctx.spawn(request.into_actor(self).map(move |reply, actor, ctx| {
            actor.is_status_write_in_flight = false;
            // The position of an update that arrived during the write.
            let update = actor.desired.as_ref().map(|it| it.position).filter(|it| *it != position);
            match reply {
                Ok(reply) if reply.code < 300 => {
                    let was_holding_sandbox = actor.has_unreported_exits(&pod);
                    actor.published_status = status;
                    let revision = revision_of(&reply.body).unwrap_or(position.revision);
                    actor.last_write = Some(WatchPosition { revision, ..position });
                    // An update from before the write is followed by a newer one.
                    let has_adopted = update >= actor.last_write && actor.adopt_foreign_status();
                    // A readiness gate can name a condition that this write has set, and the health of devices may
                    // have changed during the write.
                    let has_same_inputs = pod.spec.readiness_gates.is_empty()
                        && !device_health::is_reported_for(&pod)
                        && actor.pod().is_some_and(|it| Arc::ptr_eq(&it, &pod))
                        && actor.observed == observed
                        && actor.deps.addresses.get() == host_info.addresses;
                    if has_adopted || !has_same_inputs {
                        actor.report_status(ctx);
                    }
                    if was_holding_sandbox {
                        actor.sync(ctx);
                    }
                }
                failure => {
                    if update.is_some() {
                        actor.adopt_foreign_status();
                    }
                    // With 404 or 409 the Pod was deleted or replaced, which the pod watch will also report.
                    if !failure.is_ok_and(|it| it.code == 404 || it.code == 409) {
                        ctx.run_later(STATUS_RETRY_DELAY, |actor, ctx| actor.report_status(ctx));
                    }
                }
            }
            actor.reconcile_conditions(ctx);
            if actor.final_status == FinalStatus::InFlight && !actor.is_status_write_in_flight {
                actor.final_status = FinalStatus::Sent;
                actor.sync(ctx);
            }
            actor.release_start_permit_if_idle();
        }));
    }

    /// Copies what other components own from the latest update into `published_status`. The kubelet's own conditions
    /// keep their published values. Returns `false` if there was certainly nothing new.
    pub(super) fn adopt_foreign_status(&mut self) -> bool {
        let Some(desired) = &self.desired else { return false };
        if desired.status == self.published_status {
            self.published_status = desired.status.clone(); // Frees the second copy of the text.
            return false;
        }
        let from_api = desired.status.to_value();
        let Some(conditions) = from_api.get("conditions") else { return false };
        let mut published = self.published_status.to_value();
        merge_foreign_conditions(&mut published, conditions);
        adopt_reason_and_message(&mut published, &from_api);
        self.published_status = StatusJson::new(&published);
        true
    }

    /// Sends the terminal status once and returns whether that has finished. A failed update does not block the
    /// deletion.
    pub(super) fn flush_final_status(&mut self, ctx: &mut Context<Self>) -> bool {
        if self.final_status == FinalStatus::NotSent {
            self.report_status(ctx);
            self.final_status = if self.is_status_write_in_flight {
                FinalStatus::InFlight
            } else {
                FinalStatus::Sent
            };
        }
        self.final_status == FinalStatus::Sent
    }

    /// Restores kubelet-owned conditions that another client overwrote. The node lifecycle controller marks the pods of
    /// an unreachable node NotReady and leaves it to the node to revert that (the kubelet status manager's
    /// `needsReconcile`). The delay prevents a write loop between two clients that disagree.
    pub(super) fn reconcile_conditions(&mut self, ctx: &mut Context<Self>) {
        if self.is_condition_reconcile_scheduled || self.overwritten_conditions().is_empty() {
            return;
        }
        self.is_condition_reconcile_scheduled = true;
        ctx.run_later(RECONCILE_AFTER, |actor, ctx| {
            actor.is_condition_reconcile_scheduled = false;
            let mut published = actor.published_status.to_value();
            for from_api in actor.overwritten_conditions() {
                let mut conditions = published["conditions"].as_array_mut().into_iter().flatten();
                if let Some(it) = conditions.find(|it| it["type"] == from_api["type"]) {
                    *it = from_api;
                }
            }
            actor.published_status = StatusJson::new(&published);
            actor.report_status(ctx);
        });
    }

    /// Returns the kubelet-owned conditions that another client changed after this actor's last write. The watch also
    /// delivers this actor's own writes, possibly late, and they must not be mistaken for another client's. While a
    /// write is in flight its revision is unknown, so the check is repeated after the reply.
    fn overwritten_conditions(&self) -> Vec<Value> {
        match &self.desired {
            Some(it) if it.status == self.published_status => Vec::new(),
            Some(it) if !self.is_status_write_in_flight && Some(it.position) > self.last_write => {
                let (published, from_api) =
                    (self.published_status.to_value(), it.status.to_value());
                overwritten_conditions(&published["conditions"], &from_api["conditions"])
            }
            _ => Vec::new(),
        }
    }
}

fn is_ready(status: &Value) -> bool {
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    conditions.any(|it| it["type"] == "Ready" && it["status"] == "True")
}

/// Returns the `resourceVersion` of an object's JSON.
fn revision_of(object: &[u8]) -> Option<Revision> {
    #[derive(Deserialize)]
    struct Object {
        metadata: Metadata,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Metadata {
        resource_version: String,
    }
    let object: Object = serde_json::from_slice(object).ok()?;
    object.metadata.resource_version.parse().ok().map(Revision)
}
