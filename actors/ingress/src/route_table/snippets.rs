//! The compiled form of the nginx snippets of an Ingress. The annotation parser builds it, and the proxy runs it.

use std::sync::Arc;

use http::{HeaderName, StatusCode};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::matches::Pattern;
use crate::encoding;

/// A piece of a directive's argument.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TextPart {
    Literal(String),
    Scheme,
    /// `on` for HTTPS, otherwise empty.
    Https,
    Host,
    Authority,
    ServerPort,
    ClientAddress,
    Method,
    RequestUri,
    EscapedRequestUri,
    /// The decoded path, after rewrites.
    Path,
    Query,
    /// `?` if there is a query.
    QueryMark,
    Header(String),
    Cookie(String),
    Parameter(String),
    /// A header of the auth server's response in `auth_request_set`, and otherwise of the backend's.
    UpstreamHeader(String),
    UpstreamCookie(String),
    /// A group of the last regular expression that matched.
    Capture(u8),
    /// A variable of `set` or `auth_request_set`.
    Custom(String),
}

/// An argument with variables.
pub type SnippetText = Vec<TextPart>;

/// The directives of a snippet, or of an `if` or `location` in it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SnippetBlock {
    pub steps: Vec<RewriteStep>,
    pub locations: Vec<SnippetLocation>,
    /// `allow` and `deny`. The first rule that matches applies.
    pub source_rules: Vec<SourceRule>,
    /// `more_set_input_headers` and `more_clear_input_headers`.
    pub input_edits: Vec<HeaderEdit>,
    /// `auth_request_set`.
    pub auth_variables: Vec<(String, SnippetText)>,
    /// `proxy_set_header`.
    pub request_headers: Vec<HeaderTemplate>,
    /// `proxy_hide_header`.
    #[serde(with = "encoding")]
    pub hidden_headers: Vec<HeaderName>,
    /// `proxy_redirect`. The first rule that matches applies.
    pub redirect_rules: Vec<RedirectRule>,
    /// `more_set_headers` and `more_clear_headers`.
    pub response_edits: Vec<HeaderEdit>,
    /// `add_header`, with whether it has `always`.
    pub added_headers: Vec<(HeaderTemplate, bool)>,
    /// The `Cache-Control` value of `expires`. Empty for `expires off`.
    pub cache_control: Option<String>,
    pub default_type: Option<String>,
    pub error_pages: Vec<ErrorRedirect>,
    pub intercepts_errors: Option<bool>,
    /// `sub_filter`: the text to find, and its replacement.
    pub substitutions: Vec<(String, SnippetText)>,
    pub substitutes_once: Option<bool>,
    /// Media types besides `text/html`, or `*`.
    pub substituted_types: Vec<String>,
}

impl SnippetBlock {
    /// Whether the block may answer a request in place of the backend.
    pub fn may_refuse_requests(&self) -> bool {
        !self.steps.is_empty() || !self.locations.is_empty()
    }

    /// Whether a `set` in this block, or in one of its `if` blocks, has this variable.
    pub fn sets_variable(&self, name: &str) -> bool {
        self.steps.iter().any(|step| match step {
            RewriteStep::Set(variable, _) => variable == name,
            RewriteStep::If(_, block) => block.sets_variable(name),
            _ => false,
        })
    }

    /// Returns the regular expressions of this block and of those in it.
    pub fn patterns(&self) -> Vec<&Pattern> {
        let mut patterns = Vec::new();
        for step in &self.steps {
            match step {
                RewriteStep::If(condition, block) => {
                    if let Comparison::Matches(pattern) = &condition.comparison {
                        patterns.push(pattern);
                    }
                    patterns.extend(block.patterns());
                }
                RewriteStep::Rewrite(rule) => patterns.push(&rule.pattern),
                _ => {}
            }
        }
        for rule in &self.redirect_rules {
            if let RedirectMatch::Regex(pattern) = &rule.from {
                patterns.push(pattern);
            }
        }
        for location in &self.locations {
            if let LocationMatch::Regex(pattern) = &location.path {
                patterns.push(pattern);
            }
            patterns.extend(location.block.patterns());
        }
        patterns
    }
}

/// A directive of nginx's rewrite module. They run in order, before access control.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewriteStep {
    Set(String, SnippetText),
    If(Box<IfCondition>, Arc<SnippetBlock>),
    /// The text is the URL of a redirect, or else the body.
    Return(#[serde(with = "encoding")] StatusCode, Option<SnippetText>),
    Rewrite(Box<RewriteRule>),
    Break,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IfCondition {
    pub subject: SnippetText,
    pub comparison: Comparison,
    pub is_negated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Comparison {
    /// Neither empty nor `0`.
    IsTrue,
    Equals(SnippetText),
    Matches(Pattern),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RewriteRule {
    pub pattern: Pattern,
    pub path: SnippetText,
    pub query: SnippetText,
    /// The request's query follows `query`.
    pub keeps_query: bool,
    pub flag: RewriteFlag,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewriteFlag {
    Continue,
    Last,
    Break,
    Redirect,
    Permanent,
}

/// A `location` block. It has no backend, so it answers or rewrites each of its requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnippetLocation {
    pub path: LocationMatch,
    pub block: Arc<SnippetBlock>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocationMatch {
    Exact(String),
    Prefix(String),
    /// `^~`: a prefix that wins over regular expressions.
    PriorityPrefix(String),
    Regex(Pattern),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceRule {
    /// `None` is every address.
    #[serde(with = "encoding")]
    pub network: Option<IpNet>,
    pub is_allowed: bool,
}

/// A header that is left out if its value is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HeaderTemplate {
    #[serde(with = "encoding")]
    pub name: HeaderName,
    pub value: SnippetText,
}

/// Replaces a header, or removes it if the value is empty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct HeaderEdit {
    /// If the name ends with `*`, the edit removes all headers that start with the rest.
    pub header: HeaderTemplate,
    /// If not empty, the edit applies only to responses with these statuses.
    pub statuses: Vec<u16>,
    /// If not empty, the edit applies only to messages with these media types.
    pub media_types: Vec<String>,
}

/// Changes the URL in the backend's `Location` and `Refresh` headers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RedirectRule {
    pub from: RedirectMatch,
    pub to: SnippetText,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedirectMatch {
    /// Only this start of the URL is replaced.
    Prefix(SnippetText),
    /// The whole URL is replaced.
    Regex(Pattern),
}

/// An `error_page` with a URL.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErrorRedirect {
    pub statuses: Vec<u16>,
    #[serde(with = "encoding")]
    pub code: StatusCode,
    pub url: SnippetText,
}

/// Whether the header describes a connection or frames a body. No snippet may change those.
pub fn is_framing_header(name: &str) -> bool {
    matches!(
        name,
        "connection" | "content-length" | "keep-alive" | "te" | "transfer-encoding" | "upgrade"
    )
}

/// Whether nginx takes the text of a `return` with this status as a URL.
pub fn is_redirect_status(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301..=303 | 307 | 308)
}
