//! Parses the nginx variables in a directive's arguments.

use std::collections::BTreeSet;

use super::syntax::Directive;
use crate::route_table::snippets::{SnippetText, TextPart};

const REFERENCES_MAX: usize = 512;

/// Variables that steer nginx or ingress-nginx start with these, so setting one would do more than store text.
const RESERVED_PREFIXES: &[&str] = &[
    "auth_keepalive",
    "auth_path",
    "auth_response_headers",
    "authheader",
    "balancer_",
    "cache_key",
    "force_",
    "global_",
    "limit_rate",
    "pass_",
    "preserve_trailing_slash",
    "proxy_",
    "service_",
    "ssl_",
    "target",
    "tmp_cache_key",
    "use_port_in_redirects",
];

/// The variables that the snippets of one Ingress declare. As in nginx, each is visible in all of them.
#[derive(Default)]
pub(crate) struct DeclaredVariables {
    names: BTreeSet<String>,
    references: usize,
}

impl DeclaredVariables {
    pub(super) fn declare_all(&mut self, directives: &[Directive]) {
        for directive in directives {
            if matches!(directive.name.as_str(), "set" | "auth_request_set") {
                self.names
                    .extend(directive.arguments.first().and_then(|it| settable_name(it).ok()));
            }
            self.declare_all(directive.block.as_deref().unwrap_or_default());
        }
    }

    /// The error completes a sentence about the directive or annotation.
    pub fn parse(&mut self, text: &str) -> Result<SnippetText, &'static str> {
        let literal = |it: &str| (!it.is_empty()).then(|| TextPart::Literal(it.to_owned()));
        let mut pieces = text.split('$');
        let mut parts: SnippetText = pieces.next().and_then(literal).into_iter().collect();
        for piece in pieces {
            self.references += 1;
            if self.references > REFERENCES_MAX {
                return Err("exceeds the limit of 512 variables");
            }
            let (part, rest) =
                self.variable(piece).ok_or("uses a variable that is not supported")?;
            parts.push(part);
            parts.extend(literal(rest));
        }
        Ok(parts)
    }

    /// Returns the variable at the start of the text, and the rest.
    fn variable<'a>(&self, text: &'a str) -> Option<(TextPart, &'a str)> {
        if let Some(digit @ b'1'..=b'9') = text.bytes().next() {
            return Some((TextPart::Capture(digit - b'0'), &text[1..]));
        }
        let (name, rest) = match text.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => text.split_at(text.find(|it| !is_name_character(it)).unwrap_or(text.len())),
        };
        let name =
            Some(name.to_ascii_lowercase()).filter(|it| it.chars().all(is_name_character))?;
        let custom = || self.names.contains(&name).then(|| TextPart::Custom(name.clone()));
        Some((built_in(&name).or_else(custom)?, rest))
    }
}

fn is_name_character(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Returns the name of the variable that is the first argument of `set`.
pub(super) fn settable_name(argument: &str) -> Result<String, &'static str> {
    let name = argument.strip_prefix('$').unwrap_or_default().to_ascii_lowercase();
    let is_free = !name.is_empty()
        && name.chars().all(is_name_character)
        && built_in(&name).is_none()
        && !RESERVED_PREFIXES.iter().any(|it| name.starts_with(it));
    if is_free { Ok(name) } else { Err("sets a variable of nginx or ingress-nginx") }
}

fn built_in(name: &str) -> Option<TextPart> {
    let header = |it: &str| TextPart::Header(it.replace('_', "-"));
    Some(match name {
        "scheme" | "pass_access_scheme" => TextPart::Scheme,
        "https" => TextPart::Https,
        "host" | "server_name" => TextPart::Host,
        "http_host" | "best_http_host" => TextPart::Authority,
        "server_port" | "pass_port" | "pass_server_port" => TextPart::ServerPort,
        "remote_addr" => TextPart::ClientAddress,
        "request_method" => TextPart::Method,
        "request_uri" => TextPart::RequestUri,
        "escaped_request_uri" => TextPart::EscapedRequestUri,
        "uri" | "document_uri" => TextPart::Path,
        "args" | "query_string" => TextPart::Query,
        "is_args" => TextPart::QueryMark,
        "req_id" | "request_id" => header("x-request-id"),
        "proxy_add_x_forwarded_for" => header("x-forwarded-for"),
        "connection_upgrade" => header("connection"),
        "content_type" | "content_length" => header(name),
        // There is no cache.
        "upstream_cache_status" => TextPart::Literal(String::new()),
        _ => {
            let after = |prefix: &str| name.strip_prefix(prefix).map(str::to_owned);
            return (name.strip_prefix("http_").map(header))
                .or_else(|| after("cookie_").map(TextPart::Cookie))
                .or_else(|| after("arg_").map(TextPart::Parameter))
                .or_else(|| after("upstream_cookie_").map(TextPart::UpstreamCookie))
                .or_else(|| {
                    after("upstream_http_").map(|it| TextPart::UpstreamHeader(it.replace('_', "-")))
                });
        }
    })
}
