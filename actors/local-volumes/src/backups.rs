//! A control host's part in backups of volumes: it answers the calls of the nodes that do the work, and reports.
//!
//! A node may change only its own volumes, and those that are ordered to be restored there.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Resource, Status};
use kactor_json::{Value, json};
use kactor_model::volume_paths::{external_path, is_volume_path};
use kactor_model::volume_transfer::{node_affinity, spec_at, volume_path};
use kactor_model::well_known::{
    COPY_ANNOTATION, DIRECTORY_ANNOTATION, DIRECTORY_CREATED, DIRECTORY_PENDING, HOLD_ANNOTATION,
    RESTORE_ANNOTATION, STANDBY_ANNOTATION,
};
use kactor_model::{json, meta, quantity};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_protocol::node_calls::{
    BackupCall, BackupContext, BackupReply, ClaimName, ClaimSelection, ClusterIds, NodeCallError,
    VolumeAssignment, VolumeUser,
};
use kactor_sessions::internal_calls::InternalCallFn;
use kactor_snapshots::cluster_settings::ClusterBackupSettings;
use kactor_store::LEVEL_0_4;
use kactor_text::format::error_chain;
use kactor_volume_model::backup::{FREEZE_ANNOTATION, FREEZE_LIMIT_DEFAULT, parse_freeze_limit};
use kactor_volume_model::failover::FailoverPhase;
use kactor_volume_model::report::HostCopy;
use kactor_volume_model::survey::SurveyRecord;

use crate::evidence::is_ready;
use crate::hook_annotations::pod_hooks;
use crate::plan::{ending_survey, without_order};
use crate::{failover, settings, survey};
use kactor_volume_model::records::{
    BackupRecord, ClaimDescription, HOLD_REASON, RECORD_ANNOTATION, RestoreOrder, claim_of,
    claims_of, host_of, uses_claim,
};

mod key;
mod publisher;
mod standby_calls;
mod startup;
mod status;
mod trial;

pub use self::key::key_in;
pub use self::publisher::SettingsPublisher;
pub use self::startup::{BackupStartup, hold_volumes, prepare};
pub use self::status::{copy_problems, problems, write_metrics};

/// Maximum length of an error in an annotation.
const ERROR_CHARS_MAX: usize = 600;

fn core(resource: &str) -> Resource {
    Resource::new("", "v1", resource)
}

fn client(api: &Api) -> InternalClient {
    InternalClient { api: api.clone(), name: "kactor-volume-backup", leader_epoch: None }
}

fn shorten(error: Option<String>) -> Option<String> {
    error.map(|it| it.chars().take(ERROR_CHARS_MAX).collect())
}

/// Returns the local PVs for which `is_wanted` holds, each with its PVC. One without a PVC is left out.
async fn claimed_volumes(
    client: &InternalClient,
    is_wanted: &(dyn Fn(&Value) -> bool + Sync),
) -> Result<Vec<(Value, Value)>, Status> {
    let volumes = client.list(core("persistentvolumes"), LOCAL_PV_NODE_LABEL.to_owned()).await?;
    let volumes: Vec<&Value> =
        json::list(&volumes, "items").iter().filter(|it| is_wanted(it)).collect();
    if volumes.is_empty() {
        return Ok(Vec::new());
    }
    let claims = client.list(core("persistentvolumeclaims"), String::new()).await?;
    let claims: BTreeMap<&str, &Value> =
        json::list(&claims, "items").iter().map(|it| (meta::uid(it), it)).collect();
    let with_claim = |volume: &Value| {
        let claim: &Value = claims.get(json::text(volume, "spec.claimRef.uid"))?;
        Some((volume.clone(), claim.clone()))
    };
    Ok(volumes.into_iter().filter_map(with_claim).collect())
}

fn describe(volume: &Value, is_selected: bool) -> VolumeAssignment {
    let order = RestoreOrder::of(volume);
    let capacity = quantity::from_json(json::get(volume, "spec.capacity.storage")).ok();
    let is_unused = meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING);
    VolumeAssignment {
        name: meta::name(volume).to_owned(),
        uid: meta::uid(volume).to_owned(),
        host: host_of(volume).to_owned(),
        path: external_path(volume),
        capacity_bytes: capacity.and_then(|it| u64::try_from(it.value()).ok()).unwrap_or(0),
        created: meta::creation_timestamp(volume).unwrap_or_default(),
        claim: claim_of(volume),
        claim_uid: json::text(volume, "spec.claimRef.uid").to_owned(),
        is_selected: is_selected && !is_unused,
        is_ready: !is_unused
            && order.is_none()
            && meta::annotation(volume, HOLD_ANNOTATION).is_none(),
        record: json!(BackupRecord::of(volume).unwrap_or_default()).to_string(),
        order: order.map(|it| json!(it).to_string()),
        copy: meta::annotation(volume, COPY_ANNOTATION).map(str::to_owned),
    }
}

/// Its name is fixed, so that a pod has one such Event at a time.
fn invalid_freeze_event(pod: &Value, now: &str) -> Option<Value> {
    let error = parse_freeze_limit(meta::annotation(pod, FREEZE_ANNOTATION)).err()?;
    let (namespace, uid) = (meta::namespace(pod), meta::uid(pod));
    Some(json!({
        "apiVersion": "v1", "kind": "Event", "type": "Warning", "reason": "InvalidBackupFreeze",
        "metadata": { "name": format!("{uid}.backup-freeze"), "namespace": namespace },
        "involvedObject": {
            "apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": meta::name(pod), "uid": uid,
        },
        "message": format!("{error}; backups freeze the pod for up to {FREEZE_LIMIT_DEFAULT:?}"),
        "source": { "component": "kactor-volume-backup" },
        "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    }))
}

/// An invalid annotation is not the opt-out, which would give up the guarantee.
fn describe_user(pod: &Value) -> VolumeUser {
    let limit = parse_freeze_limit(meta::annotation(pod, FREEZE_ANNOTATION))
        .unwrap_or(Some(FREEZE_LIMIT_DEFAULT));
    VolumeUser {
        uid: meta::uid(pod).to_owned(),
        freeze_limit_ms: limit.and_then(|it| u64::try_from(it.as_millis()).ok()),
        claims: claims_of(pod),
    }
}

/// Answers the nodes' calls about backups.
pub fn handler(
    api: &Api,
    settings: Arc<ClusterBackupSettings>,
) -> InternalCallFn<BackupCall, BackupReply> {
    let calls = Arc::new(NodeCalls { client: client(api), settings });
    Box::new(move |node, call| {
        let (calls, node) = (calls.clone(), node.to_owned());
        Box::pin(async move {
            calls.handle(&node, call).await.map_err(|it| NodeCallError::Failed(error_chain(&it)))
        })
    })
}

struct NodeCalls {
    client: InternalClient,
    settings: Arc<ClusterBackupSettings>,
}

impl NodeCalls {
    async fn handle(&self, node: &str, call: BackupCall) -> anyhow::Result<BackupReply> {
        match call {
            BackupCall::ListVolumes { selection } => self.list_volumes(node, &selection).await,
            BackupCall::ReadKey => Ok(BackupReply::Key(key::read(&self.client).await?)),
            BackupCall::ReadSettings => {
                let shared = self.settings.confirm_shared().await?;
                Ok(BackupReply::Settings(Some(serde_json::to_string(&shared)?)))
            }
            BackupCall::ReadCluster => {
                let namespace = self.client.get(core("namespaces").named("kube-system")).await?;
                let uid = meta::uid(&namespace.context("the cluster is starting")?).to_owned();
                let store = self.settings.records().cluster().to_owned();
                Ok(BackupReply::Cluster(Some(ClusterIds { uid, store })))
            }
            BackupCall::Standby(call) => {
                self.handle_standby_call(node, call).await.map(BackupReply::Standby)
            }
            BackupCall::FindNeeded { copies } => self.find_needed(&copies).await,
            BackupCall::PrepareBackup { volume } => self.prepare_backup(node, &volume).await,
            BackupCall::SaveRecord { volume, record } => {
                let volume = self.own_volume(node, &volume).await?;
                let record: BackupRecord =
                    serde_json::from_str(&record).context("invalid record")?;
                let record = BackupRecord {
                    error: shorten(record.error),
                    no_guarantee: shorten(record.no_guarantee),
                    ..record
                };
                let text = serde_json::to_string(&record)?;
                self.patch(&volume, json!({ RECORD_ANNOTATION: text }), json!({})).await
            }
            BackupCall::StopPods { volume, attempt } => {
                self.stop_pods(node, &volume, attempt).await
            }
            BackupCall::BeginSwap { volume, attempt } => {
                let (volume, order) = self.ordered_volume(node, &volume, attempt).await?;
                ensure!(
                    !self.awaits_leader(&volume, &order).await?,
                    "the failover is not approved, or {} is up again and may have newer data",
                    host_of(&volume)
                );
                let order = RestoreOrder { is_swapping: true, error: None, ..order };
                self.save_order(&volume, &order).await
            }
            BackupCall::UpdateOrder { volume, attempt, error } => {
                let (volume, order) = self.ordered_volume(node, &volume, attempt).await?;
                let order = RestoreOrder { is_swapping: false, error: shorten(error), ..order };
                self.save_order(&volume, &order).await
            }
            BackupCall::FinishOrder { volume, attempt, dir, is_labeled } => {
                self.finish_order(node, &volume, attempt, (dir.as_path(), is_labeled)).await
            }
        }
    }

    async fn find_needed(&self, copies: &[String]) -> anyhow::Result<BackupReply> {
        let mut entries: Vec<HostCopy> = Vec::new();
        for copy in copies {
            entries.push(serde_json::from_str(copy).context("invalid copy")?);
        }
        let volumes =
            self.client.list(core("persistentvolumes"), LOCAL_PV_NODE_LABEL.to_owned()).await?;
        let needed =
            json::list(&volumes, "items").iter().flat_map(|it| survey::needed_trash(it, &entries));
        Ok(BackupReply::Needed { paths: needed.collect() })
    }

    async fn volume(&self, name: &str) -> anyhow::Result<Value> {
        let volume = self.client.get(core("persistentvolumes").named(name)).await?;
        volume.context("the volume was deleted")
    }

    async fn own_volume(&self, node: &str, name: &str) -> anyhow::Result<Value> {
        let volume = self.volume(name).await?;
        ensure!(host_of(&volume) == node, "the volume is not on {node}");
        Ok(volume)
    }

    async fn ordered_volume(
        &self,
        node: &str,
        name: &str,
        attempt: u64,
    ) -> anyhow::Result<(Value, RestoreOrder)> {
        let volume = self.volume(name).await?;
        let order = RestoreOrder::of(&volume).filter(|it| it.host == node && it.attempt == attempt);
        let order = order.context("the restore was canceled")?;
        let is_released = json::text(&volume, "status.phase") == "Released";
        ensure!(!is_released && !meta::is_terminating(&volume), "the volume was deleted");
        Ok((volume, order))
    }

    /// The phase of a failover, if the leader is sure to know about phases. One of 0.3 would never approve it.
    fn failover_phase(&self, volume: &Value, order: &RestoreOrder) -> Option<FailoverPhase> {
        let has_phases = self.client.api.store().feature_level() >= LEVEL_0_4;
        failover::phase_of(order).filter(|_| has_phases && failover::is_pending(volume, order))
    }

    /// Whether the order is a failover that is not approved, or whose old host is back. Only the leader can let that go
    /// on.
    async fn awaits_leader(&self, volume: &Value, order: &RestoreOrder) -> anyhow::Result<bool> {
        if !failover::is_pending(volume, order) {
            return Ok(false);
        }
        if self.failover_phase(volume, order).is_some_and(|it| it != FailoverPhase::Approved) {
            return Ok(true);
        }
        let node = self.client.get(core("nodes").named(host_of(volume))).await?;
        Ok(failover::is_source_back(volume, node.as_ref()))
    }

    /// Adds the annotations to `patch`, and applies it unless the PV has changed since it was checked.
    async fn patch(
        &self,
        volume: &Value,
        annotations: Value,
        mut patch: Value,
    ) -> anyhow::Result<BackupReply> {
        json::set(&mut patch, "metadata.annotations", annotations);
        json::copy(&mut patch, volume, "metadata.resourceVersion");
        self.client.merge_patch(core("persistentvolumes").named(meta::name(volume)), patch).await?;
        Ok(BackupReply::Done)
    }

    async fn save_order(
        &self,
        volume: &Value,
        order: &RestoreOrder,
    ) -> anyhow::Result<BackupReply> {
        let text = serde_json::to_string(order)?;
        self.patch(volume, json!({ RESTORE_ANNOTATION: text }), json!({})).await
    }

    async fn list_volumes(
        &self,
        node: &str,
        selection: &ClaimSelection,
    ) -> anyhow::Result<BackupReply> {
        let is_assigned =
            |volume: &Value| host_of(volume) == node || RestoreOrder::of(volume).is_some();
        let mut volumes = claimed_volumes(&self.client, &is_assigned).await?;
        // The node's retention must also spare the backups that other hosts restore.
        let own: Vec<ClaimName> =
            volumes.iter().filter(|it| host_of(&it.0) == node).map(|it| claim_of(&it.0)).collect();
        volumes.retain(|(volume, _)| {
            host_of(volume) == node
                || RestoreOrder::of(volume)
                    .is_some_and(|it| it.host == node || own.contains(&it.source))
        });
        let volumes: Vec<VolumeAssignment> = volumes
            .iter()
            .map(|(volume, claim)| describe(volume, settings::is_selected(selection, claim)))
            .collect();
        Ok(BackupReply::Volumes(volumes))
    }

    /// Returns the scheduled pods that use the volume and have not ended.
    async fn pods(&self, volume: &Value) -> anyhow::Result<Vec<Value>> {
        let claim = claim_of(volume);
        let pods =
            self.client.list(core("pods").in_namespace(&claim.namespace), String::new()).await?;
        let pods = json::list(&pods, "items").iter().filter(|pod| uses_claim(pod, &claim.name));
        Ok(pods.cloned().collect())
    }

    /// Fails if the PV's claim is gone, because a PVC of that name and its pods are then somebody else's.
    async fn claim(&self, volume: &Value) -> anyhow::Result<Value> {
        let ClaimName { namespace, name } = claim_of(volume);
        ensure!(!name.is_empty(), "the volume has no PVC");
        let resource = core("persistentvolumeclaims").in_namespace(&namespace).named(&name);
        let claim = self.client.get(resource).await?;
        let claim = claim.filter(|it| meta::uid(it) == json::text(volume, "spec.claimRef.uid"));
        claim.context("the volume's PVC was deleted")
    }

    async fn prepare_backup(&self, node: &str, name: &str) -> anyhow::Result<BackupReply> {
        let volume = self.own_volume(node, name).await?;
        // Each backup begins here, also one to a directory, and one by a host that knows nothing of trials.
        ensure!(
            kactor_api::trial_reason(self.client.api.store()).is_none(),
            "a trial of a restore writes no backups; see `kactor status`"
        );
        let claim = self.claim(&volume).await?;
        let mut pods = self.pods(&volume).await?;
        pods.retain(|pod| json::text(pod, "spec.nodeName") == node);
        // A backup of data that may be outdated would compete with the newest copy.
        if let Some(survey) =
            SurveyRecord::of(&volume).filter(|_| RestoreOrder::of(&volume).is_none())
        {
            let advice = survey.advice(&claim_of(&volume));
            anyhow::bail!("backups pause while the volume {}; {advice}", survey.cause());
        }
        let now = self.client.api.env().wall().to_string();
        for pod in &pods {
            let Some(event) = invalid_freeze_event(pod, &now) else { continue };
            let events = core("events").in_namespace(meta::namespace(pod));
            let _ = self.client.create(events, event).await; // It exists, or the next backup tries again.
        }
        let running = pods.iter().filter(|pod| json::text(pod, "status.phase") == "Running");
        let context = BackupContext {
            volume: describe(&volume, true),
            cluster: self.settings.records().cluster().to_owned(),
            description: serde_json::to_string(&ClaimDescription::of(&claim))?,
            pods: running.filter_map(pod_hooks).collect(),
            users: Some(pods.iter().map(describe_user).collect()),
        };
        Ok(BackupReply::Context(Box::new(context)))
    }

    async fn stop_pods(&self, node: &str, name: &str, attempt: u64) -> anyhow::Result<BackupReply> {
        let (volume, order) = self.ordered_volume(node, name, attempt).await?;
        self.claim(&volume).await?;
        if self.failover_phase(&volume, &order) == Some(FailoverPhase::Preparing) {
            // A host asks this once its copy is complete. After a conflict, its next call notes that.
            let prepared = failover::in_phase(&order, FailoverPhase::Prepared);
            let _ = self.save_order(&volume, &RestoreOrder { error: None, ..prepared }).await;
        }
        if self.awaits_leader(&volume, &order).await? {
            return Ok(BackupReply::PodsLeft(1)); // The host asks again, and keeps its copy meanwhile.
        }
        match meta::annotation(&volume, HOLD_ANNOTATION) {
            Some(reason) => ensure!(reason == HOLD_REASON, "the volume is {reason}"),
            None => {
                self.patch(&volume, json!({ HOLD_ANNOTATION: HOLD_REASON }), json!({})).await?;
            }
        }
        // The user may choose a copy on another host while pods still write to this one.
        let old_node = self.client.get(core("nodes").named(host_of(&volume))).await?;
        let is_old_host_up = !order.is_required && old_node.as_ref().is_some_and(is_ready);
        let mut n_pods = 0;
        for pod in self.pods(&volume).await? {
            let resource = core("pods").in_namespace(meta::namespace(&pod)).named(meta::name(&pod));
            let pod_node = json::text(&pod, "spec.nodeName");
            if pod_node == node || (is_old_host_up && pod_node == host_of(&volume)) {
                n_pods += 1;
                if !meta::is_terminating(&pod) {
                    self.client.delete(resource, meta::uid(&pod)).await?;
                }
            } else if !json::list(&pod, "metadata.ownerReferences").is_empty() {
                // The lost host would never confirm the deletion, and a StatefulSet waits for that.
                self.client.force_delete(resource, meta::uid(&pod)).await?;
            }
        }
        Ok(BackupReply::PodsLeft(n_pods))
    }

    async fn finish_order(
        &self,
        node: &str,
        name: &str,
        attempt: u64,
        (dir, is_labeled): (&Path, bool),
    ) -> anyhow::Result<BackupReply> {
        let (volume, order) = self.ordered_volume(node, name, attempt).await?;
        let is_takeover = host_of(&volume) != node;
        let mut annotations = without_order(&volume);
        // A host of 0.2 has no labels. It has done the work if it has begun the swap.
        if is_labeled || is_takeover || order.is_swapping {
            annotations = ending_survey(annotations);
        }
        annotations[DIRECTORY_ANNOTATION] = json!(DIRECTORY_CREATED);
        if let Some(next) = order.next.as_ref().filter(|_| is_labeled || is_takeover) {
            annotations[COPY_ANNOTATION] = json!(next.to_annotation());
        }
        if is_takeover {
            annotations[STANDBY_ANNOTATION] = Value::Null; // It was about the old host.
        }
        let mut patch = json!({});
        let is_elsewhere =
            is_labeled && order.local.is_some() && Path::new(volume_path(&volume)) != dir;
        if is_takeover || is_elsewhere {
            ensure!(is_volume_path(dir, name), "{} is not a volume's directory", dir.display());
            let new_node = self.client.get(core("nodes").named(node)).await?;
            let new_node = new_node.with_context(|| format!("{node} has no Node yet"))?;
            let mut spec = spec_at(&volume, &dir.to_string_lossy());
            json::set(&mut spec, "nodeAffinity", node_affinity(&new_node));
            patch =
                json!({ "metadata": { "labels": { LOCAL_PV_NODE_LABEL: node } }, "spec": spec });
        }
        self.patch(&volume, annotations, patch).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_freeze_limit_gets_the_default_and_a_warning() {
        for (text, limit, warns) in
            [("30", Some(10_000), true), ("30s", Some(30_000), false), ("false", None, false)]
        {
            let pod = json!({ "metadata": { "annotations": { FREEZE_ANNOTATION: text } } });
            assert_eq!(describe_user(&pod).freeze_limit_ms, limit, "{text}");
            assert_eq!(invalid_freeze_event(&pod, "").is_some(), warns, "{text}");
        }
    }
}
