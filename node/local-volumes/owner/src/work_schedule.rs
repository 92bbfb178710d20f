//! When each piece of the owner's own work runs next. Each reads the current state, so an extra run does no harm.

use std::collections::BTreeMap;
use std::time::Duration;

const RUNNING_VOLUMES_MAX: usize = 16;
/// Work fails for a moment at every start and election.
const QUIET_FAILURES_MAX: u32 = 4;
const RETRY_MAX: Duration = Duration::from_secs(30);
/// Each try may download a backup.
const ORDER_RETRY_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Work {
    /// Labels, recovers or reclaims the directory of this PV.
    Volume(String),
    FindOrders,
    Order(String),
    RequestedBackups,
    ScheduledBackups,
    /// Post hooks and local copies that a backup has left.
    Leftovers,
    LapsedTransfers,
    /// Forgets the results of the leader's operations.
    OldResults,
    Sweep,
    Publish,
    /// Notices that the data of a volume has gone or is back.
    Directories,
    Events,
    UnsavedRecords,
    /// Reads which volumes have a standby here or elsewhere.
    Standbys,
    /// The next three are for a volume of this host that has a standby.
    Lease(String),
    Protection(String),
    Mirror(String),
    /// Applies the journals of a standby copy, or removes the copy.
    StandbyCopy(String),
}

/// With `Some`, the work runs again after that time.
pub(crate) type WorkResult = anyhow::Result<Option<Duration>>;

#[derive(Default)]
struct Item {
    due: Option<Duration>,
    is_running: bool,
    n_failures: u32,
    error: Option<String>,
}

/// Times are monotonic.
#[derive(Default)]
pub(crate) struct WorkSchedule(BTreeMap<Work, Item>);

impl WorkSchedule {
    /// Work that is running runs once more.
    pub fn add(&mut self, work: Work, at: Duration) {
        let due = &mut self.0.entry(work).or_default().due;
        *due = Some(due.map_or(at, |it| it.min(at)));
    }

    /// Also returns when to call this again if nothing is added or finished before.
    pub fn start_due(&mut self, now: Duration) -> (Vec<Work>, Option<Duration>) {
        let is_volume = |work: &Work| matches!(work, Work::Volume(_));
        let mut n_volumes = self.0.iter().filter(|it| it.1.is_running && is_volume(it.0)).count();
        let mut started = Vec::new();
        for (work, item) in &mut self.0 {
            let has_room = !is_volume(work) || n_volumes < RUNNING_VOLUMES_MAX;
            if has_room && !item.is_running && item.due.is_some_and(|it| it <= now) {
                (item.due, item.is_running) = (None, true);
                n_volumes += usize::from(is_volume(work));
                started.push(work.clone());
            }
        }
        (started, self.0.values().filter_map(|it| it.due).filter(|it| *it > now).min())
    }

    pub fn finish(&mut self, work: Work, result: Result<Option<Duration>, String>, now: Duration) {
        let Item { due, n_failures, .. } = self.0.remove(&work).expect("the work was started");
        let (delay, n_failures, error) = match result {
            Ok(delay) => (delay, 0, None),
            Err(error) => {
                let max = if matches!(work, Work::Order(_)) { ORDER_RETRY_MAX } else { RETRY_MAX };
                let backoff = Duration::from_secs(2 << n_failures.min(16)).min(max);
                (Some(backoff), n_failures.saturating_add(1), Some(error))
            }
        };
        let due = due.into_iter().chain(delay.map(|it| now + it)).min();
        if due.is_some() {
            self.0.insert(work, Item { due, is_running: false, n_failures, error });
        }
    }

    /// Errors of orders are left out, because they are on their PVs.
    pub fn first_error(&self) -> Option<String> {
        let mut items = self.0.iter().filter(|it| !matches!(it.0, Work::Order(_)));
        items.find(|it| it.1.n_failures > QUIET_FAILURES_MAX)?.1.error.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_never_overlaps_misses_no_change_and_backs_off() {
        let (mut work_schedule, at) = (WorkSchedule::default(), Duration::from_secs);
        for expected in [vec![Work::Sweep], vec![]] {
            work_schedule.add(Work::Sweep, at(0));
            assert_eq!(work_schedule.start_due(at(0)), (expected, None));
        }
        work_schedule.finish(Work::Sweep, Ok(None), at(0));
        for (now, next) in [(0, 2), (2, 6), (6, 14), (14, 30), (30, 60)] {
            assert_eq!(work_schedule.start_due(at(now)).0, [Work::Sweep]);
            work_schedule.finish(Work::Sweep, Err("no".to_owned()), at(now));
            assert_eq!(work_schedule.start_due(at(now)), (vec![], Some(at(next))));
        }
        assert_eq!(work_schedule.first_error().as_deref(), Some("no"));
        work_schedule.start_due(at(60));
        work_schedule.finish(Work::Sweep, Ok(None), at(60));
        assert!(work_schedule.0.is_empty());
    }
}
