//! The record of which uploads to S3 were read back (`s3-uploads.json`), and which of them retention deletes.
//!
//! Only the uploads that are listed as verified count toward retention. So a record that is lost, outdated or from
//! before an upgrade delays deletions, and never lets a damaged upload displace an intact one.

use std::collections::{BTreeMap, BTreeSet};

use kactor_cluster::host::KeyHash;
use kactor_data_dir::{DataDir, stored_file};
use serde::{Deserialize, Serialize};

use crate::names::{PLAIN_SUFFIX, SnapshotSeries};

/// How many unverified uploads are remembered. With write-only credentials, no upload is ever verified.
const UNVERIFIED_MAX: usize = 32;
/// How many verified uploads are remembered beyond the retention, in case they cannot be deleted.
const EXPIRED_MAX: usize = 32;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadRecord {
    verified: BTreeSet<String>,
    /// The names and hashes of the uploads that have not been read back.
    unverified: BTreeMap<String, KeyHash>,
}

impl UploadRecord {
    /// Reads the entries of `series`. Those from before a restore belong to another one.
    pub(crate) fn read(dir: &DataDir, series: &SnapshotSeries) -> anyhow::Result<Self> {
        let stored = stored_file::read::<Self>(&dir.uploads_file(), "the next upload replaces it")?;
        let mut record = stored.unwrap_or_default();
        record.retain(|it| series.time_of(it).is_some());
        Ok(record)
    }

    pub(crate) fn write(&self, dir: &DataDir) -> anyhow::Result<()> {
        stored_file::write(&dir.uploads_file(), self)
    }

    pub(crate) fn unverified(&self) -> BTreeMap<String, KeyHash> {
        self.unverified.clone()
    }

    /// The newest upload that is known to be in the bucket without encryption.
    pub(crate) fn last_unencrypted(&self) -> Option<String> {
        self.verified.iter().rfind(|it| it.ends_with(PLAIN_SUFFIX)).cloned()
    }

    pub(crate) fn record_unverified(&mut self, name: &str, sha256: KeyHash) {
        self.verified.remove(name);
        self.unverified.insert(name.to_owned(), sha256);
        if self.unverified.len() > UNVERIFIED_MAX {
            self.unverified.pop_first();
        }
    }

    pub(crate) fn record_verified(&mut self, name: &str, retention: usize) {
        self.unverified.remove(name);
        self.verified.insert(name.to_owned());
        while self.verified.len() > retention.saturating_add(EXPIRED_MAX) {
            self.verified.pop_first();
        }
    }

    pub(crate) fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.verified.retain(|it| is_kept(it));
        self.unverified.retain(|it, _| is_kept(it));
    }

    /// Returns the objects to delete so that `retention` verified ones remain, including `latest`. An object that is
    /// not in the record is deleted once it is older than all of those.
    pub(crate) fn expired<'a>(
        &self,
        series: &SnapshotSeries,
        listed: &[&'a str],
        (latest, retention): (&str, usize),
    ) -> Vec<&'a str> {
        let others = listed.iter().copied().filter(|it| *it != latest);
        let (verified, rest): (Vec<&str>, Vec<&str>) =
            others.partition(|it| self.verified.contains(*it));
        if verified.len() + 1 < retention {
            return Vec::new();
        }
        let mut expired = series.expired(verified.iter().copied(), latest, retention);
        let kept = verified.iter().filter(|it| !expired.contains(it));
        let oldest_kept = kept.fold(latest, |oldest, it| oldest.min(*it));
        expired.extend(rest.into_iter().filter(|it| {
            *it < oldest_kept && series.time_of(it).is_some() && !self.unverified.contains_key(*it)
        }));
        expired
    }
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;

    use super::*;

    const HASH: KeyHash = KeyHash([0x11; 32]);

    fn series() -> SnapshotSeries {
        SnapshotSeries::new("n1", "0a1b2c3d")
    }

    fn name(seconds: u64) -> String {
        series().name(Timestamp::from_seconds(seconds), false)
    }

    #[test]
    fn reads_first_format() {
        let mut expected = UploadRecord::default();
        expected.record_verified(&name(1), 5);
        expected.record_unverified(&name(2), HASH);
        let golden = include_str!("formats/s3-uploads.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &expected);
    }

    #[test]
    fn only_verified_uploads_displace_others() {
        let mut names: Vec<String> = (1..=5).map(name).collect();
        names.push("a-note.txt".to_owned());
        let listed: Vec<&str> = names.iter().map(String::as_str).collect();
        for (verified, unverified, retention, expected) in [
            (vec![1, 2, 3, 4], vec![], 2, vec![1, 2, 3]),
            (vec![1, 2], vec![3, 4], 2, vec![1]),
            (vec![1], vec![], 2, vec![]),
            (vec![], vec![], 2, vec![]),
            (vec![3], vec![], 2, vec![1, 2]),
            (vec![], vec![2], 1, vec![1, 3, 4]),
        ] {
            let mut record = UploadRecord::default();
            for seconds in &verified {
                record.record_verified(&name(*seconds), retention);
            }
            for seconds in unverified {
                record.record_unverified(&name(seconds), HASH);
            }
            let expired = record.expired(&series(), &listed, (name(5).as_str(), retention));
            assert_eq!(expired, expected.into_iter().map(name).collect::<Vec<_>>(), "{verified:?}");
        }
    }

    #[test]
    fn record_is_bounded() {
        let mut record = UploadRecord::default();
        for seconds in 0..100 {
            record.record_verified(&name(seconds), 5);
            record.record_unverified(&name(seconds + 100), HASH);
        }
        assert_eq!(record.verified.len(), 5 + EXPIRED_MAX);
        assert_eq!(record.unverified.len(), UNVERIFIED_MAX);
    }
}
