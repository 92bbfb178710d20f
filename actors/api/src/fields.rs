//! The interface to kactor-schema: decoding against a kind's schema, patches and managedFields.
//!
//! Depending on `fieldValidation`, unknown and duplicate fields are rejected, reported as warnings or dropped. A wrong
//! JSON type is always a 400, except in custom resources, which are validated later against their CRD. A patch is
//! applied to the object in the client's version, and the result is decoded like any body. Every write, including the
//! create, updates `managedFields`.

use std::sync::LazyLock;

use kactor_json::{SmolStr, Value, json};
use kactor_objects::custom::CustomResourceInfo;
use kactor_objects::field_error::quote;
use kactor_objects::registry::{Kind, Subresource};
use kactor_objects::status::{Status, StatusCause, StatusReason};
use kactor_objects::{json, meta};
use kactor_protocol::time::Timestamp;
use kactor_schema::managed::{self, ApplyError, FieldSet, FieldWriter, OnConflict};
use kactor_schema::patch::{self, PatchError};
use kactor_schema::{
    FieldProblem, NodeShape, Schema, SchemaNode, TypeError, check_converted_types, check_fields,
    check_types, problems_in_order, strict_message, yaml_message,
};

use crate::body;
use crate::invalid_field::{invalid_field, invalid_options};
use crate::request::{ApplyConflicts, FieldValidation, Operation, PatchType, Request};

/// Maximum number of warnings in one response.
const WARNINGS_MAX: usize = 32;

/// Only a deletion sets these fields; values from clients are ignored.
const DELETION_TIMESTAMP: &str = "metadata.deletionTimestamp";
const DELETION_GRACE_PERIOD: &str = "metadata.deletionGracePeriodSeconds";

/// The expected group, version and kind of a body.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyKind<'a> {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    custom: Option<&'a CustomResourceInfo>,
}

impl<'a> BodyKind<'a> {
    pub fn of_kind(kind: &'a Kind) -> Self {
        let Kind { group, version, kind: name, .. } = *kind;
        Self { group, version, kind: name, custom: kind.custom.as_deref() }
    }

    /// For a subresource with its own kind: Scale, Binding, Eviction, TokenRequest.
    pub fn of_subresource(subresource: &Subresource) -> Self {
        Self {
            group: subresource.group,
            version: subresource.version,
            kind: subresource.kind,
            custom: None,
        }
    }

    fn schema(&self) -> Option<&'static Schema> {
        Schema::of(self.group, self.version, self.kind)
    }
}

/// Parses the body as an object of the kind. Returns it with any warnings.
pub(crate) fn decode(
    request: &Request,
    body_kind: BodyKind<'_>,
) -> Result<(Value, Vec<String>), Status> {
    let request_body =
        request.body.as_ref().ok_or_else(|| Status::bad_request("a body is required"))?;
    check_manager_characters(request)?;
    let parsed = body::parse_as(request_body, body_kind.kind)?;
    // Go decodes null into an empty object.
    let mut object = if parsed.value.is_null() { json!({}) } else { parsed.value };
    let unknown = check_and_prune(body_kind, &mut object)?;
    let mut problems = [parsed.duplicates, unknown].concat();
    if !problems.is_empty()
        && body_kind.custom.is_none()
        && let (Some(schema), Some(text)) = (body_kind.schema(), body::json_bytes(request_body))
    {
        problems = problems_in_order(schema, text);
    }
    let warnings = apply_field_validation(request, body_kind, &problems)?;
    Ok((object, warnings))
}

/// Rejects unprintable characters in the field manager's name, which every reader of the object sees.
fn check_manager_characters(request: &Request) -> Result<(), Status> {
    let name = request.caller.field_manager.as_deref().unwrap_or_default();
    let is_unprintable = |it: char| it.is_control() || (it.is_whitespace() && it != ' ');
    let Some((position, character)) = name.char_indices().find(|(_, it)| is_unprintable(*it))
    else {
        return Ok(());
    };
    let options = match request.operation {
        Operation::Create => "CreateOptions",
        Operation::Update => "UpdateOptions",
        _ => "PatchOptions",
    };
    let cause =
        format!("invalid character U+{:04X} (at position {position})", u32::from(character));
    Err(invalid_options(
        options,
        "fieldManager",
        &format!("Invalid value: {}: {cause}", quote(name)),
    ))
}

/// Applies `fieldValidation` to unknown and duplicate fields: returns an error, warnings or nothing.
fn apply_field_validation(
    request: &Request,
    body_kind: BodyKind<'_>,
    problems: &[FieldProblem],
) -> Result<Vec<String>, Status> {
    match request.options.field_validation {
        _ if problems.is_empty() => Ok(Vec::new()),
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Warn => {
            Ok(problems.iter().take(WARNINGS_MAX).map(ToString::to_string).collect())
        }
        FieldValidation::Strict => Err(decode_error(body_kind, &strict_message(problems))),
    }
}

/// Checks the body of a server-side apply. Each of its fields gets an owner in managedFields, so unknown fields are
/// rejected regardless of `fieldValidation`.
fn check_applied(
    request: &Request,
    body_kind: BodyKind<'_>,
    object: &mut Value,
    duplicates: &[FieldProblem],
) -> Result<Vec<String>, Status> {
    // Check a copy, because pruning drops nulls, and a null in an applied configuration also gets an owner.
    let mut pruned = object.clone();
    let mut undeclared = check_and_prune(body_kind, &mut pruned)?;
    if let Some(custom) = body_kind.custom.filter(|_| !undeclared.is_empty()) {
        prune_schemaless(custom.schema().root(), object, &pruned);
        undeclared = check_and_prune(body_kind, &mut object.clone())?;
    }
    if !undeclared.is_empty() {
        return Err(undeclared_fields_error(body_kind, object, &undeclared));
    }
    match request.options.field_validation {
        _ if duplicates.is_empty() => Ok(Vec::new()),
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Warn => {
            Ok(duplicates.iter().take(WARNINGS_MAX).map(ToString::to_string).collect())
        }
        FieldValidation::Strict => Err(Status::bad_request(format!(
            "error strict decoding YAML: error converting YAML to JSON: {}",
            yaml_message(duplicates)
        ))),
    }
}

/// Takes the objects whose schema has no properties from `pruned`. Kubernetes lets an apply put any field into them,
/// and controller-gen describes the metadata of a pod template in that way.
fn prune_schemaless(node: SchemaNode<'_>, value: &mut Value, pruned: &Value) {
    match (node.shape(), value) {
        (NodeShape::Scalar(_), value @ Value::Object(_)) if pruned.is_object() => {
            value.clone_from(pruned);
        }
        (NodeShape::List(list), Value::Array(items)) => {
            for (item, pruned) in items.iter_mut().zip(pruned.as_array().into_iter().flatten()) {
                prune_schemaless(list.items, item, pruned);
            }
        }
        (_, Value::Object(fields)) => {
            for (name, pruned) in pruned.as_object().into_iter().flatten() {
                if let (Some(child), Some(value)) = (node.child(name), fields.get_mut(name)) {
                    prune_schemaless(child, value, pruned);
                }
            }
        }
        _ => {}
    }
}

/// Returns a 500 without a reason, as kube-apiserver does, because it does not treat this as a decoding error.
fn undeclared_fields_error(
    target: BodyKind<'_>,
    object: &Value,
    undeclared: &[FieldProblem],
) -> Status {
    let describe = |it: &FieldProblem| format!(".{}: field not declared in schema", it.path);
    let cause = match undeclared {
        [problem] => describe(problem),
        problems => {
            let lines: String = problems.iter().map(|it| format!("\n  {}", describe(it))).collect();
            format!("errors:{lines}")
        }
    };
    let BodyKind { group, version, kind, .. } = target;
    let (namespace, name) = (meta::namespace(object), meta::name(object));
    let target = format!("{namespace}/{name}; {group}/{version}, Kind={kind}");
    let message = format!("failed to create typed patch object ({target}): {cause}");
    let mut status = Status::new(StatusReason::Unknown, message);
    status.code = 500;
    status
}

fn decode_error(BodyKind { version, kind, .. }: BodyKind<'_>, cause: &str) -> Status {
    Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {cause}"
    ))
}

/// Checks the object against the kind's schema. Drops unknown fields and returns them.
pub(crate) fn check_and_prune(
    body_kind: BodyKind<'_>,
    object: &mut Value,
) -> Result<Vec<FieldProblem>, Status> {
    let BodyKind { group, version, kind, custom } = body_kind;
    let api_version =
        if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
    if !object.is_object() {
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {kind}): it is not a JSON object"
        )));
    }
    json::default_if_empty(object, "apiVersion", api_version.as_str());
    json::default_if_empty(object, "kind", kind);
    if meta::kind(object) != kind || meta::api_version(object) != api_version {
        return Err(Status::bad_request(format!(
            "{} in version {:?} cannot be handled as a {kind} in version {api_version:?}",
            meta::kind(object),
            meta::api_version(object),
        )));
    }
    match (custom, body_kind.schema()) {
        (Some(custom), _) => {
            let problems = check_metadata(object);
            let mut problems = problems.map_err(|it| decode_error(body_kind, &it.to_string()))?;
            problems.extend(custom.prune(object));
            Ok(problems)
        }
        (None, Some(schema)) => {
            check_types(schema, object).map_err(|it| decode_error(body_kind, &it.to_string()))?;
            Ok(check_fields(schema, object))
        }
        (None, None) => Err(Status::internal(&format!("{api_version} {kind} has no schema"))),
    }
}

/// The 415 for custom resources and their subresources. A strategic merge patch requires a built-in type.
pub(crate) fn strategic_merge_unsupported() -> Status {
    Status::unsupported_media_type(&[
        "application/json-patch+json",
        "application/merge-patch+json",
        "application/apply-patch+yaml",
    ])
}

/// Checks the metadata, the only part of a custom resource that has a built-in type.
fn check_metadata(object: &mut Value) -> Result<Vec<FieldProblem>, TypeError> {
    let Some(schema) = Schema::of("", "v1", "ConfigMap") else { return Ok(Vec::new()) };
    let Some(metadata) = object.get_mut("metadata").filter(|it| !it.is_null()) else {
        return Ok(Vec::new());
    };
    let mut wrapper = json!({ "metadata": metadata.take() });
    check_types(schema, &wrapper)?;
    let problems = check_fields(schema, &mut wrapper);
    *metadata = wrapper["metadata"].take();
    Ok(problems)
}

/// A patch that is parsed once and applied to the current object on each attempt.
#[derive(Debug)]
pub(crate) struct ParsedPatch {
    pub value: Value,
    pub warnings: Vec<String>,
    patch_type: PatchType,
    /// Duplicate fields in the patch, and unknown fields of a JSON patch. They are reported together with those of the
    /// patched object.
    problems: Vec<FieldProblem>,
}

/// Parses the patch. An apply patch is checked as an object of the kind.
pub(crate) fn decode_patch(
    request: &Request,
    patch_type: PatchType,
    body_kind: BodyKind<'_>,
) -> Result<ParsedPatch, Status> {
    if request.options.conflicts == ApplyConflicts::Force && patch_type != PatchType::Apply {
        return Err(invalid_options(
            "PatchOptions",
            "force",
            "Forbidden: may not be specified for non-apply patch",
        ));
    }
    let request_body =
        request.body.as_ref().ok_or_else(|| Status::bad_request("a body is required"))?;
    check_manager_characters(request)?;
    let body::ParsedBody { mut value, duplicates: mut problems } = body::parse(request_body)?;
    let warnings = match patch_type {
        PatchType::Apply => {
            if request.caller.field_manager.as_deref().unwrap_or_default().is_empty() {
                return Err(invalid_options(
                    "PatchOptions",
                    "fieldManager",
                    "Required value: is required for apply patch",
                ));
            }
            if !json::list(&value, "metadata.managedFields").is_empty() {
                return Err(Status::bad_request("metadata.managedFields must be nil"));
            }
            if meta::api_version(&value).is_empty() || meta::kind(&value).is_empty() {
                return Err(Status::bad_request(
                    "apiVersion and kind must be set in an apply patch",
                ));
            }
            check_applied(request, body_kind, &mut value, &problems)?
        }
        PatchType::Json => {
            problems.extend(patch::json_patch_unknown_fields(&value));
            Vec::new()
        }
        PatchType::Strategic => {
            convert_whole_floats(&mut value);
            Vec::new()
        }
        PatchType::Merge => Vec::new(),
    };
    Ok(ParsedPatch { value, warnings, patch_type, problems })
}

/// Converts whole floats to integers, because a strategic merge patch accepts `1.0` for an integer field.
fn convert_whole_floats(value: &mut Value) {
    const EXACT_MAX: f64 = (1_u64 << 53) as f64;
    match value {
        Value::Array(items) => items.iter_mut().for_each(convert_whole_floats),
        Value::Object(fields) => fields.values_mut().for_each(convert_whole_floats),
        _ => {
            let double = value.as_f64().filter(|_| value.is_f64());
            if let Some(integral) = double.filter(|it| it.fract() == 0.0 && it.abs() <= EXACT_MAX) {
                *value = Value::from(integral as i64);
            }
        }
    }
}

impl ParsedPatch {
    /// Returns the patched object, decoded like a body. For an apply patch, returns the applied configuration itself.
    pub fn apply_to(
        &self,
        base: &Value,
        request: &Request,
        body_kind: BodyKind<'_>,
    ) -> Result<(Value, Vec<String>), Status> {
        let patched = match self.patch_type {
            PatchType::Apply => return Ok((self.value.clone(), Vec::new())),
            PatchType::Json => patch::json_patch(base, &self.value),
            PatchType::Merge => patch::merge_patch(base, &self.value),
            PatchType::Strategic => {
                let schema = body_kind.schema().ok_or_else(strategic_merge_unsupported)?;
                patch::strategic_merge(schema, base, &self.value)
            }
        };
        let mut patched = patched.map_err(patch_error_status)?;
        if self.patch_type == PatchType::Strategic {
            // kube-apiserver applies a strategic merge patch to the typed object, so the patch cannot change
            // `apiVersion` or `kind`.
            json::copy(&mut patched, base, "apiVersion");
            json::copy(&mut patched, base, "kind");
        }
        // The fields that the patch did not touch were checked when they were stored.
        let checked =
            json::with_changed_fields(&mut patched, base, |it| check_and_prune(body_kind, it));
        let unknown = checked.map_err(|cause| {
            let schema = body_kind.schema().filter(|_| self.patch_type == PatchType::Strategic);
            let type_error = schema.and_then(|it| check_converted_types(it, &patched).err());
            invalid_patch_result(
                &type_error.map_or(cause.message, |it| format!("{}: {it}", it.path)),
            )
        })?;
        let problems = [self.problems.clone(), unknown].concat();
        let mut warnings = apply_field_validation(request, body_kind, &problems)
            .map_err(|cause| invalid_patch_result(&cause.message))?;
        if self.patch_type == PatchType::Json {
            let patch_warnings = warnings.iter_mut().take(self.problems.len());
            patch_warnings.for_each(|it| it.insert_str(0, "json patch "));
        }
        Ok((patched, warnings))
    }
}

/// Returns the 422 for a patch whose result is not a valid object of the kind. Unlike kube-apiserver's, the message
/// omits the object: it may be a Secret, and the diagnostic command `kactor why` displays these errors.
fn invalid_patch_result(cause: &str) -> Status {
    invalid_field("", "patch", &format!("Invalid value: {cause}"))
}

fn patch_error_status(error: PatchError) -> Status {
    let cause = error.to_string();
    match error {
        PatchError::Malformed(_) => Status::bad_request(cause),
        PatchError::Inapplicable(_) | PatchError::TestFailed(_) => Status::new(
            StatusReason::Invalid,
            format!("the server rejected our request due to an error in our request: {cause}"),
        ),
        PatchError::TooLarge(_) => Status::new(
            StatusReason::RequestEntityTooLarge,
            format!("Request entity too large: {cause}"),
        ),
    }
}

/// How a write acquires field ownership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ManagedFieldsOperation {
    /// The field manager owns every field that the write changed.
    Update,
    /// The field manager owns every field in the applied configuration.
    Apply,
}

/// The field manager, kind, subresource and time of a write.
pub(crate) struct FieldManagerContext<'a> {
    pub kind: &'a Kind,
    pub manager: String,
    pub subresource: Option<&'a str>,
    pub now: Timestamp,
    pub conflicts: ApplyConflicts,
}

impl FieldManagerContext<'_> {
    /// Returns the fields that the write cannot change, and therefore never owns.
    fn ignored_fields(&self) -> &'static FieldSet {
        macro_rules! static_set {
            ($($path:expr),*) => {{
                static SET: LazyLock<FieldSet> = LazyLock::new(|| FieldSet::of(&[$($path),*]));
                &SET
            }};
        }
        match self.subresource {
            Some("status") if self.kind.custom.is_some() => static_set!("metadata", "spec"),
            Some("status") => static_set!("spec"),
            None if self.kind.subresource("status").is_some() => {
                static_set!(DELETION_TIMESTAMP, DELETION_GRACE_PERIOD, "status")
            }
            None => static_set!(DELETION_TIMESTAMP, DELETION_GRACE_PERIOD),
            Some(_) => static_set!(),
        }
    }

    /// Calls `write` with the schema and the writer for kactor-schema.
    fn with_writer<T>(
        &self,
        write: impl FnOnce(&Schema, &FieldWriter<'_>) -> T,
    ) -> Result<T, Status> {
        let kind = self.kind;
        let schema = kind.schema().ok_or_else(|| {
            Status::internal(&format!("{} {} has no schema", kind.api_version(), kind.kind))
        })?;
        let writer = FieldWriter {
            manager: &self.manager,
            api_version: &kind.api_version(),
            subresource: self.subresource.unwrap_or_default(),
            time: &self.now.rfc3339(),
            ignored: self.ignored_fields(),
        };
        Ok(write(schema, &writer))
    }
}

/// Whether a write is a no-op: everything is equal except the resourceVersion and the times in managedFields.
pub(crate) fn is_unchanged(new: &Value, old: &Value) -> bool {
    let (new_metadata, old_metadata) = (json::get(new, "metadata"), json::get(old, "metadata"));
    let entries = |metadata| json::list(metadata, "managedFields");
    let (new_entries, old_entries) = (entries(new_metadata), entries(old_metadata));
    is_equal_except(new, old, &["metadata"])
        && is_equal_except(new_metadata, old_metadata, &["resourceVersion", "managedFields"])
        && new_entries.len() == old_entries.len()
        && new_entries
            .iter()
            .zip(old_entries)
            .all(|(new, old)| is_equal_except(new, old, &["time"]))
}

fn is_equal_except(a: &Value, b: &Value, ignored: &[&str]) -> bool {
    let (Some(a), Some(b)) = (a.as_object(), b.as_object()) else { return a == b };
    let is_compared = |(name, _): &(&SmolStr, &Value)| !ignored.contains(&name.as_str());
    a.iter().filter(is_compared).eq(b.iter().filter(is_compared))
}

/// Updates the managedFields of `new` for the fields that the write changed.
pub(crate) fn update_managed_fields(
    old: Option<&Value>,
    new: &mut Value,
    writer_context: &FieldManagerContext<'_>,
) -> Result<(), Status> {
    writer_context.with_writer(|schema, writer| managed::update_fields(schema, old, new, writer))
}

/// Returns the object after a server-side apply.
pub(crate) fn apply(
    old: Option<&Value>,
    applied: &Value,
    writer_context: &FieldManagerContext<'_>,
) -> Result<Value, Status> {
    let on_conflict = match writer_context.conflicts {
        ApplyConflicts::Reject => OnConflict::Reject,
        ApplyConflicts::Force => OnConflict::Force,
    };
    writer_context
        .with_writer(|schema, writer| managed::apply(schema, old, applied, writer, on_conflict))?
        .map(|it| it.object)
        .map_err(apply_error_status)
}

fn apply_error_status(error: ApplyError) -> Status {
    let message = error.to_string();
    match error {
        ApplyError::Conflicts(conflicts) => {
            let causes = conflicts.into_iter().map(|it| StatusCause {
                reason: "FieldManagerConflict".to_owned(),
                message: it.message(),
                field: it.field,
            });
            Status::apply_conflict(message, causes.collect())
        }
        ApplyError::HasManagedFields | ApplyError::InvalidList(_) => Status::bad_request(message),
    }
}
