//! Backs up the selected volumes when they are due.

use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_volume_model::records::{BackupRecord, VolumeRecords};

use super::Outcomes;
use crate::owner::Owner;
use crate::ports::BackupSchedule;
use crate::work_schedule::{Work, WorkResult};

/// Timers are monotonic, but the schedule follows the wall clock, which may jump.
const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(60);

fn is_due(schedule: &dyn BackupSchedule, last: Timestamp, now: Timestamp) -> bool {
    schedule.due_at(last, now).is_some_and(|it| it <= now)
}

/// Takes the time of each volume's last backup, and returns the time from which the next check is scheduled. With
/// `@every`, each volume has its own due time.
fn next_check_from(
    schedule: &dyn BackupSchedule,
    times: &[Timestamp],
    now: Timestamp,
) -> Timestamp {
    times.iter().copied().filter(|it| !is_due(schedule, *it, now)).min().unwrap_or(now)
}

/// An old volume is late only from the round that first selected it, however many rounds its first backup takes.
fn due_since_selection(
    due_at: Timestamp,
    published: Option<Timestamp>,
    now: Timestamp,
) -> Timestamp {
    due_at.max(published.map_or(now, |it| it.min(now)))
}

impl Owner {
    pub fn reschedule_backups(&self) {
        self.backups.complete_at.set(None);
        self.host.wake(Work::ScheduledBackups);
    }

    pub async fn run_scheduled_backups(&self) -> WorkResult {
        let Some(schedule) = self.host.setup.backups.policy().schedule else { return Ok(None) };
        let (env, queue) = (&self.host.env, &self.backups);
        let now = env.wall();
        let wait = match queue.complete_at.get() {
            Some(last) => {
                schedule.due_at(last, now).map_or(CLOCK_CHECK_INTERVAL, |it| it.since(now))
            }
            // A backup would slow down the recovery of pods.
            None => (self.started_at + schedule.delay(now)).saturating_sub(env.monotonic()),
        };
        if !wait.is_zero() {
            return Ok(Some(wait.min(CLOCK_CHECK_INTERVAL)));
        }
        let (due, from) = self.find_due(schedule.as_ref()).await?;
        queue.complete_at.set(Some(from));
        let mut outcomes = Outcomes::new();
        for DueVolume { name, is_ready, .. } in due {
            if !is_ready {
                outcomes.insert(name, false);
            } else if !outcomes.contains_key(&name) {
                let _turn = queue.turn.lock().await;
                outcomes.extend(self.back_up_group_of(&name).await);
            }
        }
        if outcomes.values().all(|it| *it) {
            return Ok(Some(Duration::ZERO));
        }
        queue.complete_at.set(None);
        Ok(Some(schedule.delay(now)))
    }

    /// Also returns the time from which the next round is scheduled if these succeed.
    async fn find_due(
        &self,
        schedule: &dyn BackupSchedule,
    ) -> anyhow::Result<(Vec<DueVolume>, Timestamp)> {
        let _turn = self.backups.turn.lock().await; // A backup writes the records too.
        let (volumes, now) = (self.list_volumes().await?, self.host.env.wall());
        let (mut due, mut times, failed) =
            (Vec::new(), Vec::new(), &self.backups.stored_but_failed);
        failed.borrow_mut().retain(|_, time| !is_due(schedule, *time, now));
        for volume in volumes {
            if volume.order.is_some() {
                self.host.wake(Work::FindOrders);
            }
            if volume.host != self.host.setup.host {
                continue;
            }
            // Published first, so that a backup that hangs or never gets its turn becomes overdue.
            let record = volume.record();
            let last = record.last_success.unwrap_or(volume.created);
            let due_at = schedule.due_at(last, now).filter(|_| volume.is_selected);
            let due_at = due_at.map(|it| due_since_selection(it, record.due_at, now));
            if record.due_at != due_at {
                let error = record.error.clone().filter(|_| due_at.is_some() || record.is_damaged);
                self.save_record(&volume.name, BackupRecord { due_at, error, ..record }).await;
            }
            if !volume.is_selected {
                continue;
            }
            let last = failed.borrow().get(&volume.name).copied().unwrap_or(last);
            times.push(last);
            if is_due(schedule, last, now) {
                due.push(DueVolume { due_at, name: volume.name, is_ready: volume.is_ready });
            }
        }
        due.sort_by_key(|it| it.due_at);
        Ok((due, next_check_from(schedule, &times, now)))
    }
}

struct DueVolume {
    due_at: Option<Timestamp>,
    name: String,
    is_ready: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Every(Duration);

    impl BackupSchedule for Every {
        fn due_at(&self, last: Timestamp, _: Timestamp) -> Option<Timestamp> {
            Some(last.plus(self.0))
        }

        fn delay(&self, _: Timestamp) -> Duration {
            self.0
        }
    }

    #[test]
    fn next_check_is_when_the_first_waiting_volume_becomes_due() {
        let schedule = Every(Duration::from_secs(100));
        for (times, expected) in [(&[][..], 1000), (&[800, 900], 1000), (&[800, 950, 910], 910)] {
            let times: Vec<Timestamp> =
                times.iter().map(|it| Timestamp::from_seconds(*it)).collect();
            let from = next_check_from(&schedule, &times, Timestamp::from_seconds(1000));
            assert_eq!(from, Timestamp::from_seconds(expected), "{times:?}");
        }
    }

    #[test]
    fn volume_is_not_late_for_the_time_before_it_was_selected() {
        for (due_at, published, expected) in
            [(10, None, 100), (10, Some(90), 90), (10, Some(200), 100), (150, Some(90), 150)]
        {
            let found =
                due_since_selection(Timestamp(due_at), published.map(Timestamp), Timestamp(100));
            assert_eq!(found, Timestamp(expected), "{due_at} {published:?}");
        }
    }
}
