//! Redacts the error messages that the activity and audit logs record for requests with a confidential body.
//!
//! Errors from parsers, patches, validation and admission webhooks may all quote the request body. The client gets the
//! original message, since it sent the body. The logs get a generic message, which is safer than trusting every error
//! to omit the values.

use crate::request::Resource;

/// Codes whose messages are about the URL, the caller or the server, never about the body.
const SAFE_CODES: [u16; 10] = [401, 404, 405, 406, 413, 415, 429, 503, 504, 507];
const OMITTED: &str = "the details are not recorded, because they may quote confidential data";

/// Returns the message to record instead of `message`, or `None` if `message` is safe to record.
pub(crate) fn redact_message(resource: &Resource, code: u16, message: &str) -> Option<String> {
    let is_confidential = matches!(
        (resource.group.as_str(), resource.resource.as_str()),
        ("", "secrets") | ("authentication.k8s.io", "tokenreviews")
    );
    if !is_confidential || SAFE_CODES.contains(&code) {
        return None;
    }
    let cause = match (denied_by(message), code) {
        (Some(denier), _) => format!("{denier} denied the request"),
        (None, 403) => return None,
        (None, 409) if !message.starts_with("Apply failed") => return None,
        (None, 409) => "the apply conflicts with another field manager".to_owned(),
        (None, 400) => "the request is malformed".to_owned(),
        (None, 422) => "the object or patch is invalid".to_owned(),
        (None, _) => "the request failed".to_owned(),
    };
    Some(format!("{cause}; {OMITTED}"))
}

/// Returns the admission webhook or policy that denied the request, according to the message.
fn denied_by(message: &str) -> Option<&str> {
    let (prefix, _) = message.split_once(" denied ")?;
    let start = ["admission webhook \"", "ValidatingAdmissionPolicy '"]
        .into_iter()
        .find_map(|it| prefix.find(it))?;
    // Check the position of the match, because a parse error may quote a body that contains the same words.
    (start == 0 || prefix[..start].ends_with("is forbidden: ")).then(|| &prefix[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_that_cannot_quote_a_secret_are_recorded() {
        let secrets = Resource::new("", "v1", "secrets");
        for (code, original, recorded) in [
            (400, "unknown anchor hunter2", Some("the request is malformed;")),
            (422, "data[hunter2]: Invalid value", Some("the object or patch is invalid;")),
            (500, ".hunter2: field not declared in schema", Some("the request failed;")),
            (409, "Apply failed with 1 conflict: .data.hunter2", Some("the apply conflicts")),
            (
                403,
                r#"admission webhook "w" denied the request: hunter2 is weak"#,
                Some(r#"admission webhook "w" denied the request;"#),
            ),
            (403, r#"User "jane" cannot create resource "secrets""#, None),
            (409, r#"secrets "s" already exists"#, None),
            (404, r#"secrets "s" not found"#, None),
        ] {
            let redacted = redact_message(&secrets, code, original);
            assert_eq!(redacted.is_some(), recorded.is_some(), "{original}");
            let redacted = redacted.unwrap_or_default();
            assert!(redacted.starts_with(recorded.unwrap_or_default()), "{redacted}");
            assert!(!redacted.contains("hunter2"), "{redacted}");
        }
        assert_eq!(redact_message(&Resource::new("", "v1", "configmaps"), 400, "x"), None);
    }
}
