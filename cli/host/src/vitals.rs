//! Wrong clocks and frozen disks, as problems of `kactor status`. This module does no I/O.

use std::time::Duration;

use kactor_client::admin_api::problems::{Cause, ProblemKind, Problems};
use kactor_protocol::certificates::check_clock;
use kactor_protocol::health::HostVitals;
use kactor_protocol::{HostId, Timestamp};

const FROZEN_AFTER_MS: u64 = 5000;
/// Pods' tokens last an hour. A little less, so that a wrong time zone counts.
const SKEW_MAX: Duration = Duration::from_secs(55 * 60);

/// `now` is the time on the host `own`.
pub(crate) fn push_problems(
    problems: &mut Problems,
    own: &HostId,
    now: Timestamp,
    hosts: &[(HostId, HostVitals)],
) {
    let frozen = hosts.iter().filter(|it| it.1.sync_wait_ms >= FROZEN_AFTER_MS).map(|(host, _)| {
        format!(
            "on host {host}, the disk is slow or frozen: a write has waited for more than {} s, so that host stores \
             no changes; check its disk and its kernel log",
            FROZEN_AFTER_MS / 1000
        )
    });
    problems.push_caused_by(ProblemKind::Store, &Cause::new("frozen-disk"), frozen);
    let clocks = hosts.iter().filter_map(|(host, it)| {
        if let Err(error) = check_clock(it.clock) {
            return Some(format!("on host {host}, {error}"));
        }
        let skew = now.since(it.clock).max(it.clock.since(now));
        (check_clock(now).is_ok() && skew > SKEW_MAX).then(|| {
            format!(
                "the clocks of hosts {} and {} differ by about {} h; set the wrong one, because certificates and \
                 tokens depend on it",
                own.min(host),
                own.max(host),
                (skew.as_secs() + 1800) / 3600
            )
        })
    });
    problems.push(ProblemKind::Clock, clocks);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_host_with_a_frozen_disk_or_a_wrong_clock() {
        const NOW: u64 = 1_800_000_000;
        let [a, b] = ["a", "b"].map(|it| HostId::new(it).unwrap());
        for (own_clock, clock, sync_wait_ms, expected) in [
            (NOW, NOW + 60, 4999, "none"),
            (NOW, NOW, 5000, "on host b, the disk is slow or frozen"),
            (NOW, 0, 0, "on host b, the system date is 1970-01-01,"),
            (NOW, NOW - 3599, 0, "the clocks of hosts a and b differ by about 1 h"),
            (0, NOW, 0, "none"),
        ] {
            let mut problems = Problems::default();
            let hosts =
                [(b.clone(), HostVitals { clock: Timestamp::from_seconds(clock), sync_wait_ms })];
            push_problems(&mut problems, &a, Timestamp::from_seconds(own_clock), &hosts);
            let summary = problems.summary().unwrap_or_else(|| "none".to_owned());
            assert!(summary.starts_with(expected), "{summary}");
        }
    }
}
