//! The CEL types of objects and admission requests, for type-checking an admission policy's expressions.

use kactor_cel::Type;
use kactor_schema::{NodeShape, Scalar, Schema, SchemaNode};

use crate::descriptor::Kind;

pub(super) fn kind_type(kind: &Kind) -> Type {
    let Some(custom) = &kind.custom else { return built_in_type(kind.schema().map(Schema::root)) };
    let mut object_type = custom.cel_type(kind.kind);
    // A CRD's own rules see only `name` and `generateName` in `metadata`, but a policy sees all metadata fields.
    if let Type::Object { fields, .. } = &mut object_type {
        let metadata = namespace_schema().and_then(|it| it.at("metadata"));
        fields.insert("metadata".to_owned(), built_in_type(metadata));
    }
    object_type
}

pub(super) fn namespace_type() -> Type {
    built_in_type(namespace_schema().map(Schema::root))
}

/// The type of an AdmissionRequest without its objects.
pub(super) fn request_type() -> Type {
    let strings = || Type::List(Box::new(Type::String));
    let kind = object_type("GroupVersionKind", &["group", "version", "kind"], []);
    let resource = object_type("GroupVersionResource", &["group", "version", "resource"], []);
    let extra = Type::Map(Box::new(strings()));
    let user =
        object_type("UserInfo", &["username", "uid"], [("groups", strings()), ("extra", extra)]);
    object_type(
        "AdmissionRequest",
        &["name", "namespace", "operation", "subResource", "requestSubResource"],
        [
            ("kind", kind.clone()),
            ("requestKind", kind),
            ("resource", resource.clone()),
            ("requestResource", resource),
            ("userInfo", user),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    )
}

fn object_type<const N: usize>(
    name: &str,
    string_fields: &[&str],
    other_fields: [(&str, Type); N],
) -> Type {
    let fields = string_fields.iter().map(|it| (*it, Type::String)).chain(other_fields);
    let fields = fields.map(|(name, it)| (name.to_owned(), it)).collect();
    Type::Object { name: format!("kubernetes.{name}"), fields }
}

fn namespace_schema() -> Option<&'static Schema> {
    Schema::of("", "v1", "Namespace")
}

fn built_in_type(node: Option<SchemaNode<'_>>) -> Type {
    node.map_or(Type::Dyn, |it| node_type(it, &mut Vec::new()))
}

/// `ancestors` are the structs that contain the node. A recursive struct is typed as `dyn` where it recurs.
fn node_type<'a>(node: SchemaNode<'a>, ancestors: &mut Vec<&'a str>) -> Type {
    match node.shape() {
        NodeShape::Scalar(Scalar::Boolean) => Type::Bool,
        NodeShape::Scalar(Scalar::Int32 | Scalar::Int64) => Type::Int,
        NodeShape::Scalar(Scalar::Double) => Type::Double,
        NodeShape::Scalar(Scalar::Text) => Type::String,
        NodeShape::Scalar(Scalar::Bytes) => Type::Bytes,
        NodeShape::Scalar(Scalar::Time | Scalar::MicroTime) => Type::Timestamp,
        NodeShape::Scalar(
            Scalar::Any | Scalar::Object | Scalar::Quantity | Scalar::IntOrString,
        ) => Type::Dyn,
        NodeShape::List(list) => Type::List(Box::new(node_type(list.items, ancestors))),
        NodeShape::Map(value) => Type::Map(Box::new(node_type(value, ancestors))),
        NodeShape::Struct(it) if ancestors.contains(&it.definition_name()) => Type::Dyn,
        NodeShape::Struct(it) => {
            ancestors.push(it.definition_name());
            let fields =
                it.fields().map(|it| (it.name().to_owned(), node_type(it.node(), ancestors)));
            let fields = fields.collect();
            ancestors.pop();
            Type::Object { name: it.definition_name().to_owned(), fields }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::registry;

    #[test]
    fn every_stored_kind_has_a_type_even_if_recursive() {
        for kind in registry().iter().filter(|it| it.storage_info().is_some()) {
            let Type::Object { fields, .. } = kind_type(kind) else { panic!("{}", kind.kind) };
            assert_eq!(fields["kind"], Type::String, "{}", kind.kind);
        }
    }
}
