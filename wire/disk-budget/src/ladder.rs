//! The levels of free space at which each kind of writer gives way. As a disk fills, volume operations are refused,
//! the trash is emptied, the host's own files stop growing, pods are evicted, and at last the store rejects writes.

use crate::refusal::SpaceRefusal;
use crate::space::{FileSystem, Space, SpaceUnit};

/// `kactor doctor` warns below this.
pub const WARNING_BYTES: u64 = 1 << 30;
/// What images, snapshots and the history leave free.
pub const HOST_FILES_BYTES: u64 = 256 << 20;
/// The default of the eviction threshold `nodefs.available`.
pub const EVICTION_BYTES: u64 = 200 << 20;
/// Below this, the store accepts only writes that help to free space.
pub const STORE_BYTES: u64 = 128 << 20;

const _: () = assert!(WARNING_BYTES > HOST_FILES_BYTES);
const _: () = assert!(HOST_FILES_BYTES > EVICTION_BYTES);
const _: () = assert!(EVICTION_BYTES > STORE_BYTES);

/// The trash gives way this fraction of the disk above all other levels, because pods write on between its sweeps.
const MARGIN_DIVISOR: u64 = 50;
/// Pruning backups needs space for a lock and an index before it can free any.
const MARGIN_BYTES_MIN: u64 = 2 << 20;
const MARGIN_BYTES_MAX: u64 = 2 << 30;

/// The levels of one file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ladder {
    pub disk: FileSystem,
    /// The highest free space at which the node evicts pods, if this file system holds them.
    pub eviction: Space,
}

impl Ladder {
    fn host_level(&self) -> Space {
        let FileSystem { holds_pods, holds_store, .. } = self.disk;
        let eviction = if holds_pods { self.eviction } else { Space::ZERO };
        let host_files = if holds_pods || holds_store { HOST_FILES_BYTES } else { 0 };
        eviction.combine(Space::from_bytes(host_files), u64::max)
    }

    /// What volume operations must leave free. Below it, the trash gives way.
    pub fn kept_free(&self) -> Space {
        let capacity = self.disk.capacity;
        let margin = Space {
            bytes: (capacity.bytes / MARGIN_DIVISOR).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX),
            inodes: capacity.inodes.div_ceil(MARGIN_DIVISOR),
        };
        self.host_level().combine(margin, u64::saturating_add)
    }

    pub fn must_trash_give_way(&self) -> bool {
        self.check(Space::ZERO, Space::ZERO).is_err()
    }

    /// Refuses a volume operation if the trash would give way once it and the others have finished.
    pub fn check(&self, needed: Space, reserved_by_others: Space) -> Result<(), SpaceRefusal> {
        for unit in SpaceUnit::ALL.into_iter().filter(|it| self.disk.capacity.get(*it) > 0) {
            let amounts = [needed, self.disk.free, reserved_by_others, self.kept_free()];
            let [needed, free, reserved_by_others, kept_free] = amounts.map(|it| it.get(unit));
            if free < needed.saturating_add(reserved_by_others).saturating_add(kept_free) {
                return Err(SpaceRefusal {
                    unit,
                    needed,
                    free,
                    reserved_by_others,
                    kept_free,
                    held_by_trash: None,
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Every order of magnitude is equally likely.
    fn any_space() -> impl Strategy<Value = Space> {
        let amount = || (any::<u64>(), 2..64_u32).prop_map(|(bits, shift)| (bits >> shift).max(1));
        (amount(), amount()).prop_map(|(bytes, inodes)| Space { bytes, inodes })
    }

    fn any_ladder() -> impl Strategy<Value = Ladder> {
        let parts = (any_space(), any_space(), any_space(), any::<bool>(), any::<bool>());
        parts.prop_map(|(capacity, free, eviction, holds_pods, holds_store)| Ladder {
            disk: FileSystem { device: 0, capacity, free, holds_pods, holds_store },
            eviction,
        })
    }

    fn with_free(ladder: Ladder, free: Space) -> Ladder {
        Ladder { disk: FileSystem { free, ..ladder.disk }, ..ladder }
    }

    proptest! {
        #[test]
        fn trash_gives_way_before_any_lower_level_is_reached(ladder in any_ladder()) {
            let FileSystem { holds_pods, holds_store, .. } = ladder.disk;
            for (applies, bytes, inodes) in [
                (holds_pods || holds_store, HOST_FILES_BYTES, u64::MAX),
                (holds_pods, ladder.eviction.bytes, u64::MAX),
                (holds_pods, u64::MAX, ladder.eviction.inodes),
                (holds_store, STORE_BYTES, u64::MAX),
                (true, 0, u64::MAX),
                (true, u64::MAX, 0),
            ] {
                let at_level = with_free(ladder, Space { bytes, inodes });
                prop_assert!(!applies || at_level.must_trash_give_way());
            }
        }

        #[test]
        fn operation_is_refused_exactly_if_the_trash_would_give_way(
            after in any_ladder(),
            needed in any_space(),
            reserved in any_space(),
        ) {
            let written = needed.combine(reserved, u64::saturating_add);
            let before = with_free(after, after.disk.free.combine(written, u64::saturating_add));
            prop_assert_eq!(before.check(needed, reserved).is_err(), after.must_trash_give_way());
        }
    }

    #[test]
    fn small_and_nearly_full_disks_stay_usable() {
        for (case, is_shared, mib, expected) in [
            ("a move that would stop the store", true, [550, 267, 181], false),
            ("a small move to a small host", true, [550, 450, 100], true),
            ("a restore beside the data, 81% full", false, [450, 90, 58], true),
            ("a restore that does not fit", false, [450, 90, 85], false),
            ("changed blocks, 95% of a small disk", false, [500, 25, 10], true),
            ("changed blocks, 95% of the host's disk", true, [20_000, 1000, 300], true),
            ("the margin is bounded", true, [4_000_000, 3000, 500], true),
            ("the size is unknown", false, [0, 0, 100], true),
        ] {
            let [capacity, free, needed] = mib.map(|it: u64| Space::from_bytes(it << 20));
            let (holds_pods, holds_store) = (is_shared, is_shared);
            let disk = FileSystem { device: 0, capacity, free, holds_pods, holds_store };
            let ladder = Ladder { disk, eviction: Space::from_bytes(EVICTION_BYTES) };
            assert_eq!(ladder.check(needed, Space::ZERO).is_ok(), expected, "{case}");
        }
    }
}
