//! Finds the fields that an update changes, so that `kactor decisions` can list them and `kactor top` can name writers
//! that fight over one.

use std::fmt::Write;

use kactor_json::Value;
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, fnv};
use kactor_runtime::work::{ChangedField, FieldWrite, clip};

use super::WriteContext;

const FIELDS_MAX: usize = 8;
const DEPTH_MAX: usize = 8;
/// The server changes these along with any other field.
const IGNORED_METADATA: [&str; 3] = ["generation", "managedFields", "resourceVersion"];

impl WriteContext<'_> {
    pub(super) fn find_changed_fields(&self, key: &Key, old: &Value, new: &Value) {
        let is_own_status = self.request.caller.is_in_process
            && self.subresource.is_some_and(|it| it.name == "status");
        // These writes are frequent, and would only evict the others.
        if is_own_status
            || matches!(self.kind.resource, "leases" | "events")
            || self.api.admission_deps().is_sandbox
        {
            return;
        }
        // Even the keys of a Secret are confidential.
        let depth = if self.kind.resource == "secrets" { 1 } else { DEPTH_MAX };
        let mut fields = Vec::new();
        compare(&mut String::new(), (old, new), depth, &mut fields);
        *self.changed_fields.lock() = (!fields.is_empty()).then(|| (key.clone(), fields));
    }

    pub(super) fn record_changed_fields(&self, revision: Revision) {
        let Some((key, fields)) = self.changed_fields.lock().take() else { return };
        let caller = &self.request.caller;
        let (user, manager) = (clip(&caller.user.name).to_owned(), caller.field_manager_name());
        let write = FieldWrite { user, manager, fields, revision };
        self.api.env().work.record_field_write(key.as_str(), caller.trace, &write);
    }
}

/// Appends the differences between two unequal values. Paths have at most `depth` more parts.
fn compare(path: &mut String, values: (&Value, &Value), depth: usize, out: &mut Vec<ChangedField>) {
    let len = path.len();
    match values {
        _ if out.len() == FIELDS_MAX => {}
        // An empty map is stored as a missing one.
        (old @ (Value::Object(_) | Value::Null), new @ (Value::Object(_) | Value::Null))
            if depth > 0 || path == ".metadata" =>
        {
            let [old_names, new_names] =
                [old, new].map(|it| it.as_object().into_iter().flatten().map(|it| it.0.as_str()));
            for name in new_names.chain(old_names.filter(|it| new.get(*it).is_none())) {
                let is_ignored = path == ".metadata" && IGNORED_METADATA.contains(&name);
                if !is_ignored && old[name] != new[name] {
                    path.extend([".", clip(name)]);
                    compare(path, (&old[name], &new[name]), depth.saturating_sub(1), out);
                    path.truncate(len);
                }
            }
        }
        (Value::Array(old), Value::Array(new)) if depth > 0 && old.len() == new.len() => {
            for (index, pair) in old.iter().zip(new).enumerate().filter(|(_, it)| it.0 != it.1) {
                write!(path, "[{index}]").expect("writing to memory cannot fail");
                compare(path, pair, depth - 1, out);
                path.truncate(len);
            }
        }
        (_, new) => out.push(ChangedField {
            path: clip(path.trim_start_matches('.')).to_owned(),
            fingerprint: fingerprint(new),
        }),
    }
}

/// Hashes only the length and the last item of a list, which may hold a thousand endpoints.
fn fingerprint(value: &Value) -> u64 {
    match value {
        Value::Array(items) => items.last().map_or(0, fingerprint) ^ items.len() as u64,
        Value::Object(fields) => {
            fields.iter().fold(0, |hash, it| fnv::extend_64(hash, &fingerprint(it.1).to_le_bytes()))
        }
        Value::String(text) => fnv::hash_64(text.as_bytes()),
        other => fnv::hash_64(other.to_string().as_bytes()),
    }
}
