//! Strict decoding against a schema: unknown fields are pruned and reported, and wrong JSON types are errors.
//!
//! The messages are those of Kubernetes' decoder (sigs.k8s.io/json), because clients and users match on them. That
//! decoder treats `null` as absent, decoding it to a nil or zero value that is not serialized again, so it is removed
//! here too.

mod in_order;
mod json_types;
mod scalar;

pub use in_order::problems_in_order;
pub use json_types::{TypeError, check_converted_types, check_types};

use crate::canonical::zero_of;
use crate::schema::{NodeShape, Scalar, Schema, SchemaNode};
use kactor_json::Value;
use std::fmt::{self, Write};

/// Maximum number of reported problems. Further unknown fields are still pruned.
pub const PROBLEMS_MAX: usize = 100;

/// Maximum number of problems examined. This bounds the work for repeated problems, which do not count toward
/// `PROBLEMS_MAX`.
pub(crate) const PROBLEMS_SEEN_MAX: usize = 100 * PROBLEMS_MAX;

/// Longer paths are truncated in messages, because one long map key may be part of every problem's path.
const PATH_CHARS_MAX: usize = 1024;

/// An unknown or duplicate field, which a strict decoder rejects and a lenient one drops.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FieldProblem {
    /// In Kubernetes' format: `spec.containers[0].foo`. For a duplicate YAML key, only the key.
    pub path: String,
    pub kind: FieldProblemKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldProblemKind {
    Unknown,
    Duplicate,
    /// A duplicate key in a YAML map, reported by line instead of by path.
    DuplicateYamlKey {
        line: u64,
    },
}

impl fmt::Display for FieldProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = match self.kind {
            FieldProblemKind::Unknown => "unknown",
            FieldProblemKind::Duplicate => "duplicate",
            FieldProblemKind::DuplicateYamlKey { line } => {
                return write!(f, "line {line}: key {:?} already set in map", self.path);
            }
        };
        write!(f, "{kind} field {:?}", self.path)
    }
}

/// Returns the error message for `fieldValidation=Strict`, without its prefix (`Pod in version "v1" cannot be handled
/// as a Pod: `).
pub fn strict_message(problems: &[FieldProblem]) -> String {
    let is_duplicate_yaml_key =
        |it: &&FieldProblem| matches!(it.kind, FieldProblemKind::DuplicateYamlKey { .. });
    let others = problems.iter().filter(|it| !is_duplicate_yaml_key(it)).map(ToString::to_string);
    let duplicate_keys: Vec<FieldProblem> =
        problems.iter().filter(is_duplicate_yaml_key).cloned().collect();
    let duplicate_keys = (!duplicate_keys.is_empty()).then(|| yaml_message(&duplicate_keys));
    let messages: Vec<String> = duplicate_keys.into_iter().chain(others).collect();
    format!("strict decoding error: {}", messages.join(", "))
}

/// Returns the strict YAML decoder's message for duplicate keys, with one line for each.
pub fn yaml_message(duplicate_keys: &[FieldProblem]) -> String {
    let lines: String = duplicate_keys.iter().map(|it| format!("\n  {it}")).collect();
    format!("yaml: unmarshal errors:{lines}")
}

/// Removes nulls and unknown fields, and returns the unknown fields.
pub fn check_fields(schema: &Schema, value: &mut Value) -> Vec<FieldProblem> {
    let mut pruner = Pruner { problems: Vec::new() };
    pruner.walk(schema.root(), value, &LazyPath::Root);
    pruner.problems
}

struct Pruner {
    problems: Vec<FieldProblem>,
}

impl Pruner {
    fn walk(&mut self, node: SchemaNode<'_>, value: &mut Value, path: &LazyPath<'_>) {
        match (node.shape(), value) {
            (NodeShape::Struct(fields), Value::Object(object)) => {
                object.retain(|name, value| match fields.field(name) {
                    None => self.report_unknown(&LazyPath::Field(path, name)),
                    Some(field) if value.is_null() => field.node().is_any(),
                    Some(field) => {
                        self.walk(field.node(), value, &LazyPath::Field(path, name));
                        true
                    }
                })
            }
            (NodeShape::Map(value_node), Value::Object(object)) => {
                for (name, value) in object {
                    self.walk(value_node, value, &LazyPath::Field(path, name));
                }
            }
            (NodeShape::List(list), Value::Array(items)) => {
                for (index, item) in items.iter_mut().enumerate() {
                    self.walk(list.items, item, &LazyPath::Index(path, index));
                }
            }
            // A null in a map or a list becomes the zero value.
            (_, value) if value.is_null() => *value = zero_of(node),
            _ => {} // `check_types` rejects wrong types.
        }
    }

    fn report_unknown(&mut self, path: &LazyPath<'_>) -> bool {
        if self.problems.len() < PROBLEMS_MAX {
            let path = path.build().to_string();
            self.problems.push(FieldProblem { path, kind: FieldProblemKind::Unknown });
        }
        false
    }
}

impl SchemaNode<'_> {
    pub(crate) fn is_any(self) -> bool {
        matches!(self.shape(), NodeShape::Scalar(Scalar::Any))
    }
}

/// A path that is linked through the call stack, so that a walk builds no text unless it finds a problem.
enum LazyPath<'a> {
    Root,
    Field(&'a LazyPath<'a>, &'a str),
    Index(&'a LazyPath<'a>, usize),
}

impl LazyPath<'_> {
    fn build(&self) -> FieldPath {
        match *self {
            Self::Root => FieldPath::default(),
            Self::Field(parent, name) => {
                let mut path = parent.build();
                path.push_field(name);
                path
            }
            Self::Index(parent, index) => {
                let mut path = parent.build();
                path.push_index(index);
                path
            }
        }
    }
}

/// A path as the strict decoder writes it: fields joined by dots, indices in brackets.
#[derive(Debug, Default, Clone)]
pub(crate) struct FieldPath {
    text: String,
    parent_lens: Vec<usize>,
}

impl FieldPath {
    pub fn push_field(&mut self, name: &str) {
        self.parent_lens.push(self.text.len());
        if !self.text.is_empty() {
            self.text.push('.');
        }
        self.text.push_str(name);
    }

    pub fn push_index(&mut self, index: usize) {
        self.parent_lens.push(self.text.len());
        write!(self.text, "[{index}]").expect("writing to a String cannot fail");
    }

    pub fn pop(&mut self) {
        let parent_len = self.parent_lens.pop().expect("every pop follows a push");
        self.text.truncate(parent_len);
    }
}

impl fmt::Display for FieldPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.text.char_indices().nth(PATH_CHARS_MAX) {
            Some((end, _)) => write!(f, "{}...", &self.text[..end]),
            None => f.write_str(&self.text),
        }
    }
}

#[cfg(test)]
mod tests;
