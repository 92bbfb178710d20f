//! The `boots` file: the last boot of this replica and of each peer, and which of them are retired.
//!
//! `rollback_detector.rs` explains how the boots reveal a rolled-back disk.

use std::collections::{BTreeMap, BTreeSet};

use kactor_protocol::raft::{Boot, BootReply};
use serde::{Deserialize, Serialize};

/// Maximum number of replicas whose boots are stored. Above it, only current members are retained.
const PEER_BOOTS_MAX: usize = 64;
/// Stored for a replica that must never participate again. No boot can follow it, so a version that does not know this
/// value rejects such a peer too.
const RETIRED: Boot = Boot { number: u64::MAX, nonce: 0 };

/// The contents of the `boots` file. Its encoding is persisted and must stay compatible (`tests/golden`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootsRecord {
    /// The number of this replica's last boot.
    pub boot_count: u64,
    /// The last boot of each replica, including this one.
    pub peer_boots: BTreeMap<u64, Boot>,
}

/// A change of the `boots` file.
#[derive(Debug, Clone)]
pub(crate) enum BootsUpdate {
    /// This replica moves on to its next boot.
    Advance(Boot),
    /// A peer has announced its boot. `members` are the replicas whose boots must be retained. `lost_entry` is an
    /// entry that the peer has acknowledged, but did not have when it started.
    Announcement { from: u64, boot: Boot, members: BTreeSet<u64>, lost_entry: Option<u64> },
    /// This replica has lost data.
    Retire,
}

impl BootsRecord {
    /// Returns this replica's last boot. There is none in a new file, or after a version ran that stores only the count.
    pub(crate) fn last_boot(&self, local_id: u64) -> Option<Boot> {
        self.peer_boots.get(&local_id).copied().filter(|it| it.number == self.boot_count)
    }

    pub(crate) fn is_retired(&self, replica: u64) -> bool {
        self.peer_boots.get(&replica) == Some(&RETIRED)
    }

    /// Applies the update, unless it would take a replica back to an earlier boot.
    pub(crate) fn apply(&mut self, local_id: u64, update: BootsUpdate) -> BootReply {
        let (replica, boot) = match &update {
            BootsUpdate::Advance(boot) => (local_id, *boot),
            BootsUpdate::Announcement { from, boot, .. } => (*from, *boot),
            BootsUpdate::Retire => (local_id, RETIRED),
        };
        match self.peer_boots.get(&replica).copied() {
            Some(RETIRED) if boot != RETIRED => return BootReply::Retired,
            Some(known) if known != boot && known.number >= boot.number => {
                return BootReply::Outdated { known };
            }
            // A late duplicate describes the peer's disk before the entries that it has acknowledged since.
            Some(known) if known == boot => return BootReply::Confirmed,
            _ => self.peer_boots.insert(replica, boot),
        };
        match update {
            BootsUpdate::Advance(boot) => {
                assert!(boot.number >= self.boot_count, "the boot counter never goes back");
                self.boot_count = boot.number;
            }
            // Only the leader's memory shows this loss, and only until its term ends.
            BootsUpdate::Announcement { lost_entry: Some(index), .. } => {
                self.peer_boots.insert(replica, RETIRED);
                return BootReply::LostEntry { index };
            }
            BootsUpdate::Announcement { members, .. } if self.peer_boots.len() > PEER_BOOTS_MAX => {
                self.peer_boots
                    .retain(|id, _| [replica, local_id].contains(id) || members.contains(id));
            }
            BootsUpdate::Announcement { .. } | BootsUpdate::Retire => {}
        }
        BootReply::Confirmed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOCAL: u64 = 1;

    fn boot(number: u64, nonce: u64) -> Boot {
        Boot { number, nonce }
    }

    fn announcement(from: u64, boot: Boot) -> BootsUpdate {
        BootsUpdate::Announcement { from, boot, members: [2].into(), lost_entry: None }
    }

    #[test]
    fn rejects_earlier_boot_cloned_disk_and_retired_peer() {
        for (known, announced, is_confirmed) in [
            (None, boot(1, 1), true),
            (Some(boot(5, 7)), boot(5, 7), true),
            (Some(boot(5, 7)), boot(6, 1), true),
            (Some(boot(5, 7)), boot(4, 7), false),
            (Some(boot(5, 7)), boot(5, 8), false),
            (Some(RETIRED), boot(1_000, 1), false),
        ] {
            let peer_boots = known.map(|it| (2, it)).into_iter().collect();
            let mut record = BootsRecord { boot_count: 1, peer_boots };
            let (reply, stored) = match known.filter(|_| !is_confirmed) {
                Some(RETIRED) => (BootReply::Retired, RETIRED),
                Some(known) => (BootReply::Outdated { known }, known),
                None => (BootReply::Confirmed, announced),
            };
            assert_eq!(record.apply(LOCAL, announcement(2, announced)), reply);
            assert_eq!(record.peer_boots[&2], stored);
        }
    }

    fn announcement_with_loss(boot: Boot) -> BootsUpdate {
        BootsUpdate::Announcement { from: 2, boot, members: [2].into(), lost_entry: Some(7) }
    }

    #[test]
    fn only_a_new_boot_can_show_lost_entries() {
        let mut record = BootsRecord::default();
        record.apply(LOCAL, announcement(2, boot(1, 1)));
        assert_eq!(record.apply(LOCAL, announcement_with_loss(boot(1, 1))), BootReply::Confirmed);
        assert_eq!(
            record.apply(LOCAL, announcement_with_loss(boot(2, 1))),
            BootReply::LostEntry { index: 7 }
        );
        assert!(record.is_retired(2));
    }

    #[test]
    fn last_boot_is_ignored_after_an_older_version_ran() {
        let mut record = BootsRecord::default();
        assert_eq!(record.last_boot(LOCAL), None);
        record.apply(LOCAL, BootsUpdate::Advance(boot(1, 9)));
        assert_eq!(record.last_boot(LOCAL), Some(boot(1, 9)));
        record.boot_count += 1;
        assert_eq!(record.last_boot(LOCAL), None);
    }

    #[test]
    fn retirement_survives_a_boot_and_many_peers() {
        let mut record = BootsRecord::default();
        record.apply(LOCAL, BootsUpdate::Retire);
        record.apply(LOCAL, announcement_with_loss(boot(1, 1)));
        record.apply(LOCAL, BootsUpdate::Advance(boot(1, 9)));
        for from in 10..200 {
            record.apply(LOCAL, announcement(from, boot(1, 1)));
        }
        assert!(record.is_retired(LOCAL) && record.is_retired(2));
        assert!(record.peer_boots.len() <= PEER_BOOTS_MAX);
    }
}
