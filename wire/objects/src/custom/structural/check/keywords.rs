//! Validates the keywords of every schema node, at any position.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;

use super::super::node::{AdditionalProperties, JsonType, StructuralNode, is_meta_field};
use super::expressions::{RuleChecker, check_rule_fields};
use super::list_types;

/// Validates all keywords of `schema`. `root` is the parsed schema, if it is structural; otherwise CEL rules are not
/// checked.
pub(super) fn check(
    schema: &Value,
    root: Option<&StructuralNode>,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut checker = KeywordChecker { errors: Vec::new(), expressions: RuleChecker::default() };
    checker.check(
        schema,
        root,
        path,
        NodeContext { is_root: true, max_cardinality: Some(1), ..NodeContext::default() },
    );
    checker.errors.extend(checker.expressions.finish(path));
    checker.errors
}

struct KeywordChecker {
    errors: Vec<FieldError>,
    expressions: RuleChecker,
}

/// The context that a node inherits from its ancestors.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct NodeContext<'a> {
    is_root: bool,
    /// Inside `apiVersion`, `kind` or `metadata`.
    is_in_meta: bool,
    /// The reason why defaults are forbidden here, if they are.
    defaults_forbidden: Option<&'a str>,
    /// The ancestor below which new values cannot be correlated with old ones, so `oldSelf` is unavailable.
    pub uncorrelatable_from: Option<&'a FieldPath>,
    /// The maximum number of values of this node in one object; `None` if unbounded.
    pub max_cardinality: Option<u64>,
}

impl KeywordChecker {
    fn check(
        &mut self,
        schema: &Value,
        node: Option<&StructuralNode>,
        path: &FieldPath,
        context: NodeContext<'_>,
    ) {
        let n_errors = self.errors.len();
        self.check_keywords(schema, path, context);
        self.check_additional_properties(schema, node, path, context);
        self.check_properties(schema, node, path, context);
        for key in ["not", "allOf", "oneOf", "anyOf"] {
            let context = NodeContext { is_root: false, ..context };
            match json::get(schema, key) {
                Value::Array(subschemas) => {
                    for (index, subschema) in subschemas.iter().enumerate() {
                        self.check(subschema, None, &path.child(key).index(index), context);
                    }
                }
                Value::Null => {}
                subschema => self.check(subschema, None, &path.child(key), context),
            }
        }
        let items = json::get(schema, "items");
        if items.is_object() {
            let is_map = json::text(schema, "x-kubernetes-list-type") == "map";
            let uncorrelatable_from = context.uncorrelatable_from.or((!is_map).then_some(path));
            let max_cardinality =
                multiply_cardinality(context.max_cardinality, json::get(schema, "maxItems"));
            let context =
                NodeContext { is_root: false, uncorrelatable_from, max_cardinality, ..context };
            let node = node.and_then(|it| it.items.as_deref());
            self.check(items, node, &path.child("items"), context);
        }
        self.errors.extend(list_types::check(schema, path));
        self.errors.extend(check_rule_fields(schema, path));
        // If the schema has errors, compiling its rules would only report them again.
        if let Some(node) = node.filter(|_| self.errors.len() == n_errors) {
            self.expressions.check(schema, node, path, context);
        }
    }

    fn check_keywords(&mut self, schema: &Value, path: &FieldPath, context: NodeContext<'_>) {
        let mut forbid = |key: &str, detail: &str| {
            self.errors.push(FieldError::forbidden(path.child(key), detail));
        };
        if !json::get(schema, "default").is_null()
            && let Some(reason) = context.defaults_forbidden
        {
            forbid("default", &format!("must not be set {reason}"));
        }
        for key in
            ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"]
        {
            if !json::is_empty(json::get(schema, key)) {
                forbid(key, &format!("{key} is not supported"));
            }
        }
        let json_type = json::text(schema, "type");
        if json_type == "null" {
            forbid("type", "type cannot be set to null, use nullable as an alternative");
        }
        if json::get(schema, "items").is_array() {
            forbid("items", "items must be a schema object and not an array");
        }
        if context.is_in_meta && json::is_true(schema, "x-kubernetes-embedded-resource") {
            forbid("x-kubernetes-embedded-resource", "must not be used inside of resource meta");
        }
        if json::is_true(schema, "uniqueItems") {
            let detail =
                "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
            forbid("uniqueItems", detail);
        }
        if !json_type.is_empty() && JsonType::parse(json_type).is_none() {
            let supported = ["array", "boolean", "integer", "number", "object", "string"];
            self.errors.push(FieldError::not_supported(path.child("type"), json_type, &supported));
        }
        let preserve_unknown = "x-kubernetes-preserve-unknown-fields";
        if json::get(schema, preserve_unknown).as_bool() == Some(false) {
            let detail = "must be true or undefined";
            self.errors.push(FieldError::invalid(path.child(preserve_unknown), false, detail));
        }
    }

    fn check_additional_properties(
        &mut self,
        schema: &Value,
        node: Option<&StructuralNode>,
        path: &FieldPath,
        context: NodeContext<'_>,
    ) {
        let additional = json::get(schema, "additionalProperties");
        let path = path.child("additionalProperties");
        let has_properties = !json::is_empty(json::get(schema, "properties"));
        if has_properties && !additional.is_null() && additional.as_bool() != Some(true) {
            let detail = "additionalProperties and properties are mutual exclusive";
            self.errors.push(FieldError::forbidden(path.clone(), detail));
        }
        if !additional.is_object() {
            return;
        }
        let detail = "inside additionalProperties applying to object metadata";
        let context = NodeContext {
            is_root: false,
            defaults_forbidden: if context.is_in_meta {
                Some(detail)
            } else {
                context.defaults_forbidden
            },
            max_cardinality: multiply_cardinality(
                context.max_cardinality,
                json::get(schema, "maxProperties"),
            ),
            ..context
        };
        let node = node.and_then(|it| match &it.additional_properties {
            AdditionalProperties::Schema(value_schema) => Some(&**value_schema),
            _ => None,
        });
        self.check(additional, node, &path, context);
    }

    fn check_properties(
        &mut self,
        schema: &Value,
        node: Option<&StructuralNode>,
        path: &FieldPath,
        context: NodeContext<'_>,
    ) {
        let is_resource =
            context.is_root || json::is_true(schema, "x-kubernetes-embedded-resource");
        for (name, property) in json::entries(schema, "properties") {
            let is_meta = is_resource && is_meta_field(name);
            let top_level = format!("in top-level {name}");
            let context = NodeContext {
                is_root: false,
                is_in_meta: context.is_in_meta || is_meta,
                defaults_forbidden: match context.is_root && is_meta {
                    true => Some(top_level.as_str()),
                    false => context.defaults_forbidden,
                },
                ..context
            };
            let node = node.and_then(|it| it.properties.get(name));
            self.check(property, node, &path.child("properties").key(name), context);
        }
    }
}

/// Multiplies the cardinality by the maximum size of a list or map. Without a maximum, it is unbounded.
fn multiply_cardinality(cardinality: Option<u64>, len_max: &Value) -> Option<u64> {
    let len_max = u64::try_from(len_max.as_i64()?).unwrap_or(0);
    Some(cardinality?.saturating_mul(len_max))
}
