//! Tells a controller that fails, which `kactor status` reports, from an object that fails. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_protocol::store::Key;

/// Limits the backoff of the keys that make a controller fail, because only their retry ends the report.
pub(crate) const FAILING_BACKOFF_MAX: Duration = Duration::from_secs(60);

/// How a reconcile ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReconcileEnd {
    NoWrites,
    Written,
    /// The API refused a write, for example because of a quota or a webhook.
    Rejected,
    /// A panic or a server error.
    Failed,
}

/// The keys whose last reconcile failed, with no successful write since, by `scope`. Each is also in the work queue.
#[derive(Default)]
pub(crate) struct FailingKeys(BTreeMap<String, BTreeSet<Key>>);

/// A Namespace and the objects in it count as one, so that one tenant cannot make a controller fail.
fn scope(key: &Key) -> &str {
    if key.namespace().is_empty() { key.name() } else { key.namespace() }
}

impl FailingKeys {
    pub(crate) fn record(&mut self, key: &Key, end: ReconcileEnd) {
        match end {
            ReconcileEnd::Written => self.0.clear(),
            ReconcileEnd::NoWrites | ReconcileEnd::Rejected => {
                if let Some(keys) = self.0.get_mut(scope(key))
                    && keys.remove(key)
                    && keys.is_empty()
                {
                    self.0.remove(scope(key));
                }
            }
            ReconcileEnd::Failed => {
                self.0.entry(scope(key).to_owned()).or_default().insert(key.clone());
            }
        }
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.0.values().flatten()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.0.get(scope(key)).is_some_and(|it| it.contains(key))
    }

    pub(crate) fn is_controller_failing(&self) -> bool {
        self.0.len() > 1
    }
}

#[cfg(test)]
mod tests {
    use super::ReconcileEnd::{Failed, NoWrites, Rejected, Written};
    use super::*;

    #[test]
    fn controller_fails_while_several_namespaces_fail_and_none_is_written() {
        let mut keys = FailingKeys::default();
        for (name, end, expected) in [
            ("a2", Failed, false),
            ("a", Failed, false),
            ("b", Rejected, false),
            ("b", Failed, true),
            ("c", NoWrites, true),
            ("b", NoWrites, false),
            ("b", Failed, true),
            ("c", Written, false),
        ] {
            keys.record(&Key::new("", "pods", &name[..1], name).unwrap(), end);
            assert_eq!(keys.is_controller_failing(), expected, "{name} {end:?}");
        }
    }
}
