//! Indexed queries on the objects of a settled cluster, for the liveness checks. A cluster is settled when all faults
//! have ended and it has had time to converge.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;

use crate::cluster::WEBHOOK_NAME;
use crate::events::FinalState;
use crate::object_index::ObjectIndex;

/// These resources let users make the API server reject or mutate any controller's writes.
const ADMISSION_RESOURCES: [&str; 4] = [
    "admissionregistration.k8s.io/mutatingadmissionpolicybindings",
    "admissionregistration.k8s.io/mutatingwebhookconfigurations",
    "admissionregistration.k8s.io/validatingadmissionpolicybindings",
    "admissionregistration.k8s.io/validatingwebhookconfigurations",
];

/// Queries on a final state. Resources are named `GROUP/RESOURCE`, such as `apps/deployments` or `/pods`.
pub(super) struct SettledCluster<'a> {
    final_state: &'a FinalState,
    objects: &'a ObjectIndex,
    /// `None` if a clock fault was injected, in which case nothing counts as overdue.
    pub now: Option<Timestamp>,
}

impl<'a> SettledCluster<'a> {
    pub fn new(final_state: &'a FinalState, now: Option<Timestamp>) -> Self {
        Self {
            final_state,
            objects: final_state
                .parsed
                .get_or_init(|| ObjectIndex::new(&final_state.objects, &final_state.decrypted)),
            now,
        }
    }

    pub fn list_with_keys(
        &self,
        resource: &str,
    ) -> impl Iterator<Item = &'a (Key, Value)> + use<'a> {
        let objects = self.objects;
        let namespaces = objects.by_name.get(resource).into_iter().flat_map(BTreeMap::values);
        namespaces.flat_map(BTreeMap::values).map(move |it| &objects.objects[*it])
    }

    pub fn list(&self, resource: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.list_with_keys(resource).map(|it| &it.1)
    }

    pub fn in_namespace(
        &self,
        resource: &str,
        namespace: &str,
    ) -> impl Iterator<Item = &'a Value> + use<'a> {
        let objects = self.objects;
        let names = objects.by_name.get(resource).and_then(|it| it.get(namespace));
        names.into_iter().flat_map(BTreeMap::values).map(move |it| &objects.objects[*it].1)
    }

    /// Returns all objects in a namespace.
    pub fn namespace_contents(&self, namespace: &str) -> Vec<&'a (Key, Value)> {
        self.objects.objects.iter().filter(|it| it.0.namespace() == namespace).collect()
    }

    pub fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<&'a Value> {
        let position = self.objects.by_name.get(resource)?.get(namespace)?.get(name)?;
        Some(&self.objects.objects[*position].1)
    }

    /// Returns the objects of `resource` (without its group) that `owner` controls.
    pub fn owned_by(&self, resource: &str, owner: &Value) -> Vec<&'a Value> {
        let positions = self.objects.by_owner.get(meta::uid(owner)).into_iter().flatten();
        let all = positions.map(|it| &self.objects.objects[*it]);
        all.filter(|it| it.0.resource() == resource).map(|it| &it.1).collect()
    }

    pub fn has_custom_admission(&self) -> bool {
        ADMISSION_RESOURCES.iter().any(|it| self.list(it).any(|it| meta::name(it) != WEBHOOK_NAME))
    }

    pub fn is_namespace_terminating(&self, namespace: &str) -> bool {
        self.get("/namespaces", "", namespace).is_some_and(meta::is_terminating)
    }

    /// Returns whether a quota may reject creations in the namespace. Not every controller reports such a rejection.
    pub fn has_quota(&self, namespace: &str) -> bool {
        self.in_namespace("/resourcequotas", namespace).next().is_some()
    }

    /// Returns whether the object has an Event with this reason.
    pub fn has_event(&self, object: &Value, reason: &str) -> bool {
        self.in_namespace("/events", meta::namespace(object)).any(|it| {
            json::text(it, "reason") == reason
                && json::text(it, "involvedObject.uid") == meta::uid(object)
        })
    }

    pub fn is_up(&self, node: &str) -> bool {
        self.final_state.nodes_up.contains(node)
    }

    /// Returns whether `seconds` have passed since `since`.
    pub fn has_elapsed(&self, since: Option<Timestamp>, seconds: i64) -> bool {
        // Clamp to avoid overflow. No run is that long.
        let seconds = u32::try_from(seconds.max(0)).unwrap_or(u32::MAX);
        let due = since.map(|it| it.plus(Duration::from_secs(seconds.into())));
        due.zip(self.now).is_some_and(|(due, now)| due < now)
    }

    /// Returns whether the taint is `NoExecute` and the longest toleration that could match it has expired.
    pub fn taint_evicts(&self, taint: &Value, tolerations: &[Value]) -> bool {
        let may_match =
            |it: &&Value| ["", json::text(taint, "key")].contains(&json::text(it, "key"));
        let seconds = tolerations.iter().filter(may_match);
        let seconds = seconds.map(|it| json::integer(it, "tolerationSeconds").unwrap_or(i64::MAX));
        let is_expired = |it| self.has_elapsed(meta::time(taint, "timeAdded"), it);
        json::text(taint, "effect") == "NoExecute" && seconds.max().is_none_or(is_expired)
    }
}

/// Returns a condition's status, or an empty string if there is no such condition.
pub(super) fn condition_status<'a>(object: &'a Value, condition_type: &str) -> &'a str {
    let mut conditions = json::list(object, "status.conditions").iter();
    conditions.find(|it| it["type"] == condition_type).map_or("", |it| json::text(it, "status"))
}

pub(super) fn is_finished(pod: &Value) -> bool {
    matches!(json::text(pod, "status.phase"), "Succeeded" | "Failed")
}

/// Reads an integer field that is omitted when zero.
pub(super) fn integer_or_zero(object: &Value, path: &str) -> usize {
    json::integer(object, path).and_then(|it| usize::try_from(it).ok()).unwrap_or(0)
}

/// Describes an object whose status is for an older generation.
pub(super) fn describe_stale_status(object: &Value) -> Option<String> {
    let observed = json::integer(object, "status.observedGeneration").unwrap_or(0);
    let generation = meta::generation(object);
    (observed < generation)
        .then(|| format!("is at generation {generation}, but its status is at {observed}"))
}
