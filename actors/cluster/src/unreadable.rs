//! The error for data written by a newer kactor. The data is left unchanged, and the error names the required version.

use kactor_json::Value;

/// A record, file or request that this kactor version cannot read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{subject} {reason} and was left unchanged; use {required_version}")]
pub struct UnreadableError {
    pub subject: String,
    pub reason: String,
    /// The required kactor version.
    pub required_version: String,
}

impl UnreadableError {
    /// The data has a newer format than this version supports.
    pub fn newer_format(
        subject: impl Into<String>,
        (format, supported): (u32, u32),
        body: &[u8],
    ) -> Self {
        let version = env!("CARGO_PKG_VERSION");
        let reason = format!("has format {format} (kactor {version} supports up to {supported})");
        Self { subject: subject.into(), reason, required_version: required_version(body) }
    }

    /// The data has a supported format but cannot be parsed.
    pub fn unparsable(subject: impl Into<String>, error: &serde_json::Error, body: &[u8]) -> Self {
        let reason = format!("cannot be read by kactor {} ({error})", env!("CARGO_PKG_VERSION"));
        Self { subject: subject.into(), reason, required_version: required_version(body) }
    }

    /// This host's copy of the data is damaged.
    pub fn damaged(subject: String) -> Self {
        let reason = "is damaged on this host's disk".to_owned();
        Self {
            subject,
            reason,
            required_version: "a control host whose store is intact".to_owned(),
        }
    }
}

/// Describes the version that wrote `body`, if the body records it.
fn required_version(body: &[u8]) -> String {
    let value: Value = serde_json::from_slice(body).unwrap_or_default();
    // Depending on the kind of data, the writer's version is in one of these two fields.
    match ["kactor", "version"].iter().find_map(|it| value[*it].as_str()) {
        Some(version) => format!("kactor {version} or later"),
        None => "a newer kactor".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_required_version_if_known() {
        let message =
            |body: &str| UnreadableError::newer_format("x", (2, 1), body.as_bytes()).to_string();
        let version = env!("CARGO_PKG_VERSION");
        assert_eq!(
            message(r#"{"kactor":"0.9.0"}"#),
            format!(
                "x has format 2 (kactor {version} supports up to 1) and was left unchanged; use kactor \
                     0.9.0 or later"
            )
        );
        assert!(message(r#"{"version":"0.8.0"}"#).contains("use kactor 0.8.0"));
        for unversioned in ["{}", "[]", "no JSON", r#"{"version":7}"#] {
            assert!(message(unversioned).ends_with("use a newer kactor"), "{unversioned}");
        }
    }
}
