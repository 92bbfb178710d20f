//! The key of `upstream-hash-by`: the parts of a request that select its endpoint.

use http::HeaderName;
use serde::{Deserialize, Serialize};

use crate::encoding;

/// Bounds the work for each request.
const PARTS_MAX: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HashKeyPart {
    /// The path and the query.
    Target,
    Path,
    Query,
    Host,
    /// The host with its port.
    Authority,
    Scheme,
    Method,
    ClientAddress,
    Header(#[serde(with = "encoding")] HeaderName),
    Cookie(String),
    Parameter(String),
    Text(String),
    /// A variable that a snippet sets.
    Variable(String),
}

impl HashKeyPart {
    /// Parses text with nginx variables. Returns `None` if a variable is unknown, or there are too many parts.
    /// `is_set` tells whether a snippet sets a variable.
    pub fn parse_all(template: &str, is_set: &dyn Fn(&str) -> bool) -> Option<Vec<Self>> {
        let text = |it: &str| (!it.is_empty()).then(|| Self::Text(it.to_owned()));
        let mut pieces = template.split('$');
        let mut parts = Vec::from_iter(text(pieces.next()?));
        for piece in pieces {
            let is_name_end = |it: char| !it.is_ascii_alphanumeric() && it != '_';
            let (name, rest) = match piece.strip_prefix('{') {
                Some(braced) => braced.split_once('}')?,
                None => piece.split_at(piece.find(is_name_end).unwrap_or(piece.len())),
            };
            let custom =
                || Some(name.to_ascii_lowercase()).filter(|it| is_set(it)).map(Self::Variable);
            parts.push(Self::of_variable(name).or_else(custom)?);
            parts.extend(text(rest));
        }
        (1..=PARTS_MAX).contains(&parts.len()).then_some(parts)
    }

    fn of_variable(name: &str) -> Option<Self> {
        Some(match name {
            "request_uri" => Self::Target,
            "uri" | "document_uri" => Self::Path,
            "args" | "query_string" => Self::Query,
            "host" => Self::Host,
            "http_host" | "best_http_host" => Self::Authority,
            "scheme" | "pass_access_scheme" => Self::Scheme,
            "request_method" => Self::Method,
            "remote_addr" | "binary_remote_addr" | "proxy_protocol_addr" => Self::ClientAddress,
            _ => match name.split_once('_').filter(|it| !it.1.is_empty())? {
                ("http", header) => Self::Header(header.replace('_', "-").parse().ok()?),
                ("cookie", cookie) => Self::Cookie(cookie.to_owned()),
                ("arg", parameter) => Self::Parameter(parameter.to_owned()),
                _ => return None,
            },
        })
    }
}
