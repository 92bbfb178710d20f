//! Reports on volumes and their backups in `kactor status` and `/metrics`.
//!
//! A control host reports on the volumes of all hosts, so the backups of a host that is down become overdue too.

use std::time::Duration;

use kactor_metrics::{MetricType, MetricsPage};
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::ClaimName;
use kactor_snapshots::schedule::overdue_after;
use kactor_text::format::format_duration;
use kactor_text::terminal::escape;
use kactor_volume_model::failover::StrandedVolume;
use kactor_volume_model::identity::CopyIdentity;
use kactor_volume_model::report::HostSummary;
use kactor_volume_model::standby::StandbyRecord;
use kactor_volume_model::survey::{
    BACKUP_CHECK_ANNOTATION, NEWER_BACKUP_ANNOTATION, SurveyRecord, UNCONFIRMED_ANNOTATION,
};

use kactor_volume_model::records::{BackupRecord, RECORD_ANNOTATION, RestoreOrder};

/// Within this time, a daily schedule should have seen a labeled PVC.
pub(crate) const UNSEEN_AGE_MAX: Duration = Duration::from_secs(25 * 3600);

pub struct VolumeState {
    pub volume: String,
    pub claim: ClaimName,
    pub host: String,
    pub record: BackupRecord,
    pub order: Option<RestoreOrder>,
}

pub struct BackupReporter {
    pub now: Timestamp,
    /// After a start, the hosts first get the time to catch up.
    pub uptime: Duration,
}

impl BackupReporter {
    fn is_overdue(&self, record: &BackupRecord) -> bool {
        // A start excuses a short delay, but not a backup that is missing after days of downtime or restarts.
        let limit = if self.uptime > overdue_after() { overdue_after() } else { UNSEEN_AGE_MAX };
        record.due_at.is_some_and(|it| self.now.since(it) > limit)
    }

    /// Whether the volume has a recent backup, or `problem` reports it if it gets none. A backup on demand is not enough
    /// for long.
    pub fn is_covered(&self, VolumeState { record, order, .. }: &VolumeState) -> bool {
        order.is_some()
            || record.due_at.is_some()
            || record.error.is_some()
            || record.last_success.is_some_and(|it| self.now.since(it) <= UNSEEN_AGE_MAX)
    }

    pub fn problem(&self, state: &VolumeState) -> Option<String> {
        let VolumeState { volume, claim, host, record, order } = state;
        if let Some(RestoreOrder { host, error, local, .. }) = order {
            let ClaimName { namespace, name } = claim;
            let needs = if local.is_some() { "" } else { " and can read the backups" };
            return Some(match error {
                Some(error) => format!(
                    "failed to restore the volume of PVC {claim} on {host}, which tries again until you run \
                     `kactor volume restore -n {namespace} {name} --cancel`: {}",
                    escape(error)
                ),
                None => format!(
                    "the volume of PVC {claim} is not restored yet on {host}; if this lasts, check that the host \
                     runs{needs} or, if it is gone, run `kactor volume restore --lost --host NAME`"
                ),
            });
        }
        let (outcome, cause) = match (self.is_overdue(record), &record.error) {
            (false, None) => {
                return record
                    .flaw()
                    .map(|it| format!("the backup of PVC {claim} on {host} {}", escape(&it)));
            }
            (false, Some(error)) => ("failed", escape(error).into_owned()),
            (true, Some(error)) => ("is overdue", escape(error).into_owned()),
            (true, None) => (
                "is overdue",
                format!(
                    "it has not finished, the host is down, or --volume-backup-schedule is not in force; if that \
                     is intended, run `kubectl annotate pv {volume} {RECORD_ANNOTATION}-`"
                ),
            ),
        };
        let last = match record.last_success.map(|it| self.now.since(it).as_secs()) {
            Some(age) => format!("the last good one is {} old", format_duration(age)),
            None => "none has succeeded yet".to_owned(),
        };
        Some(format!("the backup of PVC {claim} on {host} {outcome} ({last}): {cause}"))
    }

    pub fn write_metrics(&self, page: &mut MetricsPage, volumes: &[VolumeState]) {
        let records = || volumes.iter().map(|it| &it.record);
        page.add_unlabeled(
            "kactor_volume_backups_failing",
            MetricType::Gauge,
            "Volumes whose latest backup failed.",
            records().filter(|it| it.error.is_some()).count() as f64,
        );
        page.add_unlabeled(
            "kactor_volume_backups_overdue",
            MetricType::Gauge,
            "Volumes whose scheduled backup is more than 30 minutes late.",
            records().filter(|it| self.is_overdue(it)).count() as f64,
        );
        page.add_unlabeled(
            "kactor_volume_backups_without_guarantee",
            MetricType::Gauge,
            "Volumes whose latest backup does not show one instant.",
            records().filter(|it| it.no_guarantee.is_some()).count() as f64,
        );
        page.add_unlabeled(
            "kactor_volume_backup_repository_problems",
            MetricType::Gauge,
            "Volumes whose repository needs attention, such as locks that cannot be deleted.",
            records().filter(|it| it.problem.is_some()).count() as f64,
        );
        page.add_unlabeled(
            "kactor_volume_backup_longest_pause_seconds",
            MetricType::Gauge,
            "The longest time for which the latest backup of a volume froze its pods.",
            records().filter_map(|it| it.pause_ms).max().unwrap_or(0) as f64 / 1000.0,
        );
        if records().all(|it| it.last_success.is_none()) {
            return;
        }
        let mut family = page.family(
            "kactor_volume_backup_last_success_timestamp_seconds",
            MetricType::Gauge,
            "Unix time at which the last successful backup of a volume started.",
        );
        for VolumeState { claim, record, .. } in volumes {
            let Some(time) = record.last_success else { continue };
            let labels =
                [("namespace", claim.namespace.as_str()), ("persistentvolumeclaim", &claim.name)];
            family.sample(&labels, time.seconds() as f64, None);
        }
    }
}

/// The bucket learns of an undo only through the next backup. `current` is what the PV names.
pub(crate) fn rejected_backup(state: &VolumeState, current: &CopyIdentity) -> Option<String> {
    let ClaimName { namespace, name } = &state.claim;
    (state.order.is_none() && current.abandons(state.record.generation?)).then(|| {
        format!(
            "the newest backup of PVC {namespace}/{name} has data that you have replaced since, and a rebuild may \
             take it; run `kactor volume backup -n {namespace} {name}`"
        )
    })
}

/// What the PVs and Nodes say about copies.
#[derive(Default)]
pub(crate) struct CopyStatus {
    pub surveys: Vec<(ClaimName, SurveyRecord)>,
    /// With the PV's name and the backup's ID.
    pub newer_backups: Vec<(ClaimName, String, String)>,
    /// With the PV's name and the hosts.
    pub unconfirmed: Vec<(ClaimName, String, String)>,
    /// Not compared with their backups. With the PV's name.
    pub unchecked: Vec<(ClaimName, String)>,
    pub stranded: Vec<StrandedVolume>,
    /// Of the volumes that are not stranded.
    pub standbys: Vec<(ClaimName, StandbyRecord)>,
    /// For the age of backups.
    pub now: Timestamp,
    pub hosts: Vec<(String, HostSummary)>,
}

impl CopyStatus {
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for (host, summary) in &self.hosts {
            problems
                .extend(summary.missing_disks.iter().map(|it| format!("on {host}, {}", it.advice)));
            let HostSummary { lost_volumes, unmounted_volumes, rolled_back, .. } = summary;
            if *rolled_back > 0 {
                problems.push(format!(
                    "{host} has volumes that are older than their last backup or restore ({rolled_back}), so its disk was \
                     probably rolled back; `kactor volume list` shows them; keep the data of each with `kactor volume \
                     backup PVC` or, if its pods wait, with `kactor volume use PVC ID`; to replace it with the newest \
                     backup instead, run `kactor volume restore PVC`"
                ));
            }
            if *unmounted_volumes > 0 {
                problems.push(format!(
                    "{host} has volumes whose own disk is not mounted ({unmounted_volumes}); `kactor volume list` \
                     shows them, and what to do"
                ));
            }
            if *lost_volumes > 0 {
                problems.push(format!(
                    "{host} has volumes whose directory is missing ({lost_volumes}); `kactor volume list` shows \
                     them, and `kactor volume use` or `kactor volume restore` brings a copy back"
                ));
            }
        }
        for (claim, survey) in &self.surveys {
            problems.push(format!(
                "the volume of PVC {claim} {}; {}",
                survey.cause(),
                survey.advice(claim)
            ));
        }
        for volume in &self.stranded {
            let age = |time| Some(format_duration(self.now.since(time).as_secs()));
            problems.push(format!("the volume {}; {}", volume.describe(age), volume.advice()));
        }
        for (claim, record) in &self.standbys {
            problems.extend(
                record.describe_gap(self.now).map(|it| format!("the volume of PVC {claim} {it}")),
            );
        }
        for (claim, volume) in &self.unchecked {
            problems.push(format!(
                "backups of PVC {claim} from before the cluster's restore may have newer data, but cannot be read; \
                 see `kactor volume backups`, or stop looking with \
                 `kubectl annotate pv {volume} {BACKUP_CHECK_ANNOTATION}-`"
            ));
        }
        for (ClaimName { namespace, name }, volume, id) in &self.newer_backups {
            problems.push(format!(
                "PVC {namespace}/{name} lacks the data of a newer backup under its name, which was not restored; if \
                 `kactor volume list` shows an orphan or trash entry of that PVC, which may be newer still, use its \
                 ID, else take the backup with `kactor volume use -n {namespace} {name} {id}`; to keep the current \
                 data, run `kubectl annotate pv {volume} {NEWER_BACKUP_ANNOTATION}-`"
            ));
        }
        for (ClaimName { namespace, name }, volume, hosts) in &self.unconfirmed {
            problems.push(format!(
                "PVC {namespace}/{name} stays in use, but an unconfirmed copy on {hosts} may have data that it lacks; \
                 choose from `kactor volume list` with `kactor volume use -n {namespace} {name} ID`, or purge that \
                 copy and run `kubectl annotate pv {volume} {UNCONFIRMED_ANNOTATION}-`"
            ));
        }
        for (host, HostSummary { orphans, .. }) in self.hosts.iter().filter(|it| it.1.orphans > 0) {
            problems.push(format!(
                "{host} has directories of volumes that no PV refers to ({orphans}); `kactor volume list` shows \
                 them, and `kactor volume use` gives one to a PVC"
            ));
        }
        problems.iter().map(|it| escape(it).into_owned()).collect()
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        let n_diverged = self.surveys.iter().filter(|it| it.1.is_diverged()).count();
        let n_orphans = self.hosts.iter().map(|it| it.1.orphans).fold(0, usize::saturating_add);
        let disks =
            self.hosts.iter().flat_map(|it| [it.1.missing_disks.len(), it.1.unmounted_volumes]);
        let n_disks = disks.fold(0, usize::saturating_add);
        for (name, help, count) in [
            (
                "kactor_volumes_diverged",
                "Volumes among whose copies the user must choose.",
                n_diverged + self.unconfirmed.len(),
            ),
            (
                "kactor_volumes_waiting",
                "Volumes whose newest copy is not known yet.",
                self.surveys.len() - n_diverged,
            ),
            (
                "kactor_volumes_unprotected",
                "Volumes with a standby that would not fail over by themselves.",
                self.standbys.iter().filter(|(_, it)| it.describe_gap(self.now).is_some()).count(),
            ),
            ("kactor_volume_orphans", "Directories of volumes that no PV refers to.", n_orphans),
            (
                "kactor_volume_disks_missing",
                "Directories for volumes whose disk is not mounted.",
                n_disks,
            ),
        ] {
            page.add_unlabeled(name, MetricType::Gauge, help, count as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::identity;

    #[test]
    fn flawed_backups_diverged_volumes_and_orphans_are_reported() {
        let claim = ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() };
        let status = CopyStatus {
            surveys: vec![(
                claim.clone(),
                SurveyRecord::parse(Some(r#"{"diverged":["x"]}"#)).unwrap(),
            )],
            hosts: vec![(
                "a".to_owned(),
                HostSummary {
                    orphans: 2,
                    lost_volumes: 3,
                    unmounted_volumes: 4,
                    rolled_back: 5,
                    ..HostSummary::default()
                },
            )],
            unconfirmed: vec![(claim.clone(), "pvc-2".to_owned(), "b".to_owned())],
            ..CopyStatus::default()
        };
        let record =
            BackupRecord::parse(Some(r#"{"noGuarantee":"why","problem":"CannotDeleteLocks"}"#))
                .unwrap();
        let state =
            VolumeState { volume: String::new(), claim, host: String::new(), record, order: None };
        let reporter = BackupReporter { now: Timestamp::EPOCH, uptime: Duration::ZERO };
        let (mut page, problem) = (MetricsPage::default(), reporter.problem(&state).unwrap());
        status.write_metrics(&mut page);
        reporter.write_metrics(&mut page, &[state]);
        let text = [problem, status.problems().concat(), page.into_text()].concat();
        for part in [
            "no guarantee",
            "locks/",
            "use -n shop db ID",
            "(2)",
            "directory is missing (3)",
            "not mounted (4)",
            "or restore (5)",
            "_disks_missing 4",
            "unconfirmed copy on b",
            "_diverged 2",
            "_waiting 0",
            "_guarantee 1",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn advice_names_the_claim_and_states_only_what_is_known() {
        let claim = ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() };
        let reporter = BackupReporter { now: Timestamp::EPOCH, uptime: Duration::ZERO };
        for (error, expected) in
            [(Some("why"), "restore -n shop db --cancel`: why"), (None, "on a; if this lasts")]
        {
            let order = RestoreOrder::new(&kactor_json::Value::default(), "a", Timestamp(1));
            let state = VolumeState {
                volume: "pvc-1".to_owned(),
                claim: claim.clone(),
                host: "a".to_owned(),
                record: BackupRecord::default(),
                order: Some(RestoreOrder { error: error.map(str::to_owned), ..order }),
            };
            assert!(reporter.problem(&state).unwrap().contains(expected), "{expected}");
        }
        let newer_backups = vec![(claim, "pvc-1".to_owned(), "1234".to_owned())];
        let problems = CopyStatus { newer_backups, ..CopyStatus::default() }.problems();
        assert!(problems[0].contains("an orphan"), "{problems:?}");
    }

    #[test]
    fn old_backup_on_demand_does_not_cover_a_volume() {
        let at = |hours: u64| Timestamp::from_seconds(hours * 3600);
        for (last, due_at, expected) in [(90, None, true), (70, None, false), (70, Some(200), true)]
        {
            let (last_success, due_at) = (Some(at(last)), due_at.map(at));
            let state = VolumeState {
                volume: "pvc-1".to_owned(),
                claim: ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() },
                host: "n1".to_owned(),
                record: BackupRecord { last_success, due_at, ..BackupRecord::default() },
                order: None,
            };
            let reporter = BackupReporter { now: at(100), uptime: Duration::ZERO };
            assert_eq!(reporter.is_covered(&state), expected, "{last} {due_at:?}");
        }
    }

    #[test]
    fn start_does_not_excuse_a_backup_that_is_days_late() {
        let record = BackupRecord { due_at: Some(Timestamp::EPOCH), ..BackupRecord::default() };
        for (hours, expected) in [(12, false), (48, true)] {
            let now = Timestamp::from_seconds(hours * 3600);
            let reporter = BackupReporter { now, uptime: Duration::ZERO };
            assert_eq!(reporter.is_overdue(&record), expected, "{hours}");
        }
    }

    #[test]
    fn failed_and_overdue_backups_are_reported() {
        let at = |minutes: u64| Timestamp::from_seconds(minutes * 60);
        for (due_at, error, uptime_minutes, expected, counts) in [
            (Some(70), None, 99, None, (0, 0)),
            (None, None, 99, None, (0, 0)),
            (Some(69), None, 1, None, (0, 0)),
            (
                Some(69),
                None,
                99,
                Some("is overdue (the last good one is 1h30m old): it has"),
                (0, 1),
            ),
            (
                Some(69),
                Some("why"),
                99,
                Some("is overdue (the last good one is 1h30m old): why"),
                (1, 1),
            ),
            (None, Some("why"), 1, Some("shop/db on n1 failed (the last good one"), (1, 0)),
        ] {
            let state = VolumeState {
                volume: "pvc-1".to_owned(),
                claim: ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() },
                host: "n1".to_owned(),
                record: BackupRecord {
                    last_success: Some(at(10)),
                    due_at: due_at.map(at),
                    error: error.map(str::to_owned),
                    ..BackupRecord::default()
                },
                order: None,
            };
            let uptime = Duration::from_secs(uptime_minutes * 60);
            let reporter = BackupReporter { now: at(100), uptime };
            let problem = reporter.problem(&state);
            assert_eq!(problem.is_some(), expected.is_some(), "{problem:?}");
            assert!(problem.unwrap_or_default().contains(expected.unwrap_or_default()));
            let mut page = MetricsPage::default();
            reporter.write_metrics(&mut page, &[state]);
            let text = page.into_text();
            for line in [
                format!("kactor_volume_backups_failing {}\n", counts.0),
                format!("kactor_volume_backups_overdue {}\n", counts.1),
                "persistentvolumeclaim=\"db\"} 600\n".to_owned(),
            ] {
                assert!(text.contains(&line), "{line}: {text}");
            }
        }
    }

    #[test]
    fn undo_is_reported_until_a_backup_records_it() {
        for (current, backed_up, expected) in [
            ("undone", "restored", true),
            ("undone-moved", "restored", true),
            ("undone", "undone", false),
            ("undone", "first", false),
            ("undone", "", false),
            ("restored", "first", false),
            ("moved", "first", false),
        ] {
            let generation = identity(backed_up).map(|it| it.generation.id);
            let state = VolumeState {
                volume: "pvc-1".to_owned(),
                claim: ClaimName { namespace: "shop".to_owned(), name: "db".to_owned() },
                host: "a".to_owned(),
                record: BackupRecord { generation, ..BackupRecord::default() },
                order: None,
            };
            let problem = rejected_backup(&state, &identity(current).unwrap());
            assert_eq!(problem.is_some(), expected, "{current} {backed_up}");
        }
    }
}
