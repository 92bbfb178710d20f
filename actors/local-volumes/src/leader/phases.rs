//! Takes a transfer from phase to phase.

use anyhow::Context;
use kactor_json::{Value, json};
use kactor_model::volume_transfer::{
    HOLD_FOR_MOVE, MOVE_ERROR_ANNOTATION, TransferPhase, VolumeTransfer, spec_at, volume_path,
};
use kactor_model::well_known::{COPY_ANNOTATION, HOLD_ANNOTATION, SELECTED_NODE_ANNOTATION};
use kactor_model::{json, meta};
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_text::format::error_chain;
use kactor_volume_model::records::host_of;
use kactor_volume_model::transfer::{TransferIdentities, TransferStep};

use super::next_step::TransferTask;
use super::state::{Transfer, api_error, core, volume_at};
use crate::evidence::is_released;

fn without_hold() -> Value {
    json!({ "metadata": { "annotations": { HOLD_ANNOTATION: null } } })
}

impl Transfer<'_> {
    pub async fn perform(mut self, task: TransferTask) -> anyhow::Result<()> {
        match task {
            TransferTask::Cancel => self.cancel("the claim was deleted").await,
            TransferTask::Copy => match self.copy_and_switch().await {
                Ok(()) => Ok(()),
                Err(error) => self.handle_failure(error).await,
            },
            TransferTask::Publish => self.publish().await,
            TransferTask::Revert => self.revert().await,
            TransferTask::CleanUp => self.clean_up().await,
        }
    }

    /// A move is canceled, so that its pods run again on the old host. A clone is retried, unless its host
    /// has left: its PV is then deleted, and the provisioner starts over on another host.
    async fn handle_failure(&mut self, error: anyhow::Error) -> anyhow::Result<()> {
        let current = self.get(core("persistentvolumes").named(self.name())).await?;
        let current = current.context("the volume was deleted")?;
        if VolumeTransfer::of(&current).as_ref() != Some(&self.record) {
            return Ok(()); // It was canceled, or the switch was committed after all.
        }
        self.volume = current;
        let cause = error_chain(&error);
        if self.record.is_move() || is_released(&self.volume) {
            return self.cancel(&cause).await;
        }
        if self.node(&self.record.target).await?.is_none() {
            let message = format!(
                "host {} has left the cluster; will clone the volume on another host",
                self.record.target
            );
            self.record_event("Warning", "ProvisioningFailed", &message).await;
            return self.cancel(&cause).await;
        }
        let message = format!("failed to clone the volume; will retry: {cause}");
        self.record_event("Warning", "ProvisioningFailed", &message).await;
        // A partial copy must not fill the disk until the retry. The new attempt number fences a switch whose outcome
        // is unknown.
        let mut next = self.record.clone();
        next.attempt += 1;
        self.commit(Some(next), json!({})).await?;
        let _ = self.discard().await;
        Err(error)
    }

    async fn cancel(&mut self, cause: &str) -> anyhow::Result<()> {
        let next = self.record.in_phase(TransferPhase::Canceled);
        if !next.is_move() {
            return self.commit(Some(next), json!({})).await;
        }
        let is_held = meta::annotation(&self.volume, HOLD_ANNOTATION) == Some(HOLD_FOR_MOVE);
        let mut patch = if is_held { without_hold() } else { json!({}) };
        json::entry_mut(&mut patch, "metadata.annotations")[MOVE_ERROR_ANNOTATION] = json!(cause);
        self.commit(Some(next), patch).await?;
        let message = format!("the volume stays on its host: {cause}");
        self.record_event("Warning", "VolumeMoveFailed", &message).await;
        Ok(())
    }

    async fn publish(&mut self) -> anyhow::Result<()> {
        let target = self.record.target.clone();
        if self.node(&target).await?.is_none() {
            // The copy has left the cluster with its host, and the source is still whole.
            let is_move = self.record.is_move();
            let phase = if is_move { TransferPhase::Reverting } else { TransferPhase::Canceled };
            return self.commit(Some(self.record.in_phase(phase)), json!({})).await;
        }
        let volume = volume_at(&self.volume, volume_path(&self.volume));
        self.host(&target, volume).call(&TransferStep::Publish, 0).await?;
        let mut patch = without_hold();
        if let Some(identities) = TransferIdentities::of(&self.record) {
            meta::set_annotation(&mut patch, COPY_ANNOTATION, &identities.next.to_annotation());
        }
        self.commit(Some(self.record.in_phase(TransferPhase::Published)), patch).await?;
        let (reason, message) = match self.record.is_move() {
            true => ("VolumeMoved", format!("the volume is now on host {target}")),
            false => (
                "ProvisioningSucceeded",
                format!("Successfully provisioned volume {}", self.name()),
            ),
        };
        self.record_event("Normal", reason, &message).await;
        Ok(())
    }

    /// Points the PV at the source again. No pod has used the copy, because the volume is still held.
    async fn revert(&mut self) -> anyhow::Result<()> {
        let source = self.record.source.clone().context("the transfer has no source")?;
        if self.node(&source.host).await?.is_none()
            && self.node(&self.record.target).await?.is_some()
        {
            // Canceling would discard the only copy that the cluster has left.
            let message = format!("the move goes on, because host {} has left", source.host);
            self.record_event("Warning", "VolumeMoving", &message).await;
            return self
                .commit(Some(self.record.in_phase(TransferPhase::Switched)), json!({}))
                .await;
        }
        let mut patch = without_hold();
        json::set(&mut patch, "metadata.labels", json!({ LOCAL_PV_NODE_LABEL: source.host }));
        json::set(&mut patch, "spec", spec_at(&self.volume, &source.path));
        json::set(&mut patch, "spec.nodeAffinity", source.node_affinity);
        self.commit(Some(self.record.in_phase(TransferPhase::Canceled)), patch).await
    }

    /// Removes the staging directories on the target, unless it has left the cluster.
    async fn discard(&self) -> anyhow::Result<()> {
        let Some(node) = self.node(&self.record.target).await? else { return Ok(()) };
        let Ok(path) = self.target_path(&node) else { return Ok(()) };
        let target = self.host(&self.record.target, volume_at(&self.volume, &path));
        target.call(&TransferStep::Discard, 0).await?;
        Ok(())
    }

    async fn clean_up(&mut self) -> anyhow::Result<()> {
        let is_published = self.record.phase == TransferPhase::Published;
        let client = &self.coordinator.client;
        if let Some(name) = &self.record.source_claim
            && let Some(claim) = self.get(self.claim_resource(name)).await?
        {
            self.protect_source(&claim, false).await?;
        }
        if is_published && self.record.is_move() {
            self.delete_stranded_pods().await?;
            let annotations = json!({ SELECTED_NODE_ANNOTATION: self.record.target });
            let patch = json!({ "metadata": {
                "uid": json::text(&self.volume, "spec.claimRef.uid"),
                "annotations": annotations,
            } });
            // Nothing reads this annotation of a bound claim, except people.
            let _ = client.merge_patch(self.claim_resource(self.claim_name()), patch).await;
        }
        if let Some(source) = &self.record.source
            && self.node(&source.host).await?.is_some()
        {
            let host = self.host(&source.host, volume_at(&self.volume, &source.path));
            if is_published && self.record.is_move() {
                host.call(&TransferStep::Retire { inode: source.inode }, 0).await?;
            } else {
                let _ = host.call(&TransferStep::Close, 0).await; // A host that is down has nothing open.
            }
        }
        if self.record.source.is_none() && self.record.is_move() && self.record.attempt > 0 {
            // Measuring has opened a session on the source.
            let source = self
                .host(host_of(&self.volume), volume_at(&self.volume, volume_path(&self.volume)));
            let _ = source.call(&TransferStep::Close, 0).await;
        }
        // Without a source, the target has at most an empty directory, and may be too old to be asked.
        let discarded = self.discard().await;
        if self.record.source.is_some() {
            discarded?;
        }
        if !is_published && !self.record.is_move() {
            // The PV never got its data, so there is nothing to retain.
            let resource = core("persistentvolumes").named(self.name());
            client.delete(resource, meta::uid(&self.volume)).await.map_err(api_error)?;
        }
        self.commit(None, json!({})).await
    }
}
