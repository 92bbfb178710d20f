//! The PVC and the PV that are created for a backup, an orphan or a trash entry.

use std::collections::BTreeMap;

use anyhow::Context;
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::volume_transfer::node_affinity;
use kactor_model::well_known::{
    COPY_ANNOTATION, DIRECTORY_ANNOTATION, DIRECTORY_CREATED, HOLD_ANNOTATION,
    PROVISIONED_BY_ANNOTATION, RESTORE_ANNOTATION,
};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER, LOCAL_PV_ROOT_ANNOTATION};
use kactor_protocol::node_calls::ClaimName;
use kactor_volume_model::backup::Backup;
use kactor_volume_model::identity::CopyIdentity;
use kactor_volume_model::records::{ClaimDescription, HOLD_REASON, RestoreOrder};
use kactor_volume_model::report::CopyState;

use super::{Stamp, identities, lineage_of, order_for, successor, volume_named};
use crate::evidence::{Candidate, CopySource, Evidence};

const DEFAULT_CLASS: &str = "local";

/// Create the claim first, and then the volume, which is held until it has its data.
#[derive(Debug, Clone)]
pub struct NewClaim {
    pub description: ClaimDescription,
    /// Whether `description` has defaults, because no backup records the class and the labels.
    pub is_guessed: bool,
    pub order: RestoreOrder,
    name: ClaimName,
    volume_name: String,
    node: Value,
    dir: String,
    /// `None` for a backup.
    state: Option<CopyState>,
}

impl NewClaim {
    /// `source` is the PVC whose data `chosen` was, and `node` the Node of the host that gets it.
    pub fn new(
        evidence: &Evidence,
        (source, chosen): (&ClaimName, &Candidate),
        (name, volume_name): (&ClaimName, &str),
        node: &Value,
        stamp: Stamp,
    ) -> anyhow::Result<Self> {
        let host = meta::name(node);
        let dir = meta::annotation(node, LOCAL_PV_ROOT_ANNOTATION)
            .with_context(|| format!("{host} has no directory for local volumes"))?;
        // Two volumes that both live on must not outdate each other.
        let lives_on = |lineage: &str| {
            evidence.volumes.contains(lineage)
                || evidence.copies().any(|(_, it)| {
                    evidence.volumes.contains(&it.volume)
                        && it.identity.as_ref().is_some_and(|it| it.lineage == lineage)
                })
        };
        let is_foreign = chosen.as_backup().is_some_and(|it| evidence.is_ours(it) == Some(false));
        let next = match &chosen.identity {
            Some(it) if source == name && !is_foreign && !lives_on(&it.lineage) => successor(
                it,
                &identities(&evidence.candidates(&volume_named(&it.lineage), None)),
                stamp,
            ),
            _ => CopyIdentity::first(evidence.cluster_uid(), volume_name),
        };
        let order = RestoreOrder {
            source: source.clone(),
            only_if_missing: true,
            is_required: true,
            next: Some(next),
            ..order_for(&Value::Null, chosen, host, stamp)
        };
        assert_eq!(order.host, host, "a directory is used on its own host");
        let stored = stored_description(evidence, chosen);
        let is_guessed = stored.is_none();
        let mut description = describe(chosen, stored)?;
        if source != name {
            description.annotations.clear(); // They say who owns the original.
        }
        Ok(Self {
            is_guessed,
            description,
            order,
            name: name.clone(),
            volume_name: volume_name.to_owned(),
            node: node.clone(),
            dir: dir.to_owned(),
            state: chosen.as_local().map(|it| it.1.state),
        })
    }

    pub fn claim(&self) -> Value {
        let Self { name, volume_name, .. } = self;
        let ClaimDescription { storage_class, size, access_modes, labels, annotations } =
            &self.description;
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": { "name": name.name, "labels": labels, "annotations": annotations },
            "spec": {
                "accessModes": access_modes,
                "storageClassName": storage_class,
                "volumeName": volume_name,
                "resources": { "requests": { "storage": size } },
            },
        })
    }

    /// `of_class` is the policy of the StorageClass, if that exists. An orphan whose policy is unknown is retained.
    pub fn reclaim_policy<'a>(&self, of_class: Option<&'a str>) -> &'a str {
        match self.state {
            Some(CopyState::Retained) => "Retain",
            Some(CopyState::Orphan) if self.is_guessed || of_class.is_none() => "Retain",
            _ => of_class.unwrap_or("Delete"),
        }
    }

    /// `policy` is the reclaim policy.
    pub fn volume(&self, claim_uid: &str, policy: &str) -> Value {
        let Self { name, volume_name, order, node, dir, description, .. } = self;
        let ClaimDescription { storage_class, size, access_modes, .. } = description;
        json!({
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {
                "name": volume_name,
                "labels": { LOCAL_PV_NODE_LABEL: order.host },
                "annotations": {
                    PROVISIONED_BY_ANNOTATION: LOCAL_PV_PROVISIONER,
                    DIRECTORY_ANNOTATION: DIRECTORY_CREATED,
                    HOLD_ANNOTATION: HOLD_REASON,
                    RESTORE_ANNOTATION: order.to_annotation(),
                    COPY_ANNOTATION: order.next.as_ref().map(CopyIdentity::to_annotation),
                },
                "finalizers": [LOCAL_PV_PROVISIONER],
            },
            "spec": {
                "capacity": { "storage": size },
                "accessModes": access_modes,
                "persistentVolumeReclaimPolicy": policy,
                "storageClassName": storage_class,
                "claimRef": {
                    "apiVersion": "v1",
                    "kind": "PersistentVolumeClaim",
                    "namespace": name.namespace,
                    "name": name.name,
                    "uid": claim_uid,
                },
                "local": { "path": format!("{dir}/{volume_name}") },
                "nodeAffinity": node_affinity(node),
            },
        })
    }
}

/// The labels that the PVC of `chosen` had at its last backup, if that was another volume than this one.
pub fn former_labels(
    evidence: &Evidence,
    volume: &Value,
    chosen: &Candidate,
) -> Option<BTreeMap<String, String>> {
    let own = evidence.current(volume).lineage;
    let is_own = chosen.identity.as_ref().is_some_and(|it| it.lineage == own);
    stored_description(evidence, chosen).filter(|_| !is_own).map(|it| it.labels)
}

/// A directory has no description, and restic drops that of 0.2 when it copies a backup. The newest backup of the
/// same data then supplies it.
fn stored_description(evidence: &Evidence, chosen: &Candidate) -> Option<ClaimDescription> {
    let lineage = match chosen.as_local() {
        Some((_, copy)) => Some(lineage_of(copy)),
        None => chosen.identity.as_ref().map(|it| it.lineage.as_str()),
    };
    let is_related =
        |it: &&Backup| it.identity().is_some_and(|it| Some(it.lineage.as_str()) == lineage);
    let related = evidence.backups.iter().rev().filter(is_related);
    let mut backups = chosen.as_backup().into_iter().chain(related);
    backups.find_map(|it| serde_json::from_str(it.description.as_deref()?).ok())
}

fn describe(
    chosen: &Candidate,
    stored: Option<ClaimDescription>,
) -> anyhow::Result<ClaimDescription> {
    let (capacity, used) = match &chosen.source {
        CopySource::Local { copy, .. } => (copy.capacity_bytes, copy.used_bytes),
        CopySource::Backup(backup) => (None, backup.bytes),
    };
    // The volume may have grown since its last backup.
    let size = capacity.filter(|it| *it > 0).map(|it| format!("{}Mi", it.div_ceil(1 << 20)));
    if let Some(mut stored) = stored {
        stored.size = size.unwrap_or(stored.size);
        return Ok(stored);
    }
    if let Some(backup) = chosen.as_backup() {
        backup.identity().context("another program made this backup; read it with restic")?;
    }
    let size = size.unwrap_or_else(|| {
        format!("{}Gi", used.unwrap_or(0).saturating_mul(2).div_ceil(1 << 30).max(1))
    });
    let (storage_class, access_modes) =
        (DEFAULT_CLASS.to_owned(), vec!["ReadWriteOnce".to_owned()]);
    Ok(ClaimDescription { storage_class, size, access_modes, ..ClaimDescription::default() })
}
