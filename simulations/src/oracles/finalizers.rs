//! Checks that an object is removed from the store only after a delete request and the removal of its last finalizer.
//!
//! The write that removes a terminating object's last finalizer also removes the object, so the last stored version may
//! have one finalizer but never two. Finalizers of simulated clients (`CLIENT_FINALIZER_PREFIX`) are tracked exactly:
//! each may be removed only after its client emitted `SimEvent::RemovingFinalizer`. A deletion timestamp is never
//! cleared, and no finalizer is added after it is set.

use std::collections::BTreeSet;

use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::new_changes;
use crate::events::{CLIENT_FINALIZER_PREFIX, ObservedChange, ObservedEvent, SimEvent};
use crate::oracle::{Oracle, Violation};

#[derive(Default)]
pub struct FinalizersOracle {
    last_revision: Revision,
    /// The finalizers from `SimEvent::RemovingFinalizer`. Cleared when the object is removed, since its name may be
    /// reused.
    released: BTreeSet<(Key, String)>,
}

impl Oracle for FinalizersOracle {
    fn name(&self) -> &'static str {
        "finalizers-honoured"
    }

    fn invariant(&self) -> &'static str {
        "An object with finalizers exists until each is removed by its owner, and a deletion is never undone."
    }

    fn survives_restore(&self) -> bool {
        false
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        if let SimEvent::RemovingFinalizer { key, finalizer } = &observed.event {
            self.released.insert((key.clone(), finalizer.to_string()));
        }
        let mut last_revision = self.last_revision;
        for change in
            new_changes(&mut last_revision, observed).iter().filter(|it| it.before().is_object())
        {
            if let Some(message) = self.find_violation(change) {
                return Err(Violation::new(self, message).with_event(observed));
            }
            if change.after().is_null() {
                self.released.retain(|it| it.0 != *change.key());
            }
        }
        self.last_revision = last_revision;
        Ok(())
    }
}

impl FinalizersOracle {
    fn find_violation(&self, change: &ObservedChange) -> Option<String> {
        let (before, after, key) = (change.before(), change.after(), change.key());
        let (old_finalizers, new_finalizers) = (meta::finalizers(before), meta::finalizers(after));
        let is_recreated = change.change.current.as_ref().is_some_and(|current| {
            change.change.previous.as_ref().is_some_and(|it| it.value.uid != current.value.uid)
        });
        let is_removed = after.is_null() || is_recreated;
        let removed = old_finalizers.iter().filter(|it| {
            it.starts_with(CLIENT_FINALIZER_PREFIX) && (is_removed || !new_finalizers.contains(it))
        });
        let unexpected =
            removed.copied().find(|it| !self.released.contains(&(key.clone(), (*it).to_owned())));
        if let Some(unexpected) = unexpected {
            return Some(format!(
                "{key} lost the finalizer {unexpected}, which its owner did not remove"
            ));
        }
        if is_removed {
            return match &old_finalizers[..] {
                [] if !has_spec_finalizers(change) => None,
                [] => Some(format!("{key} was removed with spec.finalizers")),
                [last] if meta::is_terminating(before) => {
                    let _ = last; // This same write removed the last finalizer.
                    None
                }
                [last] => {
                    Some(format!("{key} was removed with {last} although it was not deleted"))
                }
                all => Some(format!("{key} was removed with {}", all.join(", "))),
            };
        }
        if meta::is_terminating(before) {
            if !meta::is_terminating(after) {
                return Some(format!("the deletion of {key} was undone"));
            }
            let added = new_finalizers
                .iter()
                .find(|it| !old_finalizers.contains(it) && !is_gc_finalizer(it));
            return added
                .map(|it| format!("the finalizer {it} was added to {key} after its deletion"));
        }
        None
    }
}

/// A namespace exists until its `spec.finalizers` are empty, and the write that empties them removes it.
fn has_spec_finalizers(change: &ObservedChange) -> bool {
    change.is_resource("", "namespaces")
        && !json::list(change.before(), "spec.finalizers").is_empty()
        && !meta::is_terminating(change.before())
}

/// Returns whether a second deletion with another propagation policy may add this finalizer.
fn is_gc_finalizer(finalizer: &str) -> bool {
    matches!(finalizer, "orphan" | "foregroundDeletion")
}

#[cfg(test)]
mod tests {
    use super::super::harness::OracleHarness;
    use super::*;
    use kactor_json::json;

    const KEY: &str = "//configmaps/d/a";

    fn object_with(finalizers: &[&str], deleted: bool) -> kactor_json::Value {
        let mut meta = json!({"finalizers": finalizers});
        if deleted {
            meta["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        }
        json!({"metadata": meta})
    }

    /// Writes successive states of one object, then removes it if `is_removed`.
    fn run(
        states: &[kactor_json::Value],
        is_removed: bool,
    ) -> Result<OracleHarness<FinalizersOracle>, Violation> {
        let mut harness = OracleHarness::new(FinalizersOracle::default());
        states.iter().try_for_each(|it| harness.put(KEY, it.clone()))?;
        if is_removed {
            harness.delete(KEY)?;
        }
        Ok(harness)
    }

    #[test]
    fn passes_when_finalizers_are_respected() {
        run(&[object_with(&[], false)], true).unwrap();
        run(&[object_with(&["a"], false), object_with(&["a"], true), object_with(&[], true)], true)
            .unwrap();
        run(&[object_with(&["a"], true)], true).unwrap();
        run(&[object_with(&["a"], true), object_with(&["a", "orphan"], true)], false).unwrap();
        let client_finalizer = format!("{CLIENT_FINALIZER_PREFIX}x");
        let mut harness = run(
            &[object_with(&[&client_finalizer], false), object_with(&[&client_finalizer], true)],
            false,
        )
        .unwrap();
        let key = Key::parse(KEY).unwrap();
        let finalizer = client_finalizer.as_str().into();
        harness.emit("client", SimEvent::RemovingFinalizer { key, finalizer }).unwrap();
        harness.delete(KEY).unwrap();
        harness.put(KEY, object_with(&[&client_finalizer], false)).unwrap();
        harness.delete(KEY).unwrap_err();
    }

    #[test]
    fn detects_each_way_of_losing_a_finalizer() {
        let message = |states: &[_], is_removed| run(states, is_removed).err().unwrap().message;
        assert!(
            message(&[object_with(&["a"], false)], true).ends_with("although it was not deleted")
        );
        assert!(
            message(&[object_with(&["a", "b"], true)], true).ends_with("was removed with a, b")
        );
        let undeleted = [object_with(&["a"], true), object_with(&["a"], false)];
        assert!(message(&undeleted, false).ends_with("was undone"));
        let added = [object_with(&["a"], true), object_with(&["a", "b"], true)];
        assert!(message(&added, false).ends_with("after its deletion"));
        let client_finalizer = format!("{CLIENT_FINALIZER_PREFIX}x");
        let removed = [object_with(&[&client_finalizer], false), object_with(&[], false)];
        assert!(message(&removed, false).ends_with("which its owner did not remove"));
        assert!(
            message(&[object_with(&[&client_finalizer], true)], true)
                .ends_with("which its owner did not remove")
        );
    }

    #[test]
    fn detects_namespace_removed_with_spec_finalizers() {
        let mut harness = OracleHarness::new(FinalizersOracle::default());
        let body = json!({"spec": {"finalizers": ["kubernetes"]}});
        harness.put("//namespaces//a", body).unwrap();
        let violation = harness.delete("//namespaces//a").unwrap_err();
        assert!(violation.message.ends_with("was removed with spec.finalizers"), "{violation}");
    }
}
