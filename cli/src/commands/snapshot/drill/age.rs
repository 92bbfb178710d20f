//! Tells whether a snapshot or a backup is so old that its schedule must have stopped. Pure functions.

use kactor_protocol::Timestamp;
use kactor_snapshots::schedule::{SnapshotSchedule, overdue_after};
use kactor_volume_model::records::BackupRecord;

/// Whether two rounds have been missed since `time`. One may have failed, or may still be running.
pub(super) fn is_stale(schedule: SnapshotSchedule, time: Timestamp, now: Timestamp) -> bool {
    let second = schedule.due_at(time, now).and_then(|first| schedule.due_at(first, now));
    second.is_some_and(|it| now.since(it) > overdue_after())
}

/// `schedule` is the cluster's. Without one, a selected volume needs a backup each day, as it does for `kactor status`.
pub(super) fn is_backup_stale(
    schedule: Option<SnapshotSchedule>,
    record: &BackupRecord,
    time: Timestamp,
    now: Timestamp,
) -> bool {
    let daily = || "@every 24h".parse().expect("the schedule is a constant");
    // Only the record shows a worker's own schedule, which may be slower.
    let own_interval = record.due_at.zip(record.last_success).map(|(due, last)| due.since(last));
    is_stale(schedule.unwrap_or_else(daily), time, now)
        && own_interval.is_none_or(|it| now.since(time) > it.saturating_mul(2))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_stale_after_two_missed_rounds() {
        let at = |hours: u64| Timestamp::from_seconds(hours * 3600);
        // The backup is of hour 24.
        for (schedule, due_at, now, expected) in [
            (Some("@every 2s"), None, 24, false),
            (Some("@every 2s"), None, 25, true),
            (Some("@daily"), Some(48), 72, false),
            (Some("@daily"), Some(48), 73, true),
            (Some("@daily"), Some(48), 400 * 24, true),
            (Some("@daily"), None, 1, false), // This machine's clock is behind.
            (Some("@daily"), Some(192), 300, false),
            (Some("@daily"), Some(192), 400, true),
            (Some("@monthly"), None, 1000, false),
            (None, None, 72, false),
            (None, None, 73, true),
        ] {
            let (last_success, due_at) = (Some(at(24)), due_at.map(at));
            let record = BackupRecord { last_success, due_at, ..BackupRecord::default() };
            let parsed = schedule.map(|it| it.parse().unwrap());
            let found = is_backup_stale(parsed, &record, at(24), at(now));
            assert_eq!(found, expected, "{schedule:?} {due_at:?} {now}");
        }
    }
}
