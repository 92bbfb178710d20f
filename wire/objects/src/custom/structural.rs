//! A CustomResourceDefinition's openAPIV3Schema, parsed once: defaults, pruning, validation and ownership of objects.
//!
//! `check` judges a schema when its definition is written; `parse` then takes any JSON and leaves out what is odd, so
//! that a definition that was stored once never breaks the kind it serves. Rules and wording are those of Kubernetes'
//! structural schemas (apiextensions-apiserver) and of the kube-openapi validator below them. Every walk is as deep
//! as the object or the schema, which decoding has bounded (`kactor_schema::decode::DEPTH_MAX`).

mod check;
mod default;
mod embedded;
mod field_path;
mod fields;
mod formats;
mod lists;
mod logic;
mod numbers;
mod pairs;
mod parse;
mod pattern;
mod place;
mod prune;
mod rules;
mod validate;

use std::collections::BTreeMap;

use kactor_cel::Type;
use kactor_schema::{FieldProblem, ListType, Schema};
use serde_json::Value;

use crate::field_error::{FieldError, FieldErrorKind, Path};

pub use check::{check, check_with_status};

use formats::Format;
use pattern::Pattern;
use place::Place;
use rules::Rules;

/// The schema of one version of a custom kind.
#[derive(Debug)]
pub struct Structural {
    root: Node,
    /// `spec.preserveUnknownFields` of definitions from before v1: nothing is pruned.
    preserve_unknown: bool,
}

impl Structural {
    /// Fills in what the schema has defaults for, and drops nulls that no field allows.
    pub fn default(&self, object: &mut Value) {
        self.root.fill(object);
    }

    /// Removes fields that the schema does not know, and tells them. `apiVersion`, `kind` and `metadata` are every
    /// object's own, here and in embedded resources.
    pub fn prune(&self, object: &mut Value) -> Vec<FieldProblem> {
        prune::prune(&self.root, self.preserve_unknown, object)
    }

    /// What is wrong with an object. What is wrong in a part that an update left as it was is let through.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let root = Path::ROOT;
        let start = Place::Start(&root);
        let mut errors = self.root.validate(new, old, &start);
        errors.extend(embedded::validate(&self.root, new, &start));
        let had_doubles =
            old.is_some_and(|old| !lists::doubles(&self.root, old, &start).is_empty());
        if !had_doubles {
            errors.extend(lists::doubles(&self.root, new, &start));
        }
        if !self.root.has_rules {
            return errors;
        }
        if errors.iter().any(|it| hides_rules(it.kind)) {
            let why = "some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            errors.push(FieldError::invalid(Path::ROOT, Value::Null, why));
        } else {
            errors.extend(rules::validate(&self.root, new, old, &start));
        }
        errors
    }

    /// The type that expressions see of an object.
    pub(crate) fn declared(&self, name: &str) -> Type {
        rules::declared(&self.root, name)
    }

    /// The field table for managedFields and server-side apply.
    pub fn fields(&self, group: &str, version: &str, kind: &str) -> Schema {
        Schema::custom(group, version, kind, &fields::outline(&self.root))
    }
}

/// An object of the wrong form would only confuse the rules' expressions.
fn hides_rules(kind: FieldErrorKind) -> bool {
    use FieldErrorKind::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
    matches!(kind, NotSupported | Required | TooLong | TooMany | TypeInvalid)
}

/// One node of a schema, also one under `allOf`, `anyOf`, `oneOf` and `not`.
#[derive(Debug, Default)]
struct Node {
    json_type: Option<JsonType>,
    /// `x-kubernetes-int-or-string`
    int_or_string: bool,
    nullable: bool,
    /// `x-kubernetes-preserve-unknown-fields`
    keeps_unknown: bool,
    /// `x-kubernetes-embedded-resource`, and the root.
    is_resource: bool,
    default: Option<Value>,
    properties: BTreeMap<String, Node>,
    additional: Additional,
    items: Option<Box<Node>>,
    list_type: Option<ListType>,
    /// `x-kubernetes-list-map-keys`
    keys: Vec<String>,
    /// `x-kubernetes-map-type: atomic`
    is_atomic: bool,
    /// Most nodes have none, and there are many thousands.
    limits: Option<Box<Limits>>,
    logic: Option<Box<Logic>>,
    /// `x-kubernetes-validations`
    rules: Option<Box<Rules>>,
    /// Here or below.
    has_rules: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum JsonType {
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
}

impl JsonType {
    fn as_str(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
        }
    }

    fn parse(name: &str) -> Option<Self> {
        [Self::Array, Self::Boolean, Self::Integer, Self::Number, Self::Object, Self::String]
            .into_iter()
            .find(|it| it.as_str() == name)
    }
}

/// `additionalProperties`
#[derive(Debug, Default)]
enum Additional {
    #[default]
    Unsaid,
    Allowed,
    Refused,
    Each(Box<Node>),
}

/// What a value must keep to beyond its type.
#[derive(Debug, Default)]
struct Limits {
    allowed: Vec<Value>,
    required: Vec<String>,
    format: Option<Format>,
    pattern: Option<Pattern>,
    length_min: Option<u64>,
    length_max: Option<u64>,
    items_min: Option<u64>,
    items_max: Option<u64>,
    unique_items: bool,
    properties_min: Option<u64>,
    properties_max: Option<u64>,
    minimum: Option<f64>,
    exclusive_minimum: bool,
    maximum: Option<f64>,
    exclusive_maximum: bool,
    multiple_of: Option<f64>,
}

#[derive(Debug, Default)]
struct Logic {
    all_of: Vec<Node>,
    any_of: Vec<Node>,
    one_of: Vec<Node>,
    not: Option<Node>,
}

impl Node {
    /// What a field of an object is: a property, or what all others are.
    fn child(&self, name: &str) -> Option<&Node> {
        self.properties.get(name).or(match &self.additional {
            Additional::Each(each) => Some(each),
            Additional::Unsaid | Additional::Allowed | Additional::Refused => None,
        })
    }

    /// Where a field of an object is: errors write names of free entries in brackets, where lists and rules look.
    fn place<'a>(&self, at: &'a Place<'a>, name: &'a str) -> Place<'a> {
        match self.properties.contains_key(name) {
            true => Place::Field(at, name),
            false => Place::Key(at, name),
        }
    }

    /// Shows every value right below one, with its schema and its place.
    fn each_below(
        &self,
        value: &Value,
        at: &Place<'_>,
        mut see: impl FnMut(&Node, &Value, &Place<'_>),
    ) {
        match (value, &self.items) {
            (Value::Object(fields), _) => {
                for (name, value) in fields {
                    if let Some(node) = self.child(name) {
                        see(node, value, &self.place(at, name));
                    }
                }
            }
            (Value::Array(items), Some(node)) => {
                for (index, item) in items.iter().enumerate() {
                    see(node, item, &Place::Index(at, index));
                }
            }
            _ => {}
        }
    }
}

/// Whether an extra `apiVersion`, `kind` or `metadata` is the object's own.
fn is_meta(name: &str) -> bool {
    matches!(name, "apiVersion" | "kind" | "metadata")
}

#[cfg(test)]
mod tests;
