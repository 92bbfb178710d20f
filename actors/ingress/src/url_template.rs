//! Expands nginx variables such as `$host` in the URLs of Ingress annotations.

use std::net::{IpAddr, Ipv4Addr};

use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use crate::route_table::EXPANSION_BYTES_MAX;

/// Each variable can cost as much as reading the request, even if its value is empty.
pub(crate) const VARIABLES_MAX: usize = 32;
/// The variables that stand for the request's host.
const HOST_VARIABLES: [&str; 3] = ["$host", "$http_host", "$best_http_host"];

pub(crate) struct Variables<'a> {
    pub scheme: &'a str,
    /// Lowercase, without a port.
    pub host: &'a str,
    pub authority: &'a str,
    pub method: &'a str,
    /// The path and the query.
    pub target: &'a str,
    pub client: IpAddr,
}

const SAMPLE: Variables<'static> = Variables {
    scheme: "https",
    host: "sample.invalid",
    authority: "sample.invalid",
    method: "GET",
    target: "/sample?query",
    client: IpAddr::V4(Ipv4Addr::UNSPECIFIED),
};

/// Whether the template can be expanded for a request of ordinary size.
pub(crate) fn is_valid(template: &str) -> bool {
    expand(template, &SAMPLE).is_some()
}

/// Replaces the variables. Their values are not expanded again. Returns `None` if one is unknown, if there are too
/// many, or if the result is too long.
pub(crate) fn expand(template: &str, variables: &Variables<'_>) -> Option<String> {
    let mut parts = template.split('$');
    let mut url = parts.next()?.to_owned();
    for (index, part) in parts.enumerate() {
        let is_name_end = |it: char| !it.is_ascii_alphanumeric() && it != '_';
        let (name, rest) = match part.strip_prefix('{') {
            Some(braced) => braced.split_once('}')?,
            None => part.split_at(part.find(is_name_end).unwrap_or(part.len())),
        };
        let (path, query) = variables.target.split_once('?').unwrap_or((variables.target, ""));
        match name {
            "scheme" | "pass_access_scheme" => url += variables.scheme,
            "host" => url += variables.host,
            "http_host" | "best_http_host" => url += variables.authority,
            "request_method" => url += &escape(variables.method.as_bytes()),
            "request_uri" => url += variables.target,
            "escaped_request_uri" => url += &escape(variables.target.as_bytes()),
            "uri" => url += path,
            "is_args" => url += if query.is_empty() { "" } else { "?" },
            "args" | "query_string" => url += query,
            "remote_addr" => url += &variables.client.to_string(),
            _ => return None,
        }
        url += rest;
        if index >= VARIABLES_MAX || url.len() > EXPANSION_BYTES_MAX {
            return None;
        }
    }
    Some(url)
}

/// Escapes everything but the unreserved characters of RFC 3986.
pub(crate) fn escape(text: &[u8]) -> String {
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    percent_encode(text, ESCAPED).to_string()
}

/// Returns the URL for a sample request, if the template gives an HTTP or HTTPS URL.
pub(crate) fn sample(template: &str) -> Option<Uri> {
    let is_printable = template.bytes().all(|it| it.is_ascii_graphic());
    let url: Uri = expand(template, &SAMPLE).filter(|_| is_printable)?.parse().ok()?;
    let has_host = url.authority().is_some_and(|it| !it.as_str().contains('@'));
    (has_host && matches!(url.scheme_str(), Some("http" | "https"))).then_some(url)
}

/// Where the host of a URL comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HostSource {
    Literal,
    /// The host is exactly that of the request.
    Request,
    /// The host uses variables in any other way, such as `auth.$host`, so the client could select another server.
    Mixed,
}

pub(crate) fn host_source(template: &str) -> HostSource {
    let rest = template.split_once("://").map_or("", |it| it.1);
    let authority = rest.split('/').next().unwrap_or_default();
    match authority.contains('$') {
        false => HostSource::Literal,
        true if HOST_VARIABLES.contains(&authority) => HostSource::Request,
        true => HostSource::Mixed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_known_variables_once() {
        let variables = Variables { target: "/a?b=$host&c", ..SAMPLE };
        for (template, expected) in [
            ("$scheme://${host}/x$request_uri", Some("https://sample.invalid/x/a?b=$host&c")),
            ("/s?rd=$escaped_request_uri", Some("/s?rd=%2Fa%3Fb%3D%24host%26c")),
            ("$uri$is_args$args", Some("/a?b=$host&c")),
            ("/$http_cookie", None),
            ("/${host", None),
        ] {
            assert_eq!(expand(template, &variables).as_deref(), expected, "{template}");
        }
        for invalid in ["/path", "ftp://a/", "http://a/\r\nx: y", "http://a@b/", "http://a/#\n"] {
            assert_eq!(sample(invalid), None, "{invalid}");
        }
        for (template, expected) in [
            ("https://a.test/$host", HostSource::Literal),
            ("https://$host/auth", HostSource::Request),
            ("https://auth.$host/", HostSource::Mixed),
        ] {
            assert_eq!(host_source(template), expected, "{template}");
        }
    }
}
