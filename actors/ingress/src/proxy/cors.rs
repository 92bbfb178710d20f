//! Cross-origin resource sharing: answers preflight requests and adds CORS headers to responses (Fetch standard, "CORS
//! protocol").

use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
};
use http::{HeaderMap, HeaderValue, Method};

use crate::route_table::{Cors, CorsDialect};

/// Enough for a scheme, the longest host name and a port. Each allowed origin with a wildcard reads the whole text.
const ORIGIN_BYTES_MAX: usize = 300;

pub(super) fn is_preflight(cors: &Cors, method: &Method, request: &HeaderMap) -> bool {
    let has_headers =
        request.contains_key(ORIGIN) && request.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
    method == Method::OPTIONS
        && (has_headers
            || cors.dialect == CorsDialect::IngressNginx && request.contains_key(ORIGIN))
}

/// Returns the headers for the response to this request.
pub(super) fn response_headers(cors: &Cors, method: &Method, request: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let Some(origin) = allowed_origin(cors, request.get(ORIGIN)) else { return headers };
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    if cors.allow_credentials {
        headers.insert(ACCESS_CONTROL_ALLOW_CREDENTIALS, HeaderValue::from_static("true"));
    }
    let mut set_list = |name, list: &[String], requested: Option<Option<&HeaderValue>>| {
        let value = match requested {
            Some(requested) if list.iter().any(|it| it == "*") => requested.cloned(),
            _ => HeaderValue::try_from(list.join(", ")).ok().filter(|it| !it.is_empty()),
        };
        headers.extend(value.map(|it| (name, it)));
    };
    set_list(ACCESS_CONTROL_EXPOSE_HEADERS, &cors.expose_headers, None);
    if is_preflight(cors, method, request) {
        let requested = |name| Some(request.get(name));
        set_list(
            ACCESS_CONTROL_ALLOW_METHODS,
            &cors.allow_methods,
            requested(ACCESS_CONTROL_REQUEST_METHOD),
        );
        set_list(
            ACCESS_CONTROL_ALLOW_HEADERS,
            &cors.allow_headers,
            requested(ACCESS_CONTROL_REQUEST_HEADERS),
        );
        headers.extend(cors.max_age_seconds.map(|it| (ACCESS_CONTROL_MAX_AGE, it.into())));
    }
    headers
}

/// Replaces the backend's CORS headers, so that the route alone decides which origins may read the response.
pub(super) fn apply(cors_headers: HeaderMap, response: &mut HeaderMap) {
    response.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
    response.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
    response.extend(cors_headers);
    response.append(VARY, HeaderValue::from_static("Origin"));
}

fn allowed_origin(cors: &Cors, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
    let allows_all = cors.allow_origins.iter().any(|it| it == "*");
    if allows_all && cors.dialect == CorsDialect::IngressNginx {
        return Some(HeaderValue::from_static("*"));
    }
    let text = origin?.to_str().ok()?.to_ascii_lowercase();
    let matches = |it: &String| matches_origin(&it.to_ascii_lowercase(), &text, cors.dialect);
    let is_listed = || text.len() <= ORIGIN_BYTES_MAX && cors.allow_origins.iter().any(matches);
    origin.filter(|_| allows_all || is_listed()).cloned()
}

fn matches_origin(pattern: &str, origin: &str, dialect: CorsDialect) -> bool {
    let (pattern, origin) = (without_default_port(pattern), without_default_port(origin));
    let Some((before, after)) = pattern.split_once('*') else { return pattern == origin };
    let is_allowed = |it: u8| {
        it.is_ascii_alphanumeric()
            || it == b'-'
            || (it == b'.' && dialect == CorsDialect::GatewayApi)
    };
    let labels = origin.strip_prefix(before).and_then(|it| it.strip_suffix(after));
    labels.is_some_and(|it| !it.is_empty() && it.bytes().all(is_allowed))
}

fn without_default_port(origin: &str) -> &str {
    let port = if origin.starts_with("https://") { ":443" } else { ":80" };
    origin.strip_suffix(port).unwrap_or(origin)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_only_matching_origins() {
        use CorsDialect::{GatewayApi, IngressNginx};
        for (pattern, dialect, origin, expected) in [
            ("https://a.test", GatewayApi, "https://a.test", Some("https://a.test")),
            ("https://a.test:443", GatewayApi, "https://a.test", Some("https://a.test")),
            ("https://a.test", GatewayApi, "https://a.test.example", None),
            ("https://a.test", GatewayApi, "http://a.test", None),
            ("https://*.a.test", GatewayApi, "https://x.y.a.test", Some("https://x.y.a.test")),
            ("https://*.a.test", IngressNginx, "https://x.y.a.test", None),
            ("https://*.a.test", IngressNginx, "https://x.a.test", Some("https://x.a.test")),
            ("https://*.a.test", GatewayApi, "https://b.test/.a.test", None),
            ("*", GatewayApi, "https://b.test", Some("https://b.test")),
            ("*", IngressNginx, "https://b.test", Some("*")),
        ] {
            let cors = Cors { allow_origins: vec![pattern.to_owned()], dialect, ..Cors::default() };
            let allowed = allowed_origin(&cors, Some(&HeaderValue::from_static(origin)));
            assert_eq!(allowed, expected.map(HeaderValue::from_static), "{pattern} {origin}");
        }
    }
}
