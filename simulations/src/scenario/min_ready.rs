//! The oracle (invariant checker) for the scenario expectation "never fewer than N ready". It runs on every applied
//! change rather than by polling.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_objects::labels::LabelSelector;
use kactor_objects::meta;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;

use super::kinds::ScenarioKinds;
use super::syntax::ObjectTarget;
use crate::events::{ObservedEvent, SimEvent, body_of};
use crate::oracle::{EventRef, Oracle, Violation};

/// Returns an object's `spec.selector`. That of a Service or ReplicationController is a plain map of labels.
pub fn pod_selector(object: &Value) -> LabelSelector {
    let selector = &object["spec"]["selector"];
    if selector["matchLabels"].is_object() || selector["matchExpressions"].is_array() {
        LabelSelector::from_object(selector).unwrap_or(LabelSelector::Nothing)
    } else if selector.is_object() {
        LabelSelector::from_map(selector)
    } else {
        LabelSelector::Nothing
    }
}

/// Tracks the ready pods that one object's selector matches. The check starts once there are `min_ready` of them.
pub(super) struct MinReadyOracle {
    min_ready: u64,
    target: ObjectTarget,
    target_key: Option<Key>,
    selector: Option<LabelSelector>,
    pods: BTreeMap<Key, Value>,
    ready: BTreeSet<Key>,
    last_revision: Revision,
    /// When the count first reached `min_ready`.
    reached_at: Option<EventRef>,
}

impl MinReadyOracle {
    pub fn new(min_ready: u64, target: &ObjectTarget, kinds: &ScenarioKinds) -> Self {
        Self {
            min_ready,
            target: target.clone(),
            target_key: target.key(kinds),
            selector: None,
            pods: BTreeMap::new(),
            ready: BTreeSet::new(),
            last_revision: Revision::default(),
            reached_at: None,
        }
    }

    fn is_ready(&self, pod: &Value) -> bool {
        let selected = self.selector.as_ref().is_some_and(|it| it.matches(meta::labels(pod)));
        let conditions = pod["status"]["conditions"].as_array();
        let ready = |it: &Value| it["type"] == "Ready" && it["status"] == "True";
        selected && !meta::is_terminating(pod) && conditions.is_some_and(|it| it.iter().any(ready))
    }

    fn apply_change(&mut self, key: &Key, after: &Value) {
        if self.target_key.as_ref() == Some(key) {
            self.selector = Some(pod_selector(after));
            let pods = std::mem::take(&mut self.pods);
            self.ready =
                pods.iter().filter(|it| self.is_ready(it.1)).map(|it| it.0.clone()).collect();
            self.pods = pods;
            return;
        }
        if key.resource() != "pods" || key.namespace() != self.target.namespace {
            return;
        }
        if after.is_null() {
            self.pods.remove(key);
            self.ready.remove(key);
            return;
        }
        if self.is_ready(after) {
            self.ready.insert(key.clone());
        } else {
            self.ready.remove(key);
        }
        self.pods.insert(key.clone(), after.clone());
    }
}

impl Oracle for MinReadyOracle {
    fn name(&self) -> &'static str {
        "never-fewer"
    }

    fn invariant(&self) -> &'static str {
        "Once the scenario's number of ready pods is reached, the count never drops below it."
    }

    /// A restore may lower the count, but does not excuse a count that was never reached.
    fn survives_restore(&self) -> bool {
        self.reached_at.is_none()
    }

    fn on_event(&mut self, observed: &ObservedEvent) -> Result<(), Violation> {
        if let SimEvent::Restored(state) = &observed.event {
            (self.selector, self.last_revision) = (None, state.revision());
            self.pods.clear();
            self.ready.clear();
            for object in state.objects_at("/", None, state.revision()) {
                self.apply_change(&object.key, &body_of(Some(&*object)));
            }
        }
        let SimEvent::EntryApplied(entry) = &observed.event else { return Ok(()) };
        for change in &entry.changes {
            if change.revision() <= self.last_revision {
                continue; // Another host already applied this change.
            }
            self.last_revision = change.revision();
            self.apply_change(change.key(), change.after());
            let n_ready = self.ready.len() as u64;
            match &self.reached_at {
                None if n_ready >= self.min_ready => self.reached_at = Some(EventRef::of(observed)),
                Some(reached) if n_ready < self.min_ready => {
                    let message = format!(
                        "{} had {n_ready} ready pods, fewer than {}",
                        self.target, self.min_ready
                    );
                    let violation = Violation::new(self, message);
                    return Err(violation
                        .with_earlier(reached, "the count was reached")
                        .with_event(observed));
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn check_final(&mut self, _: &crate::events::FinalState) -> Result<(), Violation> {
        match self.reached_at {
            Some(_) => Ok(()),
            None => {
                let message = format!("{} never had {} ready pods", self.target, self.min_ready);
                Err(Violation::new(self, message))
            }
        }
    }
}
