//! Gives a control host's Node the role `control-plane`, and takes it from a demoted host's.
//!
//! The control plane sets the label, because NodeRestriction forbids a node to claim a role.

use std::time::Duration;

use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Resource};
use kactor_json::{Value, json};
use kactor_model::well_known::CONTROL_PLANE_LABEL;
use kactor_objects::meta;
use kactor_protocol::store::Key;
use kactor_protocol::{HostId, LeaderEpoch};
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskSpec};

const TASK: TaskSpec =
    TaskSpec::new("role-label", Executor::Control, "gives this host's Node the role control-plane");
/// The poll interval starts short, because the Node registers soon after startup, and then grows exponentially.
const INTERVAL_MIN: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(10);

/// Labels the Node once per start, and again if it is recreated.
pub(super) fn start(api: Api, node: String) {
    let Ok(key) = Key::new("", "nodes", "", &node) else { return };
    let (mut labeled_creation_revision, mut interval) = (None, INTERVAL_MIN);
    api.env().clone().start_task_fn(TASK, async move || {
        let stored = api.store().get(&key);
        if let Some(stored) = stored.filter(|it| Some(it.created) != labeled_creation_revision) {
            let object: Value = serde_json::from_slice(&stored.value.body).unwrap_or_default();
            // The value is "true", as in k3s. Selectors usually test only whether the label exists.
            let patch = json!({ "metadata": { "labels": { CONTROL_PLANE_LABEL: "true" } } });
            let resource = Resource::new("", "v1", "nodes").named(&node);
            if meta::label(&object, CONTROL_PLANE_LABEL).is_none() {
                let client =
                    InternalClient { api: api.clone(), name: "kactor-up", leader_epoch: None };
                let failed = TaskError::context("failed to set the Node's role label");
                client.merge_patch(resource, patch).await.map_err(failed)?;
            }
            labeled_creation_revision = Some(stored.created);
            interval = interval.max(Duration::from_secs(1));
        }
        report::show("isLabeled", labeled_creation_revision.is_some());
        interval = interval.mul_f32(1.25).min(INTERVAL_MAX);
        Ok(Next::After(interval))
    });
}

/// Other hosts accept relayed pod traffic from a Node with this label, so a worker must not keep it.
pub(super) async fn remove(api: Api, host: HostId, epoch: LeaderEpoch) -> Result<(), String> {
    let client = InternalClient { api, name: "kactor-up", leader_epoch: Some(epoch) };
    let patch = json!({ "metadata": { "labels": { CONTROL_PLANE_LABEL: null } } });
    match client.merge_patch(Resource::new("", "v1", "nodes").named(host.as_str()), patch).await {
        Err(status) if status.code != 404 => Err(status.to_string()),
        _ => Ok(()),
    }
}
