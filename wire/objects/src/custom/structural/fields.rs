//! Derives the field ownership schema for server-side apply: which lists are sets or maps, and which values are atomic.

use kactor_schema::{ListType, OwnershipField, OwnershipSchema};

use super::node::{AdditionalProperties, JsonType, StructuralNode};

/// Converts a node of a CRD's schema to its field ownership schema.
pub(super) fn ownership_schema(node: &StructuralNode) -> OwnershipSchema {
    match node.json_type.filter(|_| !node.int_or_string) {
        None if node.int_or_string => OwnershipSchema::Scalar,
        None => OwnershipSchema::Schemaless,
        Some(JsonType::Array) => OwnershipSchema::List {
            items: Box::new(
                node.items.as_deref().map_or(OwnershipSchema::Schemaless, ownership_schema),
            ),
            list_type: node.list_type.unwrap_or(ListType::Atomic),
            keys: node.list_map_keys.clone(),
        },
        Some(JsonType::Object) => object_ownership_schema(node),
        Some(_) => OwnershipSchema::Scalar,
    }
}

fn object_ownership_schema(node: &StructuralNode) -> OwnershipSchema {
    if let AdditionalProperties::Schema(value_schema) = &node.additional_properties {
        return OwnershipSchema::Map {
            value: Box::new(ownership_schema(value_schema)),
            atomic: node.is_atomic,
        };
    }
    if node.properties.is_empty() && !node.is_resource {
        return if node.is_atomic { OwnershipSchema::Scalar } else { OwnershipSchema::Schemaless };
    }
    let field = |node: &StructuralNode| OwnershipField {
        schema: ownership_schema(node),
        default: node.default.clone(),
    };
    let fields = node.properties.iter().map(|(name, node)| (name.clone(), field(node)));
    OwnershipSchema::Struct {
        fields: fields.collect(),
        atomic: node.is_atomic,
        resource: node.is_resource,
        preserves_unknown: node.preserves_unknown,
    }
}
