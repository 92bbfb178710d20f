//! The objects that are being imported, and the decisions that were made about them.
//!
//! Objects are held as JSON text, which is several times smaller than a tree, and are parsed when a rule asks for one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use kactor_json::Value;
use kactor_objects::meta;
use kactor_schema::decode::{DEPTH_MAX, depth};

use crate::plan::{Machine, Outcome, Plan, PlanEntry};
use crate::settings::ClusterSettings;

/// Identifies an object. The group of core kinds and the namespace of cluster-scoped objects are empty.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ObjectId {
    pub group: String,
    /// The plural name, as in URLs.
    pub resource: String,
    pub namespace: String,
    pub name: String,
}

impl ObjectId {
    pub fn new(group: &str, resource: &str, namespace: &str, name: &str) -> Self {
        Self {
            group: group.to_owned(),
            resource: resource.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }
}

/// Returns the name by which kubectl knows a resource, such as `deployments.apps`.
pub fn qualified_resource(group: &str, resource: &str) -> String {
    if group.is_empty() { resource.to_owned() } else { format!("{resource}.{group}") }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.namespace.is_empty() { "" } else { "/" };
        let resource = qualified_resource(&self.group, &self.resource);
        write!(f, "{resource} {}{separator}{}", self.namespace, self.name)
    }
}

#[derive(Debug, thiserror::Error)]
pub enum InvalidObjectError {
    #[error("the source has an object of {resource} without a name")]
    Unnamed { resource: String },
    #[error("{0} is nested deeper than {DEPTH_MAX} levels, which kactor cannot store")]
    TooDeep(ObjectId),
}

/// The objects that will be copied, and the plan's entries so far.
#[derive(Default)]
pub struct Inventory {
    objects: BTreeMap<ObjectId, Bytes>,
    /// The outcome of each excluded object, by UID.
    excluded: BTreeMap<String, (Outcome, String)>,
    subjects: BTreeMap<(Outcome, String), Vec<String>>,
    revision_max: u64,
    pub(crate) lost_protections: BTreeSet<String>,
    pub(crate) machines: Vec<Machine>,
}

impl Inventory {
    /// Adds an object, or replaces the one with the same name. It must have `apiVersion` and `kind`, and may be in any
    /// version. Events are ignored.
    pub fn insert(
        &mut self,
        group: &str,
        resource: &str,
        object: &Value,
    ) -> Result<(), InvalidObjectError> {
        if is_event(group, resource) {
            return Ok(());
        }
        let metadata = &object["metadata"];
        let text = |field: &str| metadata[field].as_str().unwrap_or_default();
        if text("name").is_empty() {
            return Err(InvalidObjectError::Unnamed {
                resource: qualified_resource(group, resource),
            });
        }
        self.observe_revision(text("resourceVersion").parse().unwrap_or(0));
        let id = ObjectId::new(group, resource, text("namespace"), text("name"));
        // Such an object could not be parsed again.
        if depth(object) > DEPTH_MAX {
            return Err(InvalidObjectError::TooDeep(id));
        }
        self.update(&id, object);
        Ok(())
    }

    /// Records a revision that the source has issued. The new cluster starts above all of them.
    pub fn observe_revision(&mut self, revision: u64) {
        self.revision_max = self.revision_max.max(revision);
    }

    pub fn revision_max(&self) -> u64 {
        self.revision_max
    }

    /// Stores a new version of an object.
    pub fn update(&mut self, id: &ObjectId, object: &Value) {
        // A copy has no spare capacity.
        self.objects.insert(id.clone(), Bytes::copy_from_slice(&object.to_vec()));
    }

    pub fn contains(&self, id: &ObjectId) -> bool {
        self.objects.contains_key(id)
    }

    pub fn get(&self, id: &ObjectId) -> Option<Value> {
        kactor_json::parse(self.objects.get(id)?).ok()
    }

    /// Returns the IDs of a resource's objects.
    pub fn ids(&self, group: &str, resource: &str) -> Vec<ObjectId> {
        let ids = self.objects.range(ObjectId::new(group, resource, "", "")..).map(|(id, _)| id);
        ids.take_while(|it| it.group == group && it.resource == resource).cloned().collect()
    }

    /// Parses all objects of a resource at once. For pods and other large resources, use `ids`.
    pub fn objects(&self, group: &str, resource: &str) -> Vec<(ObjectId, Value)> {
        let ids = self.ids(group, resource).into_iter();
        ids.filter_map(|id| self.get(&id).map(|object| (id, object))).collect()
    }

    /// Returns the length of an object's JSON, or 0 if there is no such object.
    pub fn size_bytes(&self, id: &ObjectId) -> usize {
        self.objects.get(id).map_or(0, Bytes::len)
    }

    pub fn all_ids(&self) -> Vec<ObjectId> {
        self.objects.keys().cloned().collect()
    }

    /// Removes an object without an entry in the plan, and returns it.
    pub fn take(&mut self, id: &ObjectId) -> Option<Value> {
        kactor_json::parse(&self.objects.remove(id)?).ok()
    }

    /// Leaves an object out of the import, if it exists. What controllers generated for it, such as its pods, is left
    /// out later for the same reason.
    pub fn exclude(&mut self, id: &ObjectId, outcome: Outcome, reason: &str) {
        let Some(object) = self.take(id) else { return };
        self.excluded.insert(meta::uid(&object).to_owned(), (outcome, reason.to_owned()));
        self.report(outcome, &id.to_string(), reason);
    }

    /// Returns why the object with this UID was left out, if it was.
    pub fn exclusion(&self, uid: &str) -> Option<&(Outcome, String)> {
        self.excluded.get(uid)
    }

    /// Adds a line to the plan. Subjects with the same outcome and reason are printed together.
    pub fn report(&mut self, outcome: Outcome, subject: &str, reason: &str) {
        self.subjects.entry((outcome, reason.to_owned())).or_default().push(subject.to_owned());
    }

    /// Reports something without which the cluster is less safe. The user accepts its loss by `name`.
    pub fn lose_protection(&mut self, name: &str, subject: &str, reason: &str) {
        self.lost_protections.insert(name.to_owned());
        self.report(Outcome::WillNotWork, subject, reason);
    }

    /// A plugin can be named both in the list of plugins and in their configuration.
    pub(crate) fn lose_admission_plugin(&mut self, name: &str) {
        if !self.lost_protections.contains(name) {
            let reason = "kactor does not have it; use a ValidatingAdmissionPolicy, a webhook or, to limit \
                requests, a FlowSchema";
            self.lose_protection(name, &format!("the admission plugin {name}"), reason);
        }
    }

    /// The source's other machines.
    pub fn machines(&self) -> &[Machine] {
        &self.machines
    }

    /// Returns what has been decided so far. `source` names what is imported.
    pub fn plan(&self, source: &str, settings: &ClusterSettings) -> Plan {
        Plan {
            source: source.to_owned(),
            copied: self.counts(),
            entries: self.entries(),
            settings: settings.redacted(),
            lost_protections: self.lost_protections.clone(),
            machines: self.machines.clone(),
        }
    }

    pub fn entries(&self) -> Vec<PlanEntry> {
        let entries = self.subjects.iter().map(|((outcome, reason), subjects)| PlanEntry {
            outcome: *outcome,
            reason: reason.clone(),
            subjects: subjects.clone(),
        });
        entries.collect()
    }

    /// Returns the number of objects by resource.
    pub fn counts(&self) -> BTreeMap<String, u64> {
        let mut counts = BTreeMap::new();
        for id in self.objects.keys() {
            *counts.entry(qualified_resource(&id.group, &id.resource)).or_default() += 1;
        }
        counts
    }
}

/// Events expire within an hour, and are often the most numerous objects.
pub fn is_event(group: &str, resource: &str) -> bool {
    resource == "events" && (group.is_empty() || group == "events.k8s.io")
}
