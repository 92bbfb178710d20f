//! The owner's calls to its control host, and the delivery of its Events.

use std::time::Duration;

use anyhow::{bail, ensure};
use kactor_json::{Value, json};
use kactor_model::{meta, quantity};
use kactor_mounts::local_dir::LocalVolume;
use kactor_pod::kubelet_event::kubelet_event;
use kactor_protocol::node::{ApiTarget, ApiVerb, CallApi};
use kactor_protocol::node_calls::{BackupCall, BackupReply, ClusterIds, VolumeAssignment};
use kactor_text::format::error_chain;
use kactor_volume_model::identity::{CopyIdentity, Point};
use kactor_volume_model::records::{BackupRecord, VolumeRecords, claim_of, host_of};
use kactor_volume_model::survey::SurveyRecord;

use crate::owner::{Host, Owner};
use crate::store::Volume;
use crate::work_schedule::{Work, WorkResult};

pub(crate) const WRONG_REPLY: &str = "the control host's reply does not match the call";
pub(crate) const VOLUMES: &str = "persistentvolumes";
const RECORD_RETRY_INTERVAL: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

fn target(resource: &str, namespace: Option<&str>, name: Option<&str>) -> ApiTarget {
    ApiTarget {
        group: String::new(),
        version: "v1".to_owned(),
        resource: resource.to_owned(),
        subresource: None,
        namespace: namespace.map(str::to_owned),
        name: name.map(str::to_owned),
    }
}

impl Host {
    /// Queues a warning on the disk, and logs it. Blocks. Without an object, it is about the Node.
    pub fn warn(&self, object: Option<Value>, reason: &str, message: &str) {
        tracing::warn!(reason, detail = message, "a local volume needs attention");
        let node = self.setup.host.as_str();
        let object = object.unwrap_or_else(
            || json!({ "apiVersion": "v1", "kind": "Node", "name": node, "uid": node }),
        );
        let name = format!("volumes.{:016x}", self.env.random_u64());
        let event =
            kubelet_event(node, &name, object, ("Warning", reason), message, self.env.wall());
        self.store.queue_event(event);
        self.wake(Work::Events);
    }
}

impl Owner {
    /// Returns `None` for one of the `tolerated` status codes.
    async fn call_api(
        &self,
        verb: ApiVerb,
        target: ApiTarget,
        body: String,
        tolerated: &[u16],
    ) -> anyhow::Result<Option<Value>> {
        let call = CallApi { verb, target, options: Vec::new(), body: body.into() };
        let call = self.host.setup.control_plane.call(call);
        let reply = self.within(CALL_TIMEOUT, "a control host", call).await??;
        if tolerated.contains(&reply.code) {
            return Ok(None);
        }
        let body = kactor_json::parse(&reply.body).unwrap_or_default();
        let message = body["message"].as_str().unwrap_or_default();
        ensure!(reply.code < 300, "the API server returned HTTP {}: {message}", reply.code);
        Ok(Some(body))
    }

    /// A node may not read another node's PV, so that is `None` too.
    pub async fn get(&self, resource: &str, name: &str) -> anyhow::Result<Option<Value>> {
        let target = target(resource, None, Some(name));
        self.call_api(ApiVerb::Get, target, String::new(), &[403, 404]).await
    }

    pub async fn patch(&self, resource: &str, name: &str, patch: Value) -> anyhow::Result<()> {
        let target = target(resource, None, Some(name));
        self.call_api(ApiVerb::MergePatch, target, patch.to_string(), &[]).await.map(drop)
    }

    /// Reads the PV as it is now, if it is on this host.
    pub async fn read_own_pv(&self, name: &str) -> anyhow::Result<Option<Value>> {
        Ok(self.get(VOLUMES, name).await?.filter(|it| host_of(it) == self.host.setup.host))
    }

    pub fn observed_pv(&self, name: &str) -> Option<Value> {
        self.host.observed.lock().volumes.get(name).cloned()
    }

    pub async fn call(&self, call: BackupCall) -> anyhow::Result<BackupReply> {
        let call = self.host.setup.control_plane.call_backups(call);
        Ok(self.within(CALL_TIMEOUT, "a control host", call).await??)
    }

    pub async fn confirm_policy(&self) -> anyhow::Result<()> {
        self.within(CALL_TIMEOUT, "a control host", self.host.setup.backups.confirm_policy())
            .await?
    }

    pub async fn list_volumes(&self) -> anyhow::Result<Vec<VolumeAssignment>> {
        let policy = self.host.setup.backups.policy();
        let call = BackupCall::ListVolumes { selection: policy.selection };
        let BackupReply::Volumes(mut volumes) = self.call(call).await? else { bail!(WRONG_REPLY) };
        if let Some(selection) = policy.own_selection {
            // One label selector cannot express the union of two.
            let call = BackupCall::ListVolumes { selection };
            let BackupReply::Volumes(own) = self.call(call).await? else { bail!(WRONG_REPLY) };
            for volume in &mut volumes {
                volume.is_selected |= own.iter().any(|it| it.is_selected && it.uid == volume.uid);
            }
        }
        volumes.iter_mut().for_each(|it| self.apply_unsaved_record(it));
        Ok(volumes)
    }

    /// `None` with a control host of 0.2.
    pub async fn read_cluster(&self) -> anyhow::Result<Option<ClusterIds>> {
        let BackupReply::Cluster(cluster) = self.call(BackupCall::ReadCluster).await? else {
            bail!(WRONG_REPLY)
        };
        let before = cluster.clone().and_then(|it| self.cluster.lock().replace(it));
        if before.is_some() && before != cluster {
            // The store was restored from a snapshot, which ends all transfers.
            self.transfers.clear();
            self.copies_changed();
        }
        Ok(cluster)
    }

    pub async fn save_record(&self, volume: &str, record: BackupRecord) {
        let call =
            BackupCall::SaveRecord { volume: volume.to_owned(), record: json!(record).to_string() };
        let result = self.call(call).await;
        let mut unsaved = self.backups.unsaved.borrow_mut();
        let is_retry = unsaved.remove(volume).is_some();
        let Err(error) = result else { return };
        if !is_retry {
            tracing::warn!(volume, error = %error_chain(&error), "failed to save the status of a volume's backups");
        }
        unsaved.insert(volume.to_owned(), record);
        self.host.wake_after(Work::UnsavedRecords, RECORD_RETRY_INTERVAL);
    }

    /// The next record must build on an unsaved one, unless another host has made a backup since.
    pub fn apply_unsaved_record(&self, volume: &mut VolumeAssignment) {
        let unsaved = self.backups.unsaved.borrow();
        let Some(record) = unsaved.get(&volume.name) else { return };
        if record.last_success >= volume.record().last_success {
            volume.record = json!(record).to_string();
        }
    }

    pub async fn retry_records(&self) -> WorkResult {
        let _turn = self.backups.turn.lock().await; // A backup writes the records too.
        let mut volumes = self.list_volumes().await?;
        let unsaved = &self.backups.unsaved;
        volumes.retain(|it| {
            it.host == self.host.setup.host && unsaved.borrow().contains_key(&it.name)
        });
        unsaved.borrow_mut().retain(|name, _| volumes.iter().any(|it| it.name == *name));
        for volume in volumes {
            self.save_record(&volume.name, volume.record()).await;
        }
        Ok(None)
    }

    pub async fn send_events(&self) -> WorkResult {
        for event in self.on_disk(|store| Ok(store.notes()?.events)).await? {
            let target = target("events", Some(meta::namespace(&event)), None);
            // It has arrived before, or never can: the namespace of a PVC may be gone.
            let is_namespaced = event["involvedObject"]["namespace"].is_string();
            let tolerated: &[u16] = if is_namespaced { &[403, 404, 409, 422] } else { &[409, 422] };
            self.call_api(ApiVerb::Create, target, event.to_string(), tolerated).await?;
            self.on_disk(move |store| store.change_notes(|it| it.events.retain(|it| *it != event)))
                .await?;
        }
        Ok(None)
    }

    fn cluster_uid(&self) -> Option<String> {
        self.cluster.lock().as_ref().map(|it| it.uid.clone())
    }

    pub fn volume_of(&self, pv: &Value) -> anyhow::Result<Volume> {
        let capacity = quantity::from_json(&pv["spec"]["capacity"]["storage"]).ok();
        Ok(Volume {
            name: meta::name(pv).to_owned(),
            dir: LocalVolume::from_pv(pv).checked_dir(&self.host.setup.root)?,
            uid: meta::uid(pv).to_owned(),
            claim: Some(claim_of(pv)).filter(|it| !it.name.is_empty()),
            capacity_bytes: capacity.and_then(|it| u64::try_from(it.value()).ok()),
            identity: CopyIdentity::of(pv),
            last_backup: BackupRecord::of(pv).and_then(|it| it.labeled),
            read_at: Point(self.host.env.wall().0),
            is_undecided: SurveyRecord::of(pv).is_some(),
            cluster: self.cluster_uid(),
        })
    }

    /// For a volume of another host, the directory is the one that it gets when this host takes it over.
    pub fn assigned_volume(&self, assigned: &VolumeAssignment) -> anyhow::Result<Volume> {
        let (setup, name) = (&self.host.setup, &assigned.name);
        let path = match assigned.host == setup.host {
            true => assigned.path.clone(),
            false => Some(setup.volumes_dir.join(name)),
        };
        Ok(Volume {
            name: name.clone(),
            dir: LocalVolume { name: name.clone(), path }.checked_dir(&setup.root)?,
            uid: assigned.uid.clone(),
            claim: Some(assigned.claim.clone()),
            capacity_bytes: Some(assigned.capacity_bytes),
            last_backup: assigned.record().labeled,
            read_at: Point(self.host.env.wall().0),
            is_undecided: false,
            // A control host of 0.2 does not pass the annotation on.
            identity: assigned.identity().or_else(|| CopyIdentity::of(&self.observed_pv(name)?)),
            cluster: self.cluster_uid(),
        })
    }
}
