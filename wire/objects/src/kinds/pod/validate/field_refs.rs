//! Validates the downward API references `fieldRef` and `resourceFieldRef` in environment variables and volumes.

use kactor_json::Value;

use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::names;
use crate::quantity;

pub(super) const ENV_FIELDS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];
pub(super) const VOLUME_FIELDS: &[&str] = &[
    "metadata.annotations",
    "metadata.labels",
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
];
/// Pod field labels that are recognized, but supported in neither environment variables nor volumes.
const OTHER_KNOWN_FIELDS: &[&str] = &["spec.restartPolicy", "spec.schedulerName", "status.phase"];
const RESOURCES: &[&str] = &[
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
];
const BYTE_DIVISORS: &[&str] =
    &["1", "1k", "1M", "1G", "1T", "1P", "1E", "1Ki", "1Mi", "1Gi", "1Ti", "1Pi", "1Ei"];

/// Validates a `fieldRef` against the supported fields.
pub(super) fn validate_field_ref(
    reference: &Value,
    supported: &[&str],
    path: &FieldPath,
) -> Vec<FieldError> {
    let (version, value) =
        (json::text(reference, "apiVersion"), json::text(reference, "fieldPath"));
    let field_path = path.child("fieldPath");
    if version.is_empty() {
        return vec![FieldError::required(path.child("apiVersion"), "")];
    }
    if value.is_empty() {
        return vec![FieldError::required(field_path, "")];
    }
    let conversion_error = |detail: String| {
        let detail = format!("error converting fieldPath: {detail}");
        vec![FieldError::invalid(field_path.clone(), value, detail)]
    };
    if version != "v1" {
        return conversion_error(format!("unsupported pod version: {version}"));
    }
    if let Some((map, key)) = split_subscript(value) {
        let messages = match map {
            "metadata.annotations" => names::qualified_name(&key.to_lowercase()),
            "metadata.labels" => names::qualified_name(key),
            _ => {
                return conversion_error(format!(
                    "field label does not support subscript: {value}"
                ));
            }
        };
        return messages
            .into_iter()
            .map(|detail| FieldError::invalid(path.clone(), key, detail))
            .collect();
    }
    // A legacy alias that very old clients still send.
    let name = if value == "spec.host" { "spec.nodeName" } else { value };
    let is_listed_in = |list: &[&str]| list.contains(&name);
    if is_listed_in(supported) {
        return Vec::new();
    }
    match is_listed_in(ENV_FIELDS)
        || is_listed_in(VOLUME_FIELDS)
        || is_listed_in(OTHER_KNOWN_FIELDS)
    {
        true => vec![FieldError::not_supported(field_path, name, supported)],
        false => conversion_error(format!("field label not supported: {value}")),
    }
}

/// Splits `metadata.labels['app']` into `metadata.labels` and `app`.
fn split_subscript(path: &str) -> Option<(&str, &str)> {
    let (map, key) = path.strip_suffix("']")?.split_once("['")?;
    (!map.is_empty()).then_some((map, key))
}

/// Where a `resourceFieldRef` is used. In a volume it must name the container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldRefContext {
    Env,
    Volume,
}

pub(super) fn validate_resource_field_ref(
    reference: &Value,
    context: FieldRefContext,
    path: &FieldPath,
) -> Vec<FieldError> {
    let name = json::text(reference, "resource");
    let is_huge_pages =
        name.starts_with("limits.hugepages-") || name.starts_with("requests.hugepages-");
    let mut errors = Vec::new();
    if context == FieldRefContext::Volume && json::text(reference, "containerName").is_empty() {
        errors.push(FieldError::required(path.child("containerName"), ""));
    } else if name.is_empty() {
        errors.push(FieldError::required(path.child("resource"), ""));
    } else if !RESOURCES.contains(&name) && !is_huge_pages {
        errors.push(FieldError::not_supported(path.child("resource"), name, RESOURCES));
    }
    errors.extend(validate_divisor(name, json::get(reference, "divisor"), path));
    errors
}

fn validate_divisor(resource: &str, divisor: &Value, path: &FieldPath) -> Option<FieldError> {
    let value = quantity::from_json(divisor).ok().filter(|it| !it.is_zero())?.to_string();
    let resource_name = resource.split_once('.').map_or("", |(_, resource_name)| resource_name);
    let (supported, supported_text, resource_description): (&[&str], _, _) = match resource_name {
        "cpu" => (&["1m", "1"], "1m and 1".to_owned(), "cpu"),
        "memory" => (BYTE_DIVISORS, BYTE_DIVISORS.join(", "), "memory"),
        "ephemeral-storage" => (BYTE_DIVISORS, BYTE_DIVISORS.join(", "), "local ephemeral storage"),
        it if it.starts_with("hugepages-") => {
            (BYTE_DIVISORS, BYTE_DIVISORS.join(", "), "hugepages")
        }
        _ => return None,
    };
    let detail = format!(
        "only divisor's values {supported_text} are supported with the {resource_description} resource"
    );
    let path = path.child("divisor");
    (!supported.contains(&value.as_str())).then(|| FieldError::invalid(path, resource, detail))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_json::json;

    fn join_errors(errors: Vec<FieldError>) -> String {
        errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
    }

    #[test]
    fn supported_fields_depend_on_context() {
        let mut out = String::new();
        for path in [
            "metadata.name",
            "spec.host",
            "metadata.labels['app.kubernetes.io/name']",
            "metadata.annotations['Team']",
            "metadata.labels",
            "status.phase",
            "status.podIPs",
            "spec.zone",
            "metadata.name['a']",
            "metadata.labels['-']",
            "",
        ] {
            let reference = json!({"apiVersion": "v1", "fieldPath": path});
            let validate_against = |supported| match join_errors(validate_field_ref(
                &reference,
                supported,
                &FieldPath::new("r"),
            )) {
                it if it.is_empty() => "accepted".to_owned(),
                it => it,
            };
            let (variable, volume) =
                (validate_against(ENV_FIELDS), validate_against(VOLUME_FIELDS));
            let volume_result = if volume == variable { "(the same)" } else { &volume };
            out += &format!("{path:?}\n  variable: {variable}\n  volume: {volume_result}\n");
        }
        expect_test::expect![[r#"
            "metadata.name"
              variable: accepted
              volume: (the same)
            "spec.host"
              variable: accepted
              volume: r.fieldPath: Unsupported value: "spec.nodeName": supported values: "metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"
            "metadata.labels['app.kubernetes.io/name']"
              variable: accepted
              volume: (the same)
            "metadata.annotations['Team']"
              variable: accepted
              volume: (the same)
            "metadata.labels"
              variable: r.fieldPath: Unsupported value: "metadata.labels": supported values: "metadata.name", "metadata.namespace", "metadata.uid", "spec.nodeName", "spec.serviceAccountName", "status.hostIP", "status.hostIPs", "status.podIP", "status.podIPs"
              volume: accepted
            "status.phase"
              variable: r.fieldPath: Unsupported value: "status.phase": supported values: "metadata.name", "metadata.namespace", "metadata.uid", "spec.nodeName", "spec.serviceAccountName", "status.hostIP", "status.hostIPs", "status.podIP", "status.podIPs"
              volume: r.fieldPath: Unsupported value: "status.phase": supported values: "metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"
            "status.podIPs"
              variable: accepted
              volume: r.fieldPath: Unsupported value: "status.podIPs": supported values: "metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"
            "spec.zone"
              variable: r.fieldPath: Invalid value: "spec.zone": error converting fieldPath: field label not supported: spec.zone
              volume: (the same)
            "metadata.name['a']"
              variable: r.fieldPath: Invalid value: "metadata.name['a']": error converting fieldPath: field label does not support subscript: metadata.name['a']
              volume: (the same)
            "metadata.labels['-']"
              variable: r: Invalid value: "-": name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')
              volume: (the same)
            ""
              variable: r.fieldPath: Required value
              volume: (the same)
        "#]].assert_eq(&out);
    }

    #[test]
    fn validates_resource_names_and_divisors() {
        let env_errors = |it: Value| {
            join_errors(validate_resource_field_ref(
                &it,
                FieldRefContext::Env,
                &FieldPath::new("r"),
            ))
        };
        for good in [
            json!({"resource": "limits.cpu"}),
            json!({"resource": "requests.cpu", "divisor": "1m"}),
            json!({"resource": "limits.memory", "divisor": "1Mi"}),
            json!({"resource": "limits.hugepages-2Mi", "divisor": "0"}),
        ] {
            assert_eq!(env_errors(good.clone()), "", "{good}");
        }
        assert!(
            env_errors(json!({"resource": "limits.gpu"})).starts_with("r.resource: Unsupported")
        );
        assert_eq!(
            env_errors(json!({"resource": "limits.cpu", "divisor": "2"})),
            "r.divisor: Invalid value: \"limits.cpu\": only divisor's values 1m and 1 are supported with the cpu resource"
        );
        let without_container_name = json!({"resource": "limits.cpu"});
        let volume = join_errors(validate_resource_field_ref(
            &without_container_name,
            FieldRefContext::Volume,
            &FieldPath::new("r"),
        ));
        assert_eq!(volume, "r.containerName: Required value");
    }
}
