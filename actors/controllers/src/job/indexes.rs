//! Sets of completion indexes in the Job status format: `1,3-5,7`.

use std::fmt;

/// Sorted inclusive ranges that are neither adjacent nor overlapping.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct IndexSet(Vec<(i64, i64)>);

impl IndexSet {
    /// Ignores invalid entries and indexes that are not below `completions`.
    pub fn parse(text: &str, completions: i64) -> Self {
        let range = |it: &str| {
            let (first, last) = it.split_once('-').unwrap_or((it, it));
            let last = last.parse::<i64>().ok()?.min(completions - 1);
            Some((first.parse::<i64>().ok()?, last))
        };
        Self::from_ranges(text.split(',').filter_map(range).collect())
    }

    fn from_ranges(mut ranges: Vec<(i64, i64)>) -> Self {
        ranges.retain(|(first, last)| 0 <= *first && first <= last);
        ranges.sort_unstable();
        let mut merged: Vec<(i64, i64)> = Vec::with_capacity(ranges.len());
        for (first, last) in ranges {
            match merged.last_mut() {
                Some(previous) if first <= previous.1 + 1 => previous.1 = previous.1.max(last),
                _ => merged.push((first, last)),
            }
        }
        Self(merged)
    }

    pub fn with(&self, indexes: impl IntoIterator<Item = i64>) -> Self {
        let indexes = indexes.into_iter().map(|it| (it, it));
        Self::from_ranges(self.0.iter().copied().chain(indexes).collect())
    }

    pub fn union(&self, other: &Self) -> Self {
        Self::from_ranges(self.0.iter().chain(&other.0).copied().collect())
    }

    pub fn count(&self) -> i64 {
        self.0.iter().map(|(first, last)| last - first + 1).sum()
    }

    pub fn contains(&self, index: i64) -> bool {
        let position = self.0.partition_point(|it| it.1 < index);
        self.0.get(position).is_some_and(|it| it.0 <= index)
    }

    /// The size of the intersection.
    pub fn intersection_count(&self, other: &Self) -> i64 {
        // By the inclusion-exclusion principle.
        self.count() + other.count() - self.union(other).count()
    }

    /// The lowest `limit` indexes below `completions` that are not in the set.
    pub fn missing(&self, completions: i64, limit: usize) -> Vec<i64> {
        let mut missing = Vec::new();
        let mut next = 0;
        for (first, last) in self.0.iter().copied().chain([(completions, completions)]) {
            let n_needed = limit - missing.len();
            missing.extend((next..first.min(completions)).take(n_needed));
            next = last + 1;
        }
        missing
    }
}

impl fmt::Display for IndexSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (position, (first, last)) in self.0.iter().enumerate() {
            let comma = if position > 0 { "," } else { "" };
            match last - first {
                0 => write!(f, "{comma}{first}")?,
                1 => write!(f, "{comma}{first},{last}")?,
                _ => write!(f, "{comma}{first}-{last}")?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_merges_and_formats() {
        for (text, added, expected) in [
            ("", vec![], ""),
            ("", vec![3, 1, 2], "1-3"),
            ("1,3-5,7", vec![6], "1,3-7"),
            ("0,1", vec![], "0,1"),
            ("0-2,x,8-20", vec![], "0-2,8,9"),
            ("12", vec![], ""),
        ] {
            assert_eq!(IndexSet::parse(text, 10).with(added).to_string(), expected, "{text:?}");
        }
    }

    #[test]
    fn computes_membership_missing_indexes_and_intersection() {
        let set = IndexSet::parse("1,3-5", 8);
        let members: Vec<i64> = (0..8).filter(|it| set.contains(*it)).collect();
        assert_eq!((members, set.count()), (vec![1, 3, 4, 5], 4));
        assert_eq!(set.missing(8, 3), [0, 2, 6]);
        assert_eq!(set.missing(3, 9), [0, 2]);
        assert_eq!(set.intersection_count(&IndexSet::parse("0-3,5", 8)), 3);
    }
}
