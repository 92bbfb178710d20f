//! The types of objects and of requests, as the check of a policy's expressions sees them.

use kactor_cel::Type;
use kactor_schema::{Node, Scalar, Schema, Shape};

use crate::registry::Kind;

pub(super) fn of_kind(kind: &Kind) -> Type {
    let Some(custom) = &kind.custom else { return of_built_in(kind.schema().map(Schema::root)) };
    let mut whole = custom.declared(kind.kind);
    // A definition's own rules see names alone; a policy sees all metadata.
    if let Type::Object { fields, .. } = &mut whole {
        let metadata = namespace().and_then(|it| it.at("metadata"));
        fields.insert("metadata".to_owned(), of_built_in(metadata));
    }
    whole
}

pub(super) fn of_namespace() -> Type {
    of_built_in(namespace().map(Schema::root))
}

/// An AdmissionRequest without its objects.
pub(super) fn of_request() -> Type {
    let texts = || Type::List(Box::new(Type::String));
    let kind = object("GroupVersionKind", &["group", "version", "kind"], []);
    let resource = object("GroupVersionResource", &["group", "version", "resource"], []);
    let extra = Type::Map(Box::new(texts()));
    let user = object("UserInfo", &["username", "uid"], [("groups", texts()), ("extra", extra)]);
    object(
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

fn object<const N: usize>(name: &str, texts: &[&str], others: [(&str, Type); N]) -> Type {
    let fields = texts.iter().map(|it| (*it, Type::String)).chain(others);
    let fields = fields.map(|(name, it)| (name.to_owned(), it)).collect();
    Type::Object { name: format!("kubernetes.{name}"), fields }
}

fn namespace() -> Option<&'static Schema> {
    Schema::of("", "v1", "Namespace")
}

fn of_built_in(node: Option<Node<'_>>) -> Type {
    node.map_or(Type::Dyn, |it| of_node(it, &mut Vec::new()))
}

/// `above` are the structs that the node is in: one that holds itself may hold anything there.
fn of_node<'a>(node: Node<'a>, above: &mut Vec<&'a str>) -> Type {
    match node.shape() {
        Shape::Scalar(Scalar::Boolean) => Type::Bool,
        Shape::Scalar(Scalar::Int32 | Scalar::Int64) => Type::Int,
        Shape::Scalar(Scalar::Double) => Type::Double,
        Shape::Scalar(Scalar::Text) => Type::String,
        Shape::Scalar(Scalar::Bytes) => Type::Bytes,
        Shape::Scalar(Scalar::Time | Scalar::MicroTime) => Type::Timestamp,
        Shape::Scalar(Scalar::Any | Scalar::Object | Scalar::Quantity | Scalar::IntOrString) => {
            Type::Dyn
        }
        Shape::List(list) => Type::List(Box::new(of_node(list.items, above))),
        Shape::Map(value) => Type::Map(Box::new(of_node(value, above))),
        Shape::Struct(it) if above.contains(&it.definition_name()) => Type::Dyn,
        Shape::Struct(it) => {
            above.push(it.definition_name());
            let fields = it.fields().map(|it| (it.name().to_owned(), of_node(it.node(), above)));
            let fields = fields.collect();
            above.pop();
            Type::Object { name: it.definition_name().to_owned(), fields }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::registry;

    #[test]
    fn every_stored_kind_has_a_type_also_one_that_holds_itself() {
        for kind in registry().iter().filter(|it| it.stored().is_some()) {
            let Type::Object { fields, .. } = of_kind(kind) else { panic!("{}", kind.kind) };
            assert_eq!(fields["kind"], Type::String, "{}", kind.kind);
        }
    }
}
