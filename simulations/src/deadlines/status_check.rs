//! Holds `kactor status` to the facts: it reports a problem while something is overdue, and none in a healthy cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_text::format::format_duration;

use super::facts::Facts;
use crate::situation::Process;

const REPORTS: &str = "status-reports-delays";
const IS_QUIET: &str = "status-quiet-when-healthy";
pub(super) const INVARIANTS: [(&str, &str); 2] = [
    (
        REPORTS,
        "While a host is lost or something promised is overdue, `kactor status` reports a problem.",
    ),
    (IS_QUIET, "Without faults, `kactor status` reports no problem."),
];

/// How long `status` may stay silent about something that is overdue.
const SILENCE_MAX: Duration = Duration::from_secs(75);
/// How long it may stay silent about a host that does not run.
const HOST_SILENCE_MAX: Duration = Duration::from_secs(15);
/// How long after the last fault a problem may still be reported: a failed snapshot is retried after its interval.
const RECOVERY_MAX: Duration = Duration::from_secs(150);
/// A problem may show for a moment, for example while a host joins.
const FLICKER_MAX: Duration = Duration::from_secs(20);

#[derive(Default)]
pub(super) struct StatusCheck {
    /// The last time at which a problem was reported, or no host could be asked.
    reported_at: Duration,
    quiet_at: Duration,
}

impl StatusCheck {
    /// Returns the name of the violated invariant, and what is wrong.
    pub fn check(
        &mut self,
        facts: &Facts,
        overdue: &Option<(Duration, String)>,
        reports: &BTreeMap<HostId, Option<String>>,
    ) -> Option<(&'static str, String)> {
        let now = facts.now();
        let problem = reports.iter().find_map(|(host, it)| Some((host, it.as_ref()?)));
        if problem.is_some() || reports.is_empty() {
            self.reported_at = now;
        }
        if problem.is_none() {
            self.quiet_at = now;
        }
        let members = facts.hosts.iter().filter(|it| !facts.removed_hosts.contains(it.0.as_str()));
        let silent_hosts = members.filter_map(|(host, it)| {
            Some((it.silent_since?, format!("{host} is not heard"), HOST_SILENCE_MAX))
        });
        let overdue = overdue.iter().filter(|_| !facts.has_obstacles());
        let overdue = overdue.map(|(since, what)| (*since, what.clone(), SILENCE_MAX));
        for (since, what, silence_max) in silent_hosts.chain(overdue) {
            let silence = now.saturating_sub(since.max(self.reported_at));
            if silence > silence_max {
                let silence = format_duration(silence.as_secs());
                return Some((
                    REPORTS,
                    format!("{what}, and for {silence} no host has reported a problem"),
                ));
            }
        }
        let is_healthy = facts.has_calendar()
            && !facts.has_obstacles()
            && facts.last_fault_at.is_none_or(|it| now > it + RECOVERY_MAX)
            && facts.situation.hosts.values().all(|it| it.process == Process::Running)
            && facts.node_hosts().count() == facts.nodes.len();
        let (host, text) = problem.filter(|_| is_healthy && now > self.quiet_at + FLICKER_MAX)?;
        Some((IS_QUIET, format!("{host} reports: {text}")))
    }
}
