//! Reads and writes the API objects of one transfer.

use anyhow::{Context, bail, ensure};
use kactor_api::{Resource, Status, StatusReason};
use kactor_json::{Value, json};
use kactor_model::volume_transfer::{TRANSFER_FINALIZER, TransferPhase, VolumeTransfer, spec_at};
use kactor_model::well_known::{HOLD_ANNOTATION, RESTORE_ANNOTATION, TRANSFER_ANNOTATION};
use kactor_model::{json, meta};
use kactor_volume_model::transfer::TransferIdentities;

use super::Coordinator;
use super::host_client::HostClient;
use crate::evidence::is_released;

const CONFLICT_RETRIES_MAX: u32 = 8;
const REPORTER: &str = "kactor.dev/folder";

/// A PV and its transfer, as last read or written.
pub(super) struct Transfer<'a> {
    pub coordinator: &'a Coordinator,
    pub volume: Value,
    pub record: VolumeTransfer,
}

pub(super) fn core(resource: &str) -> Resource {
    Resource::new("", "v1", resource)
}

pub(super) fn api_error(status: Status) -> anyhow::Error {
    status.into()
}

pub(super) fn is_conflict(error: &anyhow::Error) -> bool {
    error.downcast_ref::<Status>().is_some_and(|it| it.reason == StatusReason::Conflict)
}

/// The fields of a PV that a host needs, with the path that it has there.
pub(super) fn volume_at(volume: &Value, path: &str) -> Value {
    let mut copy = volume.clone();
    json::remove(&mut copy, "metadata.managedFields");
    match spec_at(volume, path).get("local").is_some() {
        true => json::set(&mut copy, "spec.local.path", path),
        false => json::set(&mut copy, "spec.hostPath.path", path),
    }
    copy
}

impl Transfer<'_> {
    pub fn name(&self) -> &str {
        meta::name(&self.volume)
    }

    pub fn namespace(&self) -> &str {
        json::text(&self.volume, "spec.claimRef.namespace")
    }

    pub fn claim_name(&self) -> &str {
        json::text(&self.volume, "spec.claimRef.name")
    }

    pub fn claim_resource(&self, name: &str) -> Resource {
        core("persistentvolumeclaims").in_namespace(self.namespace()).named(name)
    }

    pub async fn get(&self, resource: Resource) -> anyhow::Result<Option<Value>> {
        self.coordinator.client.get(resource).await.map_err(api_error)
    }

    /// Returns `None` if the host has left the cluster.
    pub async fn node(&self, host: &str) -> anyhow::Result<Option<Value>> {
        let node = self.get(core("nodes").named(host)).await?;
        Ok(node.filter(kactor_model::hosts::is_kactor_host))
    }

    pub fn host(&self, host: &str, volume: Value) -> HostClient<'_> {
        HostClient {
            coordinator: self.coordinator,
            identities: TransferIdentities::of(&self.record),
            host: host.to_owned(),
            transfer: self.name(),
            attempt: self.record.attempt,
            volume,
        }
    }

    /// Fails once the transfer has been canceled. It only saves work; `commit` is what decides.
    pub fn ensure_current(&self) -> anyhow::Result<()> {
        let stored = self.coordinator.stored(self.name()).context("the volume was deleted")?;
        let volume = kactor_json::parse(&stored.value.body)?;
        ensure!(
            VolumeTransfer::of(&volume).as_ref() == Some(&self.record),
            "the transfer was canceled"
        );
        ensure!(!is_released(&volume), "the claim was deleted");
        Ok(())
    }

    /// Applies `patch` to the PV and replaces its record, in one write, unless someone else has changed the record.
    /// `None` ends the transfer.
    pub async fn commit(
        &mut self,
        next: Option<VolumeTransfer>,
        mut patch: Value,
    ) -> anyhow::Result<()> {
        let name = self.name().to_owned();
        let resource = || core("persistentvolumes").named(&name);
        let annotation = next.as_ref().map(VolumeTransfer::to_annotation);
        json::entry_mut(&mut patch, "metadata.annotations")[TRANSFER_ANNOTATION] =
            json!(annotation);
        for _ in 0..CONFLICT_RETRIES_MAX {
            let current = self.get(resource()).await?.context("the volume was deleted")?;
            ensure!(
                meta::uid(&current) == meta::uid(&self.volume)
                    && VolumeTransfer::of(&current).as_ref() == Some(&self.record),
                "the transfer was canceled"
            );
            let is_switch = next.as_ref().is_some_and(|it| it.phase == TransferPhase::Switched);
            // A restore has no hold while it fills its copy, and would end by taking the volume back to its own host.
            let is_moving = self.record.is_move()
                && self.record.phase == TransferPhase::Copying
                && next.as_ref().is_some_and(|it| it.phase != TransferPhase::Canceled);
            ensure!(
                !is_moving || meta::annotation(&current, RESTORE_ANNOTATION).is_none(),
                "the volume is being restored"
            );
            let hold = meta::annotation(&current, HOLD_ANNOTATION);
            // Without the hold, a pod may have written to the source since it was copied.
            ensure!(!is_switch || hold.is_some(), "the volume's hold was removed during the copy");
            if let (Some(wanted), Some(reason)) = (meta::annotation(&patch, HOLD_ANNOTATION), hold)
            {
                ensure!(wanted == reason, "the volume is {reason}");
            }
            let finalizers = with_finalizer(&current, TRANSFER_FINALIZER, next.is_some());
            json::set(&mut patch, "metadata.finalizers", finalizers);
            json::copy(&mut patch, &current, "metadata.resourceVersion");
            match self.coordinator.client.merge_patch(resource(), patch.clone()).await {
                Err(status) if status.reason == StatusReason::Conflict => continue,
                result => result.map_err(api_error)?,
            }
            if let Some(next) = next {
                self.record = next;
            }
            return Ok(());
        }
        bail!("the PersistentVolume keeps changing")
    }

    /// Adds or removes the finalizer that keeps a clone's source until it is copied.
    pub async fn protect_source(&self, claim: &Value, is_protected: bool) -> anyhow::Result<()> {
        let finalizer = self.source_finalizer();
        if meta::finalizers(claim).contains(&finalizer.as_str()) == is_protected {
            return Ok(());
        }
        let finalizers = with_finalizer(claim, &finalizer, is_protected);
        let mut patch = json!({ "metadata": { "finalizers": finalizers } });
        json::copy(&mut patch, claim, "metadata.resourceVersion");
        let resource = self.claim_resource(meta::name(claim));
        self.coordinator.client.merge_patch(resource, patch).await.map_err(api_error)
    }

    /// Each clone has its own, so that the first to finish does not release the source of the others.
    pub fn source_finalizer(&self) -> String {
        format!("kactor.dev/clone-{}", json::text(&self.volume, "spec.claimRef.uid"))
    }

    pub async fn record_event(&self, severity: &str, reason: &str, message: &str) {
        self.coordinator.record_event(&self.volume, severity, reason, message).await;
    }
}

impl Coordinator {
    /// Records an Event on the PVC, if that is possible.
    pub async fn record_event(&self, volume: &Value, severity: &str, reason: &str, message: &str) {
        let (client, namespace) = (&self.client, json::text(volume, "spec.claimRef.namespace"));
        let env = client.api.env();
        let now = env.wall().to_string();
        let event = json!({
            "apiVersion": "v1",
            "kind": "Event",
            "metadata": {
                "name": format!("{}.{:016x}", meta::name(volume), env.random_u64()),
                "namespace": namespace,
            },
            "involvedObject": {
                "apiVersion": "v1",
                "kind": "PersistentVolumeClaim",
                "namespace": namespace,
                "name": json::text(volume, "spec.claimRef.name"),
                "uid": json::text(volume, "spec.claimRef.uid"),
            },
            "type": severity,
            "reason": reason,
            "message": message,
            "source": { "component": REPORTER },
            "firstTimestamp": now,
            "lastTimestamp": now,
            "count": 1,
        });
        if let Err(status) = client.create(core("events").in_namespace(namespace), event).await {
            tracing::debug!(%status, reason, "failed to record an Event about a volume");
        }
    }
}

/// The object's finalizers, with or without `finalizer`. An object that is being deleted cannot get a new one.
fn with_finalizer(object: &Value, finalizer: &str, is_wanted: bool) -> Value {
    let mut finalizers = meta::finalizers(object);
    if !is_wanted {
        finalizers.retain(|it| *it != finalizer);
    } else if !finalizers.contains(&finalizer) && !meta::is_terminating(object) {
        finalizers.push(finalizer);
    }
    json!(finalizers)
}
