//! Removes and reports fields that are not in the schema.

use kactor_json::Value;
use kactor_schema::check::PROBLEMS_MAX;
use kactor_schema::{FieldProblem, FieldProblemKind, Schema, check_fields};

use crate::field_error::FieldPath;

use super::location::Location;
use super::node::{AdditionalProperties, StructuralNode, is_meta_field};

/// With `preserve_unknown`, only unknown fields of `metadata` are removed, because Kubernetes defines the schema of
/// `metadata`.
pub(super) fn prune(
    root: &StructuralNode,
    preserve_unknown: bool,
    object: &mut Value,
) -> Vec<FieldProblem> {
    let start = FieldPath::ROOT;
    let start = Location::Start(&start);
    let mut problems = Vec::new();
    match preserve_unknown {
        true => prune_metadata(
            object.get_mut("metadata"),
            &Location::Field(&start, "metadata"),
            &mut problems,
        ),
        false => {
            walk(Some(root), UnknownFieldPolicy::for_node(root), object, &start, &mut problems)
        }
    }
    problems.sort_by(|a, b| a.path.cmp(&b.path));
    problems
}

/// What to do with fields that have no schema.
#[derive(Debug, Clone, Copy, PartialEq)]
enum UnknownFieldPolicy {
    Prune,
    Preserve,
}

impl UnknownFieldPolicy {
    fn for_node(node: &StructuralNode) -> UnknownFieldPolicy {
        if node.preserves_unknown {
            UnknownFieldPolicy::Preserve
        } else {
            UnknownFieldPolicy::Prune
        }
    }
}

/// `node` is `None` where the schema allows a value without describing it; all fields below it are then pruned.
fn walk(
    node: Option<&StructuralNode>,
    policy: UnknownFieldPolicy,
    value: &mut Value,
    location: &Location<'_>,
    problems: &mut Vec<FieldProblem>,
) {
    match value {
        Value::Object(fields) => fields.retain(|name, value| {
            let field_location = Location::Field(location, name);
            if node.is_some_and(|it| it.is_resource) && is_meta_field(name) {
                if name == "metadata" {
                    prune_metadata(Some(value), &field_location, problems);
                }
                return true;
            }
            match node.and_then(|it| it.known_field(name)) {
                Some(KnownField::Typed(node)) => {
                    walk(
                        Some(node),
                        UnknownFieldPolicy::for_node(node),
                        value,
                        &field_location,
                        problems,
                    );
                    true
                }
                Some(KnownField::Untyped) => {
                    walk(None, UnknownFieldPolicy::Prune, value, &field_location, problems);
                    true
                }
                None if policy == UnknownFieldPolicy::Preserve => true,
                None => {
                    report(field_location.path().to_string(), problems);
                    false
                }
            }
        }),
        Value::Array(items) => {
            let node = node.and_then(|it| it.items.as_deref());
            if node.is_none() && policy == UnknownFieldPolicy::Preserve {
                return;
            }
            // A list that preserves unknown fields passes that on to its elements.
            let item_policy = node.map_or(UnknownFieldPolicy::Prune, UnknownFieldPolicy::for_node);
            let item_policy =
                if policy == UnknownFieldPolicy::Preserve { policy } else { item_policy };
            for (index, item) in items.iter_mut().enumerate() {
                walk(node, item_policy, item, &Location::Index(location, index), problems);
            }
        }
        _ => {}
    }
}

enum KnownField<'a> {
    Typed(&'a StructuralNode),
    /// `additionalProperties: true`
    Untyped,
}

impl StructuralNode {
    fn known_field(&self, name: &str) -> Option<KnownField<'_>> {
        match (self.child(name), &self.additional_properties) {
            (Some(node), _) => Some(KnownField::Typed(node)),
            (None, AdditionalProperties::Unspecified | AdditionalProperties::Schema(_)) => None,
            (None, AdditionalProperties::Allowed | AdditionalProperties::Forbidden) => {
                Some(KnownField::Untyped)
            }
        }
    }
}

/// Prunes metadata to the fields of `ObjectMeta`, regardless of the schema.
fn prune_metadata(
    metadata: Option<&mut Value>,
    location: &Location<'_>,
    problems: &mut Vec<FieldProblem>,
) {
    let Some(metadata) = metadata.filter(|it| it.is_object()) else { return };
    for problem in check_fields(Schema::object_meta(), metadata) {
        report(location.path().child(&problem.path).to_string(), problems);
    }
}

fn report(path: String, problems: &mut Vec<FieldProblem>) {
    if problems.len() < PROBLEMS_MAX {
        problems.push(FieldProblem { path, kind: FieldProblemKind::Unknown });
    }
}
