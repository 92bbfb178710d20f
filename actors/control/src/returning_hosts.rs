//! Decides when a suspected host that is connected again gets its traffic back. This module does no IO.
//!
//! A host connects long before its node runs, and after a reboot the stored status of its pods is that of containers
//! that no longer exist. So its node must be heard, must have written its status since its process started, and must
//! have no pod left that is ready from before the boot. Hosts of every version do these things.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_cache::{ClusterCache, Node};
use kactor_protocol::{HostId, Timestamp};

/// A heartbeat up to this long before the host counted as connected came over the new connection. One from before the
/// suspicion is at least six seconds old by then.
const HEARTBEAT_LEAD_MAX: Duration = Duration::from_millis(4500);
/// The pause after a late report, in which the node reports pods that have stopped without a reboot.
const SETTLE_TIME: Duration = Duration::from_secs(3);
/// A node that has been heard for this long has reported, whatever its clock says.
const REPORT_WAIT_MAX: Duration = Duration::from_secs(60);

/// What the leader knows about the node of a suspected host that is connected.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NodeSample {
    /// On this host's monotonic clock.
    pub heartbeat_at: Option<Duration>,
    pub has_reported: bool,
}

/// `started_at` is the start of the host's process. It comes from the host's own clock, as does the status's time.
pub(crate) fn has_reported(node: &Node, started_at: Timestamp, cache: &ClusterCache) -> bool {
    let written_at = node.ready().and_then(|it| it.last_heartbeat);
    written_at.is_some_and(|it| it.seconds() >= started_at.seconds())
        && cache.pods_ready_before_boot(node).next().is_none()
}

struct HostReturn {
    connected_at: Duration,
    heard_since: Option<Duration>,
    unreported_at: Option<Duration>,
}

#[derive(Default)]
pub(crate) struct ReturningHosts(BTreeMap<HostId, HostReturn>);

impl ReturningHosts {
    /// Takes all suspected hosts that are connected, and returns those whose suspicion ends.
    pub fn update<'a>(
        &mut self,
        samples: impl IntoIterator<Item = (&'a HostId, NodeSample)>,
        now: Duration,
    ) -> Vec<&'a HostId> {
        let (mut previous, mut returned) = (std::mem::take(&mut self.0), Vec::new());
        for (host, sample) in samples {
            let new = HostReturn { connected_at: now, heard_since: None, unreported_at: None };
            let mut state = previous.remove(host).unwrap_or(new);
            if sample.heartbeat_at.is_some_and(|it| it + HEARTBEAT_LEAD_MAX >= state.connected_at) {
                state.heard_since.get_or_insert(now);
            }
            if !sample.has_reported {
                state.unreported_at = Some(now);
            }
            let is_settled = state.unreported_at.is_none_or(|it| now >= it + SETTLE_TIME);
            if state.heard_since.is_some_and(|it| is_settled || now >= it + REPORT_WAIT_MAX) {
                returned.push(host);
            }
            self.0.insert(host.clone(), state);
        }
        returned
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_returns_once_its_node_is_heard_and_has_reported() {
        const NEVER: u64 = u64::MAX;
        let host = HostId::new("w1").unwrap();
        // The host was last heard at 94 s, and counts as connected at 100 s.
        for (case, heard_at, reported_at, expected) in [
            ("only the network was down", 98, 0, Some(100)),
            ("the start is not recorded yet", 110, 0, Some(110)),
            ("a slow boot", 120, 130, Some(132)),
            ("the clock was set back", 120, NEVER, Some(180)),
            ("the node does not start", NEVER, NEVER, None),
        ] {
            let mut hosts = ReturningHosts::default();
            let returned_at = (100..300).find(|now| {
                let heartbeat_at =
                    Some(Duration::from_secs(if *now >= heard_at { heard_at } else { 94 }));
                let sample = NodeSample { heartbeat_at, has_reported: *now >= reported_at };
                !hosts.update([(&host, sample)], Duration::from_secs(*now)).is_empty()
            });
            assert_eq!(returned_at, expected, "{case}");
        }
    }
}
