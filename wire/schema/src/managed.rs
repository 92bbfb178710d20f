//! Field ownership: managedFields on every write, and server-side apply.
//!
//! The rules are those of structured-merge-diff's `merge.Updater` and apimachinery's field managers. An update takes
//! ownership of the fields that it changes. An apply owns the fields in its configuration, conflicts (unless forced)
//! where it would change another manager's value, and removes the fields that it applied before and that are now
//! unowned. All entries are interpreted in the kind's served version. The functions are pure; the caller passes the
//! time as a string.

mod entries;
mod field_set;
mod last_applied;
mod merge_config;
mod typed;

pub use field_set::{FieldSet, FieldSetError, PathElement};
pub use merge_config::{MergeConfigError, merge_config};
pub use typed::InvalidListError;

use crate::schema::Schema;
use entries::{ManagedFields, ManagerIdentity, ManagerOperation};
use kactor_json::{Map, Value};

/// The field manager, version, subresource and time of a write.
#[derive(Debug, Clone, Copy)]
pub struct FieldWriter<'a> {
    pub manager: &'a str,
    /// The API version of the request, such as `apps/v1`.
    pub api_version: &'a str,
    /// `""` for the object itself.
    pub subresource: &'a str,
    /// RFC 3339, in seconds.
    pub time: &'a str,
    /// The fields that this request cannot set, such as `status` on the main resource. It never owns them.
    pub ignored: &'a FieldSet,
}

/// What to do if an apply would change a field that another manager owns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnConflict {
    Reject,
    Force,
}

/// The result of an apply. If `changed` is false, neither fields nor owners changed, and no write is needed.
#[derive(Debug, Clone, PartialEq)]
pub struct ServerSideApplyResult {
    pub object: Value,
    pub changed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// 409, with one `FieldManagerConflict` cause per conflict.
    #[error("{}", conflict_message(.0))]
    Conflicts(Vec<FieldConflict>),
    /// 400
    #[error("metadata.managedFields must be nil")]
    HasManagedFields,
    /// 400
    #[error(transparent)]
    InvalidList(#[from] InvalidListError),
}

/// One field that an apply would change and another manager owns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldConflict {
    /// As printed: `"kubectl-client-side-apply" using apps/v1`.
    pub manager: String,
    /// `.spec.replicas`
    pub field: String,
}

impl FieldConflict {
    /// The message of the Status cause.
    pub fn message(&self) -> String {
        format!("conflict with {}", self.manager)
    }
}

fn conflict_message(conflicts: &[FieldConflict]) -> String {
    if let [conflict] = conflicts {
        return format!("Apply failed with 1 conflict: {}: {}", conflict.message(), conflict.field);
    }
    let mut message = format!("Apply failed with {} conflicts: ", conflicts.len());
    let mut previous = None;
    for conflict in conflicts {
        if previous != Some(&conflict.manager) {
            let line_break = if previous.is_some() { "\n" } else { "" };
            message += &format!("{line_break}conflicts with {}:", conflict.manager);
        }
        message += &format!("\n- {}", conflict.field);
        previous = Some(&conflict.manager);
    }
    message
}

/// Updates the managedFields of `new` after a create (`live` is `None`), update or patch by `writer`.
///
/// An existing object without managers gets none until the first apply.
///
/// `new` is the decoded object, including defaults. Except for a subresource, its own managedFields replace the live
/// ones if they are valid. That is how clients drop or rename entries; `[{}]` clears them.
pub fn update_fields(
    schema: &Schema,
    live: Option<&Value>,
    new: &mut Value,
    writer: &FieldWriter<'_>,
) {
    let mut managers = ManagedFields::from_request(live, new, writer.subresource);
    entries::take_managed_fields(new);
    if live.is_some() && managers.is_empty() {
        return;
    }
    let identity = ManagerIdentity::of(writer, ManagerOperation::Update);
    // The comparison reports the live object's managedFields as removed. That is harmless, because no manager owns that
    // field.
    let empty = Value::Object(Map::new());
    let change = FieldChanges::between(schema, live.unwrap_or(&empty), new, writer.ignored);
    managers.release_changed(&change, None);
    managers.take_ownership(identity, entries::without_system_fields(change.changed), writer);
    managers.cap_update_entries();
    managers.write(new);
}

/// Applies `config` to `live`. `config` is the complete set of fields that `writer` wants to own. `live` is `None` for
/// a create.
pub fn apply(
    schema: &Schema,
    live: Option<&Value>,
    config: &Value,
    writer: &FieldWriter<'_>,
    on_conflict: OnConflict,
) -> Result<ServerSideApplyResult, ApplyError> {
    if config.pointer("/metadata/managedFields").is_some_and(|fields| !fields.is_null()) {
        return Err(ApplyError::HasManagedFields);
    }
    let old_managers = ManagedFields::from_live(live);
    let mut old = live.cloned().unwrap_or_else(|| Value::Object(Map::new()));
    entries::take_managed_fields(&mut old);
    let mut managers = old_managers.clone();
    if managers.is_empty() && live.is_some() {
        managers.claim_before_first_apply(schema, &old, writer);
    }
    let identity = ManagerIdentity::of(writer, ManagerOperation::Apply);
    let previously_applied = managers.fields(&identity);
    let settable = &typed::remove(Some(schema.root()), config, writer.ignored);
    let applied_fields = typed::fields_of(schema.root(), settable)?;
    let applied_fields =
        entries::without_system_fields(applied_fields.recursive_difference(writer.ignored));
    managers.set(identity.clone(), applied_fields, writer);

    let merged = typed::merge(Some(schema.root()), &old, settable);
    let mut object = prune(schema, merged, &previously_applied, &managers);
    let change = FieldChanges::between(schema, &old, &object, writer.ignored);
    if on_conflict == OnConflict::Reject
        && !managers.conflicts(&change.changed, &identity).is_empty()
    {
        let changed =
            change.changed.difference(&last_applied::unchanged_fields(schema, &old, writer));
        let conflicts = managers.conflicts(&changed, &identity);
        if !conflicts.is_empty() {
            return Err(ApplyError::Conflicts(conflicts));
        }
    }
    managers.release_changed(&change, Some(&identity));
    last_applied::update_annotation(&mut object, config, writer);
    if let Some(live) = live.filter(|_| object == old && managers.has_same_owners(&old_managers)) {
        return Ok(ServerSideApplyResult { object: live.clone(), changed: false });
    }
    managers.write(&mut object);
    Ok(ServerSideApplyResult { object, changed: true })
}

/// Returns the default field manager name: the part of the user agent before the first slash.
pub fn manager_of_user_agent(user_agent: &str) -> String {
    const NAME_BYTES_MAX: usize = 128;
    let mut name = String::new();
    for c in user_agent.split('/').next().unwrap_or_default().chars() {
        if name.len() + c.len_utf8() > NAME_BYTES_MAX {
            break;
        }
        if !c.is_control() {
            name.push(c);
        }
    }
    name
}

/// The fields that a write changed or removed.
struct FieldChanges {
    /// Added or modified.
    changed: FieldSet,
    removed: FieldSet,
}

impl FieldChanges {
    fn between(schema: &Schema, old: &Value, new: &Value, ignored: &FieldSet) -> FieldChanges {
        let compared = typed::compare(schema.root(), old, new);
        let mut changed = compared.added.children;
        changed.add(compared.modified.children);
        changed.remove_recursive(ignored);
        let mut removed = compared.removed.children;
        removed.remove_recursive(ignored);
        FieldChanges { changed, removed }
    }
}

/// Removes the fields that this manager applied last time and that no manager owns now.
///
/// As in structured-merge-diff, this has three steps: remove all of the manager's previous fields, restore those that
/// have an owner, and restore those that were removed only because their parent was removed.
fn prune(
    schema: &Schema,
    merged: Value,
    previously_applied: &FieldSet,
    managers: &ManagedFields,
) -> Value {
    let root = Some(schema.root());
    let previously_applied = previously_applied.with_named_fields(root);
    let mut kept = managers.all_fields().with_named_fields(root);
    kept.add(entries::system_fields());
    if previously_applied.difference(&kept).is_empty() {
        return merged;
    }
    let fields =
        |value: &Value| typed::fields_of_live(schema.root(), value).with_named_fields(root);
    let merged_fields = fields(&merged);
    kept.add(fields(&typed::remove(root, &merged, &previously_applied)));
    let restored = typed::remove(root, &merged, &merged_fields.difference(&kept));
    typed::remove(
        root,
        &merged,
        &merged_fields.difference(&fields(&restored)).intersection(&previously_applied),
    )
}

#[cfg(test)]
mod tests;
