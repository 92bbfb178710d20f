//! Validates admission webhooks, with upstream's messages (pkg/apis/admissionregistration/validation).

use std::collections::BTreeSet;

use kactor_json::Value;

use super::super::client_config;
use crate::admission_cel::ParamsVariable;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::labels;
use crate::match_conditions;
use crate::names;

/// The supported AdmissionReview versions.
const REVIEW_VERSIONS: &[&str] = &["v1", "v1beta1"];
const SIDE_EFFECTS: &[&str] = &["None", "NoneOnDryRun"];
const OPERATIONS: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WebhookType {
    Mutating,
    Validating,
}

pub(super) fn validate(configuration: &Value, webhook_type: WebhookType) -> Vec<FieldError> {
    let (mut errors, mut seen) = (Vec::new(), BTreeSet::new());
    for (index, webhook) in json::list(configuration, "webhooks").iter().enumerate() {
        let path = FieldPath::new("webhooks").index(index);
        errors.extend(validate_webhook(webhook, webhook_type, &path));
        let versions = json::list(webhook, "admissionReviewVersions");
        errors.extend(validate_review_versions(versions, &path.child("admissionReviewVersions")));
        let name = json::text(webhook, "name");
        if !seen.insert(name) && !name.is_empty() {
            errors.push(FieldError::duplicate(path.child("name"), name));
        }
    }
    errors
}

fn validate_webhook(
    webhook: &Value,
    webhook_type: WebhookType,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = validate_name(json::text(webhook, "name"), &path.child("name"));
    for (index, rule) in json::list(webhook, "rules").iter().enumerate() {
        errors.extend(validate_rule(rule, &path.child("rules").index(index)));
    }
    let check_enum =
        |field: &str, supported: &[&str]| FieldError::check_enum(webhook, field, path, supported);
    errors.extend(check_enum("failurePolicy", &["Fail", "Ignore"]));
    errors.extend(check_enum("matchPolicy", &["Equivalent", "Exact"]));
    if json::get(webhook, "sideEffects").is_null() {
        let detail = format!("must specify one of {}", SIDE_EFFECTS.join(", "));
        errors.push(FieldError::required(path.child("sideEffects"), detail));
    }
    errors.extend(check_enum("sideEffects", SIDE_EFFECTS));
    let timeout = json::integer(webhook, "timeoutSeconds").unwrap_or(10);
    if !(1..=30).contains(&timeout) {
        let detail = "the timeout value must be between 1 and 30 seconds";
        errors.push(FieldError::invalid(path.child("timeoutSeconds"), timeout, detail));
    }
    for field in ["namespaceSelector", "objectSelector"] {
        errors.extend(labels::validate(json::get(webhook, field), &path.child(field)));
    }
    let config = json::get(webhook, "clientConfig");
    errors.extend(client_config::validate(config, &path.child("clientConfig")));
    let conditions = json::list(webhook, "matchConditions");
    let conditions_path = path.child("matchConditions");
    errors.extend(match_conditions::validate(
        conditions,
        ParamsVariable::Undeclared,
        &conditions_path,
    ));
    if webhook_type == WebhookType::Mutating {
        errors.extend(check_enum("reinvocationPolicy", &["IfNeeded", "Never"]));
    }
    errors
}

fn validate_name(name: &str, path: &FieldPath) -> Vec<FieldError> {
    if name.is_empty() {
        return vec![FieldError::required(path.clone(), "")];
    }
    let messages = names::dns1123_subdomain(name);
    if !messages.is_empty() {
        return vec![FieldError::invalid(path.clone(), name, messages.join(","))];
    }
    if name.split('.').count() < 3 {
        let detail = "should be a domain with at least three segments separated by dots";
        return vec![FieldError::invalid(path.clone(), name, detail)];
    }
    Vec::new()
}

fn validate_review_versions(versions: &[Value], path: &FieldPath) -> Vec<FieldError> {
    if versions.is_empty() {
        let detail = format!("must specify one of {}", REVIEW_VERSIONS.join(", "));
        return vec![FieldError::required(path.clone(), detail)];
    }
    let (mut errors, is_duplicate) = (Vec::new(), json::mark_duplicates(versions));
    for (index, version) in versions.iter().enumerate() {
        let (path, text) = (path.index(index), version.as_str().unwrap_or_default());
        match is_duplicate[index] {
            true => errors.push(FieldError::invalid(path, text, "duplicate version")),
            false => {
                errors.extend(FieldError::each_invalid(&path, text, names::dns1035_label(text)));
            }
        }
    }
    if !versions.iter().any(|it| REVIEW_VERSIONS.iter().any(|supported| it == supported)) {
        let detail = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errors.push(FieldError::invalid(path.clone(), versions.to_vec(), detail));
    }
    errors
}

/// Validates a rule's operations, groups, versions and resources. Also used for admission policies.
pub(crate) fn validate_rule(rule: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    for (field, description) in
        [("operations", "operations"), ("apiGroups", "API groups"), ("apiVersions", "API versions")]
    {
        let list = json::list(rule, field);
        let path = path.child(field);
        if list.is_empty() {
            errors.push(FieldError::required(path.clone(), ""));
        }
        if list.len() > 1 && list.iter().any(|it| it == "*") {
            let detail = format!("if '*' is present, must not specify other {description}");
            errors.push(FieldError::invalid(path.clone(), list.to_vec(), detail));
        }
        for (index, it) in list.iter().enumerate() {
            let text = it.as_str().unwrap_or_default();
            if field == "operations" && !OPERATIONS.contains(&text) {
                errors.push(FieldError::not_supported(path.index(index), text, OPERATIONS));
            }
            if field == "apiVersions" && text.is_empty() {
                errors.push(FieldError::required(path.index(index), ""));
            }
        }
    }
    errors.extend(validate_resources(json::list(rule, "resources"), &path.child("resources")));
    errors.extend(FieldError::check_enum(rule, "scope", path, &["*", "Cluster", "Namespaced"]));
    errors
}

/// Validates entries such as `pods`, `pods/status`, `pods/*`, `*/scale`, `*` and `*/*`. No entry may be covered by a
/// wildcard.
fn validate_resources(resources: &[Value], path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    if resources.is_empty() {
        errors.push(FieldError::required(path.clone(), ""));
    }
    let entries: Vec<&str> = resources.iter().map(|it| it.as_str().unwrap_or_default()).collect();
    let mut seen: BTreeSet<&str> = BTreeSet::new();
    for (index, entry) in entries.iter().enumerate() {
        if entry.is_empty() {
            errors.push(FieldError::required(path.index(index), ""));
        }
        let Some((resource, subresource)) = entry.split_once('/') else { continue };
        for wildcard in [format!("{resource}/*"), format!("*/{subresource}")] {
            if seen.contains(wildcard.as_str()) {
                let detail = format!("if '{wildcard}' is present, must not specify {entry}");
                errors.push(FieldError::invalid(path.index(index), *entry, detail));
            }
        }
        seen.insert(*entry);
    }
    if entries.len() > 1 && entries.contains(&"*/*") {
        let detail = "if '*/*' is present, must not specify other resources";
        errors.push(FieldError::invalid(path.clone(), resources.to_vec(), detail));
    }
    if entries.contains(&"*") && entries.iter().any(|it| *it != "*" && !it.contains('/')) {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.push(FieldError::invalid(path.clone(), resources.to_vec(), detail));
    }
    errors
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    fn errors_with(overrides: &Value) -> String {
        let mut webhook = json!({
            "name": "a.example.com",
            "clientConfig": {"url": "https://example.com/x"},
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
        });
        for (key, value) in overrides.as_object().expect("a map") {
            webhook[key] = value.clone();
        }
        let errors = validate(&json!({"webhooks": [webhook]}), WebhookType::Mutating);
        errors.iter().map(|it| format!("{it}\n")).collect()
    }

    #[test]
    fn webhook_errors_match_upstream() {
        assert_eq!(errors_with(&json!({})), "");
        let mut out = String::new();
        for overrides in [
            json!({"name": ""}),
            json!({"name": "a.b"}),
            json!({"sideEffects": null}),
            json!({"sideEffects": "Some"}),
            json!({"failurePolicy": "Never"}),
            json!({"reinvocationPolicy": "Always"}),
            json!({"timeoutSeconds": 31}),
            json!({"admissionReviewVersions": []}),
            json!({"admissionReviewVersions": ["v2", "v2"]}),
            json!({"clientConfig": {}}),
            json!({"clientConfig": {"url": "http://example.com"}}),
            json!({"clientConfig": {"service": {"name": "a", "port": 0, "path": "b//c"}}}),
        ] {
            out += &errors_with(&overrides);
        }
        expect_test::expect![[r#"
            webhooks[0].name: Required value
            webhooks[0].name: Invalid value: "a.b": should be a domain with at least three segments separated by dots
            webhooks[0].sideEffects: Required value: must specify one of None, NoneOnDryRun
            webhooks[0].sideEffects: Unsupported value: "Some": supported values: "None", "NoneOnDryRun"
            webhooks[0].failurePolicy: Unsupported value: "Never": supported values: "Fail", "Ignore"
            webhooks[0].reinvocationPolicy: Unsupported value: "Always": supported values: "IfNeeded", "Never"
            webhooks[0].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds
            webhooks[0].admissionReviewVersions: Required value: must specify one of v1, v1beta1
            webhooks[0].admissionReviewVersions[1]: Invalid value: "v2": duplicate version
            webhooks[0].admissionReviewVersions: Invalid value: ["v2","v2"]: must include at least one of v1, v1beta1
            webhooks[0].clientConfig: Required value: exactly one of url or service is required
            webhooks[0].clientConfig.url: Invalid value: "http": 'https' is the only allowed URL scheme; desired format: https://host[/path]
            webhooks[0].clientConfig.service.name: Required value: service namespace is required
            webhooks[0].clientConfig.service.port: Invalid value: 0: port is not valid: must be between 1 and 65535, inclusive
            webhooks[0].clientConfig.service.path: Invalid value: "b//c": must start with a '/'
            webhooks[0].clientConfig.service.path: Invalid value: "b//c": segment[1] may not be empty
        "#]]
        .assert_eq(&out);
    }

    #[test]
    fn rejects_incomplete_and_redundant_rules() {
        let rule = |operations: &[&str], groups: &[&str], resources: &[&str]| {
            let rule = json!({
                "operations": operations,
                "apiGroups": groups,
                "apiVersions": ["v1"],
                "resources": resources,
            });
            errors_with(&json!({"rules": [rule]})).replace("webhooks[0].rules[0].", "")
        };
        assert_eq!(rule(&["*"], &[""], &["pods", "pods/status", "*/scale"]), "");
        let mut out = rule(&[], &[], &[]);
        out += &rule(&["*", "PATCH"], &["*", "apps"], &["pods/*", "pods/status"]);
        out += &rule(&["CREATE"], &["*"], &["*", "pods", "*/*"]);
        expect_test::expect![[r#"
            operations: Required value
            apiGroups: Required value
            resources: Required value
            operations: Invalid value: ["*","PATCH"]: if '*' is present, must not specify other operations
            operations[1]: Unsupported value: "PATCH": supported values: "*", "CONNECT", "CREATE", "DELETE", "UPDATE"
            apiGroups: Invalid value: ["*","apps"]: if '*' is present, must not specify other API groups
            resources[1]: Invalid value: "pods/status": if 'pods/*' is present, must not specify pods/status
            resources: Invalid value: ["*","pods","*/*"]: if '*/*' is present, must not specify other resources
            resources: Invalid value: ["*","pods","*/*"]: if '*' is present, must not specify other resources without subresources
        "#]]
        .assert_eq(&out);
    }
}
