//! The forms in which kactor 0.2 sends what now has messages of its own. They are used only with hosts of 0.2.
//!
//! | Message | Its form in 0.2 | That form is sent |
//! |---|---|---|
//! | `SilentHosts` | `Heartbeats`, to the host monitor | below feature level 5 |
//! | `PolicyChunk::OverLimit` | a rule for the peer group "over limit" | below feature level 5 |
//! | `AnnounceBoot` | `ConfirmBoot`, with the boot `u64::MAX` for `Retired` | after `Rejection::Unsupported` |
//! | `BackupCall`, `PollIngress` | JSON in `CallApi` | after `Rejection::Unsupported` |

use serde::{Deserialize, Serialize};

use crate::node::{Heartbeats, NodeHeartbeat, SilentHosts};
use crate::policies::{ResolvedPeer, ResolvedPolicy, ResolvedRule};
use crate::raft::{AnnounceBoot, Boot, BootReply};

mod calls;
#[cfg(test)]
mod tests;

pub use calls::{JsonCall, call_from_api, call_to_api, reply_from_api, reply_to_api};

/// A peer group without members.
const OVER_LIMIT_GROUP: &str = "over limit";
const RETIRED_BOOT: Boot = Boot { number: u64::MAX, nonce: 0 };

pub fn silent_hosts_to_heartbeats(silent: SilentHosts) -> Heartbeats {
    // The receiver ignores the ages.
    let nodes = silent.hosts.into_iter().map(|node| NodeHeartbeat { node, age_ms: 0 });
    Heartbeats { nodes: nodes.collect() }
}

pub fn silent_hosts_from_heartbeats(heartbeats: Heartbeats) -> SilentHosts {
    SilentHosts { hosts: heartbeats.nodes.into_iter().map(|it| it.node).collect() }
}

/// Returns a policy that isolates the same pods, allows nothing, and is reported as over the limits.
pub fn mark_over_limit(mut policy: ResolvedPolicy) -> ResolvedPolicy {
    for rules in policy.ingress.iter_mut().chain(&mut policy.egress) {
        let peers = Some(vec![ResolvedPeer::Pods(OVER_LIMIT_GROUP.to_owned())]);
        *rules = vec![ResolvedRule { peers, ports: None }];
    }
    policy
}

pub fn is_over_limit(policy: &ResolvedPolicy) -> bool {
    let rule = policy.ingress.iter().chain(&policy.egress).flatten().next();
    let peer = rule.and_then(|it| it.peers.as_ref()?.first());
    matches!(peer, Some(ResolvedPeer::Pods(it)) if it == OVER_LIMIT_GROUP)
}

/// Differs from `AnnounceBoot` only in its reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfirmBoot(pub AnnounceBoot);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConfirmBootReply {
    Confirmed,
    Outdated { known: Boot },
    LostEntry { index: u64 },
}

impl From<BootReply> for ConfirmBootReply {
    fn from(reply: BootReply) -> Self {
        match reply {
            BootReply::Confirmed => Self::Confirmed,
            BootReply::Outdated { known } => Self::Outdated { known },
            BootReply::LostEntry { index } => Self::LostEntry { index },
            BootReply::Retired => Self::Outdated { known: RETIRED_BOOT },
        }
    }
}

impl From<ConfirmBootReply> for BootReply {
    fn from(reply: ConfirmBootReply) -> Self {
        match reply {
            ConfirmBootReply::Confirmed => Self::Confirmed,
            ConfirmBootReply::Outdated { known: RETIRED_BOOT } => Self::Retired,
            ConfirmBootReply::Outdated { known } => Self::Outdated { known },
            ConfirmBootReply::LostEntry { index } => Self::LostEntry { index },
        }
    }
}
