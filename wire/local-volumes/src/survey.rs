//! The record on a PV whose pods wait because it is not known which copy of its data is the newest.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_model::meta;
use kactor_model::well_known::SURVEY_ANNOTATION;
use kactor_protocol::node_calls::ClaimName;
use serde::{Deserialize, Serialize};

use crate::records::RestoreOrder;
use crate::report::Departure;

/// The value of the PV's hold annotation.
pub const HOLD_FOR_SURVEY: &str = "waiting until its newest copy is known";
/// The survey annotation of a Node whose host the last snapshot restore has replaced. No volume waits for it.
pub const REPLACED_NODE: &str = "replaced";
/// The survey annotation of the namespace `kube-system` in a cluster that was ever restored.
pub const RESTORED_CLUSTER: &str = "restored";
/// On a PV: a [`BackupCheck`].
pub const BACKUP_CHECK_ANNOTATION: &str = "kactor.dev/backup-check";
/// On a PV: the short ID of a backup under its PVC's name that has data which the volume lacks.
pub const NEWER_BACKUP_ANNOTATION: &str = "kactor.dev/newer-backup";
/// On a PV: the hosts, separated by commas, that have reported a diverged copy which nothing else confirms. It holds no
/// pod. It stays until the user acts, so that a host cannot cause one write after another.
pub const UNCONFIRMED_ANNOTATION: &str = "kactor.dev/unconfirmed-copies";

/// A volume of a restored cluster has yet to be compared with the backups. This holds no pod.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct BackupCheck {
    /// The claim was created after the restore.
    pub is_new: bool,
    /// The volume is in use, and its backups could not be listed.
    pub has_failed: bool,
}

impl BackupCheck {
    pub fn parse(annotation: Option<&str>) -> Option<Self> {
        annotation.map(|it| serde_json::from_str(it).unwrap_or_default())
    }

    pub fn of(volume: &Value) -> Option<Self> {
        Self::parse(meta::annotation(volume, BACKUP_CHECK_ANNOTATION))
    }

    pub fn to_annotation(self) -> String {
        serde_json::to_string(&self).expect("a check serializes as JSON")
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct SurveyRecord {
    /// The hosts that the user has given up, each with the one that gets its volumes.
    pub replaced_hosts: BTreeMap<String, String>,
    /// The two ends of a move that was unfinished in the snapshot.
    pub seen: Vec<Departure>,
    /// A restore that was unfinished in the snapshot.
    pub unfinished: Option<RestoreOrder>,
    pub expects_backup: bool,
    /// The claim had no PV in the snapshot, so the PV's host says nothing about where its data is.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_pending: bool,
    /// Completes "the volume ...".
    pub waiting: Option<String>,
    /// Describes the copies among which the user must choose. Only the user ends this state.
    pub diverged: Vec<String>,
}

impl SurveyRecord {
    /// A record that cannot be read counts as a new one.
    pub fn parse(annotation: Option<&str>) -> Option<Self> {
        annotation.map(|it| serde_json::from_str(it).unwrap_or_default())
    }

    pub fn of(volume: &Value) -> Option<Self> {
        Self::parse(meta::annotation(volume, SURVEY_ANNOTATION))
    }

    pub fn to_annotation(&self) -> String {
        serde_json::to_string(self).expect("a record serializes as JSON")
    }

    pub fn is_diverged(&self) -> bool {
        !self.diverged.is_empty()
    }

    /// The host on which the volumes of `host` are restored.
    pub fn destination<'a>(&'a self, host: &'a str) -> &'a str {
        self.replaced_hosts.get(host).map_or(host, String::as_str)
    }

    /// Completes "the volume ...". The text is untrusted.
    pub fn cause(&self) -> String {
        match self.is_diverged() {
            true => format!(
                "has copies that have diverged, so no new pod can use it: {}",
                self.diverged.join("; ")
            ),
            false => self.waiting.clone().unwrap_or_else(|| format!("is {HOLD_FOR_SURVEY}")),
        }
    }

    pub fn advice(&self, ClaimName { namespace, name }: &ClaimName) -> String {
        match self.is_diverged() {
            true => format!("`kactor volume use -n {namespace} {name} ID` chooses one"),
            false => format!(
                "`kactor volume restore --lost` gives all waiting volumes the newest copy within reach; add \
                 `--host NAME` to take over those of hosts that are gone; if this one has no copy, \
                 `kactor volume restore -n {namespace} {name} --cancel` gives it up"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::BackupRecord;
    use crate::report::{HostReport, HostSummary};
    use crate::tags::backup_tags;

    #[derive(Serialize, Deserialize)]
    struct Golden {
        record: BackupRecord,
        survey: SurveyRecord,
        report: HostReport,
        summary: HostSummary,
        tags: Vec<String>,
        node: String,
        namespace: String,
        check: BackupCheck,
    }

    #[test]
    fn reads_and_writes_the_first_formats_of_copies() {
        let text = include_str!("formats/copies.1.json");
        let golden: Golden = serde_json::from_str(text).unwrap();
        let written = serde_json::to_value(&golden).unwrap();
        assert_eq!(written, serde_json::from_str::<serde_json::Value>(text).unwrap());
        assert_eq!(HostSummary::parse(golden.report.summary().as_deref()), Some(golden.summary));
        assert_eq!(
            backup_tags(&golden.report.departures[0].identity, "s", "pvc-1", "u"),
            golden.tags
        );
        assert_eq!(golden.node, REPLACED_NODE);
        assert_eq!(golden.namespace, RESTORED_CLUSTER);
        assert_eq!(HostReport::default().summary(), None);
    }
}
