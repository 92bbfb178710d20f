//! The objects of a cluster that has settled, as duties ask about them.

use std::collections::BTreeMap;
use std::time::Duration;

use kactor_objects::{meta, tree};
use kactor_protocol::Timestamp;
use kactor_protocol::store::Key;
use serde_json::Value;

use crate::events::Picture;

/// By these a user may have the API refuse or change what any controller writes.
const ADMISSION: [&str; 4] = [
    "admissionregistration.k8s.io/mutatingadmissionpolicybindings",
    "admissionregistration.k8s.io/mutatingwebhookconfigurations",
    "admissionregistration.k8s.io/validatingadmissionpolicybindings",
    "admissionregistration.k8s.io/validatingwebhookconfigurations",
];

/// A picture's objects, read once for all duties.
#[derive(Debug, Clone, Default)]
pub(crate) struct Objects {
    all: Vec<(Key, Value)>,
    /// Places in `all`: by `GROUP/RESOURCE`, namespace and name.
    named: BTreeMap<String, BTreeMap<String, BTreeMap<String, usize>>>,
    /// Places in `all`, by the uid of their controller.
    owned: BTreeMap<String, Vec<usize>>,
}

impl Objects {
    fn of(picture: &Picture) -> Self {
        let mut objects = Self::default();
        for stored in &picture.objects {
            let key = &stored.key;
            let body = picture.opened.get(key).unwrap_or(&stored.value.body);
            let mut object: Value = serde_json::from_slice(body).unwrap_or_default();
            // The store's own keys are no objects.
            let Some(Value::Object(metadata)) = object.get_mut("metadata") else { continue };
            metadata.remove("managedFields");
            let at = objects.all.len();
            let resource = format!("{}/{}", key.group(), key.resource());
            let namespaces = objects.named.entry(resource).or_default();
            let names = namespaces.entry(key.namespace().to_owned()).or_default();
            names.insert(key.name().to_owned(), at);
            let mut owners = tree::list(&object, "metadata.ownerReferences").iter();
            if let Some(owner) = owners.find(|it| tree::is_true(it, "controller")) {
                objects.owned.entry(tree::text(owner, "uid").to_owned()).or_default().push(at);
            }
            objects.all.push((key.clone(), object));
        }
        objects
    }
}

/// Resources are named `GROUP/RESOURCE`: `apps/deployments`, `/pods`.
pub(super) struct Settled<'a> {
    picture: &'a Picture,
    objects: &'a Objects,
    /// `None`: a clock was tampered with, so nothing is known to be late.
    pub now: Option<Timestamp>,
}

impl<'a> Settled<'a> {
    pub fn new(picture: &'a Picture, now: Option<Timestamp>) -> Self {
        Self { picture, objects: picture.read.get_or_init(|| Objects::of(picture)), now }
    }

    pub fn keyed(&self, resource: &str) -> impl Iterator<Item = &'a (Key, Value)> + use<'a> {
        let objects = self.objects;
        let namespaces = objects.named.get(resource).into_iter().flat_map(BTreeMap::values);
        namespaces.flat_map(BTreeMap::values).map(move |it| &objects.all[*it])
    }

    pub fn all(&self, resource: &str) -> impl Iterator<Item = &'a Value> + use<'a> {
        self.keyed(resource).map(|it| &it.1)
    }

    pub fn within(
        &self,
        resource: &str,
        namespace: &str,
    ) -> impl Iterator<Item = &'a Value> + use<'a> {
        let objects = self.objects;
        let names = objects.named.get(resource).and_then(|it| it.get(namespace));
        names.into_iter().flat_map(BTreeMap::values).map(move |it| &objects.all[*it].1)
    }

    /// All that a namespace holds, of whatever kind.
    pub fn contents(&self, namespace: &str) -> Vec<&'a (Key, Value)> {
        self.objects.all.iter().filter(|it| it.0.namespace() == namespace).collect()
    }

    pub fn get(&self, resource: &str, namespace: &str, name: &str) -> Option<&'a Value> {
        let at = self.objects.named.get(resource)?.get(namespace)?.get(name)?;
        Some(&self.objects.all[*at].1)
    }

    /// Those of a resource, named without its group, that this one controls.
    pub fn owned(&self, resource: &str, owner: &Value) -> Vec<&'a Value> {
        let places = self.objects.owned.get(meta::uid(owner)).into_iter().flatten();
        let all = places.map(|it| &self.objects.all[*it]);
        all.filter(|it| it.0.resource() == resource).map(|it| &it.1).collect()
    }

    pub fn has_own_admission(&self) -> bool {
        ADMISSION.iter().any(|it| self.all(it).next().is_some())
    }

    pub fn is_closed(&self, namespace: &str) -> bool {
        self.get("/namespaces", "", namespace).is_some_and(meta::is_terminating)
    }

    /// Whether a quota may refuse what is made there. Not every controller tells of that.
    pub fn has_quota(&self, namespace: &str) -> bool {
        self.within("/resourcequotas", namespace).next().is_some()
    }

    /// Whether an Event tells the user why the object does not get what it asks for.
    pub fn is_told(&self, object: &Value, reason: &str) -> bool {
        self.within("/events", meta::namespace(object)).any(|it| {
            tree::text(it, "reason") == reason
                && tree::text(it, "involvedObject.uid") == meta::uid(object)
        })
    }

    pub fn is_up(&self, node: &str) -> bool {
        self.picture.nodes_up.contains(node)
    }

    /// Whether so many seconds have passed since then.
    pub fn is_past(&self, since: Option<Timestamp>, seconds: i64) -> bool {
        // Beyond this the sum could overflow, and no run is as long.
        let seconds = u32::try_from(seconds.max(0)).unwrap_or(u32::MAX);
        let due = since.map(|it| it.plus(Duration::from_secs(seconds.into())));
        due.zip(self.now).is_some_and(|(due, now)| due < now)
    }

    /// Whether the taint evicts, and the longest of the tolerations that may be meant for it is over.
    pub fn evicts(&self, taint: &Value, tolerations: &[Value]) -> bool {
        let may_fit = |it: &&Value| ["", tree::text(taint, "key")].contains(&tree::text(it, "key"));
        let seconds = tolerations.iter().filter(may_fit);
        let seconds = seconds.map(|it| tree::integer(it, "tolerationSeconds").unwrap_or(i64::MAX));
        let is_over = |it| self.is_past(meta::time(taint, "timeAdded"), it);
        tree::text(taint, "effect") == "NoExecute" && seconds.max().is_none_or(is_over)
    }
}

/// The status of a condition; empty if there is none of that type.
pub(super) fn condition<'a>(object: &'a Value, kind: &str) -> &'a str {
    let mut conditions = tree::list(object, "status.conditions").iter();
    conditions.find(|it| it["type"] == kind).map_or("", |it| tree::text(it, "status"))
}

pub(super) fn has_ended(pod: &Value) -> bool {
    matches!(tree::text(pod, "status.phase"), "Succeeded" | "Failed")
}

/// A number that is left out when it is 0.
pub(super) fn count(object: &Value, path: &str) -> usize {
    tree::integer(object, path).and_then(|it| usize::try_from(it).ok()).unwrap_or(0)
}

/// What is undone of an object whose status is of an earlier generation.
pub(super) fn unseen(object: &Value) -> Option<String> {
    let seen = tree::integer(object, "status.observedGeneration").unwrap_or(0);
    let newest = meta::generation(object);
    (seen < newest).then(|| format!("is of generation {newest}, and its status of {seen}"))
}
