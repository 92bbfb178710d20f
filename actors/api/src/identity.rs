//! Checks that the name and namespace in a body match the URL, so that the object written is the one authorized.
//!
//! Authorization uses the URL, before the body is read. The check covers updates, the results of patches and applies
//! (even if the object does not exist yet), and action subresources. Messages and codes: k8s.io/apiserver
//! pkg/endpoints/handlers (`checkName`) and pkg/registry/rest (`meta.go`).

use kactor_json::Value;
use kactor_objects::meta;
use kactor_objects::status::Status;

use crate::request::Resource;

/// Checks an object that is written under the URL's name.
pub(crate) fn check_name_and_namespace(resource: &Resource, body: &Value) -> Result<(), Status> {
    check_namespace(resource, body)?;
    let url_name = resource.name.as_deref().unwrap_or_default();
    match meta::name(body) {
        body_value if body_value == url_name => Ok(()),
        "" => Err(Status::bad_request(format!(
            "the name of the object ({url_name} based on URL) was undeterminable: name must be provided"
        ))),
        body_value => Err(Status::bad_request(format!(
            "the name of the object ({body_value}) does not match the name on the URL ({url_name})"
        ))),
    }
}

/// Checks a configuration that is applied to an existing object. It may omit the name.
pub(crate) fn check_applied(resource: &Resource, body: &Value) -> Result<(), Status> {
    if meta::name(body).is_empty() {
        return check_namespace(resource, body);
    }
    check_name_and_namespace(resource, body)
}

/// Checks a body that refers to the URL's object: a Binding or an Eviction.
pub(crate) fn check_action(resource: &Resource, body: &Value) -> Result<(), Status> {
    check_namespace(resource, body)?;
    if meta::name(body) == resource.name.as_deref().unwrap_or_default() {
        return Ok(());
    }
    let kind = meta::kind(body);
    Err(Status::bad_request(format!("name in URL does not match name in {kind} object")))
}

pub(crate) fn check_namespace(resource: &Resource, body: &Value) -> Result<(), Status> {
    let url_namespace = resource.namespace.as_deref().unwrap_or_default();
    let body_namespace = meta::namespace(body);
    if url_namespace.is_empty() || body_namespace.is_empty() || body_namespace == url_namespace {
        return Ok(());
    }
    Err(Status::bad_request(
        "the namespace of the provided object does not match the namespace sent on the request",
    ))
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn body_must_match_url() {
        let url = Resource::new("", "v1", "configmaps").in_namespace("a").named("mine");
        let no_name = json!({});
        for (metadata, object, applied, action) in [
            (json!({"name": "mine"}), "", "", ""),
            (json!({"name": "mine", "namespace": "a"}), "", "", ""),
            (no_name, "undeterminable", "", "name in URL"),
            (json!({"name": "other"}), "(other) does not match", "(other)", "name in URL"),
            (json!({"name": "mine", "namespace": "b"}), "the namespace", "the name", "the name"),
        ] {
            let body = json!({"kind": "Eviction", "metadata": metadata});
            for (outcome, expected) in [
                (check_name_and_namespace(&url, &body), object),
                (check_applied(&url, &body), applied),
                (check_action(&url, &body), action),
            ] {
                let message = outcome.map_or_else(|it| it.message, |()| String::new());
                assert_eq!(message.is_empty(), expected.is_empty(), "{body}: {message}");
                assert!(message.contains(expected), "{body}: {message}");
            }
        }
    }
}
