//! The paths and operations of the served kinds, from which both OpenAPI v2 and v3 are rendered.
//!
//! kubectl uses them to find a path's kind, and whether a PATCH supports `fieldValidation` and `dryRun`.

use super::{ServedKind, ServedSubresource, custom, group_version_path};
use crate::schema::{NodeShape, Schema};
use kactor_json::{Value, json};

/// One path and its operations.
pub(super) struct PathItem {
    pub path: String,
    pub parameters: Vec<Parameter>,
    pub operations: Vec<OpenApiOperation>,
}

#[derive(Clone, Copy)]
pub(super) enum ParameterLocation {
    Path,
    Query,
}

#[derive(Clone, Copy)]
pub(super) struct Parameter {
    pub name: &'static str,
    pub location: ParameterLocation,
    pub type_name: &'static str,
    pub description: &'static str,
}

pub(super) struct OpenApiOperation {
    pub method: &'static str,
    /// `x-kubernetes-action`
    pub action: &'static str,
    pub id: String,
    pub tag: String,
    pub description: String,
    /// Group, version and kind; none for discovery.
    pub kind: Option<(String, String, String)>,
    pub parameters: Vec<Parameter>,
    /// The definition of the request body.
    pub body: Option<String>,
    pub consumes: &'static [&'static str],
    /// The definition of the response body. `None` means plain text.
    pub response: Option<String>,
    pub codes: &'static [&'static str],
}

const fn query(
    name: &'static str,
    type_name: &'static str,
    description: &'static str,
) -> Parameter {
    Parameter { name, location: ParameterLocation::Query, type_name, description }
}

const fn in_path(name: &'static str, description: &'static str) -> Parameter {
    Parameter { name, location: ParameterLocation::Path, type_name: "string", description }
}

const NAMESPACE: Parameter = in_path("namespace", "the namespace of the object");
const NAME: Parameter = in_path("name", "the name of the object");
const PRETTY: Parameter = query("pretty", "string", "if 'true', the output is indented");
const DRY_RUN: Parameter =
    query("dryRun", "string", "'All': process the request without persisting any changes");
const FIELD_MANAGER: Parameter =
    query("fieldManager", "string", "the name of the manager that owns the written fields");
const FIELD_VALIDATION: Parameter = query(
    "fieldValidation",
    "string",
    "how to handle unknown or duplicate fields: 'Ignore', 'Warn' or 'Strict'",
);
const FORCE: Parameter =
    query("force", "boolean", "force an apply to take ownership of conflicting fields");

const WRITE_PARAMETERS: [Parameter; 3] = [DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION];
const PATCH_PARAMETERS: [Parameter; 4] = [DRY_RUN, FIELD_MANAGER, FIELD_VALIDATION, FORCE];
const DELETE_PARAMETERS: [Parameter; 4] = [
    DRY_RUN,
    query(
        "gracePeriodSeconds",
        "integer",
        "seconds until the object is deleted; 0 deletes it immediately",
    ),
    query("orphanDependents", "boolean", "deprecated: use propagationPolicy"),
    query("propagationPolicy", "string", "'Orphan', 'Background' or 'Foreground'"),
];
const LIST_PARAMETERS: [Parameter; 10] = [
    query("allowWatchBookmarks", "boolean", "a watch may send BOOKMARK events"),
    query("continue", "string", "the token of the previous page"),
    query("fieldSelector", "string", "selects objects by their fields"),
    query("labelSelector", "string", "selects objects by their labels"),
    query("limit", "integer", "the maximum number of objects in one response"),
    query("resourceVersion", "string", "the resource version that the request may be served from"),
    query("resourceVersionMatch", "string", "'NotOlderThan' or 'Exact'"),
    query("sendInitialEvents", "boolean", "start a watch with events for the existing objects"),
    query("timeoutSeconds", "integer", "the timeout of the list or watch call"),
    query("watch", "boolean", "send changes as they happen instead of a list"),
];

const ANY_MEDIA_TYPE: &[&str] = &["*/*"];
const PATCH_MEDIA_TYPES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];
/// The patch types of custom resources. A strategic merge patch requires a built-in type.
const CUSTOM_RESOURCE_PATCHES: &[&str] = &[
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/apply-patch+yaml",
];
const META_DEFINITION_PREFIX: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.";

/// Returns all paths of these kinds, which must be sorted by group and version.
pub(super) fn paths(kinds: &[ServedKind]) -> Vec<PathItem> {
    let mut paths = Vec::new();
    for chunk in kinds.chunk_by(|a, b| (&a.group, &a.version) == (&b.group, &b.version)) {
        paths.extend(chunk.iter().find(|it| it.custom.is_none()).map(discovery_path));
        paths.extend(chunk.iter().flat_map(paths_of_kind));
    }
    paths
}

/// The path that lists the resources of a kind's group and version.
fn discovery_path(kind: &ServedKind) -> PathItem {
    let OperationTarget { tag, group_version_id, .. } = OperationTarget::of(kind);
    let operation = OpenApiOperation {
        method: "get",
        action: "get",
        id: format!("get{group_version_id}APIResources"),
        tag,
        description: "list the resources of this group and version".to_owned(),
        kind: None,
        parameters: Vec::new(),
        body: None,
        consumes: ANY_MEDIA_TYPE,
        response: Some(format!("{META_DEFINITION_PREFIX}APIResourceList")),
        codes: &["200"],
    };
    let path = format!("/{}/", group_version_path(&kind.group, &kind.version));
    PathItem { path, parameters: Vec::new(), operations: vec![operation] }
}

impl OpenApiOperation {
    /// Adds the `x-kubernetes-action` and `x-kubernetes-group-version-kind` extensions.
    pub fn add_extensions(&self, rendered: &mut Value) {
        if let Some((group, version, kind)) = &self.kind {
            rendered["x-kubernetes-action"] = json!(self.action);
            rendered["x-kubernetes-group-version-kind"] =
                json!({ "group": group, "version": version, "kind": kind });
        }
    }
}

fn paths_of_kind(kind: &ServedKind) -> Vec<PathItem> {
    let base = format!("/{}", group_version_path(&kind.group, &kind.version));
    let resource = &kind.resource;
    let (collection, scope) = match kind.namespaced {
        true => (format!("{base}/namespaces/{{namespace}}/{resource}"), vec![NAMESPACE]),
        false => (format!("{base}/{resource}"), Vec::new()),
    };
    let item = format!("{collection}/{{name}}");
    let with_scope = |extra: &[Parameter]| [&scope[..], extra].concat();
    let target = OperationTarget::of(kind);
    let mut paths = Vec::new();
    if kind.namespaced && kind.verbs.iter().any(|verb| verb == "list") {
        let unscoped = OperationTarget { subject: kind.kind.clone(), ..OperationTarget::of(kind) };
        let operations = unscoped.operations(&["list"], "ForAllNamespaces");
        paths.push(PathItem {
            path: format!("{base}/{resource}"),
            parameters: vec![PRETTY],
            operations,
        });
    }
    paths.push(PathItem {
        path: collection.clone(),
        parameters: with_scope(&[PRETTY]),
        operations: target.operations(&["list", "create", "deletecollection"], ""),
    });
    paths.push(PathItem {
        path: item.clone(),
        parameters: with_scope(&[NAME, PRETTY]),
        operations: target.operations(&["get", "update", "patch", "delete"], ""),
    });
    for subresource in &kind.subresources {
        let target = OperationTarget::of_subresource(kind, subresource);
        let path = format!("{item}/{}", subresource.name);
        if subresource.name == "proxy" {
            let proxy_path = in_path("path", "the path that the request is forwarded to");
            paths.push(PathItem {
                path: format!("{path}/{{path}}"),
                parameters: with_scope(&[NAME, proxy_path]),
                operations: target.proxy_operations("WithPath"),
            });
            let operations = target.proxy_operations("");
            paths.push(PathItem { path, parameters: with_scope(&[NAME]), operations });
            continue;
        }
        paths.push(PathItem {
            path,
            parameters: with_scope(&[NAME, PRETTY]),
            operations: target.operations(&["get", "create", "update", "patch", "delete"], ""),
        });
    }
    paths.retain(|path| !path.operations.is_empty());
    paths
}

/// Returns the definition name of a built-in kind.
pub(super) fn definition_of(group: &str, version: &str, kind: &str) -> Option<String> {
    match Schema::of(group, version, kind)?.root().shape() {
        NodeShape::Struct(fields) => Some(fields.definition_name().to_owned()),
        _ => None,
    }
}

/// Returns the definition name of a body at a path of `parent`. A custom resource's name is derived from its kind.
fn body_definition(parent: &ServedKind, group: &str, version: &str, kind: &str) -> Option<String> {
    let is_custom_kind =
        parent.custom.is_some() && (group, version) == (&*parent.group, &*parent.version);
    match is_custom_kind {
        true => Some(custom::definition_name(group, version, kind)),
        false => definition_of(group, version, kind),
    }
}

/// The resource or subresource that a path's operations act on.
struct OperationTarget<'a> {
    verbs: &'a [String],
    patches: &'static [&'static str],
    kind: (String, String, String),
    /// `None` for connect subresources.
    definition: Option<String>,
    list: Option<String>,
    returns_text: bool,
    tag: String,
    /// The part of the operation ID that consists of `Namespaced`, the kind and the subresource.
    subject: String,
    group_version_id: String,
}

impl<'a> OperationTarget<'a> {
    fn of(kind: &'a ServedKind) -> OperationTarget<'a> {
        let group = match kind.group.as_str() {
            "" => "core",
            group => group.strip_suffix(".k8s.io").unwrap_or(group),
        };
        let id_segments = group.split(['.', '-']).chain([kind.version.as_str()]).map(capitalized);
        let scope = if kind.namespaced { "Namespaced" } else { "" };
        let definition = |name: &str| body_definition(kind, &kind.group, &kind.version, name);
        OperationTarget {
            verbs: &kind.verbs,
            patches: if kind.custom.is_some() {
                CUSTOM_RESOURCE_PATCHES
            } else {
                PATCH_MEDIA_TYPES
            },
            kind: (kind.group.clone(), kind.version.clone(), kind.kind.clone()),
            definition: definition(&kind.kind),
            list: definition(&format!("{}List", kind.kind)),
            returns_text: false,
            tag: format!("{}_{}", group.replace(['.', '-'], "_"), kind.version),
            subject: format!("{scope}{}", kind.kind),
            group_version_id: id_segments.collect(),
        }
    }

    fn of_subresource(
        kind: &'a ServedKind,
        subresource: &'a ServedSubresource,
    ) -> OperationTarget<'a> {
        let parent_group_version = (kind.group.clone(), kind.version.clone());
        let (group, version) = subresource.group_version.clone().unwrap_or(parent_group_version);
        let target = OperationTarget::of(kind);
        OperationTarget {
            verbs: &subresource.verbs,
            definition: body_definition(kind, &group, &version, &subresource.kind),
            list: None,
            returns_text: subresource.name == "log",
            kind: (group, version, subresource.kind.clone()),
            subject: format!("{}{}", target.subject, capitalized(&subresource.name)),
            ..target
        }
    }

    /// Returns the operations for those of `verbs` that are served.
    fn operations(&self, verbs: &[&str], id_suffix: &str) -> Vec<OpenApiOperation> {
        let served = verbs.iter().filter(|verb| self.verbs.iter().any(|served| served == *verb));
        served.filter_map(|verb| self.operation(verb, id_suffix)).collect()
    }

    /// A proxy forwards every HTTP method.
    fn proxy_operations(&self, id_suffix: &str) -> Vec<OpenApiOperation> {
        let with_method = |method: &'static str| {
            let id = format!(
                "connect{}{}{}{id_suffix}",
                self.group_version_id,
                capitalized(method),
                self.subject
            );
            Some(OpenApiOperation { method, id, ..self.operation("get", "")? })
        };
        let methods = ["get", "put", "post", "delete", "options", "head", "patch"];
        methods.into_iter().filter_map(with_method).collect()
    }

    fn operation(&self, verb: &str, id_suffix: &str) -> Option<OpenApiOperation> {
        let spec = VERBS.iter().find(|spec| spec.verb == verb)?;
        let is_connect = self.definition.is_none();
        let (action, id_prefix) = match is_connect {
            true => {
                ("connect", format!("connect{}{}", self.group_version_id, capitalized(spec.method)))
            }
            false => (spec.action, format!("{}{}", spec.id, self.group_version_id)),
        };
        Some(OpenApiOperation {
            method: spec.method,
            action,
            id: format!("{id_prefix}{}{}{id_suffix}", spec.id_infix, self.subject),
            tag: self.tag.clone(),
            description: format!("{verb} {}", self.subject),
            kind: Some(self.kind.clone()),
            parameters: spec.parameters.concat(),
            body: self.definition_for(spec.body),
            consumes: if verb == "patch" { self.patches } else { ANY_MEDIA_TYPE },
            response: self.definition_for(spec.response).filter(|_| !self.returns_text),
            codes: spec.codes,
        })
    }

    fn definition_for(&self, body: BodyType) -> Option<String> {
        match body {
            BodyType::Empty => None,
            BodyType::Object => self.definition.clone(),
            BodyType::List => self.list.clone(),
            BodyType::Meta(name) => Some(format!("{META_DEFINITION_PREFIX}{name}")),
        }
    }
}

/// The type of a request or response body.
#[derive(Clone, Copy)]
enum BodyType {
    Empty,
    Object,
    List,
    Meta(&'static str),
}

/// How a verb is rendered in a document.
struct VerbSpec {
    verb: &'static str,
    method: &'static str,
    action: &'static str,
    /// The parts of the operation ID before and after the group.
    id: &'static str,
    id_infix: &'static str,
    parameters: &'static [&'static [Parameter]],
    body: BodyType,
    response: BodyType,
    codes: &'static [&'static str],
}

const fn verb_spec(
    verb: &'static str,
    method: &'static str,
    id: &'static str,
    body: BodyType,
    response: BodyType,
) -> VerbSpec {
    let (parameters, codes): (&[&[Parameter]], &[&str]) = match method.as_bytes() {
        b"post" => (&[&WRITE_PARAMETERS], &["200", "201", "202"]),
        b"put" => (&[&WRITE_PARAMETERS], &["200", "201"]),
        b"patch" => (&[&PATCH_PARAMETERS], &["200", "201"]),
        b"delete" => (&[&DELETE_PARAMETERS], &["200", "202"]),
        _ => (&[], &["200"]),
    };
    VerbSpec { verb, method, action: method, id, id_infix: "", parameters, body, response, codes }
}

const VERBS: [VerbSpec; 7] = [
    verb_spec("get", "get", "read", BodyType::Empty, BodyType::Object),
    VerbSpec {
        action: "list",
        parameters: &[&LIST_PARAMETERS],
        ..verb_spec("list", "get", "list", BodyType::Empty, BodyType::List)
    },
    verb_spec("create", "post", "create", BodyType::Object, BodyType::Object),
    verb_spec("update", "put", "replace", BodyType::Object, BodyType::Object),
    verb_spec("patch", "patch", "patch", BodyType::Meta("Patch"), BodyType::Object),
    verb_spec(
        "delete",
        "delete",
        "delete",
        BodyType::Meta("DeleteOptions"),
        BodyType::Meta("Status"),
    ),
    VerbSpec {
        action: "deletecollection",
        id_infix: "Collection",
        parameters: &[&DELETE_PARAMETERS, LIST_PARAMETERS.split_at(1).1.split_at(6).0],
        codes: &["200"],
        ..verb_spec(
            "deletecollection",
            "delete",
            "delete",
            BodyType::Meta("DeleteOptions"),
            BodyType::Meta("Status"),
        )
    },
];

fn capitalized(word: &str) -> String {
    let mut chars = word.chars();
    chars.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(chars).collect()
}
