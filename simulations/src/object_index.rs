//! An index of stored objects by name and by controller owner reference.

use std::collections::BTreeMap;

use bytes::Bytes;
use kactor_api::parse_without_managed_fields;
use kactor_json::Value;
use kactor_objects::json;
use kactor_protocol::store::Key;
use kactor_state::StoredObject;

/// The objects in the store at the end of a simulation, parsed once for all checks.
#[derive(Debug, Clone, Default)]
pub(crate) struct ObjectIndex {
    pub(crate) objects: Vec<(Key, Value)>,
    /// Positions in `objects`, by `GROUP/RESOURCE`, namespace and name.
    pub(crate) by_name: BTreeMap<String, BTreeMap<String, BTreeMap<String, usize>>>,
    /// Positions in `objects`, by controller UID.
    pub(crate) by_owner: BTreeMap<String, Vec<usize>>,
}

impl ObjectIndex {
    pub(crate) fn new(stored_objects: &[StoredObject], decrypted: &BTreeMap<Key, Bytes>) -> Self {
        let mut index = Self::default();
        for stored in stored_objects {
            let key = &stored.key;
            let body = decrypted.get(key).unwrap_or(&stored.value.body);
            let object = parse_without_managed_fields(body).unwrap_or_default();
            // Skip the store's internal keys, which are not API objects.
            if !object["metadata"].is_object() {
                continue;
            }
            let position = index.objects.len();
            let resource = format!("{}/{}", key.group(), key.resource());
            let namespaces = index.by_name.entry(resource).or_default();
            let names = namespaces.entry(key.namespace().to_owned()).or_default();
            names.insert(key.name().to_owned(), position);
            let mut owners = json::list(&object, "metadata.ownerReferences").iter();
            if let Some(owner) = owners.find(|it| json::is_true(it, "controller")) {
                index
                    .by_owner
                    .entry(json::text(owner, "uid").to_owned())
                    .or_default()
                    .push(position);
            }
            index.objects.push((key.clone(), object));
        }
        index
    }
}
