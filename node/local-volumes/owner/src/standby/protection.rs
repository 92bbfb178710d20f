//! What the source asks the cluster for, given its last lease and copy. Pure.

use std::time::Duration;

use kactor_protocol::standby::{LeaseGrant, ProtectionReport, ProtectionWish};
use kactor_volume_model::standby::{StandbyPhase, StandbyRecord};

pub(super) const RENEW_INTERVAL: Duration = Duration::from_secs(2);
/// After this the source gives up its protection, for which the rest of the lease must be enough.
const GRANT_AGE_MAX: Duration = Duration::from_secs(8);
/// Also how long a guard that has failed is not tried again.
const PROBLEM_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub(super) struct Grant {
    pub term: u64,
    /// The lease counts from here, which is before the standby's promise.
    pub asked_at: Duration,
    pub reply: LeaseGrant,
}

/// Times are those of the `PodFence`.
#[derive(Debug, Clone, Default)]
pub(super) struct Protection {
    pub grant: Option<Grant>,
    /// What the guard was last told.
    pub guarded_until: Option<Duration>,
    /// Why the volume's data cannot be used on this host.
    pub damage: Option<String>,
    pub lease_error: Option<String>,
    pub guard_error: Option<(Duration, String)>,
    pub copy_error: Option<String>,
    /// The term in which the standby had no room.
    pub refused_in: Option<u64>,
    pub reported_at: Option<Duration>,
}

/// What the source knows beside that.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation<'a> {
    pub record: &'a StandbyRecord,
    pub is_leased: bool,
    pub is_stopping: bool,
    pub now: Duration,
}

impl Protection {
    pub fn fresh_grant(&self, record: &StandbyRecord, now: Duration) -> Option<Grant> {
        self.grant.filter(|it| it.term == record.term && now < it.asked_at + GRANT_AGE_MAX)
    }

    /// `None` if a failover would be safe and lose no more than is allowed.
    fn problem(&self, situation: Situation<'_>) -> Option<String> {
        let Situation { record, is_stopping, now, .. } = situation;
        let guard_error = self.guard_error.as_ref().filter(|(at, _)| now < *at + PROBLEM_INTERVAL);
        let or =
            |error: &Option<String>, text: &str| Some(error.as_deref().unwrap_or(text).to_owned());
        match self.fresh_grant(record, now) {
            _ if self.damage.is_some() => self.damage.clone(),
            _ if is_stopping => Some("kactor was stopped on its host".to_owned()),
            _ if guard_error.is_some() => guard_error.map(|(_, error)| error.clone()),
            None => or(&self.lease_error, "its standby has not answered"),
            Some(it) if !it.reply.is_in_time => or(&self.copy_error, "the copy has not caught up"),
            Some(_) => None,
        }
    }

    pub fn next_report(&self, situation: Situation<'_>) -> Option<ProtectionReport> {
        let Situation { record, is_leased, now, .. } = situation;
        let is_wanted =
            record.max_loss_ms.is_some() && record.host.is_some() && record.obstacle.is_none();
        let problem = self.problem(situation).filter(|_| is_wanted);
        let may_protect = is_wanted && problem.is_none();
        let is_refused = self.refused_in == Some(record.term)
            && record.host.as_ref().is_some_and(|it| !record.refused_by.contains(it));
        let has_news = (problem != record.problem || is_refused)
            && self.reported_at.is_none_or(|it| now >= it + PROBLEM_INTERVAL / 3);
        let wish = match record.phase {
            StandbyPhase::Fenced | StandbyPhase::Switching => return None,
            StandbyPhase::FailingOver if self.damage.is_some() => return None,
            StandbyPhase::Protected if self.damage.is_some() => ProtectionWish::Surrender,
            StandbyPhase::Protected if may_protect => return None,
            StandbyPhase::Protected | StandbyPhase::FailingOver => ProtectionWish::Release,
            StandbyPhase::Unprotected if may_protect => ProtectionWish::Protect,
            StandbyPhase::Unprotected if is_leased || has_news => ProtectionWish::Release,
            StandbyPhase::Unprotected => return None,
        };
        Some(ProtectionReport { wish, problem, is_refused })
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::standby::ProtectionWish::{Protect, Release, Surrender};
    use kactor_protocol::standby::StandbyClock;
    use kactor_volume_model::standby::StandbyPhase::*;

    use super::*;

    #[test]
    fn source_is_protected_only_with_a_fresh_lease_and_copy() {
        for (phase, words, expected) in [
            (Unprotected, "", Some(Protect)),
            (Protected, "", None),
            (Protected, "stale", Some(Release)),
            (Protected, "late", Some(Release)),
            (Protected, "other-term", Some(Release)),
            (Protected, "stopping", Some(Release)),
            (Protected, "unguarded", Some(Release)),
            (Protected, "obstacle", Some(Release)),
            (Protected, "damaged", Some(Surrender)),
            (FailingOver, "", Some(Release)),
            (FailingOver, "damaged", None),
            (Fenced, "stale", None),
            (Unprotected, "late", Some(Release)),
            (Unprotected, "late reported", None),
            (Unprotected, "late reported leased", Some(Release)),
            (Unprotected, "obstacle", None),
        ] {
            let (has, now) =
                (|word| words.split(' ').any(|it| it == word), Duration::from_secs(100));
            let record = StandbyRecord {
                host: Some("b".to_owned()),
                phase,
                max_loss_ms: Some(60_000),
                obstacle: has("obstacle").then(String::new),
                ..StandbyRecord::default()
            };
            let reply = LeaseGrant {
                clock: StandbyClock { run: 0, elapsed_ms: 0 },
                is_in_time: !has("late"),
            };
            let asked_at = now - if has("stale") { GRANT_AGE_MAX } else { RENEW_INTERVAL };
            let protection = Protection {
                grant: Some(Grant { term: u64::from(has("other-term")), asked_at, reply }),
                damage: has("damaged").then(String::new),
                guard_error: has("unguarded").then(|| (now, String::new())),
                reported_at: has("reported").then_some(now),
                ..Protection::default()
            };
            let situation = Situation {
                record: &record,
                is_leased: has("leased"),
                is_stopping: has("stopping"),
                now,
            };
            assert_eq!(
                protection.next_report(situation).map(|it| it.wish),
                expected,
                "{phase:?} {words}"
            );
        }
    }
}
