//! Checks that each value has the JSON type of its field, with the messages of Go's decoder.
//!
//! Go names the innermost struct, the field path (without indices or map keys) and the Go type: `json: cannot unmarshal
//! string into Go struct field DeploymentSpec.spec.replicas of type int32`.

use super::{LazyPath, scalar};
use crate::schema::{NodeShape, Schema, SchemaNode, StructSchema};
use kactor_json::Value;

/// A value has the wrong JSON type. The API returns 400 with this message after `Deployment in version "v1" cannot be
/// handled as a Deployment: `.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct TypeError {
    /// The path, with indices: `spec.template.spec.containers[0].image`.
    pub path: String,
    pub message: String,
}

/// Checks the value and returns the first type error. Unknown fields and nulls are ignored.
pub fn check_types(schema: &Schema, value: &Value) -> Result<(), TypeError> {
    check(schema, value, GoDecoder::Json)
}

/// Like [`check_types`], with Kubernetes' messages for the result of a strategic merge patch.
pub fn check_converted_types(schema: &Schema, value: &Value) -> Result<(), TypeError> {
    check(schema, value, GoDecoder::Unstructured)
}

/// The Go decoder whose messages are used.
#[derive(Clone, Copy, PartialEq)]
enum GoDecoder {
    /// The strict JSON decoder, sigs.k8s.io/json.
    Json,
    /// apimachinery's converter from unstructured objects.
    Unstructured,
}

fn check(schema: &Schema, value: &Value, decoder: GoDecoder) -> Result<(), TypeError> {
    let mut checker = JsonTypeChecker { decoder, fields: Vec::new(), structs: Vec::new() };
    checker.walk(schema.root(), value, &LazyPath::Root)
}

struct JsonTypeChecker<'a> {
    decoder: GoDecoder,
    fields: Vec<&'a str>,
    structs: Vec<StructSchema<'a>>,
}

impl<'a> JsonTypeChecker<'a> {
    fn walk(
        &mut self,
        node: SchemaNode<'a>,
        value: &Value,
        path: &LazyPath<'_>,
    ) -> Result<(), TypeError> {
        let invalid = |message| TypeError { path: path.build().to_string(), message };
        match (node.shape(), value) {
            (_, Value::Null) => Ok(()),
            (NodeShape::Struct(fields), Value::Object(object)) => {
                self.structs.push(fields);
                for (name, value) in object {
                    let Some(field) = fields.field(name) else { continue };
                    self.fields.push(field.name());
                    self.walk(field.node(), value, &LazyPath::Field(path, name))?;
                    self.fields.pop();
                }
                self.structs.pop();
                Ok(())
            }
            (NodeShape::Map(value_node), Value::Object(object)) => {
                for (name, value) in object {
                    self.walk(value_node, value, &LazyPath::Field(path, name))?;
                }
                Ok(())
            }
            (NodeShape::List(list), Value::Array(items)) => {
                for (index, item) in items.iter().enumerate() {
                    self.walk(list.items, item, &LazyPath::Index(path, index))?;
                }
                Ok(())
            }
            (NodeShape::Scalar(kind), value) => {
                scalar::check(kind, value).map_err(|error| match error {
                    scalar::ScalarError::Type(actual_type) => {
                        invalid(self.mismatch(&actual_type, node))
                    }
                    scalar::ScalarError::Message(message) => invalid(message),
                })
            }
            (_, value) => Err(invalid(self.mismatch(scalar::json_type(value), node))),
        }
    }

    fn mismatch(&self, actual_type: &str, node: SchemaNode<'_>) -> String {
        let go_type = node.go_type();
        if self.decoder == GoDecoder::Unstructured {
            let actual_type = match actual_type {
                "array" => "[]interface {}",
                "object" => "map[string]interface {}",
                "number" => "int64",
                other => other,
            };
            return match node.shape() {
                NodeShape::Map(_) => format!("cannot restore map from {actual_type}"),
                NodeShape::List(_) => format!("cannot restore slice from {actual_type}"),
                NodeShape::Struct(_) => format!("cannot restore struct from: {actual_type}"),
                NodeShape::Scalar(_) => format!("unrecognized type: {go_type}"),
            };
        }
        match self.structs.last().map(|it| it.type_name()) {
            None => format!("json: cannot unmarshal {actual_type} into Go value of type {go_type}"),
            Some(struct_name) => {
                let fields = self.fields.join(".");
                format!(
                    "json: cannot unmarshal {actual_type} into Go struct field {struct_name}.{fields} of type {go_type}"
                )
            }
        }
    }
}
