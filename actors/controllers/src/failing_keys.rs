//! Tells a controller that fails, which `kactor status` reports, from an object that fails. No I/O.

use std::collections::BTreeSet;

use kactor_protocol::store::Key;

/// How a reconcile ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReconcileEnd {
    NoWrites,
    Written,
    /// The API refused a write, for example because of a quota.
    Rejected,
    /// A panic or a server error.
    Failed,
}

/// The keys whose last reconcile failed, with no successful write since. Each is also in the work queue.
#[derive(Default)]
pub(crate) struct FailingKeys(BTreeSet<Key>);

impl FailingKeys {
    pub(crate) fn record(&mut self, key: &Key, end: ReconcileEnd) {
        match end {
            ReconcileEnd::Written => self.0.clear(),
            ReconcileEnd::NoWrites | ReconcileEnd::Rejected => _ = self.0.remove(key),
            ReconcileEnd::Failed => _ = self.0.insert(key.clone()),
        }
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
    fn controller_fails_while_several_objects_fail_and_none_is_written() {
        let mut keys = FailingKeys::default();
        for (name, end, expected) in [
            ("a", Failed, false),
            ("a", Failed, false),
            ("b", Rejected, false),
            ("b", Failed, true),
            ("c", NoWrites, true),
            ("b", NoWrites, false),
            ("b", Failed, true),
            ("c", Written, false),
        ] {
            keys.record(&Key::new("", "pods", "default", name).unwrap(), end);
            assert_eq!(keys.is_controller_failing(), expected, "{name} {end:?}");
        }
    }
}
