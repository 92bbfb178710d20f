//! Parses the Ingress annotations that restrict access. An invalid one blocks the Ingress: it fails closed, instead of
//! being served without the restriction.

use std::collections::BTreeMap;

use http::{HeaderName, Method, Uri};

use super::reader::Reader;
use super::values::{self, ExpectedFormat, Parsed};
use super::{References, auth_request, snippets};
use crate::object_data::ReferencedData;
use crate::passwords::{PasswordHash, SUPPORTED_HASHES};
use crate::route_table::{
    Backend, BackendTls, BackendTrust, BasicAuth, ClientValidation, ClientValidationMode,
    Entrypoint, ExternalAuth, RateLimit, Route,
};
use crate::url_template::{self, HostSource};

const BURST_MULTIPLIER_DEFAULT: u32 = 5;
/// Each name is compared with each header of a request.
const AUTH_RESPONSE_HEADERS_MAX: usize = 64;

/// Returns whether the Ingress asks for client certificates.
pub(super) fn apply(
    reader: &mut Reader<'_>,
    route: &mut Route,
    references: &mut dyn References,
) -> bool {
    let policies = &mut route.policies;
    let legacy_allowlist = reader.read_or_block("whitelist-source-range", values::networks);
    policies.allowed_sources =
        reader.read_or_block("allowlist-source-range", values::networks).or(legacy_allowlist);
    policies.denied_sources =
        reader.read_or_block("denylist-source-range", values::networks).unwrap_or_default();
    policies.basic_auth = basic_auth(reader, references);
    let mut snippets = snippets::read(reader);
    (policies.snippet, policies.server_snippet) = (snippets.route, snippets.server);
    policies.external_auth = external_auth(reader, references);
    if let Some(auth) = &mut policies.external_auth {
        auth_request::apply(
            reader,
            auth,
            snippets.auth_headers,
            &mut snippets.variables,
            references,
        );
    }
    policies.rate_limit = rate_limit(reader);
    let satisfies_any = reader.read_or_block("satisfy", |it| match it {
        "any" | "all" => Ok(it == "any"),
        _ => Err(ExpectedFormat("any or all")),
    });
    policies.satisfies_any = satisfies_any == Some(true);
    client_certificates(reader, route, references)
}

/// Reads the Secret that the annotation names. A missing one blocks the Ingress.
pub(super) fn secret(
    reader: &mut Reader<'_>,
    annotation: &str,
    references: &mut dyn References,
) -> Option<ReferencedData> {
    let name =
        reader.read_or_block(annotation, |it| values::secret_name(it, references.namespace()))?;
    let data = references.secret(name);
    if data.is_none() {
        reader.block(annotation, &format!("refers to the Secret {name:?}, which does not exist"));
    }
    data
}

fn basic_auth(reader: &mut Reader<'_>, references: &mut dyn References) -> Option<BasicAuth> {
    let (has_type, has_secret) = (reader.has("auth-type"), reader.has("auth-secret"));
    let realm = reader.read_or_warn("auth-realm", values::printable).unwrap_or_default();
    reader.read_or_block("auth-type", |it| {
        (it == "basic").then_some(()).ok_or(ExpectedFormat("basic"))
    });
    let is_map = reader.read_or_block("auth-secret-type", |it| match it {
        "auth-file" | "auth-map" => Ok(it == "auth-map"),
        _ => Err(ExpectedFormat("auth-file or auth-map")),
    });
    match (has_type, has_secret) {
        (true, false) => reader.block("auth-type", "needs auth-secret"),
        (false, true) => reader.block("auth-secret", "needs auth-type: basic"),
        _ => {}
    }
    let data = secret(reader, "auth-secret", references)?;
    let entries: Vec<(&str, &str)> = match is_map {
        Some(true) => {
            data.entries().iter().map(|(user, hash)| (user.as_str(), hash.trim())).collect()
        }
        _ => htpasswd_entries(data.entries().get("auth").map_or("", String::as_str)).collect(),
    };
    let (supported, unsupported): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|(_, hash)| PasswordHash::parse(hash).is_some());
    // As in nginx, the first entry for a user counts.
    let users: BTreeMap<_, _> =
        supported.iter().rev().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
    if users.is_empty() {
        let problem = format!(
            "refers to a Secret with no valid user: its key `auth` must be an htpasswd file in UTF-8, with \
             {SUPPORTED_HASHES}"
        );
        reader.block("auth-secret", &problem);
    } else if !unsupported.is_empty() {
        let problem = format!(
            "refers to a Secret in which {} users cannot log in: use {SUPPORTED_HASHES}",
            unsupported.len()
        );
        reader.warn("auth-secret", &problem);
    }
    Some(BasicAuth { realm, users })
}

/// Lines are `user:hash` or `user:hash:comment`.
fn htpasswd_entries(file: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = file.split(['\r', '\n']).map(str::trim).filter(|it| !it.starts_with('#'));
    lines.filter_map(|it| {
        let mut fields = it.split(':');
        fields.next().zip(fields.next())
    })
}

fn external_auth(reader: &mut Reader<'_>, references: &mut dyn References) -> Option<ExternalAuth> {
    if !reader.has("auth-url") {
        return None; // Related annotations such as `auth-signin` stay unread, which blocks the Ingress.
    }
    let method = reader.read_or_block("auth-method", |it| {
        let method = it.to_ascii_uppercase().parse().ok().filter(|it| it != Method::CONNECT);
        method.ok_or(ExpectedFormat("an HTTP method"))
    });
    let response_headers = reader.read_or_block("auth-response-headers", |it| {
        let names = if it.is_empty() { Vec::new() } else { values::list(it, copyable_header)? };
        (names.len() <= AUTH_RESPONSE_HEADERS_MAX)
            .then_some(names)
            .ok_or(ExpectedFormat("at most 64 headers"))
    });
    let url = reader.read_or_block("auth-url", |it| match url_template::host_source(it) {
        HostSource::Mixed => Err(ExpectedFormat(
            "a URL whose host is a name, or exactly $host and followed by a path",
        )),
        _ => values::url(it),
    })?;
    Some(ExternalAuth {
        service: url_template::sample(&url).and_then(|it| auth_service(&it, references)),
        url,
        method: method.unwrap_or(Method::GET),
        signin_url: None,
        signin_text: None,
        request_headers: Vec::new(),
        always_sets_cookie: false,
        response_headers: response_headers.unwrap_or_default(),
    })
}

/// Headers that determine message framing must not be copied from another message.
fn copyable_header(text: &str) -> Parsed<HeaderName> {
    let name = values::header_name(text)?;
    match name.as_str() {
        "connection" | "content-length" | "host" | "transfer-encoding" | "upgrade" => {
            Err(ExpectedFormat(
                "headers other than Connection, Content-Length, Host, Transfer-Encoding and Upgrade",
            ))
        }
        _ => Ok(name),
    }
}

/// Resolves `NAME.NAMESPACE.svc`, which the host's own DNS does not know.
fn auth_service(url: &Uri, references: &mut dyn References) -> Option<Backend> {
    let host = url.host()?.trim_end_matches('.').to_ascii_lowercase();
    let relative = host.strip_suffix(&format!(".{}", references.cluster_domain())).unwrap_or(&host);
    let (name, namespace) = relative.strip_suffix(".svc")?.split_once('.')?;
    let is_https = url.scheme_str() == Some("https");
    let mut backend = references.service(
        namespace,
        name,
        url.port_u16().unwrap_or(if is_https { 443 } else { 80 }),
    );
    // As in ingress-nginx, the certificate is not verified, because it is rarely from a public CA.
    backend.tls = is_https.then(|| BackendTls::new(host.clone(), BackendTrust::Unverified));
    Some(backend)
}

fn rate_limit(reader: &mut Reader<'_>) -> Option<RateLimit> {
    let legacy_allowlist = reader.read_or_block("limit-whitelist", values::networks);
    let exempt_sources = reader
        .read_or_block("limit-allowlist", values::networks)
        .or(legacy_allowlist)
        .unwrap_or_default();
    let mut read = |name| reader.read_or_block(name, values::number).filter(|it| *it > 0);
    let limit = RateLimit {
        per_second: read("limit-rps"),
        per_minute: read("limit-rpm"),
        burst_multiplier: read("limit-burst-multiplier").unwrap_or(BURST_MULTIPLIER_DEFAULT),
        concurrent_requests: read("limit-connections"),
        exempt_sources,
    };
    limit.per_second.or(limit.per_minute).or(limit.concurrent_requests).map(|_| limit)
}

fn client_certificates(
    reader: &mut Reader<'_>,
    route: &mut Route,
    references: &mut dyn References,
) -> bool {
    let (has_secret, has_subject) =
        (reader.has("auth-tls-secret"), reader.has("auth-tls-match-cn"));
    let mode = reader.read_or_block("auth-tls-verify-client", |it| match it {
        "on" => Ok(Some(ClientValidationMode::Required)),
        "optional" => Ok(Some(ClientValidationMode::Optional)),
        "optional_no_ca" => Ok(Some(ClientValidationMode::AllowInvalid)),
        "off" => Ok(None),
        _ => Err(ExpectedFormat("on, off, optional or optional_no_ca")),
    });
    let depth = reader.read_or_block("auth-tls-verify-depth", values::number).unwrap_or(1);
    let passes = reader.read_or_warn("auth-tls-pass-certificate-to-upstream", values::boolean);
    route.policies.passes_client_certificate = passes == Some(true);
    route.policies.client_subject = reader.read_or_block("auth-tls-match-cn", values::pattern);
    let Some(mode) =
        mode.unwrap_or((has_secret || has_subject).then_some(ClientValidationMode::Required))
    else {
        reader.read_or_warn("auth-tls-secret", Ok);
        if has_subject {
            reader.block(
                "auth-tls-match-cn",
                "cannot be checked while auth-tls-verify-client is off",
            );
        }
        return false;
    };
    if !has_secret {
        reader.block("auth-tls-secret", "is missing, so client certificates cannot be verified");
    }
    let Some(data) = secret(reader, "auth-tls-secret", references) else { return true };
    if data.has_key("ca.crl") {
        reader.block(
            "auth-tls-secret",
            "refers to a Secret with a ca.crl, and revocation lists are not supported",
        );
    }
    match data.ca_bundle() {
        Some(bundle) => {
            let intermediates_max = Some(u8::try_from(depth).unwrap_or(u8::MAX));
            route.client_validation =
                Some(ClientValidation { ca_bundle: bundle.to_owned(), mode, intermediates_max });
        }
        None => {
            reader.block("auth-tls-secret", "refers to a Secret without CA certificates in ca.crt")
        }
    }
    true
}

/// Reads the annotations with which Traefik and other controllers keep an Ingress off plain HTTP.
pub(super) fn entrypoints(reader: &mut Reader<'_>) -> Vec<Entrypoint> {
    let listed = reader.read_or_block("traefik.ingress.kubernetes.io/router.entrypoints", |it| {
        values::list(it, |it| match it {
            "web" => Ok(Entrypoint::Http),
            "websecure" => Ok(Entrypoint::Https),
            _ => Err(ExpectedFormat("web, websecure or both")),
        })
    });
    let needs_tls = reader
        .read_or_block("traefik.ingress.kubernetes.io/router.tls", values::boolean)
        == Some(true);
    let allows_http =
        reader.read_or_block("kubernetes.io/ingress.allow-http", values::boolean) != Some(false);
    let is_served = |it: &Entrypoint| {
        listed.as_ref().is_none_or(|listed| listed.contains(it))
            && (*it == Entrypoint::Https || (allows_http && !needs_tls))
    };
    Entrypoint::ALL.into_iter().filter(is_served).collect()
}
