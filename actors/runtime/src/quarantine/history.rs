//! Counts the crashes during which each object was being handled, and decides which objects are quarantined
//! (no longer processed, to break a crash loop).

use std::time::Duration;

use kactor_protocol::Timestamp;
use serde::{Deserialize, Serialize};

/// Number of recorded crashes after which an object is quarantined. A `kill -9` looks like a crash, and a few of them
/// can hit the same object by chance, because each start resumes the same work. The first crash of a loop is not
/// recorded, so the quarantine starts after the fifth.
const CRASHES_MAX: u32 = 4;
/// Crashes further apart than this do not count as a crash loop.
const CRASH_WINDOW: Duration = Duration::from_secs(60 * 60);
/// Maximum number of entries; beyond it the oldest are dropped.
const ENTRIES_MAX: usize = 256;

/// An object that is about to be handled.
#[derive(Debug, Clone, Copy)]
pub struct ObjectId<'a> {
    /// Its key in the store, such as `/apps/deployments/default/web`.
    pub key: &'a str,
    pub uid: &'a str,
    pub generation: i64,
}

/// One generation of one object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObjectVersion {
    pub key: String,
    pub uid: String,
    pub generation: i64,
}

impl ObjectVersion {
    pub fn matches(&self, object: ObjectId<'_>) -> bool {
        self.uid == object.uid && self.generation == object.generation && self.key == object.key
    }
}

#[derive(Debug, Default, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct CrashHistory {
    /// Oldest first.
    objects: Vec<CrashEntry>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct CrashEntry {
    #[serde(flatten)]
    object: ObjectVersion,
    crashes: u32,
    last_crash: Timestamp,
}

impl CrashHistory {
    /// Treats a corrupt file as empty: it must never prevent a host from starting.
    pub(super) fn parse(json: &[u8]) -> Self {
        serde_json::from_slice(json).unwrap_or_default()
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers serialize")
    }

    /// Records how the last run ended. If no object was in progress, there is no crash loop and all counts are reset. A
    /// crash on another object does not reset the counts, because several objects may crash kactor alternately.
    pub(super) fn record_exit(&mut self, mut in_progress: Vec<ObjectVersion>, now: Timestamp) {
        let is_in_loop =
            |it: &CrashEntry| !in_progress.is_empty() && now.since(it.last_crash) < CRASH_WINDOW;
        self.objects.retain(|it| it.is_quarantined() || is_in_loop(it));
        // Several threads may have worked on one object.
        in_progress.sort();
        in_progress.dedup();
        for object in in_progress {
            let existing_index = self.objects.iter().position(|it| it.object == object);
            let crashes =
                existing_index.map_or(0, |at| self.objects.remove(at).crashes).saturating_add(1);
            self.objects.push(CrashEntry { object, crashes, last_crash: now });
        }
        self.objects.drain(..self.objects.len().saturating_sub(ENTRIES_MAX));
    }

    pub(super) fn quarantined(&self) -> Vec<ObjectVersion> {
        self.objects.iter().filter(|it| it.is_quarantined()).map(|it| it.object.clone()).collect()
    }
}

impl CrashEntry {
    fn is_quarantined(&self) -> bool {
        self.crashes >= CRASHES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each crash is given as its minute and the objects in progress, one character each.
    fn quarantined_after(crashes: &[(u64, &str)]) -> String {
        let mut history = CrashHistory::default();
        for (minute, names) in crashes {
            let object =
                |name: char| ObjectVersion { key: name.into(), uid: "u".into(), generation: 1 };
            history.record_exit(names.chars().map(object).collect(), Timestamp(minute * 60_000));
            history = CrashHistory::parse(&history.to_json());
        }
        history.quarantined().into_iter().map(|it| it.key).collect()
    }

    #[test]
    fn only_objects_in_progress_at_repeated_crashes_are_quarantined() {
        let cases: [(&[(u64, &str)], &str); 7] = [
            (&[(0, "a"), (1, "a"), (2, "a")], ""),
            (&[(0, "aaaa")], ""),
            (&[(0, "ab"), (1, "ac"), (2, "ab"), (3, "ab")], "a"),
            (&[(0, "a"), (1, "b"), (2, "a"), (3, "b"), (4, "a"), (5, "a")], "a"),
            (&[(0, "a"), (1, "a"), (2, "a"), (3, ""), (4, "a")], ""),
            (&[(0, "a"), (1, "a"), (2, "a"), (63, "a")], ""),
            (&[(0, "a"), (1, "a"), (2, "a"), (3, "a"), (4, ""), (9999, "b")], "a"),
        ];
        for (crashes, expected) in cases {
            assert_eq!(quarantined_after(crashes), expected, "{crashes:?}");
        }
    }

    #[test]
    fn reads_first_file_format_and_treats_corrupt_file_as_empty() {
        let golden = r#"{"objects":[{"key":"//pods/a/b","uid":"u","generation":3,"crashes":4,"lastCrash":1000}]}"#;
        let history = CrashHistory::parse(golden.as_bytes());
        assert!(history.quarantined()[0].matches(ObjectId {
            key: "//pods/a/b",
            uid: "u",
            generation: 3
        }));
        assert_eq!(history.to_json(), golden.as_bytes());
        assert_eq!(CrashHistory::parse(&golden.as_bytes()[..20]).quarantined(), []);
    }
}
