//! Semantic versions: parsing and ordering.

use std::cmp::Ordering;

/// A semantic version. Build metadata is validated and dropped, because it does not affect ordering.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Semver {
    pub(crate) numbers: [u64; 3],
    prerelease: Vec<PrereleaseIdentifier>,
}

/// A prerelease identifier. Numeric ones sort before alphanumeric ones.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum PrereleaseIdentifier {
    Number(u64),
    Alphanumeric(String),
}

/// An invalid version. `name` says which of its numbers is meant.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SemverError {
    #[error("No Major.Minor.Patch elements found")]
    MissingNumbers,
    #[error("Invalid character(s) found in {name} number {text:?}")]
    InvalidNumber { name: &'static str, text: String },
    #[error("{name} number must not contain leading zeroes {text:?}")]
    LeadingZero { name: &'static str, text: String },
    #[error("{name} number {text:?} is out of range")]
    OutOfRange { name: &'static str, text: String },
    #[error("Invalid character(s) found in build meta data")]
    InvalidBuild,
    #[error("Invalid character(s) found in prerelease {identifier:?}")]
    InvalidPrerelease { identifier: String },
    #[error("short version cannot contain PreRelease/Build meta data")]
    ShortWithSuffix,
}

impl Ord for Semver {
    fn cmp(&self, other: &Self) -> Ordering {
        // A release sorts after its prereleases.
        let release = self.prerelease.is_empty().cmp(&other.prerelease.is_empty());
        self.numbers.cmp(&other.numbers).then(release).then(self.prerelease.cmp(&other.prerelease))
    }
}

impl PartialOrd for Semver {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

fn parse_number(text: &str, name: &'static str) -> Result<u64, SemverError> {
    if text.is_empty() || !text.bytes().all(|it| it.is_ascii_digit()) {
        return Err(SemverError::InvalidNumber { name, text: text.to_owned() });
    }
    if text.len() > 1 && text.starts_with('0') {
        return Err(SemverError::LeadingZero { name, text: text.to_owned() });
    }
    text.parse().map_err(|_| SemverError::OutOfRange { name, text: text.to_owned() })
}

pub(crate) fn parse(text: &str) -> Result<Semver, SemverError> {
    let parts: Vec<&str> = text.splitn(3, '.').collect();
    let [major, minor, rest] = parts.as_slice() else {
        return Err(SemverError::MissingNumbers);
    };
    let (rest, build) = rest.split_once('+').map_or((*rest, None), |(rest, it)| (rest, Some(it)));
    let (patch, pre) = rest.split_once('-').map_or((rest, None), |(rest, it)| (rest, Some(it)));
    let numbers = [
        parse_number(major, "Major")?,
        parse_number(minor, "Minor")?,
        parse_number(patch, "Patch")?,
    ];
    let is_identifier =
        |it: &str| !it.is_empty() && it.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'-');
    if build.is_some_and(|it| !it.split('.').all(is_identifier)) {
        return Err(SemverError::InvalidBuild);
    }
    let mut prerelease = Vec::new();
    for identifier in pre.into_iter().flat_map(|it| it.split('.')) {
        if !is_identifier(identifier) {
            return Err(SemverError::InvalidPrerelease { identifier: identifier.to_owned() });
        }
        prerelease.push(match identifier.bytes().all(|it| it.is_ascii_digit()) {
            true => PrereleaseIdentifier::Number(parse_number(
                identifier,
                "Numeric PreRelease version",
            )?),
            false => PrereleaseIdentifier::Alphanumeric(identifier.to_owned()),
        });
    }
    Ok(Semver { numbers, prerelease })
}

/// Parses a version after removing the `v` prefix and leading zeros, and adding missing components.
pub(crate) fn parse_normalized(text: &str) -> Result<Semver, SemverError> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let mut parts: Vec<String> = Vec::new();
    for part in text.splitn(3, '.') {
        let trimmed = part.trim_start_matches('0');
        let needs_zero =
            part.len() > trimmed.len() && !trimmed.starts_with(|it: char| it.is_ascii_digit());
        parts.push(if needs_zero { format!("0{trimmed}") } else { trimmed.to_owned() });
    }
    let last = parts.last().map_or("", String::as_str);
    if parts.len() < 3 && last.contains(['+', '-']) {
        return Err(SemverError::ShortWithSuffix);
    }
    parts.resize(3, "0".to_owned());
    parse(&parts.join("."))
}
