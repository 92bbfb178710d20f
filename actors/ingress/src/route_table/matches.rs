//! How a route selects requests: by entrypoint, host, path, and the values of headers and query parameters.

use std::cmp::Reverse;
use std::fmt;

use regex::{Captures, Regex, RegexBuilder};
use serde::{Deserialize, Serialize};

use super::path_encoding::EncodedPath;
use crate::encoding::Encode;

/// Starts the pattern of a path that ranks as a location of ingress-nginx: among those of equal length, the last in
/// alphabetical order wins. The pattern ignores case anyway, so older versions accept the marker and match alike.
pub const LOCATION_MARKER: &str = "(?i)";

/// Maximum memory of one compiled regular expression, and of its match cache.
const PATTERN_BYTES_MAX: usize = 256 * 1024;
/// Keeps a pattern's literal prefix within `PATTERN_BYTES_MAX`.
const LITERAL_CHARS_MAX: usize = 128;

/// One of the two ports on which the ingress accepts clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Entrypoint {
    Http,
    Https,
}

impl Entrypoint {
    pub const ALL: [Self; 2] = [Self::Http, Self::Https];

    pub fn scheme(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
        }
    }
}

/// The hostnames that a route matches, in lowercase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostMatch {
    Any,
    /// An Ingress wildcard `*.example.com`, stored as `.example.com`. Matches exactly one label.
    SingleLabel(String),
    /// A Gateway API wildcard `*.example.com`. Matches one or more labels.
    MultiLabel(String),
    Exact(String),
}

impl fmt::Display for HostMatch {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => out.write_str("*"),
            Self::SingleLabel(suffix) | Self::MultiLabel(suffix) => write!(out, "*{suffix}"),
            Self::Exact(host) => out.write_str(host),
        }
    }
}

/// The part of a text that a pattern must match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PatternScope {
    /// The whole text, as in the Gateway API.
    Whole,
    /// The start of the text, ignoring case, as for the paths of ingress-nginx.
    StartIgnoringCase,
    Anywhere,
    /// For a path whose expression is not supported: only the expression's literal prefix must match, ignoring case.
    /// This matches a superset of what the expression would match.
    LiteralStart,
}

/// A valid regular expression. Matching takes linear time.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "(String, PatternScope)", into = "(String, PatternScope)")]
pub struct Pattern {
    text: String,
    scope: PatternScope,
    regex: Regex,
}

impl Pattern {
    pub fn new(text: &str, scope: PatternScope) -> Result<Self, regex::Error> {
        let compile = |text: &str| {
            let mut builder = RegexBuilder::new(text);
            builder.size_limit(PATTERN_BYTES_MAX).dfa_size_limit(PATTERN_BYTES_MAX);
            let ignores_case =
                matches!(scope, PatternScope::StartIgnoringCase | PatternScope::LiteralStart);
            builder.case_insensitive(ignores_case).build()
        };
        // Unicode classes such as `\w` would exceed the size limit, and paths are ASCII.
        let ascii = text.replace(r"\w", "[[:word:]]").replace(r"\d", "[[:digit:]]");
        let source = match scope {
            PatternScope::LiteralStart => regex::escape(&literal_start(text)),
            _ if text.contains(r"\\") => text.to_owned(),
            _ => ascii,
        };
        // The text must be valid alone, or `a)|(b` would escape from the anchors.
        let unanchored = compile(&source)?;
        let regex = match scope {
            PatternScope::Whole => compile(&format!("^(?:{source})$"))?,
            PatternScope::StartIgnoringCase | PatternScope::LiteralStart => {
                compile(&format!("^(?:{source})"))?
            }
            PatternScope::Anywhere => unanchored,
        };
        Ok(Self { text: text.to_owned(), scope, regex })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn matches(&self, text: &str) -> bool {
        self.regex.is_match(text)
    }

    pub fn captures<'a>(&self, text: &'a str) -> Option<Captures<'a>> {
        self.regex.captures(text)
    }
}

/// Returns the literal prefix of a regular expression: the text that every match starts with.
pub fn literal_start(expression: &str) -> String {
    if has_top_level_alternative(expression) {
        return String::new();
    }
    let mut literal = String::new();
    for character in expression.trim_start_matches('^').chars().take(LITERAL_CHARS_MAX) {
        match character {
            // These make the previous character optional.
            '?' | '*' | '{' => break,
            '\\' | '.' | '^' | '$' | '+' | '(' | ')' | '[' => return literal,
            _ => literal.push(character),
        }
    }
    if literal.len() < expression.trim_start_matches('^').len() {
        literal.pop();
    }
    literal
}

fn has_top_level_alternative(expression: &str) -> bool {
    let (mut depth, mut is_in_class) = (0_usize, false);
    let mut characters = expression.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => {
                characters.next();
            }
            '[' => is_in_class = true,
            ']' => is_in_class = false,
            '(' if !is_in_class => depth += 1,
            ')' if !is_in_class => depth = depth.saturating_sub(1),
            '|' if !is_in_class && depth == 0 => return true,
            _ => {}
        }
    }
    false
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Self) -> bool {
        (&self.text, self.scope) == (&other.text, other.scope)
    }
}

impl Eq for Pattern {}

impl TryFrom<(String, PatternScope)> for Pattern {
    type Error = regex::Error;

    fn try_from((text, scope): (String, PatternScope)) -> Result<Self, regex::Error> {
        Self::new(&text, scope)
    }
}

impl From<Pattern> for (String, PatternScope) {
    fn from(pattern: Pattern) -> Self {
        (pattern.text, pattern.scope)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "EncodedPath", into = "EncodedPath")]
pub enum PathMatch {
    Exact(String),
    /// Matches whole path segments: `/a` is not a prefix of `/ab`. Stored without trailing slashes.
    Prefix(String),
    /// Matches any path that starts with this canonical path: `/a` is a prefix of `/ab`.
    StringPrefix(String),
    Regex(Pattern),
}

impl PathMatch {
    pub fn prefix(text: &str) -> Self {
        Self::Prefix(text.trim_end_matches('/').to_owned())
    }

    pub fn as_str(&self) -> &str {
        match self {
            Self::Exact(it) | Self::Prefix(it) | Self::StringPrefix(it) => it,
            Self::Regex(it) => self.location().unwrap_or(it.as_str()),
        }
    }

    /// Returns the path after `LOCATION_MARKER`, if there is one.
    fn location(&self) -> Option<&str> {
        match self {
            Self::Regex(it) if it.scope == PatternScope::StartIgnoringCase => {
                it.as_str().strip_prefix(LOCATION_MARKER)
            }
            _ => None,
        }
    }

    pub(super) fn matches(&self, path: &str) -> bool {
        match self {
            Self::Exact(exact) => path == exact,
            Self::Prefix(prefix) => strip_path_prefix(path, prefix).is_some(),
            Self::StringPrefix(prefix) => path.starts_with(prefix.as_str()),
            Self::Regex(pattern) => pattern.matches(path),
        }
    }

    /// Exact matches come first, then longer prefixes and patterns.
    pub(super) fn rank(&self) -> (bool, Reverse<usize>, Option<Reverse<String>>) {
        let location = self.location().map(|it| Reverse(it.to_owned()));
        (!matches!(self, Self::Exact(_)), Reverse(self.as_str().len()), location)
    }
}

/// Returns the rest of the path after the prefix: empty, or starting with a slash.
pub(super) fn strip_path_prefix<'a>(path: &'a str, prefix: &str) -> Option<&'a str> {
    path.strip_prefix(prefix).filter(|it| it.is_empty() || it.starts_with('/'))
}

/// Matches the value of a header or query parameter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValueMatch {
    Exact(String),
    Regex(Pattern),
}

impl ValueMatch {
    pub fn matches(&self, value: &[u8]) -> bool {
        match self {
            Self::Exact(exact) => exact.as_bytes() == value,
            Self::Regex(pattern) => str::from_utf8(value).is_ok_and(|it| pattern.matches(it)),
        }
    }
}

impl Encode for ValueMatch {
    type Plain = Self;

    fn to_plain(&self) -> Self {
        self.clone()
    }

    fn from_plain(plain: Self) -> Option<Self> {
        Some(plain)
    }
}
