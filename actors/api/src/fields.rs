//! All use of kactor-schema: decoding against a kind's schema, patches, and managedFields.
//!
//! Decoding is strict or lenient by `fieldValidation`: unknown and duplicate fields are refused, warned of or dropped;
//! wrong JSON types are always 400, but for custom kinds, whose definition says later what is invalid. Patches are applied to
//! the object as the client's version shows it, then decoded like any body. Every write keeps `managedFields`, from the
//! first object on.

use kactor_objects::custom::Custom;
use kactor_objects::registry::{Kind, Subresource};
use kactor_objects::status::{Cause, Reason, Status};
use kactor_objects::{meta, tree};
use kactor_protocol::time::Timestamp;
use kactor_schema::managed::{self, ApplyError, FieldSet, OnConflict, Writer};
use kactor_schema::patch::{self, PatchError};
use kactor_schema::{
    FieldProblem, Schema, TypeError, check_fields, check_types, problems_in_order, strict_message,
    yaml_message,
};
use serde_json::{Value, json};

use crate::body;
use crate::freshness::{invalid_field, invalid_options};
use crate::request::{Conflicts, FieldValidation, PatchType, Request};

/// Most warnings of one answer.
const WARNINGS_MAX: usize = 32;

/// What a body must be an object of.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BodyKind<'a> {
    pub group: &'static str,
    pub version: &'static str,
    pub kind: &'static str,
    custom: Option<&'a Custom>,
}

impl<'a> BodyKind<'a> {
    pub fn of(kind: &'a Kind) -> Self {
        let Kind { group, version, kind: name, .. } = *kind;
        Self { group, version, kind: name, custom: kind.custom.as_deref() }
    }

    /// Of a subresource that takes a kind of its own: Scale, Binding, Eviction, TokenRequest.
    pub fn of_subresource(sub: &Subresource) -> Self {
        Self { group: sub.group, version: sub.version, kind: sub.kind, custom: None }
    }

    fn schema(&self) -> Option<&'static Schema> {
        Schema::of(self.group, self.version, self.kind)
    }
}

/// Parses the body and makes it an object of the kind; the texts are warnings.
pub(crate) fn decode(request: &Request, of: BodyKind<'_>) -> Result<(Value, Vec<String>), Status> {
    let given = request.body.as_ref().ok_or_else(|| Status::bad_request("a body is required"))?;
    let parsed = body::parse(given)?;
    let mut object = parsed.tree;
    let unknown = conform(of, &mut object)?;
    let mut problems = [parsed.duplicates, unknown].concat();
    if !problems.is_empty()
        && of.custom.is_none()
        && let (Some(schema), Some(text)) = (of.schema(), body::json(given))
    {
        problems = problems_in_order(schema, text);
    }
    let warnings = judge(request, of, &problems)?;
    Ok((object, warnings))
}

/// Refuses unknown fields and those that came twice, or tells of them.
fn judge(
    request: &Request,
    of: BodyKind<'_>,
    problems: &[FieldProblem],
) -> Result<Vec<String>, Status> {
    match request.options.field_validation {
        _ if problems.is_empty() => Ok(Vec::new()),
        FieldValidation::Ignore => Ok(Vec::new()),
        FieldValidation::Warn => {
            Ok(problems.iter().take(WARNINGS_MAX).map(ToString::to_string).collect())
        }
        FieldValidation::Strict => Err(unusable(of, &strict_message(problems))),
    }
}

/// Checks an applied configuration. Its author owns its fields, so all must be declared, whatever `fieldValidation` says.
fn check_applied(
    request: &Request,
    of: BodyKind<'_>,
    object: &mut Value,
    duplicates: &[FieldProblem],
) -> Result<Vec<String>, Status> {
    let undeclared = conform(of, object)?;
    if !undeclared.is_empty() {
        return Err(undeclared_in(of, object, &undeclared));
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

/// 500 without a reason, as upstream: there it is no refusal of the decoder's.
fn undeclared_in(of: BodyKind<'_>, object: &Value, undeclared: &[FieldProblem]) -> Status {
    let told = |it: &FieldProblem| format!(".{}: field not declared in schema", it.path);
    let why = match undeclared {
        [one] => told(one),
        several => {
            let lines: String = several.iter().map(|it| format!("\n  {}", told(it))).collect();
            format!("errors:{lines}")
        }
    };
    let BodyKind { group, version, kind, .. } = of;
    let (namespace, name) = (meta::namespace(object), meta::name(object));
    let of = format!("{namespace}/{name}; {group}/{version}, Kind={kind}");
    let message = format!("failed to create typed patch object ({of}): {why}");
    let mut status = Status::new(Reason::Unknown, message);
    status.code = 500;
    status
}

fn unusable(BodyKind { version, kind, .. }: BodyKind<'_>, why: &str) -> Status {
    Status::bad_request(format!(
        "{kind} in version {version:?} cannot be handled as a {kind}: {why}"
    ))
}

/// Makes the tree an object of the kind or refuses it; fields that the kind lacks are dropped and told.
pub(crate) fn conform(of: BodyKind<'_>, object: &mut Value) -> Result<Vec<FieldProblem>, Status> {
    let BodyKind { group, version, kind, custom } = of;
    let api_version =
        if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
    if !object.is_object() {
        return Err(Status::bad_request(format!(
            "the object provided is unrecognized (must be of type {kind}): it is no JSON object"
        )));
    }
    tree::fill(object, "apiVersion", api_version.as_str());
    tree::fill(object, "kind", kind);
    if meta::kind(object) != kind || meta::api_version(object) != api_version {
        return Err(Status::bad_request(format!(
            "{} in version {:?} cannot be handled as a {kind} in version {api_version:?}",
            meta::kind(object),
            meta::api_version(object),
        )));
    }
    match (custom, of.schema()) {
        (Some(custom), _) => {
            let problems = check_metadata(object);
            let mut problems = problems.map_err(|it| unusable(of, &it.to_string()))?;
            problems.extend(custom.prune(object));
            Ok(problems)
        }
        (None, Some(schema)) => {
            check_types(schema, object).map_err(|it| unusable(of, &it.to_string()))?;
            Ok(check_fields(schema, object))
        }
        (None, None) => Err(Status::internal(&format!("{api_version} {kind} has no schema"))),
    }
}

/// 415 for custom kinds and their subresources: a strategic merge needs a built-in type.
pub(crate) fn no_strategic_merge() -> Status {
    Status::unsupported_media_type(&[
        "application/json-patch+json",
        "application/merge-patch+json",
        "application/apply-patch+yaml",
    ])
}

/// The one part of a custom object that Kubernetes has a type for.
fn check_metadata(object: &mut Value) -> Result<Vec<FieldProblem>, TypeError> {
    let Some(schema) = Schema::of("", "v1", "ConfigMap") else { return Ok(Vec::new()) };
    let Some(metadata) = object.get_mut("metadata").filter(|it| !it.is_null()) else {
        return Ok(Vec::new());
    };
    let mut alone = json!({ "metadata": metadata.take() });
    check_types(schema, &alone)?;
    let problems = check_fields(schema, &mut alone);
    *metadata = alone["metadata"].take();
    Ok(problems)
}

/// A patch, parsed once; applied to whatever stands.
#[derive(Debug)]
pub(crate) struct Patch {
    pub tree: Value,
    pub warnings: Vec<String>,
    patch_type: PatchType,
    /// Fields that stood in the patch twice; judged with what the patched object is told.
    duplicates: Vec<FieldProblem>,
}

/// Parses the patch. An apply is an object of the kind and is checked as one.
pub(crate) fn decode_patch(
    request: &Request,
    patch_type: PatchType,
    of: BodyKind<'_>,
) -> Result<Patch, Status> {
    if request.options.conflicts == Conflicts::Force && patch_type != PatchType::Apply {
        return Err(invalid_options(
            "PatchOptions",
            "force",
            "Forbidden: may not be specified for non-apply patch",
        ));
    }
    let given = request.body.as_ref().ok_or_else(|| Status::bad_request("a body is required"))?;
    let parsed = body::parse(given)?;
    let mut tree = parsed.tree;
    let duplicates = parsed.duplicates;
    let warnings = match patch_type {
        PatchType::Apply => {
            if request.caller.field_manager.as_deref().unwrap_or_default().is_empty() {
                return Err(invalid_options(
                    "PatchOptions",
                    "fieldManager",
                    "Required value: is required for apply patch",
                ));
            }
            if !tree::list(&tree, "metadata.managedFields").is_empty() {
                return Err(Status::bad_request("metadata.managedFields must be nil"));
            }
            if meta::api_version(&tree).is_empty() || meta::kind(&tree).is_empty() {
                return Err(Status::bad_request(
                    "apiVersion and kind must be set in an apply patch",
                ));
            }
            check_applied(request, of, &mut tree, &duplicates)?
        }
        _ => Vec::new(),
    };
    Ok(Patch { tree, warnings, patch_type, duplicates })
}

impl Patch {
    /// The patched object, decoded like a body; for an apply the applied configuration itself.
    pub fn apply_to(
        &self,
        base: &Value,
        request: &Request,
        of: BodyKind<'_>,
    ) -> Result<(Value, Vec<String>), Status> {
        let patched = match self.patch_type {
            PatchType::Apply => return Ok((self.tree.clone(), Vec::new())),
            PatchType::Json => patch::json_patch(base, &self.tree),
            PatchType::Merge => patch::merge_patch(base, &self.tree),
            PatchType::Strategic => {
                let schema = of.schema().ok_or_else(no_strategic_merge)?;
                patch::strategic_merge(schema, base, &self.tree)
            }
        };
        let mut patched = patched.map_err(patch_refused)?;
        let unknown = conform(of, &mut patched).map_err(|why| unfit(&why))?;
        let problems = [self.duplicates.clone(), unknown].concat();
        let warnings = judge(request, of, &problems).map_err(|why| unfit(&why))?;
        Ok((patched, warnings))
    }
}

/// The patch could be applied, but what came out is no object of the kind: 422, as upstream, but without the object,
/// which may be a Secret, and refusals are shown by `why`.
fn unfit(why: &Status) -> Status {
    invalid_field("", "patch", &format!("Invalid value: {}", why.message))
}

fn patch_refused(error: PatchError) -> Status {
    match error {
        PatchError::Malformed(why) => Status::bad_request(why),
        PatchError::Inapplicable(why) => Status::new(
            Reason::Invalid,
            format!("the server rejected our request due to an error in our request: {why}"),
        ),
        PatchError::TooLarge(why) => {
            Status::new(Reason::RequestEntityTooLarge, format!("Request entity too large: {why}"))
        }
    }
}

/// How an author's fields come to be owned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Author {
    /// Everything that the write changed.
    Update,
    /// Everything that the applied configuration names.
    Apply,
}

/// Who writes which kind, through what, and when.
pub(crate) struct Authorship<'a> {
    pub kind: &'a Kind,
    pub manager: String,
    pub subresource: Option<&'a str>,
    pub now: Timestamp,
    pub conflicts: Conflicts,
}

impl Authorship<'_> {
    /// Runs `write` with the schema and the writer that kactor-schema takes.
    fn with<T>(&self, write: impl FnOnce(&Schema, &Writer<'_>) -> T) -> Result<T, Status> {
        let kind = self.kind;
        let schema = kind.schema().ok_or_else(|| {
            Status::internal(&format!("{} {} has no schema", kind.api_version(), kind.kind))
        })?;
        let ignored = match self.subresource {
            // Of a custom object nothing else is written with its status.
            Some("status") if kind.custom.is_some() => FieldSet::of(&["metadata", "spec"]),
            Some("status") => FieldSet::of(&["spec"]),
            None if kind.subresource("status").is_some() => FieldSet::of(&["status"]),
            _ => FieldSet::default(),
        };
        let writer = Writer {
            manager: &self.manager,
            api_version: &kind.api_version(),
            subresource: self.subresource.unwrap_or_default(),
            time: &self.now.rfc3339(),
            ignored: &ignored,
        };
        Ok(write(schema, &writer))
    }
}

/// Whether a write would change nothing: all is equal but the revision and the times in managedFields.
pub(crate) fn is_unchanged(new: &Value, old: &Value) -> bool {
    let (new_metadata, old_metadata) = (tree::at(new, "metadata"), tree::at(old, "metadata"));
    let entries = |metadata| tree::list(metadata, "managedFields");
    let (new_entries, old_entries) = (entries(new_metadata), entries(old_metadata));
    is_equal_but(new, old, &["metadata"])
        && is_equal_but(new_metadata, old_metadata, &["resourceVersion", "managedFields"])
        && new_entries.len() == old_entries.len()
        && new_entries.iter().zip(old_entries).all(|(new, old)| is_equal_but(new, old, &["time"]))
}

fn is_equal_but(a: &Value, b: &Value, left_out: &[&str]) -> bool {
    let (Some(a), Some(b)) = (a.as_object(), b.as_object()) else { return a == b };
    let counts = |(name, _): &(&String, &Value)| !left_out.contains(&name.as_str());
    a.iter().filter(counts).eq(b.iter().filter(counts))
}

/// Notes in `new` who owns what the write changed.
pub(crate) fn track(
    old: Option<&Value>,
    new: &mut Value,
    by: &Authorship<'_>,
) -> Result<(), Status> {
    by.with(|schema, writer| managed::update_fields(schema, old, new, writer))
}

/// The object after a server-side apply.
pub(crate) fn apply(
    old: Option<&Value>,
    applied: &Value,
    by: &Authorship<'_>,
) -> Result<Value, Status> {
    let on_conflict = match by.conflicts {
        Conflicts::Refuse => OnConflict::Refuse,
        Conflicts::Force => OnConflict::Force,
    };
    by.with(|schema, writer| managed::apply(schema, old, applied, writer, on_conflict))?
        .map(|it| it.object)
        .map_err(apply_refused)
}

fn apply_refused(error: ApplyError) -> Status {
    let message = error.to_string();
    match error {
        ApplyError::Conflicts(conflicts) => {
            let causes = conflicts.into_iter().map(|it| Cause {
                reason: "FieldManagerConflict".to_owned(),
                message: it.message(),
                field: it.field,
            });
            Status::apply_conflict(message, causes.collect())
        }
        ApplyError::Invalid(why) => Status::bad_request(why),
    }
}
