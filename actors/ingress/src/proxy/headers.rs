//! Which headers pass through the proxy (RFC 9110, 7.6.1), and which ones only the proxy may set.

use std::borrow::Cow;

use http::header::{CONNECTION, CONTENT_LENGTH, COOKIE, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::request_body::is_checksum;

/// How many trailers one request may announce.
const CHECKSUMS_MAX: usize = 8;

fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "te"
            | "transfer-encoding"
            | "upgrade"
            | "proxy-connection"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "http2-settings"
    )
}

/// Returns the name as CGI and WSGI see it: they treat `_` as `-`.
pub(super) fn cgi_name(name: &str) -> Cow<'_, str> {
    if name.contains('_') { Cow::Owned(name.replace('_', "-")) } else { Cow::Borrowed(name) }
}

/// Compares as `cgi_name` would, but copies nothing: a snippet compares each of its names with each header.
pub(super) fn is_same_cgi_name(one: &[u8], other: &[u8]) -> bool {
    let is_dash = |it: &u8| matches!(it, b'-' | b'_');
    one.len() == other.len()
        && one.iter().zip(other).all(|(a, b)| a == b || (is_dash(a) && is_dash(b)))
}

/// Whether a backend could trust the header as client information that the proxy has set.
fn is_reserved(name: &str, is_from_trusted_proxy: bool) -> bool {
    let normalized = cgi_name(name);
    let is_forwarding = normalized.starts_with("x-forwarded-")
        || normalized.starts_with("x-original-forwarded-")
        || matches!(&*normalized, "forwarded" | "x-real-ip" | "x-scheme");
    // CGI turns `Proxy` into HTTP_PROXY, which redirects the backend's own requests.
    name == "proxy"
        || normalized.starts_with("ssl-client-")
        || (is_forwarding && !(is_from_trusted_proxy && normalized == name))
}

pub(super) fn remove_where(headers: &mut HeaderMap, is_removed: impl Fn(&str) -> bool) {
    let removed: Vec<HeaderName> =
        headers.keys().filter(|it| is_removed(it.as_str())).cloned().collect();
    for name in removed {
        headers.remove(name);
    }
}

fn connection_options(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(CONNECTION).iter().filter_map(|it| it.to_str().ok());
    values.flat_map(|it| it.split(',')).map(str::trim)
}

/// Removes `Connection` and the headers that it names.
fn remove_connection(headers: &mut HeaderMap) {
    let is_keep_alive_or_close =
        |it: &[u8]| it.eq_ignore_ascii_case(b"keep-alive") || it.eq_ignore_ascii_case(b"close");
    if !headers.get_all(CONNECTION).iter().all(|it| is_keep_alive_or_close(it.as_bytes())) {
        let named = connection_options(headers).filter(|it| !is_keep_alive_or_close(it.as_bytes()));
        let named: Vec<HeaderName> = named.filter_map(|it| it.parse().ok()).collect();
        for name in named {
            headers.remove(name);
        }
    }
    headers.remove(CONNECTION);
}

/// hyper decodes only `chunked`. The proxy removes `Transfer-Encoding`, so the receiver would take bytes in any other
/// coding for the content.
pub(super) fn has_other_coding(headers: &HeaderMap) -> bool {
    let mut codings = headers.get_all(TRANSFER_ENCODING).iter();
    codings.next().is_some_and(|it| {
        !it.as_bytes().eq_ignore_ascii_case(b"chunked") || codings.next().is_some()
    })
}

pub(super) fn clean_request(headers: &mut HeaderMap, is_from_trusted_proxy: bool) {
    // hyper answers `Expect: 100-continue` when the body is first read.
    let is_removed = |it: &str| {
        is_hop_by_hop(it)
            || matches!(it, "expect" | "trailer")
            || is_reserved(it, is_from_trusted_proxy)
    };
    if headers.keys().any(|it| is_removed(it.as_str())) {
        // Keep `TE: trailers`: gRPC requires it, and it is not specific to this connection.
        let accepts_trailers = headers.get(TE).is_some_and(|it| it == "trailers");
        // Over HTTP/1, hyper sends only the trailers that were announced.
        let announced = headers.get_all(TRAILER).iter().filter_map(|it| it.to_str().ok());
        let checksums: Vec<HeaderValue> = announced
            .flat_map(|it| it.split(','))
            .map(str::trim)
            .filter(|it| is_checksum(&it.to_ascii_lowercase()))
            .filter_map(|it| HeaderValue::from_str(it).ok())
            .take(CHECKSUMS_MAX)
            .collect();
        remove_connection(headers);
        remove_where(headers, is_removed);
        for name in checksums {
            headers.append(TRAILER, name);
        }
        if accepts_trailers {
            headers.insert(TE, HeaderValue::from_static("trailers"));
        }
    }
    // Over HTTP/2, browsers send each cookie as its own field. Backends expect one (RFC 9113, 8.2.3).
    if headers.len() > headers.keys_len() && headers.get_all(COOKIE).iter().nth(1).is_some() {
        let cookies: Vec<&[u8]> =
            headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
        let joined = HeaderValue::try_from(cookies.join(b"; ".as_slice()));
        headers.insert(COOKIE, joined.expect("valid values stay valid when they are joined"));
    }
}

pub(super) fn clean_response(headers: &mut HeaderMap) {
    // The body was framed by its chunks, so the length may be wrong (RFC 9112, 6.3).
    if headers.contains_key(TRANSFER_ENCODING) {
        headers.remove(CONTENT_LENGTH);
    }
    remove_connection(headers);
    remove_where(headers, is_hop_by_hop);
}

/// Returns the protocol that the client wants to upgrade to. HTTP/2 is excluded, because tunneled requests would bypass
/// the routing table.
pub(super) fn requested_upgrade(headers: &HeaderMap) -> Option<HeaderValue> {
    let protocol = headers.get(UPGRADE)?;
    let is_http2 = protocol.to_str().ok()?.split(',').any(|it| {
        let it = it.trim();
        it.eq_ignore_ascii_case("h2c") || it.eq_ignore_ascii_case("h2")
    });
    let is_requested = connection_options(headers).any(|it| it.eq_ignore_ascii_case("upgrade"));
    (is_requested && !is_http2).then(|| protocol.clone())
}

/// Returns the value of the first cookie with this name.
pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a [u8]> {
    let mut cookies = headers.get(COOKIE)?.as_bytes().split(|it| *it == b';');
    cookies.find_map(|it| it.trim_ascii().strip_prefix(name.as_bytes())?.strip_prefix(b"="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_all_spellings_of_reserved_headers() {
        for (name, from_client, from_trusted_proxy) in [
            ("x-forwarded-for", true, false),
            ("x_forwarded_for", true, true),
            ("x-real_ip", true, true),
            ("ssl-client-verify", true, true),
            ("ssl_client_subject_dn", true, true),
            ("proxy", true, true),
            ("x-request-id", false, false),
        ] {
            assert_eq!(is_reserved(name, false), from_client, "{name}");
            assert_eq!(is_reserved(name, true), from_trusted_proxy, "{name}");
        }
    }
}
