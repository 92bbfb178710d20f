//! The state of a failover, and what users are told about a volume that needs one.

use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::ClaimName;
use serde::{Deserialize, Serialize};

use crate::standby::{StandbyPhase, StandbyRecord};

/// Part of the restore request of each volume that leaves its host. `actors/local-volumes` has the transitions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct FailoverState {
    pub phase: FailoverPhase,
    /// The PVs of the other claims of its pods. None of them switches before all are prepared.
    pub companions: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum FailoverPhase {
    /// The new host is getting its copy.
    #[default]
    Preparing,
    /// The copy is complete, and waits for the leader.
    Prepared,
    /// The leader has checked the old host and the companions, so the new host may switch.
    Approved,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StrandedCause {
    HostDown,
    HostRemoved,
    DiskFailed,
}

/// A volume that no pod can use where it is.
#[derive(Debug, Clone)]
pub struct StrandedVolume {
    pub claim: ClaimName,
    pub host: String,
    pub cause: StrandedCause,
    /// When its last verified backup started.
    pub last_backup: Option<Timestamp>,
    pub standby: Option<StandbyRecord>,
}

impl StrandedVolume {
    /// Completes "the volume ...". `format_age` says how long ago a time was.
    pub fn describe(&self, format_age: impl FnOnce(Timestamp) -> Option<String>) -> String {
        let state = match self.cause {
            StrandedCause::HostDown => "which is down",
            StrandedCause::HostRemoved => "which has left the cluster",
            StrandedCause::DiskFailed => "whose disk has failed",
        };
        let backup = match self.last_backup {
            None => "no backup of it is recorded".to_owned(),
            Some(time) => match format_age(time) {
                Some(age) => format!("its last backup is {age} old"),
                None => format!("its last backup is of {time}"),
            },
        };
        let standby = self.standby.as_ref().and_then(|it| Some((it.host.as_ref()?, it)));
        let standby = standby.map_or_else(String::new, |(host, record)| {
            match (record.obstacle.as_ref().or(record.problem.as_ref()), record.phase) {
                (Some(cause), _) => {
                    format!("; it does not fail over to {host} by itself, because {cause}")
                }
                (None, StandbyPhase::Unprotected) => {
                    format!("; its standby copy on {host} was not ready")
                }
                (None, _) => format!("; it is failing over to {host}"),
            }
        });
        format!("of PVC {} is on {}, {state}; {backup}{standby}", self.claim, self.host)
    }

    /// Never advises a deletion while the cluster knows of a copy.
    pub fn advice(&self) -> String {
        let Self { claim: ClaimName { namespace, name }, host, .. } = self;
        let repair = match self.cause {
            StrandedCause::HostDown => format!("start {host}"),
            StrandedCause::HostRemoved => format!("join {host} again"),
            StrandedCause::DiskFailed => format!("repair the disk of {host}"),
        };
        let restore = format!("`kactor volume restore -n {namespace} {name} --host NAME`");
        if let Some(record) = self.standby.as_ref().filter(|it| it.host.is_some()) {
            let failover = format!(
                "{repair} to keep all data, or give up what is newer than the standby copy with `kactor volume \
                 failover -n {namespace} {name}`"
            );
            // Only the standby knows whether an unprotected volume's first copy was ever completed.
            return match (record.phase, self.last_backup) {
                (StandbyPhase::Unprotected, Some(_)) => format!(
                    "{failover}. That needs a copy whose age `kactor volume list` shows; without one, go back to the \
                     backup with {restore}"
                ),
                (StandbyPhase::Unprotected, None) => {
                    format!("{failover}. That needs a copy whose age `kactor volume list` shows")
                }
                _ => failover,
            };
        }
        match (self.last_backup, self.cause) {
            (Some(_), _) => format!(
                "{repair} to keep all data, or give up what is newer than the backup and fail over to another host \
                 with {restore}"
            ),
            (None, StrandedCause::HostRemoved) => format!(
                "{repair}, or look for a copy with `kactor volume restore --lost --host NAME`; without one, delete \
                 the PVC and its pods to start empty"
            ),
            (None, _) => format!("{repair}, which may have the only copy"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::RestoreOrder;
    use crate::report::HostSummary;

    #[test]
    fn reads_and_writes_the_state_of_a_failover() {
        let text = include_str!("formats/restore-failover.2.json").trim_end();
        let order = RestoreOrder::parse(Some(text)).unwrap();
        assert_eq!(order.failover.as_ref().map(|it| it.phase), Some(FailoverPhase::Prepared));
        assert_eq!(order.to_annotation(), text);
    }

    #[test]
    fn advice_relies_on_a_standby_copy_only_if_it_was_complete() {
        for (phase, last_backup, expected) in [
            (StandbyPhase::FailingOver, Some(Timestamp(1)), [true, false, false]),
            (StandbyPhase::Unprotected, Some(Timestamp(1)), [true, true, true]),
            (StandbyPhase::Unprotected, None, [true, true, false]),
        ] {
            let volume = StrandedVolume {
                claim: ClaimName { namespace: "shop".into(), name: "db".into() },
                host: "a".into(),
                cause: StrandedCause::HostDown,
                last_backup,
                standby: Some(StandbyRecord {
                    host: Some("b".into()),
                    phase,
                    ..Default::default()
                }),
            };
            let advice = volume.advice();
            let commands = ["volume failover", "volume list", "volume restore"];
            assert_eq!(commands.map(|it| advice.contains(it)), expected, "{advice}");
        }
    }

    #[test]
    fn reads_and_writes_a_failed_disk() {
        let text = include_str!("formats/failed-disk.1.json").trim_end();
        let summary = HostSummary::parse(Some(text)).unwrap();
        assert!(summary.missing_disks[0].has_failed_for("/ssd/v/pvc-1"));
        assert!(!summary.missing_disks[0].has_failed_for("/ssd/v2/pvc-1"));
        assert_eq!(serde_json::to_string(&summary).unwrap(), text);
    }
}
