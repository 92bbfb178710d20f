//! How a route selects requests: by entrypoint, host, path, and the values of headers and query parameters.

use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::expression::{Captures, Expression};
use super::path_encoding::EncodedPath;
use crate::encoding::Encode;

/// Starts the pattern of a path that ranks as a location of ingress-nginx: among those of equal length, the last in
/// alphabetical order wins. The pattern ignores case anyway, so older versions accept the marker and match alike.
pub const LOCATION_MARKER: &str = "(?i)";

/// Older proxies compile the literal prefix of a pattern, within a size limit.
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
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    matcher: Matcher,
}

#[derive(Debug, Clone)]
enum Matcher {
    Expression(Arc<Expression>),
    /// For `PatternScope::LiteralStart`, which refused routes use, and which therefore must cost no compilation.
    Start(String),
}

impl Pattern {
    pub fn new(text: &str, scope: PatternScope) -> Result<Self, regex::Error> {
        if scope == PatternScope::LiteralStart {
            return Ok(Self::covering(text));
        }
        let matcher = Matcher::Expression(Expression::get(text, scope)?);
        Ok(Self { text: text.to_owned(), scope, matcher })
    }

    /// Returns a pattern that matches at least everything that the expression could match, even if it is invalid.
    pub fn covering(expression: &str) -> Self {
        let matcher = Matcher::Start(literal_start(expression));
        Self { text: expression.to_owned(), scope: PatternScope::LiteralStart, matcher }
    }

    /// Returns what the pattern would count toward the limits, in bytes, without keeping it in memory.
    pub fn cost(text: &str, scope: PatternScope) -> usize {
        Expression::cost(text, scope)
    }

    fn expression(&self) -> Option<&Expression> {
        match &self.matcher {
            Matcher::Expression(it) => Some(it),
            Matcher::Start(_) => None,
        }
    }

    /// The memory of the compiled form.
    pub fn bytes(&self) -> usize {
        self.expression().map_or(0, Expression::bytes)
    }

    /// An upper bound for the work of `matches`.
    pub(crate) fn steps(&self, text: &str) -> usize {
        self.expression().map_or(0, |it| it.steps(text))
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn matches(&self, text: &str) -> bool {
        match &self.matcher {
            Matcher::Expression(it) => it.matches(text),
            Matcher::Start(start) => {
                text.get(..start.len()).is_some_and(|it| it.eq_ignore_ascii_case(start))
            }
        }
    }

    pub fn captures<'a>(&self, text: &'a str) -> Option<Captures<'a>> {
        self.expression()?.captures(text)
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

    pub fn pattern(&self) -> Option<&Pattern> {
        match self {
            Self::Regex(pattern) => Some(pattern),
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
    pub(super) fn rank(&self) -> (bool, Reverse<usize>, Option<Reverse<&str>>) {
        let location = self.location().map(Reverse);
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
    pub fn pattern(&self) -> Option<&Pattern> {
        match self {
            Self::Regex(pattern) => Some(pattern),
            Self::Exact(_) => None,
        }
    }

    /// For use outside the routing table, which has its own limit: a value that is costly to match does not match.
    pub fn matches_if_light(&self, value: &[u8]) -> bool {
        let steps =
            self.pattern().zip(str::from_utf8(value).ok()).map_or(0, |(it, text)| it.steps(text));
        steps <= super::LIGHT_STEPS_MAX && self.matches(value)
    }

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
