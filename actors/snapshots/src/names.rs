//! The file names of scheduled snapshots, and which of them retention deletes.
//!
//! A name contains the host and the cluster ID. Hosts can therefore share a directory or a bucket, and an empty cluster
//! on a reinstalled host never deletes the snapshots that its operator is about to restore.

use kactor_protocol::Timestamp;

pub(super) const PLAIN_SUFFIX: &str = ".snapshot";
pub(super) const ENCRYPTED_SUFFIX: &str = ".snapshot.age";
const CLUSTER_ID_CHARS: usize = 8;
/// The period of the default schedule.
const HALF_DAY_SECONDS: u64 = 12 * 3600;

/// The scheduled snapshots of one host in one cluster, such as `kactor-n1-0a1b2c3d-20260101T120000Z.snapshot`.
pub(super) struct SnapshotSeries {
    prefix: String,
}

impl SnapshotSeries {
    pub fn new(node: &str, cluster: &str) -> Self {
        let cluster: String = cluster.chars().take(CLUSTER_ID_CHARS).collect();
        Self { prefix: format!("kactor-{node}-{cluster}-") }
    }

    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    pub fn name(&self, time: Timestamp, is_encrypted: bool) -> String {
        let suffix = if is_encrypted { ENCRYPTED_SUFFIX } else { PLAIN_SUFFIX };
        format!("{}{}{suffix}", self.prefix, compact_time(time))
    }

    /// Returns the time in a name, or `None` if the name is not in this series.
    pub fn time_of(&self, name: &str) -> Option<Timestamp> {
        let rest = name.strip_prefix(&self.prefix)?;
        let text = rest.strip_suffix(PLAIN_SUFFIX).or(rest.strip_suffix(ENCRYPTED_SUFFIX))?;
        let [year, month, day_and_hour, minute, second] =
            [0..4, 4..6, 6..11, 11..13, 13..16].map(|it| text.get(it).unwrap_or_default());
        let time = format!("{year}-{month}-{day_and_hour}:{minute}:{second}").parse().ok()?;
        (compact_time(time) == text).then_some(time)
    }

    /// Returns the names to delete so that `retention` remain. `latest` always remains, even if the clock was set back.
    pub fn expired<'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
        latest: &str,
        retention: usize,
    ) -> Vec<&'a str> {
        let mut older: Vec<&str> =
            names.filter(|it| *it != latest && self.time_of(it).is_some()).collect();
        older.sort_unstable();
        older.truncate((older.len() + 1).saturating_sub(retention));
        older
    }

    /// The first snapshot of each of the last `count` half days that have one: what the default schedule would leave.
    pub fn first_of_half_days<'a>(&self, names: &'a [String], count: usize) -> Vec<&'a str> {
        let mut dated: Vec<(u64, &str)> = names
            .iter()
            .filter_map(|it| Some((self.time_of(it)?.seconds() / HALF_DAY_SECONDS, it.as_str())))
            .collect();
        dated.sort_unstable();
        dated.dedup_by_key(|it| it.0);
        dated.into_iter().rev().take(count).map(|it| it.1).collect()
    }
}

/// The start of the cluster ID in the name of a scheduled snapshot.
pub(super) fn cluster_of(name: &str) -> Option<&str> {
    name.strip_prefix("kactor-")?.rsplit('-').nth(1).filter(|it| it.len() == CLUSTER_ID_CHARS)
}

/// Formats a time in the basic format of ISO 8601, such as `20260101T120000Z`.
fn compact_time(time: Timestamp) -> String {
    time.rfc3339().replace(['-', ':'], "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_deletes_only_oldest_of_own_series() {
        let series = SnapshotSeries::new("n1", "0a1b2c3d-ffff");
        let name = |seconds| series.name(Timestamp::from_seconds(seconds), seconds == 2);
        assert_eq!(name(2), "kactor-n1-0a1b2c3d-19700101T000002Z.snapshot.age");
        assert_eq!(series.time_of(&name(2)), Some(Timestamp::from_seconds(2)));
        let mut names = vec![name(3), name(1), name(4), name(2)];
        names.extend(
            [
                "kactor-n1-99999999-19700101T000000Z.snapshot",
                "kactor-n2-0a1b2c3d-19700101T000000Z.snapshot",
                "kactor-n1-0a1b2c3d-19700101T000000Z-keep.snapshot",
                "kactor-n1-0a1b2c3d-19700101T000000Z.snapshot.bak",
                "kactor-n1-0a1b2c3d-ééééééééé.snapshot",
                "notes.txt",
            ]
            .map(str::to_owned),
        );
        for (latest, retention, expected) in
            [(4, 2, vec![1, 2]), (4, 1, vec![1, 2, 3]), (4, 9, vec![]), (1, 2, vec![2, 3])]
        {
            let expired =
                series.expired(names.iter().map(String::as_str), &name(latest), retention);
            assert_eq!(expired, expected.into_iter().map(name).collect::<Vec<_>>());
        }
    }

    #[test]
    fn frequent_snapshots_do_not_displace_those_of_the_default_schedule() {
        let series = SnapshotSeries::new("n1", "0a1b2c3d");
        let name = |hours: u64| series.name(Timestamp::from_seconds(hours * 3600), false);
        let names = [50, 0, 12, 49, 23, 51].map(name);
        for (count, expected) in [(0, vec![]), (2, vec![49, 12]), (5, vec![49, 12, 0])] {
            let expected: Vec<String> = expected.into_iter().map(name).collect();
            assert_eq!(series.first_of_half_days(&names, count), expected);
        }
    }
}
