//! Chooses the power cuts to try: at which points of a record, and what each one loses.
//!
//! A few unsynced writes already allow more states than can be tried. So each point gets the patterns of loss that real
//! file systems produce, and two random ones.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use kactor_simulations::SimRng;

use super::model::{Fate, Inode, Losses, Operation, Record};

/// How many of the points that `overwrites_after_growth` finds are in a sample.
const RISKY_POINTS_MAX: usize = 3;

/// Which unsynced operations a power cut loses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LossPattern {
    /// As after `kill -9`.
    Nothing,
    Everything,
    /// Names are ahead of their data, so new files are empty. This is ext4's delayed allocation.
    Data,
    /// Names and lengths are ahead of their data, so new files are full of zeros.
    DataButNotLengths,
    /// Only overwrites of existing bytes reach the disk, as when ext4 has not committed its journal.
    Metadata,
    /// One operation is lost although all later ones are not.
    OneOperation,
    /// Each operation is kept, lost or torn.
    Random,
}

const PATTERNS: [LossPattern; 7] = [
    LossPattern::Nothing,
    LossPattern::Everything,
    LossPattern::Data,
    LossPattern::DataButNotLengths,
    LossPattern::Metadata,
    LossPattern::OneOperation,
    LossPattern::Random,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PowerCut {
    pub point: usize,
    pub pattern: LossPattern,
}

impl PowerCut {
    pub fn losses(self, record: &Record, seed: u64) -> Losses {
        let rng = SimRng::new(seed, &self.point.to_string());
        let unsynced = record.unsynced(self.point);
        let chosen = unsynced.get(rng.below(unsynced.len() as u64) as usize).copied();
        let fate = |index: usize| {
            let operation = &record.steps()[index].operation;
            let is_write = matches!(operation, Operation::Write { .. });
            let is_resize = matches!(operation, Operation::Resize { .. });
            match self.pattern {
                LossPattern::Nothing => None,
                LossPattern::Everything => Some(Fate::Lost),
                LossPattern::Data => (is_write || is_resize).then_some(Fate::Lost),
                LossPattern::DataButNotLengths => is_write.then_some(Fate::LengthOnly),
                LossPattern::Metadata if is_write => Some(Fate::OverwriteOnly),
                LossPattern::Metadata => Some(Fate::Lost),
                LossPattern::OneOperation => (chosen == Some(index)).then_some(Fate::Lost),
                LossPattern::Random => match rng.below(6) {
                    0 => Some(Fate::Lost),
                    1 if is_write => Some(Fate::Torn(rng.next_u64())),
                    _ => None,
                },
            }
        };
        let mut losses = unsynced.iter().filter_map(|it| Some((*it, fate(*it)?))).collect();
        record.keep_predecessors(self.point, &mut losses);
        losses
    }
}

/// Returns a hash of the changes that reach the disk. Cuts with the same hash leave the same files.
pub fn fingerprint(record: &Record, point: usize, losses: &Losses) -> u64 {
    let mut hasher = DefaultHasher::new();
    for (index, step) in record.steps()[..point].iter().enumerate() {
        let fate = losses.get(&index);
        if step.operation.changes_files() && fate != Some(&Fate::Lost) {
            (index, fate).hash(&mut hasher);
        }
    }
    hasher.finish()
}

/// Returns every pattern at every point from `first_point` on.
pub fn all(record: &Record, first_point: usize) -> impl Iterator<Item = PowerCut> + use<> {
    let points = first_point..=record.steps().len();
    points.flat_map(|point| PATTERNS.map(|pattern| PowerCut { point, pattern }))
}

/// Returns the cuts that most often find a fault, followed by `n_random` random ones.
pub fn sample(record: &Record, first_point: usize, n_random: usize, seed: u64) -> Vec<PowerCut> {
    // At the end, everything has been acknowledged, so these two find each sync that is missing altogether.
    let end = record.steps().len();
    let mut cuts = Vec::from(
        [LossPattern::Data, LossPattern::Everything]
            .map(|pattern| PowerCut { point: end, pattern }),
    );
    let risky_points = overwrites_after_growth(record, first_point).into_iter();
    let risky_cuts = risky_points.map(|point| PowerCut { point, pattern: LossPattern::Metadata });
    cuts.extend(risky_cuts.take(RISKY_POINTS_MAX));

    // Choose a kind of step first, so that thousands of appends do not crowd out a single rename.
    let mut kinds: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (index, step) in record.steps().iter().enumerate().skip(first_point) {
        let name = step.path.file_name().unwrap_or_default().to_string_lossy();
        let name = name.replace(|it: char| it.is_ascii_hexdigit(), "");
        kinds.entry((step.verb, name)).or_default().push(index + 1);
    }
    let kinds: Vec<Vec<usize>> = kinds.into_values().collect();
    let rng = SimRng::new(seed, "sample");
    let below = |bound: usize| rng.below(bound as u64) as usize;
    cuts.extend((0..n_random).map(|_| {
        let points = &kinds[below(kinds.len())];
        PowerCut { point: points[below(points.len())], pattern: PATTERNS[below(PATTERNS.len())] }
    }));
    cuts
}

/// The state of one file since its last sync.
#[derive(Default)]
struct FileGrowth {
    length: usize,
    synced_length: usize,
    synced_at: usize,
}

/// Returns the points at which a file has grown and synced bytes of it have then been overwritten: the last such point
/// before each sync, those with the most bytes first. A database that moves its pages to the end of its file and reuses
/// their old place can lose both copies there.
fn overwrites_after_growth(record: &Record, first_point: usize) -> Vec<usize> {
    let mut files: BTreeMap<Inode, FileGrowth> = BTreeMap::new();
    // The number of overwritten bytes and the last point, by file and by its preceding sync.
    let mut overwrites: BTreeMap<(Inode, usize), (usize, usize)> = BTreeMap::new();
    for (index, step) in record.steps().iter().enumerate() {
        let sync = |it: &mut FileGrowth| (it.synced_length, it.synced_at) = (it.length, index);
        match &step.operation {
            Operation::Allocate { inode, content, .. } => {
                files.entry(*inode).or_default().length = content.len();
            }
            Operation::Resize { inode, length } => {
                files.entry(*inode).or_default().length = *length;
            }
            Operation::Write { inode, offset, data } => {
                let (file, end) = (files.entry(*inode).or_default(), offset + data.len());
                file.length = file.length.max(end);
                let n_bytes = end.min(file.synced_length).saturating_sub(*offset);
                if index >= first_point && file.length > file.synced_length && n_bytes > 0 {
                    let overwrite = overwrites.entry((*inode, file.synced_at)).or_default();
                    *overwrite = (overwrite.0 + n_bytes, index + 1);
                }
            }
            Operation::Fsync(inode) | Operation::Fdatasync(inode) => {
                sync(files.entry(*inode).or_default());
            }
            Operation::Syncfs => files.values_mut().for_each(sync),
            _ => {}
        }
    }
    let mut overwrites: Vec<(usize, usize)> = overwrites.into_values().collect();
    overwrites.sort_unstable();
    overwrites.into_iter().rev().map(|(_, point)| point).collect()
}

mod tests {
    use std::collections::BTreeSet;

    use super::super::model::tests::{record, summary};
    use super::*;

    fn state_at_end(record: &Record, pattern: LossPattern, seed: u64) -> String {
        let point = record.steps().len();
        summary(&record.replay(point, &PowerCut { point, pattern }.losses(record, seed)))
    }

    #[test]
    fn patterns_lose_what_they_name() {
        let record = record(
            "create a; write a 0 oo; syncfs; write a 1 xy; create t; write t 0 z; rename t b",
        );
        for (pattern, expected) in [
            (LossPattern::Nothing, "a=oxy b=z"),
            (LossPattern::Everything, "a=oo"),
            (LossPattern::Data, "a=oo b="),
            (LossPattern::DataButNotLengths, "a=oo_ b=_"),
            (LossPattern::Metadata, "a=ox"),
        ] {
            assert_eq!(state_at_end(&record, pattern, 1), expected, "{pattern:?}");
        }
    }

    #[test]
    fn random_patterns_reorder_writes_and_keep_synced_ones() {
        let record = record("create a; write a 0 s; syncfs; write a 1 x; write a 2 y");
        for (pattern, expected) in [
            (LossPattern::OneOperation, &["a=s_y", "a=sx"][..]),
            (LossPattern::Random, &["a=s", "a=s_", "a=s__", "a=s_y", "a=sx", "a=sx_", "a=sxy"]),
        ] {
            let states: BTreeSet<_> =
                (0..2000).map(|it| state_at_end(&record, pattern, it)).collect();
            assert_eq!(Vec::from_iter(states), expected, "{pattern:?}");
        }
    }

    #[test]
    fn finds_overwrites_in_a_file_whose_growth_is_not_synced() {
        for (script, expected) in [
            ("write a 2 x; write a 0 y; sync_file_range a; write a 1 z; fsync a", vec![8]),
            ("resize a 9; write a 0 y", vec![6]),
            ("write a 2 x; write a 0 yy; fsync a; write a 3 x; write a 0 y", vec![6, 9]),
            ("write a 0 y; write a 2 x", vec![]),
            ("write a 2 x; fsync a; write a 0 y", vec![]),
            ("write a 2 x; write a 3 y", vec![]),
        ] {
            let record = record(&format!("create a; write a 0 oo; syncfs; {script}"));
            assert_eq!(overwrites_after_growth(&record, 0), expected, "{script}");
        }
    }
}
