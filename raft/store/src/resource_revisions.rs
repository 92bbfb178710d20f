//! The revision of each resource's last change.
//!
//! Every node watches resources that rarely change, such as PersistentVolumes. When such a watch starts or resumes, it
//! would otherwise search the changes of all pods, so the cost would grow with nodes times pods.

use std::collections::BTreeMap;

use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_state::ClusterState;

/// Maps a key prefix such as `//pods/` to its last change. The entry is removed when that change is compacted.
#[derive(Default)]
pub(crate) struct ResourceRevisions {
    by_prefix: BTreeMap<String, Revision>,
}

impl ResourceRevisions {
    pub fn build(state: &ClusterState) -> Self {
        let mut revisions = Self::default();
        state.changed_keys().for_each(|(revision, key)| revisions.record(*revision, key));
        revisions
    }

    pub fn record(&mut self, revision: Revision, key: &Key) {
        let prefix = resource_prefix(key.as_str()).expect("every key names a resource");
        match self.by_prefix.get_mut(prefix) {
            Some(last) => *last = revision,
            None => drop(self.by_prefix.insert(prefix.to_owned(), revision)),
        }
    }

    pub fn compact(&mut self, compacted: Revision) {
        self.by_prefix.retain(|_, last| *last > compacted);
    }

    /// Returns `false` if no key under `prefix` has changed after `revision`, which must not be compacted.
    pub fn may_have_changed(&self, prefix: &str, revision: Revision) -> bool {
        resource_prefix(prefix)
            .is_none_or(|it| self.by_prefix.get(it).is_some_and(|last| *last > revision))
    }
}

/// Returns `/GROUP/RESOURCE/`, or `None` if `prefix` is shorter than that.
fn resource_prefix(prefix: &str) -> Option<&str> {
    let (last_slash, _) = prefix.bytes().enumerate().filter(|it| it.1 == b'/').nth(2)?;
    Some(&prefix[..=last_slash])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_out_only_resources_without_later_changes() {
        let mut revisions = ResourceRevisions::default();
        for (revision, key) in [(1, "//nodes//n"), (2, "//pods/a/p"), (3, "//pods/b/p")] {
            revisions.record(Revision(revision), &Key::parse(key).unwrap());
        }
        for (prefix, after, may_have_changed) in [
            ("//nodes/", 0, true),
            ("//nodes/", 1, false),
            ("//pods/b/", 2, true),
            ("//pods/b/p", 3, false),
            ("//services/", 0, false),
            ("//po", 2, true),
            ("", 2, true),
        ] {
            let found = revisions.may_have_changed(prefix, Revision(after));
            assert_eq!(found, may_have_changed, "{prefix} after {after}");
        }
        revisions.compact(Revision(2));
        assert_eq!(Vec::from_iter(revisions.by_prefix.keys()), ["//pods/"]);
    }
}
