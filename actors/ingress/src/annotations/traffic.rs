//! The annotations that shape traffic: timeouts, the backend's protocol, session affinity and CORS.
//!
//! An invalid value is a warning with `read_or_warn`; with `read_or_block`, it prevents the Ingress from being served.

use std::time::Duration;

use super::reader::Reader;
use super::values::{self, ExpectedFormat, Parsed};
use super::{References, access};
use crate::route_table::{
    BackendProtocol, BackendTls, BackendTrust, CookieAffinity, Cors, CorsDialect, Timeouts,
};

/// The defaults of ingress-nginx.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
const CORS_METHODS: &str = "GET, PUT, POST, DELETE, PATCH, OPTIONS";
const CORS_HEADERS: &str = "DNT,Keep-Alive,User-Agent,X-Requested-With,If-Modified-Since,Cache-Control,Content-Type,Range,Authorization";
const CORS_MAX_AGE_SECONDS: u32 = 1_728_000;
/// Each request searches or copies the lists.
const CORS_LIST_BYTES_MAX: usize = 16 * 1024;

/// The proxy has one idle timeout for both directions, so `proxy-read-timeout` overrides `proxy-send-timeout`.
pub(super) fn timeouts(reader: &mut Reader<'_>) -> Timeouts {
    let send = reader.read_or_warn("proxy-send-timeout", values::seconds);
    Timeouts {
        idle: reader
            .read_or_warn("proxy-read-timeout", values::seconds)
            .or(send.map(|it| it.max(TIMEOUT_DEFAULT))),
        connect: reader.read_or_warn("proxy-connect-timeout", values::seconds),
        ..Timeouts::default()
    }
}

pub(super) fn backend_protocol(
    reader: &mut Reader<'_>,
    references: &mut dyn References,
) -> (Option<BackendProtocol>, Option<BackendTls>) {
    let protocol =
        reader.read_or_block("backend-protocol", |it| match it.to_ascii_uppercase().as_str() {
            "HTTP" => Ok((BackendProtocol::Http1, false)),
            "HTTPS" => Ok((BackendProtocol::Http1, true)),
            "GRPC" => Ok((BackendProtocol::Http2, false)),
            "GRPCS" => Ok((BackendProtocol::Http2, true)),
            _ => Err(ExpectedFormat("HTTP, HTTPS, GRPC or GRPCS")),
        });
    let parse_on_off = |it: &str| match it {
        "on" | "off" => Ok(it == "on"),
        _ => Err(ExpectedFormat("on or off")),
    };
    let verifies = reader.read_or_block("proxy-ssl-verify", parse_on_off) == Some(true);
    reader.read_or_warn("proxy-ssl-server-name", parse_on_off); // Only validated; it does not disable SNI.
    let mut tls = BackendTls::new(
        reader.read_or_block("proxy-ssl-name", values::host).unwrap_or_default(),
        BackendTrust::Unverified,
    );
    let data = access::secret(reader, "proxy-ssl-secret", references).unwrap_or_default();
    tls.client_certificate = data.key_pair().cloned();
    let has_tls = protocol.is_some_and(|it| it.1);
    match data.ca_bundle() {
        _ if !verifies => {}
        _ if !has_tls => reader.block("proxy-ssl-verify", "needs backend-protocol HTTPS or GRPCS"),
        Some(bundle) => tls.trust = BackendTrust::Bundle(bundle.to_owned()),
        None => reader
            .block("proxy-ssl-verify", "needs proxy-ssl-secret with CA certificates in ca.crt"),
    }
    (protocol.map(|it| it.0), has_tls.then_some(tls))
}

pub(super) fn affinity(reader: &mut Reader<'_>) -> Option<CookieAffinity> {
    let name = reader
        .read_or_warn("session-cookie-name", values::token)
        .unwrap_or_else(|| "INGRESSCOOKIE".to_owned());
    let path = reader.read_or_warn("session-cookie-path", |it| {
        values::path(it).and_then(|it| {
            if it.contains(';') {
                Err(ExpectedFormat("a path without a semicolon"))
            } else {
                Ok(it)
            }
        })
    });
    let domain =
        reader.read_or_warn("session-cookie-domain", |it| values::host(it.trim_start_matches('.')));
    let expires = reader.read_or_warn("session-cookie-expires", values::number);
    let max_age = reader.read_or_warn("session-cookie-max-age", values::number).or(expires);
    let same_site = reader.read_or_warn("session-cookie-samesite", |text| {
        ["None", "Lax", "Strict"]
            .into_iter()
            .find(|it| it.eq_ignore_ascii_case(text))
            .ok_or(ExpectedFormat("None, Lax or Strict"))
    });
    let is_always_secure =
        reader.read_or_warn("session-cookie-secure", values::boolean) == Some(true);
    reader.read_or_warn("affinity", |it| {
        (it == "cookie").then_some(()).ok_or(ExpectedFormat("cookie"))
    })?;
    let attributes = [
        path.map(|it| format!("; Path={it}")),
        domain.map(|it| format!("; Domain={it}")),
        max_age.map(|it| format!("; Max-Age={it}")),
        same_site.map(|it| format!("; SameSite={it}")),
        Some("; HttpOnly".to_owned()),
    ];
    Some(CookieAffinity {
        name,
        attributes: attributes.into_iter().flatten().collect(),
        is_always_secure,
    })
}

/// An invalid value allows nothing; it does not fall back to the default.
pub(super) fn cors(reader: &mut Reader<'_>) -> Option<Cors> {
    let valid_origins = valid_origins(reader);
    let mut read_list =
        |name, default: &str, parse: fn(&str) -> Parsed<String>| match reader.has(name) {
            true => reader
                .read_or_warn(name, |it| values::list(cors_list(it)?, parse))
                .unwrap_or_default(),
            false => values::list(default, parse).unwrap_or_default(),
        };
    let cors = Cors {
        allow_origins: valid_origins.unwrap_or_else(|| vec!["*".to_owned()]),
        allow_methods: read_list("cors-allow-methods", CORS_METHODS, values::token),
        allow_headers: read_list("cors-allow-headers", CORS_HEADERS, values::token),
        expose_headers: read_list("cors-expose-headers", "", values::token),
        allow_credentials: !reader.has("cors-allow-credentials")
            || reader.read_or_warn("cors-allow-credentials", values::boolean) == Some(true),
        max_age_seconds: Some(
            reader.read_or_warn("cors-max-age", values::number).unwrap_or(CORS_MAX_AGE_SECONDS),
        ),
        dialect: CorsDialect::IngressNginx,
    };
    reader.read_or_warn("enable-cors", values::boolean)?.then_some(cors)
}

fn cors_list(text: &str) -> Parsed<&str> {
    (text.len() <= CORS_LIST_BYTES_MAX).then_some(text).ok_or(ExpectedFormat("at most 16 KiB"))
}

/// As in ingress-nginx, an invalid origin does not disable the others.
fn valid_origins(reader: &mut Reader<'_>) -> Option<Vec<String>> {
    reader.peek("cors-allow-origin")?;
    let Some(text) = reader.read_or_warn("cors-allow-origin", cors_list) else {
        return Some(Vec::new());
    };
    let items = text.split(',').map(str::trim).filter(|it| !it.is_empty());
    let valid = items.filter_map(|it| origin(it).ok()).collect();
    if let Err(expected) = values::list(text, origin) {
        reader.warn("cors-allow-origin", &format!("has an invalid entry: {expected}"));
    }
    Some(valid)
}

fn origin(text: &str) -> Parsed<String> {
    let is_origin = text.split_once("://").is_some_and(|(scheme, authority)| {
        let (host, port) = authority.split_once(':').unwrap_or((authority, "0"));
        values::token(scheme).is_ok_and(|it| !it.contains('*'))
            && values::host(host.strip_prefix("*.").unwrap_or(host)).is_ok()
            && port.parse::<u16>().is_ok()
    });
    let expected =
        ExpectedFormat("* or origins such as https://app.example.com, separated by commas");
    (is_origin || matches!(text, "*" | "null")).then(|| text.to_owned()).ok_or(expected)
}
