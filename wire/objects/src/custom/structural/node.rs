//! The nodes of a parsed structural schema.

use std::collections::BTreeMap;

use kactor_json::Value;
use kactor_schema::ListType;

use super::formats::SchemaFormat;
use super::location::Location;
use super::pattern::SchemaPattern;
use super::rules::NodeRules;

/// A schema node, including those under `allOf`, `anyOf`, `oneOf` and `not`.
#[derive(Debug, Default)]
pub(super) struct StructuralNode {
    pub(super) json_type: Option<JsonType>,
    /// `x-kubernetes-int-or-string`
    pub(super) int_or_string: bool,
    pub(super) nullable: bool,
    /// `x-kubernetes-preserve-unknown-fields`
    pub(super) preserves_unknown: bool,
    /// Set by `x-kubernetes-embedded-resource`, and at the root.
    pub(super) is_resource: bool,
    pub(super) default: Option<Value>,
    pub(super) properties: BTreeMap<String, StructuralNode>,
    pub(super) additional_properties: AdditionalProperties,
    pub(super) items: Option<Box<StructuralNode>>,
    pub(super) list_type: Option<ListType>,
    /// `x-kubernetes-list-map-keys`
    pub(super) list_map_keys: Vec<String>,
    /// `x-kubernetes-map-type: atomic`
    pub(super) is_atomic: bool,
    /// Boxed because most nodes have none and a schema can have thousands of nodes.
    pub(super) constraints: Option<Box<ValueConstraints>>,
    pub(super) combinators: Option<Box<SchemaCombinators>>,
    /// `x-kubernetes-validations`
    pub(super) rules: Option<Box<NodeRules>>,
    /// Whether this node or a descendant has CEL rules.
    pub(super) has_rules: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum JsonType {
    Array,
    Boolean,
    Integer,
    Number,
    Object,
    String,
}

impl JsonType {
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Array => "array",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Number => "number",
            Self::Object => "object",
            Self::String => "string",
        }
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        [Self::Array, Self::Boolean, Self::Integer, Self::Number, Self::Object, Self::String]
            .into_iter()
            .find(|it| it.as_str() == name)
    }
}

/// `additionalProperties`
#[derive(Debug, Default)]
pub(super) enum AdditionalProperties {
    #[default]
    Unspecified,
    Allowed,
    Forbidden,
    Schema(Box<StructuralNode>),
}

/// Value validations other than the type.
#[derive(Debug, Default)]
pub(super) struct ValueConstraints {
    pub(super) enum_values: Vec<Value>,
    pub(super) required: Vec<String>,
    pub(super) format: Option<SchemaFormat>,
    pub(super) pattern: Option<SchemaPattern>,
    pub(super) length_min: Option<u64>,
    pub(super) length_max: Option<u64>,
    pub(super) items_min: Option<u64>,
    pub(super) items_max: Option<u64>,
    pub(super) unique_items: bool,
    pub(super) properties_min: Option<u64>,
    pub(super) properties_max: Option<u64>,
    pub(super) minimum: Option<f64>,
    pub(super) exclusive_minimum: bool,
    pub(super) maximum: Option<f64>,
    pub(super) exclusive_maximum: bool,
    pub(super) multiple_of: Option<f64>,
}

#[derive(Debug, Default)]
pub(super) struct SchemaCombinators {
    pub(super) all_of: Vec<StructuralNode>,
    pub(super) any_of: Vec<StructuralNode>,
    pub(super) one_of: Vec<StructuralNode>,
    pub(super) not: Option<StructuralNode>,
}

impl StructuralNode {
    /// The schema of a field: the property's, or else that of `additionalProperties`.
    pub(super) fn child(&self, name: &str) -> Option<&StructuralNode> {
        self.properties.get(name).or(match &self.additional_properties {
            AdditionalProperties::Schema(value_schema) => Some(value_schema),
            AdditionalProperties::Unspecified
            | AdditionalProperties::Allowed
            | AdditionalProperties::Forbidden => None,
        })
    }

    /// The location of a field. Errors from list and CEL validation put the keys of additional properties in brackets.
    pub(super) fn child_location<'a>(
        &self,
        location: &'a Location<'a>,
        name: &'a str,
    ) -> Location<'a> {
        match self.properties.contains_key(name) {
            true => Location::Field(location, name),
            false => Location::Key(location, name),
        }
    }

    /// Calls `visit` for each direct child of `value`, with its schema and location.
    pub(super) fn for_each_child(
        &self,
        value: &Value,
        location: &Location<'_>,
        mut visit: impl FnMut(&StructuralNode, &Value, &Location<'_>),
    ) {
        match (value, &self.items) {
            (Value::Object(fields), _) => {
                for (name, value) in fields {
                    if let Some(node) = self.child(name) {
                        visit(node, value, &self.child_location(location, name));
                    }
                }
            }
            (Value::Array(items), Some(node)) => {
                for (index, item) in items.iter().enumerate() {
                    visit(node, item, &Location::Index(location, index));
                }
            }
            _ => {}
        }
    }
}

/// Whether this is `apiVersion`, `kind` or `metadata`, which every resource has regardless of its schema.
pub(super) fn is_meta_field(name: &str) -> bool {
    matches!(name, "apiVersion" | "kind" | "metadata")
}
