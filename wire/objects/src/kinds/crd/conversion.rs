//! Validates a CRD's conversion strategy: `None` or `Webhook`.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;

use super::names;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::kinds::client_config;

const CA_BUNDLE: &str = "spec.conversion.webhook.clientConfig.caBundle";
/// The supported ConversionReview versions.
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

pub(super) fn validate(conversion: &Value, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let client = json::get(conversion, "webhook.clientConfig");
    let review_versions = json::list(conversion, "webhook.conversionReviewVersions");
    let (client_path, review_versions_path) =
        (path.child("webhookClientConfig"), path.child("conversionReviewVersions"));
    match json::text(conversion, "strategy") {
        "Webhook" => {
            errors.extend(validate_webhook(client, &client_path));
            errors.extend(validate_review_versions(review_versions, &review_versions_path));
            return errors;
        }
        "None" => {}
        "" => errors.push(FieldError::required(path.child("strategy"), "")),
        other => {
            let supported = ["None", "Webhook"];
            errors.push(FieldError::not_supported(path.child("strategy"), other, &supported));
        }
    }
    let detail = "should not be set when strategy is not set to Webhook";
    if !client.is_null() {
        errors.push(FieldError::forbidden(client_path, detail));
    }
    if !review_versions.is_empty() {
        errors.push(FieldError::forbidden(review_versions_path, detail));
    }
    errors
}

/// A valid CA bundle must not be replaced by an invalid one.
pub(super) fn validate_ca_bundle_update(new: &Value, old: &Value) -> Option<FieldError> {
    let bundle = json::get(new, CA_BUNDLE);
    let is_invalid = !json::is_empty(bundle) && !has_certificate(bundle);
    let was_invalid =
        !json::is_empty(json::get(old, CA_BUNDLE)) && !has_certificate(json::get(old, CA_BUNDLE));
    (is_invalid && !was_invalid).then(|| {
        let path = FieldPath::new("spec.conversion.webhookClientConfig.caBundle");
        let detail = "unable to load root certificates: unable to parse bytes as PEM block";
        FieldError::invalid(path, bundle.clone(), detail)
    })
}

fn has_certificate(bundle: &Value) -> bool {
    let bytes = STANDARD.decode(bundle.as_str().unwrap_or_default()).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.contains("-----BEGIN CERTIFICATE-----") && text.contains("-----END CERTIFICATE-----")
}

fn validate_webhook(client: &Value, path: &FieldPath) -> Vec<FieldError> {
    if client.is_null() {
        let detail = "required when strategy is set to Webhook";
        return vec![FieldError::required(path.clone(), detail)];
    }
    client_config::validate(client, path)
}

fn validate_review_versions(versions: &[Value], path: &FieldPath) -> Vec<FieldError> {
    if versions.is_empty() {
        return vec![FieldError::required(path.clone(), "")];
    }
    let (mut errors, is_duplicate) = (Vec::new(), json::mark_duplicates(versions));
    for (index, it) in versions.iter().enumerate() {
        let (path, name) = (path.index(index), it.as_str().unwrap_or_default());
        if is_duplicate[index] {
            errors.push(FieldError::invalid(path, name, "duplicate version"));
        } else {
            errors.extend(names::validate_dns_label(name, path));
        }
    }
    if !versions.iter().any(|it| REVIEW_VERSIONS.iter().any(|supported| it == supported)) {
        let detail = format!("must include at least one of {}", REVIEW_VERSIONS.join(", "));
        errors.push(FieldError::invalid(path.clone(), versions.to_vec(), detail));
    }
    errors
}
