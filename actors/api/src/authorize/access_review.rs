//! Converts authorization attributes to the SubjectAccessReview that is sent to a webhook and that its match conditions
//! see.

use kactor_json::{Value, json};
use kactor_objects::labels::{LabelSelector, Operator};

use super::attributes::{Attributes, RequestTarget};
use crate::webhook_client::reviewer::ReviewVersion;

pub(super) const KIND: &str = "SubjectAccessReview";

/// Returns the spec that match conditions see: v1, including empty strings and lists.
pub(super) fn review_spec(attributes: &Attributes) -> Value {
    let (user, verb) = (&attributes.user, &attributes.verb);
    let mut spec =
        json!({"user": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
    let it = match &attributes.target {
        RequestTarget::Resource(it) => it,
        RequestTarget::Path(path) => {
            spec["nonResourceAttributes"] = json!({"path": path, "verb": verb});
            return spec;
        }
    };
    let mut resource_attributes = json!({
        "verb": verb,
        "group": it.group,
        "version": it.version,
        "resource": it.resource,
        "subresource": it.subresource.as_deref().unwrap_or_default(),
        "namespace": it.namespace.as_deref().unwrap_or_default(),
        "name": it.name.as_deref().unwrap_or_default(),
    });
    for (name, requirements) in [
        ("fieldSelector", attributes.field_selector.as_deref().and_then(field_requirements)),
        ("labelSelector", attributes.label_selector.as_deref().and_then(label_requirements)),
    ] {
        if let Some(requirements) = requirements.filter(|it| !it.is_empty()) {
            resource_attributes[name] = json!({"requirements": requirements});
        }
    }
    spec["resourceAttributes"] = resource_attributes;
    spec
}

/// Returns the review to send. Empty fields are omitted, as in Go.
pub(super) fn request_body(mut spec: Value, version: ReviewVersion) -> Value {
    for part in ["/resourceAttributes", "/nonResourceAttributes", ""] {
        if let Some(Value::Object(fields)) = spec.pointer_mut(part) {
            fields.retain(|name, it| match it {
                Value::String(text) => !text.is_empty(),
                Value::Array(items) => !items.is_empty(),
                Value::Object(entries) => name != "extra" || !entries.is_empty(),
                _ => true,
            });
        }
    }
    if version == ReviewVersion::V1beta1
        && let Some(groups) = spec.as_object_mut().and_then(|it| it.remove("groups"))
    {
        spec["group"] = groups;
    }
    json!({
        "apiVersion": format!("authorization.k8s.io/{}", version.as_str()),
        "kind": KIND,
        "metadata": {},
        "spec": spec,
        "status": {"allowed": false},
    })
}

/// Converts a field selector, or returns `None` if that is not possible. Omitting a selector is safe, because the
/// review then asks for broader access.
fn field_requirements(selector: &str) -> Option<Vec<Value>> {
    if selector.contains('\\') {
        return None;
    }
    let requirement = |term: &str| {
        let (key, rest) = term.split_at(term.find(['=', '!'])?);
        let signs = [("!=", "NotIn"), ("==", "In"), ("=", "In")];
        let (value, operator) =
            signs.into_iter().find_map(|(sign, it)| Some((rest.strip_prefix(sign)?, it)))?;
        Some(json!({"key": key, "operator": operator, "values": [value]}))
    };
    selector.split(',').filter(|it| !it.is_empty()).map(requirement).collect()
}

fn label_requirements(selector: &str) -> Option<Vec<Value>> {
    let selector = LabelSelector::parse(selector).ok()?;
    let requirements = selector.requirements().iter().filter_map(|it| {
        let operator = match it.operator {
            Operator::Equals | Operator::DoubleEquals | Operator::In => "In",
            Operator::NotEquals | Operator::NotIn => "NotIn",
            Operator::Exists => "Exists",
            Operator::NotExists => "DoesNotExist",
            Operator::GreaterThan | Operator::LessThan => return None,
        };
        Some(json!({"key": it.key, "operator": operator, "values": it.values}))
    });
    Some(requirements.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::{Resource, User};

    #[test]
    fn omits_empty_fields_and_names_groups_by_version() {
        let jane = User::authenticated("jane", &[]);
        let logs = Resource::new("", "v1", "pods").in_namespace("a").named("p").subresource("log");
        let review =
            request_body(review_spec(&Attributes::new(&jane, "get", &logs)), ReviewVersion::V1);
        let resource_attributes = json!({"verb": "get", "version": "v1", "resource": "pods",
                           "subresource": "log", "namespace": "a", "name": "p"});
        let groups = json!(["system:authenticated"]);
        assert_eq!(
            review["spec"],
            json!({"user": "jane", "groups": groups, "resourceAttributes": resource_attributes})
        );
        let review = request_body(
            review_spec(&Attributes::path(&jane, "get", "/x")),
            ReviewVersion::V1beta1,
        );
        assert_eq!(review["apiVersion"], "authorization.k8s.io/v1beta1");
        let resource_attributes = json!({"path": "/x", "verb": "get"});
        assert_eq!(
            review["spec"],
            json!({"user": "jane", "group": groups, "nonResourceAttributes": resource_attributes})
        );
    }

    #[test]
    fn converts_selectors_to_requirements_or_omits_them() {
        let render = |requirements: Option<Vec<Value>>| {
            let format_requirement =
                |it: &Value| format!("{} {} {}", it["key"], it["operator"], it["values"]);
            requirements
                .iter()
                .flatten()
                .map(format_requirement)
                .collect::<Vec<_>>()
                .join("; ")
                .replace('"', "")
        };
        for (fields, expected) in [
            ("a=b,c==,d!=e", "a In [b]; c In []; d NotIn [e]"),
            (r"a=b\,c=d", ""),
            ("a=b,c", ""),
            ("a!b", ""),
        ] {
            assert_eq!(render(field_requirements(fields)), expected, "{fields}");
        }
        for (labels, expected) in [
            ("a=b,c notin (d,e)", "a In [b]; c NotIn [d,e]"),
            ("a,!b,c>1", "a Exists []; b DoesNotExist []"),
            ("a in (", ""),
        ] {
            assert_eq!(render(label_requirements(labels)), expected, "{labels}");
        }
    }
}
