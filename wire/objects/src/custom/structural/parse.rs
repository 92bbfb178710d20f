//! Parses a JSON schema into nodes. Malformed keywords are treated as absent; `check` rejects them when the CRD is
//! written.

use kactor_json::Value;
use kactor_schema::ListType;

use crate::json;

use super::StructuralSchema;
use super::formats::SchemaFormat;
use super::node::{
    AdditionalProperties, JsonType, SchemaCombinators, StructuralNode, ValueConstraints,
};
use super::pattern::SchemaPattern;
use super::rules::NodeRules;

impl StructuralSchema {
    /// Accepts any JSON. `preserve_unknown` is the CRD's `spec.preserveUnknownFields`.
    pub fn parse(schema: &Value, preserve_unknown: bool) -> StructuralSchema {
        let mut root = StructuralNode { is_resource: true, ..parse_without_rules(schema) };
        root.compile(schema);
        StructuralSchema { root, preserve_unknown }
    }
}

impl StructuralNode {
    /// Parses a subschema, including its CEL rules.
    pub(super) fn parse(schema: &Value) -> StructuralNode {
        let mut node = parse_without_rules(schema);
        node.compile(schema);
        node
    }

    /// Parses and compiles the CEL rules. This runs last, because the rules need the types of all descendants.
    fn compile(&mut self, schema: &Value) {
        let rules = NodeRules::parse(self, json::list(schema, "x-kubernetes-validations"));
        self.rules = rules.map(Box::new);
        let mut children = self.properties.values().chain(self.items.as_deref());
        self.has_rules = self.rules.is_some()
            || children.any(|it| it.has_rules)
            || matches!(&self.additional_properties, AdditionalProperties::Schema(value_schema) if value_schema.has_rules);
    }
}

/// Parses a node that is not under `allOf`, `anyOf`, `oneOf` or `not`, without its own CEL rules.
fn parse_without_rules(schema: &Value) -> StructuralNode {
    parse_node(schema, StructuralNode::parse)
}

/// Parses a node under `allOf`, `anyOf`, `oneOf` or `not`, where CEL rules are not allowed.
fn parse_nested(schema: &Value) -> StructuralNode {
    parse_node(schema, parse_nested)
}

fn parse_node(schema: &Value, parse_child: fn(&Value) -> StructuralNode) -> StructuralNode {
    let is_enabled = |key: &str| json::is_true(schema, key);
    let json_type = JsonType::parse(json::text(schema, "type"));
    let int_or_string = is_enabled("x-kubernetes-int-or-string");
    let additional = match json::get(schema, "additionalProperties") {
        Value::Bool(true) => AdditionalProperties::Allowed,
        Value::Bool(false) => AdditionalProperties::Forbidden,
        it @ Value::Object(_) => AdditionalProperties::Schema(Box::new(parse_child(it))),
        _ => AdditionalProperties::Unspecified,
    };
    let items = Some(json::get(schema, "items")).filter(|it| it.is_object());
    StructuralNode {
        json_type,
        int_or_string,
        nullable: is_enabled("nullable"),
        preserves_unknown: is_enabled("x-kubernetes-preserve-unknown-fields"),
        is_resource: is_enabled("x-kubernetes-embedded-resource"),
        default: Some(json::get(schema, "default")).filter(|it| !it.is_null()).cloned(),
        properties: json::entries(schema, "properties")
            .map(|(name, it)| (name.to_owned(), parse_child(it)))
            .collect(),
        additional_properties: additional,
        items: items.map(|it| Box::new(parse_child(it))),
        list_type: match json::text(schema, "x-kubernetes-list-type") {
            "map" => Some(ListType::Map),
            "set" => Some(ListType::Set),
            "atomic" => Some(ListType::Atomic),
            _ => None,
        },
        list_map_keys: string_list(schema, "x-kubernetes-list-map-keys"),
        is_atomic: json::text(schema, "x-kubernetes-map-type") == "atomic",
        constraints: parse_constraints(schema, json_type.filter(|_| !int_or_string)),
        combinators: parse_combinators(schema),
        ..StructuralNode::default()
    }
}

fn string_list(schema: &Value, key: &str) -> Vec<String> {
    let list = json::list(schema, key).iter();
    list.filter_map(Value::as_str).map(str::to_owned).collect()
}

const CONSTRAINT_KEYWORDS: &[&str] = &[
    "enum",
    "required",
    "format",
    "pattern",
    "minLength",
    "maxLength",
    "minItems",
    "maxItems",
    "uniqueItems",
    "minProperties",
    "maxProperties",
    "minimum",
    "maximum",
    "multipleOf",
];

fn parse_constraints(schema: &Value, json_type: Option<JsonType>) -> Option<Box<ValueConstraints>> {
    if !CONSTRAINT_KEYWORDS.iter().any(|it| schema.get(it).is_some()) {
        return None;
    }
    let count = |key: &str| json::integer(schema, key).map(|it| u64::try_from(it).unwrap_or(0));
    let number = |key: &str| json::get(schema, key).as_f64();
    let pattern = Some(json::text(schema, "pattern")).filter(|it| !it.is_empty());
    Some(Box::new(ValueConstraints {
        enum_values: json::list(schema, "enum").to_vec(),
        required: string_list(schema, "required"),
        format: SchemaFormat::parse(json::text(schema, "format"), json_type),
        pattern: pattern.map(SchemaPattern::new),
        length_min: count("minLength"),
        length_max: count("maxLength"),
        items_min: count("minItems"),
        items_max: count("maxItems"),
        unique_items: json::is_true(schema, "uniqueItems"),
        properties_min: count("minProperties"),
        properties_max: count("maxProperties"),
        minimum: number("minimum"),
        exclusive_minimum: json::is_true(schema, "exclusiveMinimum"),
        maximum: number("maximum"),
        exclusive_maximum: json::is_true(schema, "exclusiveMaximum"),
        multiple_of: number("multipleOf"),
    }))
}

fn parse_combinators(schema: &Value) -> Option<Box<SchemaCombinators>> {
    let parse_list = |key: &str| {
        json::list(schema, key).iter().map(parse_nested).collect::<Vec<StructuralNode>>()
    };
    let not = Some(json::get(schema, "not")).filter(|it| it.is_object());
    let combinators = SchemaCombinators {
        all_of: parse_list("allOf"),
        any_of: parse_list("anyOf"),
        one_of: parse_list("oneOf"),
        not: not.map(parse_nested),
    };
    let is_empty = combinators.all_of.is_empty()
        && combinators.any_of.is_empty()
        && combinators.one_of.is_empty()
        && combinators.not.is_none();
    (!is_empty).then(|| Box::new(combinators))
}
