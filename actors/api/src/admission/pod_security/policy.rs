//! Parses a namespace's labels into a level and a version for each of `enforce`, `audit` and `warn`.
//!
//! An invalid `enforce` label falls back to the strictest level, so that a typo fails closed. Invalid `audit` and
//! `warn` labels are ignored. Reference: k8s.io/pod-security-admission api/helpers.go.

use std::fmt;

use kactor_objects::{FieldError, FieldPath};

const ENFORCE: ModeLabels = ModeLabels {
    level: "pod-security.kubernetes.io/enforce",
    version: "pod-security.kubernetes.io/enforce-version",
};
const AUDIT: ModeLabels = ModeLabels {
    level: "pod-security.kubernetes.io/audit",
    version: "pod-security.kubernetes.io/audit-version",
};
const WARN: ModeLabels = ModeLabels {
    level: "pod-security.kubernetes.io/warn",
    version: "pod-security.kubernetes.io/warn-version",
};

pub(super) const INVALID_LEVEL: &str = "must be one of privileged, baseline, restricted";
pub(super) const INVALID_VERSION: &str = r#"must be "latest" or "v1.x""#;

/// The names of the level label and the version label of one mode (`enforce`, `audit` or `warn`).
struct ModeLabels {
    level: &'static str,
    version: &'static str,
}

/// The Pod Security levels, from the least to the most strict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum SecurityLevel {
    #[default]
    Privileged,
    Baseline,
    Restricted,
}

impl SecurityLevel {
    const ALL: [SecurityLevel; 3] = [Self::Privileged, Self::Baseline, Self::Restricted];

    fn as_str(self) -> &'static str {
        match self {
            Self::Privileged => "privileged",
            Self::Baseline => "baseline",
            Self::Restricted => "restricted",
        }
    }
}

/// The Kubernetes version whose rules apply. A future version gets the latest rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) enum PolicyVersion {
    /// `v1.N`
    Minor(u32),
    #[default]
    Latest,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct LevelVersion {
    pub level: SecurityLevel,
    pub version: PolicyVersion,
}

impl fmt::Display for LevelVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.version {
            PolicyVersion::Minor(minor) => write!(f, "{}:v1.{minor}", self.level.as_str()),
            PolicyVersion::Latest => write!(f, "{}:latest", self.level.as_str()),
        }
    }
}

/// A namespace's Pod Security policy. The default is privileged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct PodSecurityPolicy {
    pub enforce: LevelVersion,
    pub audit: LevelVersion,
    pub warn: LevelVersion,
}

impl PodSecurityPolicy {
    /// Applies the labels to the cluster's defaults, and returns the policy with any field errors.
    pub fn from_labels<'a>(
        defaults: Self,
        label: impl Fn(&str) -> Option<&'a str>,
    ) -> (Self, Vec<FieldError>) {
        let mut errors = Vec::new();
        let mut parse_mode = |mode: &ModeLabels, default: LevelVersion, fallback: SecurityLevel| {
            let level = label(mode.level).map(|value| {
                let parsed = parse_level(value);
                if parsed.is_none() {
                    errors.push(invalid(mode.level, value, INVALID_LEVEL));
                }
                parsed
            });
            let version = label(mode.version).map_or(default.version, |value| {
                parse_version(value).unwrap_or_else(|| {
                    errors.push(invalid(mode.version, value, INVALID_VERSION));
                    PolicyVersion::Latest
                })
            });
            let effective_level = level.map_or(default.level, |it| it.unwrap_or(fallback));
            (LevelVersion { level: effective_level, version }, level.flatten())
        };
        let (enforce, valid_enforce_level) =
            parse_mode(&ENFORCE, defaults.enforce, SecurityLevel::Restricted);
        let (audit, _) = parse_mode(&AUDIT, defaults.audit, SecurityLevel::Privileged);
        let (mut warn, _) = parse_mode(&WARN, defaults.warn, SecurityLevel::Privileged);
        // `warn` defaults to the `enforce` level, so that templates whose pods would be rejected get a warning.
        if label(WARN.level).is_none() && valid_enforce_level.is_some_and(|it| it > warn.level) {
            warn.level = enforce.level;
            if label(WARN.version).is_none() {
                warn.version = enforce.version;
            }
        }
        (Self { enforce, audit, warn }, errors)
    }

    /// Lists the modes that the labels of an exempt namespace set in vain. Returns `None` if the policy restricts
    /// nothing, or is the same as the defaults.
    pub fn describe_ignored(
        self,
        defaults: Self,
        has_label: impl Fn(&str) -> bool,
    ) -> Option<String> {
        let modes = [
            ("enforce", ENFORCE, self.enforce, defaults.enforce),
            ("audit", AUDIT, self.audit, defaults.audit),
            ("warn", WARN, self.warn, defaults.warn),
        ];
        let (mut ignored, mut restricts, mut differs) = (Vec::new(), false, false);
        for (name, labels, own, default) in modes {
            let is_restrictive = own.level != SecurityLevel::Privileged;
            restricts |= is_restrictive;
            differs |= own.level != default.level || (is_restrictive && own != default);
            if is_restrictive && (has_label(labels.level) || has_label(labels.version)) {
                ignored.push(format!("{name}={own}"));
            }
        }
        (restricts && differs).then(|| ignored.join(", "))
    }
}

fn invalid(label: &str, value: &str, detail: &str) -> FieldError {
    FieldError::invalid(FieldPath::new("metadata.labels").key(label), value, detail)
}

pub(super) fn parse_level(text: &str) -> Option<SecurityLevel> {
    SecurityLevel::ALL.into_iter().find(|it| it.as_str() == text)
}

pub(super) fn parse_version(text: &str) -> Option<PolicyVersion> {
    if text == "latest" {
        return Some(PolicyVersion::Latest);
    }
    let minor = text.strip_prefix("v1.")?;
    let is_canonical =
        minor.bytes().all(|it| it.is_ascii_digit()) && (minor == "0" || !minor.starts_with('0'));
    minor.parse().ok().filter(|_| is_canonical).map(PolicyVersion::Minor)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// Parses labels such as `enforce=baseline enforce-version=v1.24`. Returns the `enforce`, `audit` and `warn` levels
    /// as text, and the errors.
    fn parse_labels(labels: &str) -> (String, Vec<String>) {
        let labels: BTreeMap<String, &str> = labels
            .split_whitespace()
            .filter_map(|it| it.split_once('='))
            .map(|(key, value)| (format!("pod-security.kubernetes.io/{key}"), value))
            .collect();
        let (policy, errors) = PodSecurityPolicy::from_labels(PodSecurityPolicy::default(), |it| {
            labels.get(it).copied()
        });
        let levels = format!("{} {} {}", policy.enforce, policy.audit, policy.warn);
        (levels, errors.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn parses_labels_and_defaults_warn_to_enforce() {
        for (labels, policy) in [
            ("", "privileged:latest privileged:latest privileged:latest"),
            ("other=x", "privileged:latest privileged:latest privileged:latest"),
            ("enforce=baseline", "baseline:latest privileged:latest baseline:latest"),
            (
                "enforce=restricted enforce-version=v1.24",
                "restricted:v1.24 privileged:latest restricted:v1.24",
            ),
            (
                "enforce=baseline enforce-version=v1.0 warn-version=v1.30",
                "baseline:v1.0 privileged:latest baseline:v1.30",
            ),
            (
                "enforce=restricted warn=privileged audit=baseline audit-version=latest",
                "restricted:latest baseline:latest privileged:latest",
            ),
            ("warn=restricted", "privileged:latest privileged:latest restricted:latest"),
        ] {
            assert_eq!(parse_labels(labels), (policy.to_owned(), Vec::new()), "{labels}");
        }
    }

    #[test]
    fn reports_invalid_labels_and_fails_closed() {
        let level = |label: &str, value: &str| {
            format!(
                "metadata.labels[pod-security.kubernetes.io/{label}]: Invalid value: {value:?}: \
                 must be one of privileged, baseline, restricted"
            )
        };
        let (policy, errors) = parse_labels("enforce=Baseline audit=x warn=y");
        assert_eq!(policy, "restricted:latest privileged:latest privileged:latest");
        assert_eq!(errors, [level("enforce", "Baseline"), level("audit", "x"), level("warn", "y")]);
        for version in ["1.24", "v1.", "v1.01", "v2.0", "v1.+1", "v1.99999999999"] {
            let (policy, errors) =
                parse_labels(&format!("enforce=baseline enforce-version={version}"));
            assert!(policy.starts_with("baseline:latest"), "{version}: {policy}");
            assert!(errors[0].ends_with(r#"must be "latest" or "v1.x""#), "{errors:?}");
        }
    }

    #[test]
    fn latest_is_newer_than_any_version() {
        assert!(
            PolicyVersion::Minor(9) < PolicyVersion::Minor(24)
                && PolicyVersion::Minor(u32::MAX) < PolicyVersion::Latest
        );
    }
}
