//! The identity of a directory whose generation has gone on elsewhere, because its disk was reverted or cloned.

use super::{CopyIdentity, Extent, GenerationId, Point, Version};

impl CopyIdentity {
    /// The next identity of a directory that has its generation only up to the backup at `known`. It outdates that
    /// generation and the `others`, so that no choice goes back to them, but remembers what it lacks of each.
    pub fn branch(&self, id: GenerationId, known: Point, others: &[Self]) -> Self {
        let mut others = Vec::from_iter(others.iter().filter(|it| it.lineage == self.lineage));
        // The first ones are forgotten first.
        others.sort_by_key(|it| it.generation.number);
        let mut next = self.succeed(id, &others);
        let (own, last) = (&self.generation, self.copied_at(known).version());
        for Version { generation, extent } in next.generation.ancestors.clone() {
            let mut shared = [&last].into_iter().chain(&own.last_backups).chain(&own.ancestors);
            let shared = shared.find(|it| it.generation == generation);
            let shared = shared.map_or(Extent::UpTo(Point(0)), |it| it.extent);
            if shared < extent {
                next.note_fork(Version { generation, extent: shared });
            }
        }
        next
    }

    /// Keeps the earliest fork of each ancestor.
    pub(super) fn note_fork(&mut self, fork: Version) {
        let is_same = |it: &Version| it.generation == fork.generation;
        match self.generation.forks.iter_mut().find(|it| is_same(it)) {
            Some(known) => known.extent = known.extent.min(fork.extent),
            None if self.generation.ancestors.iter().any(is_same) => {
                self.generation.forks.push(fork);
            }
            None => {}
        }
    }

    /// Whether `other` is on a branch that this one has left. The user has never chosen to give that up.
    pub fn has_forked_from(&self, other: &Self) -> bool {
        let is_beyond =
            |it: &Version| it.generation == other.generation.id && it.extent < other.extent;
        self.lineage == other.lineage && self.generation.forks.iter().any(is_beyond)
    }

    /// Whether this has taken the place of that generation's directory. A branch that has only seen its backups has
    /// not, or two clones would begin new branches in turn.
    pub fn continues(&self, generation: GenerationId) -> bool {
        let is_fork = self.generation.forks.iter().any(|it| it.generation == generation);
        let mut ancestors = self.generation.ancestors.iter();
        ancestors.any(|it| it.generation == generation && (it.extent == Extent::All || !is_fork))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(identity: &CopyIdentity, point: u64) -> CopyIdentity {
        identity.copied_at(Point(point))
    }

    #[test]
    fn branch_outdates_what_it_has_left_and_its_successors_remember_that() {
        let first = CopyIdentity::first(None, "pvc-1");
        let restored = at(&first, 2).succeed(GenerationId(1), &[&first]);
        let backups = [at(&first, 1), at(&first, 2), at(&restored, 3)];
        let branch = first.branch(GenerationId(2), Point(1), &backups);
        assert_eq!(branch.writable_as(Some(&first)).as_ref(), Some(&branch));
        let moved = branch.moved(Point(4), GenerationId(3));
        let back = backups[0].succeed(GenerationId(4), &[&branch]);
        for current in [&branch, &moved, &back] {
            assert!(backups.iter().all(|it| current.outdates(it)));
            assert_eq!(
                backups.each_ref().map(|it| current.has_forked_from(it)),
                [false, true, true]
            );
        }
    }

    #[test]
    fn two_clones_settle_on_one_branch_each() {
        let first = CopyIdentity::first(None, "pvc-1");
        let clone = first.branch(GenerationId(1), Point(1), &[at(&first, 2)]);
        assert!(clone.continues(first.generation.id));
        let original = first.branch(GenerationId(2), Point(2), &[at(&first, 2), at(&clone, 3)]);
        assert!(!original.continues(clone.generation.id) && !clone.continues(GenerationId(2)));
        assert!(original.has_forked_from(&at(&clone, 3)) && !original.outdates(&at(&clone, 5)));
    }

    #[test]
    fn reads_and_writes_first_format() {
        let golden = include_str!("../formats/branch.1.json").trim_end();
        let branch = CopyIdentity::first(None, "pvc-1").branch(GenerationId(7), Point(5), &[]);
        assert_eq!(branch.to_annotation(), golden);
        assert_eq!(CopyIdentity::parse(Some(golden)), Some(branch));
    }
}
