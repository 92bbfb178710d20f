//! What other hosts have reported about their failing actors. No IO.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::health::FailingActor;
use kactor_protocol::{ActorName, HostId};

pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(5);
pub(crate) const ACTORS_PER_HOST_MAX: usize = 8;
/// A report expires, because its host may have restarted or left.
const REPORT_LIFETIME: Duration = REPORT_INTERVAL.saturating_mul(4);
const MESSAGE_CHARS_MAX: usize = 1500;

/// An actor that keeps failing on some host.
#[derive(Debug, Clone)]
pub struct ReportedFailure {
    pub host: HostId,
    pub actor: ActorName,
    pub message: String,
}

/// The time and the failures of each host's last report.
#[derive(Default)]
pub(crate) struct FailureReports(BTreeMap<HostId, (Duration, Vec<ReportedFailure>)>);

impl FailureReports {
    pub fn record(&mut self, host: HostId, actors: &[FailingActor], now: Duration) {
        let describe = |it: &FailingActor| ReportedFailure {
            host: host.clone(),
            actor: it.actor.clone(),
            message: format!("on host {host}, {it}").chars().take(MESSAGE_CHARS_MAX).collect(),
        };
        let failures = actors.iter().take(ACTORS_PER_HOST_MAX).map(describe).collect();
        if self.0.insert(host, (now, failures)).is_none() {
            self.expire(now);
        }
    }

    pub fn failures(&mut self, now: Duration) -> Vec<ReportedFailure> {
        self.expire(now);
        self.0.values().flat_map(|it| it.1.clone()).collect()
    }

    pub fn n_hosts(&self) -> usize {
        self.0.len()
    }

    fn expire(&mut self, now: Duration) {
        self.0.retain(|_, (at, failures)| now < *at + REPORT_LIFETIME && !failures.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;
    use kactor_protocol::health::Failure;

    use super::*;

    #[test]
    fn reports_are_replaced_bounded_and_expire() {
        let failure = Failure::Errors { last: "x".repeat(9999) };
        let actor =
            FailingActor { actor: ActorName::new("a").unwrap(), failure, since: Timestamp(0) };
        for (reported, second, expected) in [
            (&[("w1", 2), ("w2", 1)][..], 19, 3),
            (&[("w1", 2), ("w1", 0)], 0, 0),
            (&[("w1", 99)], 0, ACTORS_PER_HOST_MAX),
            (&[("w1", 2)], 20, 0),
        ] {
            let mut reports = FailureReports::default();
            for (host, n) in reported {
                reports.record(
                    HostId::new(host).unwrap(),
                    &vec![actor.clone(); *n],
                    Duration::ZERO,
                );
            }
            let failures = reports.failures(Duration::from_secs(second));
            assert_eq!(failures.len(), expected, "{reported:?}");
            assert!(failures.iter().all(|it| it.message.len() == MESSAGE_CHARS_MAX));
        }
    }
}
