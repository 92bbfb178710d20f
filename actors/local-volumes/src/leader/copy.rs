//! One attempt to copy a volume: from the checks to the switch.
//!
//! A move goes from host to host if it can (`mirrored_move`). Otherwise the leader relays the data, one part at a time.

use std::time::Duration;

use anyhow::{Context, bail, ensure};
use futures::future::try_join;
use kactor_json::{Value, json};
use kactor_model::volume_transfer::{
    HOLD_FOR_MOVE, TransferPhase, TransferSource, VolumeTransfer, node_affinity, spec_at,
    volume_path,
};
use kactor_model::well_known::{
    DIRECTORY_ANNOTATION, DIRECTORY_CREATED, HOLD_ANNOTATION, PROVISIONED_BY_ANNOTATION,
    STANDBY_ANNOTATION,
};
use kactor_model::{json, meta, quantity};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER, LOCAL_PV_ROOT_ANNOTATION};
use kactor_text::format::format_bytes;
use kactor_volume_model::identity::{CopyIdentity, Point};
use kactor_volume_model::transfer::{TransferIdentities, TransferReply, TransferStep};

use super::host_client::HostClient;
use super::state::{Transfer, core, volume_at};
use crate::plan::Stamp;

/// How often a host is tried before an attempt fails. After a change of leader or a restart, it needs a moment.
const PROBES_MAX: u32 = 15;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

fn local_host(volume: &Value) -> anyhow::Result<&str> {
    let is_local =
        meta::annotation(volume, PROVISIONED_BY_ANNOTATION) == Some(LOCAL_PV_PROVISIONER);
    let host = meta::label(volume, LOCAL_PV_NODE_LABEL).filter(|_| is_local);
    host.with_context(|| format!("volume {} is not a local volume of kactor", meta::name(volume)))
}

impl Transfer<'_> {
    /// The path that the volume gets on the target.
    pub fn target_path(&self, node: &Value) -> anyhow::Result<String> {
        if meta::label(&self.volume, LOCAL_PV_NODE_LABEL) == Some(self.record.target.as_str()) {
            return Ok(volume_path(&self.volume).to_owned());
        }
        let dir = meta::annotation(node, LOCAL_PV_ROOT_ANNOTATION).with_context(|| {
            format!("host {} has no directory for local volumes", self.record.target)
        })?;
        Ok(format!("{dir}/{}", self.name()))
    }

    /// Ends in the phase `Switched`.
    pub async fn copy_and_switch(&mut self) -> anyhow::Result<()> {
        let attempt = meta::resource_version(&self.volume).context("the PV has no version")?.0;
        let attempt = attempt.max(self.record.attempt + 1);
        let mut next = self.record.clone();
        (next.attempt, next.identities) = (attempt, None);
        self.commit(Some(next), json!({})).await?;

        let coordinator = self.coordinator;
        let is_move = self.record.is_move();
        let slots = if is_move { &coordinator.move_slots } else { &coordinator.clone_slots };
        // The claims of a drained pod must not wait for each other, and have little left to copy.
        let _slot = if self.is_move_to_standby() { None } else { Some(slots.acquire().await?) };
        let original = self.source_volume().await?;
        let (source_host, target_host) = (local_host(&original)?, self.record.target.clone());
        ensure!(!is_move || source_host != target_host, "the volume is on {target_host} already");
        let node = self.node(&target_host).await?;
        let node = node.with_context(|| format!("{target_host} is not a host of this cluster"))?;
        let path = self.target_path(&node)?;
        let from = volume_at(&original, volume_path(&original));
        let to = volume_at(&self.volume, &path);

        // Whatever can be refused is refused before any pod is stopped.
        let mut estimate = {
            let (source, target) =
                (self.host(source_host, from.clone()), self.host(&target_host, to.clone()));
            self.probe(&source).await?;
            self.probe(&target).await?;
            if is_move {
                self.check_pods(&self.pods().await?)?;
            }
            self.repeat(&source, TransferStep::Measure).await?
        };
        let size = format_bytes(estimate.bytes);
        let reason = if is_move { "VolumeMoving" } else { "Provisioning" };
        let mut message = format!("copying {size} from host {source_host} to host {target_host}");
        let mut is_mirrored = self.may_mirror(&node, &estimate);
        if is_mirrored {
            self.record_event("Normal", reason, &message).await;
            if let Some(cause) = self.catch_up(source_host).await? {
                message = format!("{message} through the leader, with its pods stopped: {cause}");
                is_mirrored = false;
            }
            estimate =
                self.repeat(&self.host(source_host, from.clone()), TransferStep::Measure).await?;
        }
        let identities = self.identities(&original, &estimate);
        let target = HostClient {
            identities: Some(identities.clone()),
            ..self.host(&target_host, to.clone())
        };
        // For a mirrored copy this only finds a directory that is in the way.
        self.reserve_space(
            &target,
            &if is_mirrored { TransferReply::default() } else { estimate.clone() },
        )
        .await?;
        if is_mirrored {
            target.call(&TransferStep::Discard, 0).await?;
        }
        let mut next = self.record.clone();
        next.identities = Some(kactor_json::to_value(&identities)?);
        next.source = Some(TransferSource {
            host: source_host.to_owned(),
            path: volume_path(&original).to_owned(),
            node_affinity: json::get(&original, "spec.nodeAffinity").clone(),
            inode: estimate.inode,
            bytes: estimate.bytes,
        });
        self.hold(next).await?;
        if !is_mirrored {
            self.record_event("Normal", reason, &message).await;
        }

        let copied = {
            let (source, target) = (self.host(source_host, from), self.host(&target_host, to));
            if is_move {
                source.call(&TransferStep::Measure, 0).await?; // It ends a backup while its hooks can still run.
                self.stop_pods(&source).await?;
            }
            let copied = match is_mirrored {
                true => self.finish_mirror(&source, &target).await?,
                false => self.copy(&source, &target, &estimate).await?,
            };
            if let Some(label) = copied.identity.as_ref().filter(|_| is_move) {
                ensure!(
                    label.is_same_state(&identities.source),
                    "the volume's data was replaced meanwhile"
                );
                source.call(&TransferStep::Depart { target: target_host.clone() }, 0).await?;
            }
            copied
        };
        let mut next = self.record.in_phase(TransferPhase::Switched);
        if is_move {
            // A backup may have begun between the estimate and the hold.
            let known = identities.next.knowing_backup(&identities.source, copied.last_backup);
            let identities = TransferIdentities { next: known, ..identities };
            next.identities = Some(kactor_json::to_value(&identities)?);
        }
        if let Some(source) = &mut next.source {
            source.inode = copied.inode; // A restore may have replaced the directory before the hold.
        }
        let mut spec = spec_at(&self.volume, &path);
        json::set(&mut spec, "nodeAffinity", node_affinity(&node));
        let switch = match is_move {
            true => json!({
                "metadata": {
                    "labels": { LOCAL_PV_NODE_LABEL: target_host },
                    "annotations": { DIRECTORY_ANNOTATION: DIRECTORY_CREATED, STANDBY_ANNOTATION: null },
                },
                "spec": spec,
            }),
            false => json!({}),
        };
        self.commit(Some(next), switch).await
    }

    /// Begins an empty copy, in place of any earlier one.
    async fn reserve_space(
        &self,
        target: &HostClient<'_>,
        measured: &TransferReply,
    ) -> anyhow::Result<()> {
        let size = quantity::from_json(json::get(&self.volume, "spec.capacity.storage")).ok();
        let quota_bytes = size.and_then(|it| u64::try_from(it.value()).ok()).unwrap_or(0);
        let (needed_bytes, needed_inodes) = (measured.bytes, measured.inodes);
        target.call(&TransferStep::Prepare { quota_bytes, needed_bytes, needed_inodes }, 0).await?;
        Ok(())
    }

    /// A clone begins a lineage.
    fn identities(&self, original: &Value, measured: &TransferReply) -> TransferIdentities {
        let Stamp { now, generation } = Stamp::new(self.coordinator.client.api.env());
        let source = measured.identity.clone().or_else(|| CopyIdentity::of(original));
        let source = source.unwrap_or_else(|| CopyIdentity::first(None, meta::name(original)));
        if !self.record.is_move() {
            let next = CopyIdentity::first(source.cluster.clone(), self.name());
            return TransferIdentities { source, copy: next.clone(), next };
        }
        let point = if measured.identity.is_some() { measured.point } else { Point(now.0) };
        let (copy, next) = (source.copied_at(point), source.moved(point, generation));
        TransferIdentities { source, copy, next }
    }

    /// Keeps new pods away from a volume that is moved. A clone is held from its creation.
    async fn hold(&mut self, next: VolumeTransfer) -> anyhow::Result<()> {
        if !next.is_move() {
            return self.commit(Some(next), json!({})).await;
        }
        let patch = json!({ "metadata": { "annotations": { HOLD_ANNOTATION: HOLD_FOR_MOVE } } });
        self.commit(Some(next), patch).await
    }

    /// The PV to copy. A clone's source is protected from deletion afterward.
    async fn source_volume(&self) -> anyhow::Result<Value> {
        let Some(name) = &self.record.source_claim else { return Ok(self.volume.clone()) };
        let claim = self.get(self.claim_resource(name)).await?;
        let claim = claim.with_context(|| format!("the source PVC {name} does not exist"))?;
        let is_protected = meta::finalizers(&claim).contains(&self.source_finalizer().as_str());
        ensure!(
            is_protected || !meta::is_terminating(&claim),
            "the source PVC {name} is being deleted"
        );
        let volume_name = json::text(&claim, "spec.volumeName");
        ensure!(!volume_name.is_empty(), "the source PVC {name} is not bound");
        let volume = self.get(core("persistentvolumes").named(volume_name)).await?;
        // Anyone can write another tenant's volume into `volumeName`. Only the PV's side proves the binding.
        let volume = volume.filter(|it| json::text(it, "spec.claimRef.uid") == meta::uid(&claim));
        let volume = volume.with_context(|| format!("the source PVC {name} is not bound"))?;
        if let Some(reason) = meta::annotation(&volume, HOLD_ANNOTATION) {
            bail!("the source PVC {name} is {reason}");
        }
        self.protect_source(&claim, true).await?;
        Ok(volume)
    }

    async fn probe(&self, host: &HostClient<'_>) -> anyhow::Result<()> {
        for _ in 1..PROBES_MAX {
            match host.call(&TransferStep::Status, 0).await {
                Err(error) if error.is_unreachable() => {}
                result => return Ok(result.map(drop)?),
            }
            self.coordinator.client.api.env().sleep(PROBE_INTERVAL).await;
            self.ensure_current()?;
        }
        host.call(&TransferStep::Status, 0).await?;
        Ok(())
    }

    pub async fn repeat(
        &self,
        host: &HostClient<'_>,
        step: TransferStep,
    ) -> anyhow::Result<TransferReply> {
        let mut sequence = 0;
        loop {
            self.ensure_current()?;
            let reply = host.call(&step, sequence).await?;
            if reply.is_done {
                return Ok(reply);
            }
            sequence += 1;
        }
    }

    /// Leaves a sealed copy on the target, which equals the source at one moment. Returns its last measurement.
    async fn copy(
        &self,
        source: &HostClient<'_>,
        target: &HostClient<'_>,
        estimate: &TransferReply,
    ) -> anyhow::Result<TransferReply> {
        let before = self.repeat(source, TransferStep::Measure).await?;
        if before.bytes > estimate.bytes || before.inodes > estimate.inodes {
            self.reserve_space(target, &before).await?; // The pods have written since.
        }
        if source.host == target.host {
            self.repeat(target, TransferStep::CopyFrom(source.volume.clone())).await?;
        } else {
            self.relay(source, target).await?;
        }
        let (expected, actual) = try_join(
            self.repeat(source, TransferStep::Digest),
            self.repeat(target, TransferStep::Verify),
        )
        .await?;
        let after = self.repeat(source, TransferStep::Measure).await?;
        ensure!(
            before.digest == after.digest,
            "the source changed while it was copied; stop the pods and processes that write to it"
        );
        ensure!(
            !actual.digest.is_empty() && expected.digest == actual.digest,
            "the copy on host {} differs from the source",
            target.host
        );
        target.call(&TransferStep::Seal, 0).await?;
        Ok(after)
    }

    /// Reads the next part while the last one is written.
    async fn relay(&self, source: &HostClient<'_>, target: &HostClient<'_>) -> anyhow::Result<()> {
        let mut part = source.read(0).await?;
        let mut sequence = 0;
        while !part.is_empty() {
            self.ensure_current()?;
            (part, ()) = try_join(source.read(sequence + 1), target.write(sequence, part)).await?;
            sequence += 1;
        }
        Ok(())
    }
}
