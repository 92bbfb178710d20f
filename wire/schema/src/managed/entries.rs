//! The entries of `metadata.managedFields`: their identity, order and number, and the fields that are never owned.
//!
//! An entry is identified by its manager, operation, version (for Update only) and subresource, not by its time. As
//! upstream, Update entries are capped at ten by merging the oldest of a version into `ancient-changes`.

use super::field_set::FieldSet;
use super::{FieldChanges, FieldConflict, FieldWriter, typed};
use crate::schema::Schema;
use kactor_json::{Map, SmolStr, Value, json};
use std::collections::BTreeMap;
use std::sync::LazyLock;

pub(super) const UPDATE_MANAGERS_MAX: usize = 10;
/// Limits on the number of reported conflicts and on the total size of their paths.
const CONFLICTS_MAX: usize = 1000;
const CONFLICTS_BYTES_MAX: usize = 1 << 20;
const ANCIENT_CHANGES: &str = "ancient-changes";
const BEFORE_FIRST_APPLY: &str = "before-first-apply";

/// System fields, which never have an owner.
static SYSTEM_FIELDS: LazyLock<FieldSet> = LazyLock::new(|| {
    FieldSet::of(&[
        "apiVersion",
        "kind",
        "metadata",
        "metadata.name",
        "metadata.namespace",
        "metadata.creationTimestamp",
        "metadata.selfLink",
        "metadata.uid",
        "metadata.clusterName",
        "metadata.generation",
        "metadata.managedFields",
        "metadata.resourceVersion",
    ])
});

pub(super) fn system_fields() -> FieldSet {
    SYSTEM_FIELDS.clone()
}

pub(super) fn without_system_fields(mut fields: FieldSet) -> FieldSet {
    fields.remove(&SYSTEM_FIELDS);
    fields
}

/// Removes managedFields from an object and returns them.
pub(super) fn take_managed_fields(object: &mut Value) -> Option<Value> {
    object.get_mut("metadata")?.as_object_mut()?.remove("managedFields")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ManagerOperation {
    Apply,
    Update,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ManagerIdentity {
    operation: ManagerOperation,
    manager: SmolStr,
    /// Empty for Apply, because an applier stays the same manager when it uses another API version.
    api_version: SmolStr,
    subresource: SmolStr,
}

impl ManagerIdentity {
    pub fn of(writer: &FieldWriter<'_>, operation: ManagerOperation) -> ManagerIdentity {
        ManagerIdentity {
            operation,
            manager: writer.manager.into(),
            api_version: match operation {
                ManagerOperation::Apply => SmolStr::default(),
                ManagerOperation::Update => writer.api_version.into(),
            },
            subresource: writer.subresource.into(),
        }
    }

    fn display_name(&self) -> String {
        // Truncate the names. Clients can put names of any length into managedFields, and each conflict repeats them.
        let truncate = |text: &str| text.chars().take(256).collect::<String>();
        let mut display = format!("{:?}", truncate(&self.manager));
        if !self.subresource.is_empty() {
            display += &format!(" with subresource {:?}", truncate(&self.subresource));
        }
        if self.operation == ManagerOperation::Update {
            display += &format!(" using {}", truncate(&self.api_version));
        }
        display
    }
}

#[derive(Debug, Clone)]
struct ManagedEntry {
    fields: FieldSet,
    api_version: SmolStr,
    time: SmolStr,
}

/// All managedFields entries of one object.
#[derive(Debug, Clone)]
pub(super) struct ManagedFields {
    entries: BTreeMap<ManagerIdentity, ManagedEntry>,
}

impl ManagedFields {
    fn empty() -> ManagedFields {
        ManagedFields { entries: BTreeMap::new() }
    }

    /// Reads the live object's entries. As upstream, invalid managedFields are treated as empty.
    pub fn from_live(live: Option<&Value>) -> ManagedFields {
        let entries = live.and_then(|live| live.get("metadata")?.get("managedFields"));
        entries.and_then(ManagedFields::decode).unwrap_or_else(ManagedFields::empty)
    }

    /// Reads the request's entries, or else the live object's.
    pub fn from_request(live: Option<&Value>, new: &Value, subresource: &str) -> ManagedFields {
        let requested = new["metadata"].get("managedFields");
        if !subresource.is_empty() {
            return ManagedFields::from_live(live);
        }
        if requested.is_some_and(|it| *it == json!([{}])) {
            return ManagedFields::empty();
        }
        let requested =
            requested.and_then(ManagedFields::decode).filter(|requested| !requested.is_empty());
        requested.unwrap_or_else(|| ManagedFields::from_live(live))
    }

    fn decode(entries: &Value) -> Option<ManagedFields> {
        let mut managers = ManagedFields::empty();
        for entry in entries.as_array()? {
            let text = |name: &str| entry[name].as_str().map(SmolStr::new).unwrap_or_default();
            let operation = match entry["operation"].as_str()? {
                "Apply" => ManagerOperation::Apply,
                "Update" => ManagerOperation::Update,
                _ => return None,
            };
            if entry["fieldsType"]
                .as_str()
                .is_some_and(|kind| kind != "FieldsV1" && !kind.is_empty())
            {
                return None;
            }
            let api_version = text("apiVersion");
            let identity = ManagerIdentity {
                operation,
                manager: text("manager"),
                api_version: match operation {
                    ManagerOperation::Apply => SmolStr::default(),
                    ManagerOperation::Update => api_version.clone(),
                },
                subresource: text("subresource"),
            };
            let fields = match &entry["fieldsV1"] {
                Value::Null => FieldSet::default(),
                fields => FieldSet::decode(fields).ok()?,
            };
            managers
                .entries
                .insert(identity, ManagedEntry { fields, api_version, time: text("time") });
        }
        Some(managers)
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub fn fields(&self, identity: &ManagerIdentity) -> FieldSet {
        self.entries.get(identity).map(|entry| entry.fields.clone()).unwrap_or_default()
    }

    pub fn all_fields(&self) -> FieldSet {
        let mut all = FieldSet::default();
        self.entries.values().for_each(|entry| all.add(entry.fields.clone()));
        all
    }

    /// Replaces a manager's fields.
    pub fn set(&mut self, identity: ManagerIdentity, fields: FieldSet, writer: &FieldWriter<'_>) {
        let entry = ManagedEntry {
            fields,
            api_version: writer.api_version.into(),
            time: writer.time.into(),
        };
        self.entries.insert(identity, entry);
    }

    /// Adds fields to an Update entry. The entry's time changes only if `changed` is not empty.
    pub fn take_ownership(
        &mut self,
        identity: ManagerIdentity,
        changed: FieldSet,
        writer: &FieldWriter<'_>,
    ) {
        if !changed.is_empty() {
            let mut fields = changed;
            if let Some(previous) = self.entries.remove(&identity) {
                fields.add(previous.fields);
            }
            self.set(identity, fields, writer);
        }
    }

    /// Removes the changed and removed fields from every manager except the applier.
    pub fn release_changed(&mut self, change: &FieldChanges, applier: Option<&ManagerIdentity>) {
        for (identity, entry) in &mut self.entries {
            if Some(identity) != applier {
                entry.fields.remove(&change.changed);
                entry.fields.remove(&change.removed);
            }
        }
        self.entries.retain(|_, entry| !entry.fields.is_empty());
    }

    /// Returns the fields in `changed` that other managers own.
    pub fn conflicts(&self, changed: &FieldSet, applier: &ManagerIdentity) -> Vec<FieldConflict> {
        let others = self.entries.iter().filter(|(identity, _)| *identity != applier);
        let mut bytes_left = CONFLICTS_BYTES_MAX;
        let mut conflicts: Vec<FieldConflict> = others
            .flat_map(|(identity, entry)| {
                let fields = entry.fields.intersection(changed).paths_within(&mut bytes_left);
                fields
                    .into_iter()
                    .map(|field| FieldConflict { manager: identity.display_name(), field })
            })
            .take(CONFLICTS_MAX)
            .collect();
        conflicts.sort_by(|a, b| (&a.manager, &a.field).cmp(&(&b.manager, &b.field)));
        conflicts
    }

    /// Assigns all fields of an object without managers to `before-first-apply`.
    pub fn claim_before_first_apply(
        &mut self,
        schema: &Schema,
        old: &Value,
        writer: &FieldWriter<'_>,
    ) {
        let everything = typed::compare(schema.root(), &Value::Object(Map::new()), old);
        let writer = FieldWriter { manager: BEFORE_FIRST_APPLY, subresource: "", ..*writer };
        let identity = ManagerIdentity::of(&writer, ManagerOperation::Update);
        self.take_ownership(identity, without_system_fields(everything.added.children), &writer);
    }

    /// Whether the same managers own the same fields, ignoring times.
    pub fn has_same_owners(&self, other: &ManagedFields) -> bool {
        self.entries.len() == other.entries.len()
            && self.entries.iter().zip(&other.entries).all(|((a, x), (b, y))| {
                a == b && x.fields == y.fields && x.api_version == y.api_version
            })
    }

    /// Merges the oldest Update entries of each version until the limit is met.
    pub fn cap_update_entries(&mut self) {
        if self.entries.len() <= UPDATE_MANAGERS_MAX {
            return;
        }
        let mut updaters: Vec<(SmolStr, ManagerIdentity)> = self
            .entries
            .iter()
            .filter(|(identity, _)| identity.operation == ManagerOperation::Update)
            .map(|(identity, entry)| (entry.time.clone(), identity.clone()))
            .collect();
        updaters.sort();
        let mut excess = updaters.len().saturating_sub(UPDATE_MANAGERS_MAX);
        let mut oldest_by_version: BTreeMap<SmolStr, ManagerIdentity> = BTreeMap::new();
        for (_, identity) in updaters {
            if excess == 0 {
                return;
            }
            let version = identity.api_version.clone();
            match oldest_by_version.remove(&version) {
                None => {
                    oldest_by_version.insert(version, identity);
                }
                Some(oldest) => {
                    oldest_by_version.insert(version, self.merge_into_ancient(&oldest, &identity));
                    excess -= 1;
                }
            }
        }
    }

    fn merge_into_ancient(
        &mut self,
        older: &ManagerIdentity,
        newer: &ManagerIdentity,
    ) -> ManagerIdentity {
        let bucket = ManagerIdentity {
            manager: ANCIENT_CHANGES.into(),
            subresource: SmolStr::default(),
            ..newer.clone()
        };
        let entries: Vec<ManagedEntry> = [older, newer, &bucket]
            .into_iter()
            .filter_map(|identity| self.entries.remove(identity))
            .collect();
        // Merge in place, because the first entry is the `ancient-changes` bucket, which grows with every call.
        let merged = entries.into_iter().reduce(|mut merged_entry, entry| {
            merged_entry.fields.add(entry.fields);
            ManagedEntry { time: merged_entry.time.max(entry.time), ..merged_entry }
        });
        if let Some(merged) = merged {
            self.entries.insert(bucket.clone(), merged);
        }
        bucket
    }

    /// Writes the entries into an object: appliers first, then by time.
    pub fn write(self, object: &mut Value) {
        let mut entries: Vec<(ManagerIdentity, ManagedEntry)> =
            self.entries.into_iter().filter(|(_, entry)| !entry.fields.is_empty()).collect();
        entries.sort_by(|(a, x), (b, y)| {
            (a.operation, &x.time, &a.manager, &x.api_version, &a.subresource).cmp(&(
                b.operation,
                &y.time,
                &b.manager,
                &y.api_version,
                &b.subresource,
            ))
        });
        let encoded: Vec<Value> =
            entries.into_iter().map(|(identity, entry)| entry.into_encoded(&identity)).collect();
        if encoded.is_empty() {
            return;
        }
        let Some(fields) = object.as_object_mut() else { return };
        let metadata = fields.get_or_insert("metadata", json!({}));
        if let Some(metadata) = metadata.as_object_mut() {
            metadata.insert("managedFields", Value::Array(encoded));
        }
    }
}

impl ManagedEntry {
    fn into_encoded(self, identity: &ManagerIdentity) -> Value {
        let mut entry = json!({
            "manager": identity.manager,
            "operation": match identity.operation {
                ManagerOperation::Apply => "Apply",
                ManagerOperation::Update => "Update",
            },
            "apiVersion": self.api_version,
            "fieldsType": "FieldsV1",
            "fieldsV1": self.fields.encode(),
        });
        if !self.time.is_empty() {
            entry["time"] = json!(self.time);
        }
        if !identity.subresource.is_empty() {
            entry["subresource"] = json!(identity.subresource);
        }
        entry
    }
}
