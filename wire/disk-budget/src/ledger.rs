//! The space that the running volume operations of one host have reserved, for each file system.
//!
//! What an operation has written is already missing from the measured free space, so only the rest counts as reserved.

use crate::ladder::Ladder;
use crate::refusal::SpaceRefusal;
use crate::space::Space;

/// `K` identifies an operation, which has at most one reservation on each file system.
#[derive(Debug, Clone)]
pub struct Ledger<K> {
    /// Oldest first.
    reservations: Vec<Reservation<K>>,
}

#[derive(Debug, Clone)]
struct Reservation<K> {
    operation: K,
    device: u64,
    total: Space,
    written: Space,
}

impl<K> Reservation<K> {
    fn unwritten(&self) -> Space {
        self.total.combine(self.written, u64::saturating_sub)
    }
}

impl<K> Default for Ledger<K> {
    fn default() -> Self {
        Self { reservations: Vec::new() }
    }
}

impl<K: PartialEq> Ledger<K> {
    /// Reserves `total`, of which `written` is on the disk already. Calling it again changes the size. A refusal
    /// changes nothing.
    pub fn reserve(
        &mut self,
        operation: K,
        ladder: &Ladder,
        total: Space,
        written: Space,
    ) -> Result<(), SpaceRefusal> {
        let position = self.position(&operation, ladder);
        let new = Reservation { operation, device: ladder.disk.device, total, written };
        ladder.check(new.unwritten(), self.reserved_by_others(&new.operation, ladder))?;
        match position {
            Some(position) => self.reservations[position] = new,
            None => self.reservations.push(new),
        }
        Ok(())
    }

    /// Records all that the operation has written so far, and fails if it must give up because the rest no longer
    /// fits. Only older operations count against it. Measure the disk after `written`.
    ///
    /// # Panics
    /// If the operation has no reservation.
    pub fn check_progress(
        &mut self,
        operation: &K,
        ladder: &Ladder,
        written: Space,
    ) -> Result<(), SpaceRefusal> {
        let Some(position) = self.position(operation, ladder) else {
            // Its disk was unmounted or replaced, so it comes last on the one that is there now.
            let own = self.reservations.iter().find(|it| it.operation == *operation);
            let total = own.expect("an operation reserves before it writes").total;
            return ladder.check(total, self.reserved(ladder, |_| true));
        };
        self.reservations[position].written = written;
        let reserved = self.reserved(ladder, |it| it < position);
        ladder.check(self.reservations[position].unwritten(), reserved)
    }

    /// What the other operations have yet to write to this file system.
    pub fn reserved_by_others(&self, operation: &K, ladder: &Ladder) -> Space {
        let position = self.position(operation, ladder);
        self.reserved(ladder, |it| Some(it) != position)
    }

    /// Ends the operation's reservations on all file systems.
    pub fn release(&mut self, operation: &K) {
        self.reservations.retain(|it| it.operation != *operation);
    }

    fn position(&self, operation: &K, ladder: &Ladder) -> Option<usize> {
        let device = ladder.disk.device;
        self.reservations.iter().position(|it| it.operation == *operation && it.device == device)
    }

    fn reserved(&self, ladder: &Ladder, is_counted: impl Fn(usize) -> bool) -> Space {
        let all = self.reservations.iter().enumerate();
        all.filter(|(position, it)| it.device == ladder.disk.device && is_counted(*position))
            .fold(Space::ZERO, |sum, (_, it)| sum.combine(it.unwritten(), u64::saturating_add))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::space::FileSystem;

    fn mib(n: u64) -> Space {
        Space::from_bytes(n << 20)
    }

    /// It keeps 20 MiB and 2 of its 10 free inodes.
    fn ladder(device: u64, free_mib: u64) -> Ladder {
        let capacity = Space { inodes: 100, ..mib(1000) };
        let free = Space { inodes: 10, ..mib(free_mib) };
        let disk = FileSystem { device, capacity, free, ..FileSystem::default() };
        Ladder { disk, eviction: Space::ZERO }
    }

    #[test]
    fn counts_written_space_once_and_ends_the_newest_operation_first() {
        let mut ledger = Ledger::default();
        // A row with a total reserves, and one without reports progress.
        for (case, operation, (device, free), total, written, expected) in [
            ("the first", 'a', (1, 520), Some(300), 0, true),
            ("too much beside it", 'b', (1, 520), Some(201), 0, false),
            ("another file system", 'c', (2, 520), Some(500), 0, true),
            ("progress", 'a', (1, 420), None, 100, true),
            ("the rest of the disk", 'b', (1, 420), Some(200), 0, true),
            ("a repeated request", 'a', (1, 420), Some(300), 100, true),
            ("growing into another's space", 'a', (1, 420), Some(301), 100, false),
            ("the refusal has changed nothing", 'b', (1, 420), None, 0, true),
            ("a pod writes, and the older goes on", 'a', (1, 400), None, 100, true),
            ("the newer gives up", 'b', (1, 400), None, 0, false),
            ("the older no longer fits", 'a', (1, 219), None, 100, false),
            ("more than it has reserved", 'c', (2, 19), None, 501, false),
            ("its disk was unmounted", 'c', (1, 900), None, 501, false),
        ] {
            let ladder = ladder(device, free);
            let result = match total {
                Some(total) => ledger.reserve(operation, &ladder, mib(total), mib(written)),
                None => ledger.check_progress(&operation, &ladder, mib(written)),
            };
            assert_eq!(result.is_ok(), expected, "{case}: {result:?}");
        }
        ledger.release(&'a');
        assert_eq!(ledger.check_progress(&'b', &ladder(1, 220), Space::ZERO), Ok(()));
    }

    #[test]
    fn refusal_states_the_figures() {
        let (mut ledger, ladder) = (Ledger::default(), ladder(1, 100));
        ledger.reserve('a', &ladder, mib(50), mib(10)).unwrap();
        for (needed, expected) in [
            (
                mib(41),
                "41 MiB needed, 100 MiB free, of which other volume operations have reserved 40 MiB and 20 MiB \
                 must stay free; the trash holds 7 MiB, which `kactor volume list` shows",
            ),
            (
                Space { bytes: 0, inodes: 9 },
                "9 inodes needed, 10 inodes free, of which 2 inodes must stay free",
            ),
        ] {
            let refusal = ledger.reserve('b', &ladder, needed, Space::ZERO).unwrap_err();
            let text = refusal.with_trash(mib(7)).to_string();
            assert_eq!(text, format!("not enough disk space: {expected}"));
        }
    }
}
