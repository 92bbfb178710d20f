//! What is stored about backups in the cluster and in the repositories. Fields may be added, but never changed.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_model::well_known::RESTORE_ANNOTATION;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_protocol::node_calls::{ClaimName, VolumeAssignment};
use serde::{Deserialize, Serialize};

use crate::backup::RepositoryProblem;
use crate::failover::FailoverState;
use crate::identity::{CopyIdentity, GenerationId, Version};
use crate::report::CopyRef;

/// On a local PV: a [`BackupRecord`].
pub const RECORD_ANNOTATION: &str = "kactor.dev/backup-status";
/// The value of a PV's hold annotation during a restore.
pub const HOLD_REASON: &str = "being restored";
/// The Secret with the repositories' password. Snapshots of the cluster contain it, so their key is enough.
pub const KEY_SECRET_NAMESPACE: &str = "kube-system";
pub const KEY_SECRET_NAME: &str = "kactor-volume-backup";
/// A PVC with more labels is described without them.
const LABELS_MAX: usize = 64;
/// A PVC's description has its shortest annotations, up to this size.
const ANNOTATIONS_BYTES_MAX: usize = 4096;
/// Annotations of these domains describe one object's binding, and would mislead the controllers on a new one.
const SYSTEM_DOMAINS: [&str; 3] = ["kubernetes.io", "k8s.io", "kactor.dev"];

/// The state of a volume's backups.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupRecord {
    /// When the last verified backup started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_success: Option<Timestamp>,
    /// `None` unless the volume is backed up on schedule.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_at: Option<Timestamp>,
    /// Why the latest attempt failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Whether damage was found or a restore failed since the last success. New backups may share damaged data, and a
    /// sample may miss it, so only a verification of all data clears this.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_damaged: bool,
    /// Why the backup of `last_success` has no guarantee, if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub no_guarantee: Option<String>,
    /// When the last verified backup with a guarantee started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_guaranteed: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<RepositoryProblem>,
    /// How long the latest backup froze the pods.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_ms: Option<u64>,
    /// That of the latest backup that was stored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub generation: Option<GenerationId>,
    /// The latest backup that the directory's label knew of. A label that knows less was rolled back.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub labeled: Option<Version>,
}

impl BackupRecord {
    /// What is wrong although the latest backup has succeeded. Completes "the backup ...". The text is untrusted.
    pub fn flaw(&self) -> Option<String> {
        let no_guarantee = self.no_guarantee.as_ref().map(|cause| {
            let last = match self.last_guaranteed {
                Some(time) => format!("the last one that has it is of {time}"),
                None => "none is known to have one".to_owned(),
            };
            format!("has no guarantee, so a database in it may be unusable ({last}): {cause}")
        });
        let problem = self.problem.map(|it| format!("has a problem: {it}"));
        no_guarantee.into_iter().chain(problem).reduce(|a, b| format!("{a}; it also {b}"))
    }

    pub fn parse(annotation: Option<&str>) -> Option<Self> {
        serde_json::from_str(annotation?).ok()
    }

    pub fn of(volume: &Value) -> Option<Self> {
        Self::parse(meta::annotation(volume, RECORD_ANNOTATION))
    }
}

/// Empty unless the PV is a local volume of kactor.
pub fn host_of(volume: &Value) -> &str {
    meta::label(volume, LOCAL_PV_NODE_LABEL).unwrap_or_default()
}

/// The PVC that a PV is bound to.
pub fn claim_of(volume: &Value) -> ClaimName {
    ClaimName {
        namespace: json::text(volume, "spec.claimRef.namespace").to_owned(),
        name: json::text(volume, "spec.claimRef.name").to_owned(),
    }
}

/// Tells a host to fill a volume from a copy. It stays until that is done, so a restore survives restarts.
///
/// It is the PV's [`RESTORE_ANNOTATION`]. On the PVC, it would let a tenant name any repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoreOrder {
    /// Higher than that of earlier orders for the volume.
    pub attempt: u64,
    /// If this is not the volume's host, it takes the volume over.
    pub host: String,
    pub source: ClaimName,
    /// A full ID. `None` selects the newest backup that was made of this very volume or PVC.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
    /// Whether a directory that exists is kept as it is.
    pub only_if_missing: bool,
    /// Set before the host touches the volume's directory. From then on, the order can no longer be canceled.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_swapping: bool,
    /// Why the latest try failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// A directory or trash entry of `host` to use. `backup` is then [`NO_BACKUP`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub local: Option<CopyRef>,
    /// The identity of the volume afterward. kactor 0.2 leaves it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<CopyIdentity>,
    /// The volume's directory is outdated or missing, so a failure does not end the order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_required: bool,
    /// The user has chosen `local` because the volume's host was down. For a backup, `host` alone shows that.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_failover: bool,
    /// kactor 0.3 leaves it out, and its hosts switch each volume as soon as it is complete.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failover: Option<FailoverState>,
    /// The instant of the standby copy on `host` to use. `backup` is then [`NO_BACKUP`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub standby: Option<u64>,
}

/// No backup has this ID, so a host of 0.2 fails an order for a local copy, and does not take the newest backup.
pub const NO_BACKUP: &str = "local-copy";

impl RestoreOrder {
    pub fn to_annotation(&self) -> String {
        serde_json::to_string(self).expect("an order serializes as JSON")
    }

    pub fn parse(annotation: Option<&str>) -> Option<Self> {
        serde_json::from_str(annotation?).ok()
    }

    pub fn of(volume: &Value) -> Option<Self> {
        Self::parse(meta::annotation(volume, RESTORE_ANNOTATION))
    }

    /// Returns an order for the newest backup of a PV's own PVC, which supersedes the PV's current order.
    pub fn new(volume: &Value, host: &str, now: Timestamp) -> Self {
        Self {
            attempt: Self::of(volume).map_or(0, |it| it.attempt.saturating_add(1)).max(now.0),
            host: host.to_owned(),
            source: claim_of(volume),
            backup: None,
            only_if_missing: false,
            is_swapping: false,
            error: None,
            local: None,
            next: None,
            is_required: false,
            is_failover: false,
            failover: None,
            standby: None,
        }
    }

    /// Returns an order that replaces no data. It keeps the backup that an unfinished order has chosen.
    pub fn for_lost_volume(volume: &Value, host: &str, now: Timestamp) -> Self {
        let order = Self { only_if_missing: true, ..Self::new(volume, host, now) };
        match Self::of(volume) {
            Some(Self { source, backup, next, local: None, standby: None, .. }) => {
                Self { source, backup, next, ..order }
            }
            _ => order,
        }
    }

    /// Returns the order that gives the PV the data and the host that it had as `before`, unless it has that data.
    pub fn back_to(
        before: &Value,
        volume: &Value,
        id: GenerationId,
        now: Timestamp,
    ) -> Option<Self> {
        let current = CopyIdentity::of(volume)?;
        let first = || CopyIdentity::first(current.cluster.clone(), &current.lineage);
        let wanted = CopyIdentity::of(before).unwrap_or_else(first);
        let has_moved = host_of(volume) != host_of(before)
            && current.generation.contents.contains(&wanted.version());
        if has_moved
            || current.is_same_state(&wanted)
            || current.generation.source == Some(wanted.version())
        {
            return None;
        }
        Some(Self {
            backup: Some(NO_BACKUP.to_owned()),
            next: Some(wanted.succeed(id, &[&current])),
            local: Some(CopyRef { path: String::new(), identity: Some(wanted) }),
            ..Self::new(volume, host_of(before), now)
        })
    }

    /// The ID under which the host reports the progress.
    pub fn job(&self, volume: &str) -> String {
        format!("{volume}.{}", self.attempt)
    }
}

/// Stored with each backup, so that its PVC can be created again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ClaimDescription {
    pub storage_class: String,
    pub size: String,
    pub access_modes: Vec<String>,
    pub labels: BTreeMap<String, String>,
    /// Helm and similar tools know their objects by these.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
}

impl ClaimDescription {
    pub fn of(claim: &Value) -> Self {
        let labels = json::text_map(claim, "metadata.labels");
        Self {
            storage_class: json::text(claim, "spec.storageClassName").to_owned(),
            size: json::text(claim, "spec.resources.requests.storage").to_owned(),
            access_modes: json::texts(claim, "spec.accessModes"),
            labels: if labels.len() <= LABELS_MAX { labels } else { BTreeMap::new() },
            annotations: user_annotations(claim),
        }
    }
}

fn user_annotations(claim: &Value) -> BTreeMap<String, String> {
    let is_system = |key: &str| {
        let (domain, _) = key.split_once('/').unwrap_or_default();
        let mut parents = SYSTEM_DOMAINS.iter().filter_map(|it| domain.strip_suffix(it));
        parents.any(|it| it.is_empty() || it.ends_with('.'))
    };
    let mut annotations = Vec::from_iter(json::text_map(claim, "metadata.annotations"));
    annotations.retain(|(key, _)| !is_system(key));
    annotations.sort_by_key(|(key, value)| key.len() + value.len());
    let mut n_bytes = 0;
    let fitting = annotations.into_iter().take_while(|(key, value)| {
        n_bytes += key.len() + value.len();
        n_bytes <= ANNOTATIONS_BYTES_MAX
    });
    fitting.collect()
}

/// The names of the pod's PVCs.
pub fn claims_of(pod: &Value) -> Vec<String> {
    let claim = |volume: &Value| match json::get(volume, "ephemeral").is_object() {
        true => Some(format!("{}-{}", meta::name(pod), json::text(volume, "name"))),
        false => json::opt_text(volume, "persistentVolumeClaim.claimName").map(str::to_owned),
    };
    json::list(pod, "spec.volumes").iter().filter_map(claim).collect()
}

/// Whether a pod is scheduled, has not ended, and uses this PVC of its namespace.
pub fn uses_claim(pod: &Value, claim: &str) -> bool {
    !json::text(pod, "spec.nodeName").is_empty()
        && !["Succeeded", "Failed"].contains(&json::text(pod, "status.phase"))
        && claims_of(pod).iter().any(|it| it == claim)
}

/// Parses the annotations that a node gets with a volume.
pub trait VolumeRecords {
    fn record(&self) -> BackupRecord;
    fn order(&self) -> Option<RestoreOrder>;
    fn identity(&self) -> Option<CopyIdentity>;
}

impl VolumeRecords for VolumeAssignment {
    fn record(&self) -> BackupRecord {
        BackupRecord::parse(Some(&self.record)).unwrap_or_default()
    }

    fn order(&self) -> Option<RestoreOrder> {
        RestoreOrder::parse(self.order.as_deref())
    }

    fn identity(&self) -> Option<CopyIdentity> {
        CopyIdentity::parse(self.copy.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_model::well_known::COPY_ANNOTATION;

    use super::*;
    use crate::identity::Point;

    #[derive(Serialize, Deserialize)]
    struct Golden {
        record: BackupRecord,
        order: RestoreOrder,
        description: ClaimDescription,
    }

    #[test]
    fn reads_and_writes_first_format() {
        let text = include_str!("formats/volume-backup-records.1.json");
        let golden: Golden = serde_json::from_str(text).unwrap();
        let written = serde_json::to_value(&golden).unwrap();
        assert_eq!(written, serde_json::from_str::<serde_json::Value>(text).unwrap());
    }

    #[test]
    fn reads_and_writes_a_labeled_backup() {
        let text = include_str!("formats/labeled-backup.1.json").trim_end();
        let record = BackupRecord::parse(Some(text)).unwrap();
        assert_eq!(record.labeled.map(|it| it.generation), Some(GenerationId(7)));
        assert_eq!(serde_json::to_string(&record).unwrap(), text);
    }

    #[test]
    fn reads_and_writes_a_failover() {
        let text = include_str!("formats/restore-failover.1.json").trim_end();
        let order = RestoreOrder::parse(Some(text)).unwrap();
        assert!(order.is_failover);
        assert_eq!(order.to_annotation(), text);
    }

    #[test]
    fn description_has_the_users_annotations_that_fit() {
        let annotations = json!({
            "meta.helm.sh/release-name": "notes",
            "note": "a",
            "a.example/large": "x".repeat(ANNOTATIONS_BYTES_MAX),
            "pv.kubernetes.io/bind-completed": "yes",
            "volume.kubernetes.io/selected-node": "a",
            "kactor.dev/survey": "u",
        });
        let spec = json!({
            "storageClassName": "local",
            "accessModes": ["ReadWriteOnce"],
            "resources": { "requests": { "storage": "1Gi" } },
        });
        let claim = json!({ "metadata": { "annotations": annotations }, "spec": spec });
        let text = include_str!("formats/claim-description.2.json").trim_end();
        assert_eq!(serde_json::to_string(&ClaimDescription::of(&claim)).unwrap(), text);
        assert_eq!(ClaimDescription::of(&claim), serde_json::from_str(text).unwrap());
    }

    #[test]
    fn undo_goes_back_to_the_host_before_a_takeover_but_not_before_a_move() {
        let on = |host: &str| json!({ "metadata": { "labels": { LOCAL_PV_NODE_LABEL: host } } });
        let (first, id) = (CopyIdentity::first(None, "pvc-1"), GenerationId(1));
        for (current, expected) in [
            (first.copied_at(Point(1)).succeed(id, &[&first]), Some("a")),
            (first.moved(Point(1), id), None),
        ] {
            let mut volume = on("b");
            meta::set_annotation(&mut volume, COPY_ANNOTATION, &current.to_annotation());
            let order = RestoreOrder::back_to(&on("a"), &volume, GenerationId(2), Timestamp(1));
            assert_eq!(order.map(|it| it.host).as_deref(), expected);
        }
    }

    #[test]
    fn order_for_lost_volume_supersedes_one_that_would_replace_data() {
        let mut volume = json!({"spec": {"claimRef": {"namespace": "shop", "name": "db"}}});
        let first = RestoreOrder::new(&volume, "a", Timestamp(9));
        assert_eq!((first.source.to_string(), first.only_if_missing), ("shop/db".into(), false));
        let first = RestoreOrder { backup: Some("1f".to_owned()), ..first };
        meta::set_annotation(&mut volume, RESTORE_ANNOTATION, &json!(first).to_string());
        let second = RestoreOrder::for_lost_volume(&volume, "b", Timestamp(1));
        let expected =
            RestoreOrder { attempt: 10, host: "b".to_owned(), only_if_missing: true, ..first };
        assert_eq!(second, expected);
    }
}
