//! Parses the annotations that shape the request to the `auth-url` server, and the redirect to its sign-in page.

use http::HeaderName;

use super::References;
use super::reader::Reader;
use super::snippets::{self, DeclaredVariables};
use super::values::{self, ExpectedFormat};
use crate::route_table::ExternalAuth;
use crate::route_table::snippets::HeaderTemplate;
use crate::url_template;

const CONFIG_MAP_HEADERS_MAX: usize = 64;

/// These only tune the connections to the auth server, which the proxy always reuses.
const KEEPALIVE: [&str; 4] = [
    "auth-keepalive",
    "auth-keepalive-requests",
    "auth-keepalive-share-vars",
    "auth-keepalive-timeout",
];

/// `snippet_headers` are those of `auth-snippet`.
pub(super) fn apply(
    reader: &mut Reader<'_>,
    auth: &mut ExternalAuth,
    snippet_headers: Vec<HeaderTemplate>,
    variables: &mut DeclaredVariables,
    references: &mut dyn References,
) {
    for name in KEEPALIVE {
        reader.read_or_warn(name, Ok);
    }
    auth.always_sets_cookie =
        reader.read_or_warn("auth-always-set-cookie", values::boolean) == Some(true);
    let redirect = reader.read_or_block("auth-request-redirect", values::printable);
    if let Some(value) = redirect.filter(|it| !it.is_empty()) {
        let name = HeaderName::from_static("x-auth-request-redirect");
        match variables.parse(&value) {
            Ok(value) => auth.request_headers.push(HeaderTemplate { name, value }),
            Err(problem) => reader.block("auth-request-redirect", problem),
        }
    }
    if let Err(problem) = add_config_map_headers(reader, auth, variables, references) {
        reader.block("auth-proxy-set-headers", &problem);
    }
    auth.request_headers.extend(snippet_headers);
    read_signin(reader, auth, variables);
}

fn add_config_map_headers(
    reader: &mut Reader<'_>,
    auth: &mut ExternalAuth,
    variables: &mut DeclaredVariables,
    references: &mut dyn References,
) -> Result<(), String> {
    let name = reader.read_or_block("auth-proxy-set-headers", |it| {
        values::secret_name(it, references.namespace())
            .map_err(|_| ExpectedFormat("the name of a ConfigMap in the namespace of the Ingress"))
    });
    let Some(name) = name else { return Ok(()) };
    let data = references
        .config_map(name)
        .ok_or_else(|| format!("refers to the ConfigMap {name:?}, which does not exist"))?;
    if data.entries().len() > CONFIG_MAP_HEADERS_MAX {
        return Err(format!(
            "refers to a ConfigMap with more than {CONFIG_MAP_HEADERS_MAX} headers"
        ));
    }
    for (header, value) in data.entries() {
        let header = snippets::request_header(variables, header, value)
            .map_err(|it| format!("refers to a ConfigMap with an entry that {it}"))?;
        auth.request_headers.extend(header);
    }
    Ok(())
}

fn read_signin(
    reader: &mut Reader<'_>,
    auth: &mut ExternalAuth,
    variables: &mut DeclaredVariables,
) {
    let parameter = reader.read_or_block("auth-signin-redirect-param", values::token);
    let url = reader.read_or_block("auth-signin", |it| {
        let has_start = ["/", "http://", "https://", "$"].iter().any(|start| it.starts_with(start));
        let is_valid = it.is_empty() || (has_start && it.bytes().all(|it| it.is_ascii_graphic()));
        is_valid.then_some(it).ok_or(ExpectedFormat("an http or https URL, or a path"))
    });
    let Some(url) = url.filter(|it| !it.is_empty()) else { return };
    let url = with_return_url(url, parameter.as_deref().unwrap_or("rd"));
    // Workers of older versions know only the first form.
    if values::url(&url).is_ok() {
        auth.signin_url = Some(url);
        return;
    }
    if url.matches('$').count() > url_template::VARIABLES_MAX {
        reader.block("auth-signin", "has too many variables");
        return;
    }
    match variables.parse(&url) {
        Ok(text) => auth.signin_text = Some(text),
        Err(problem) => reader.block("auth-signin", problem),
    }
}

/// Adds the parameter that tells the sign-in page where the client came from, unless the URL has a value for it.
fn with_return_url(url: &str, parameter: &str) -> String {
    let parameter = url_template::escape(parameter.as_bytes());
    let query = url.split_once('?').map(|it| it.1);
    let mut pairs = query.unwrap_or_default().split('&').filter_map(|it| it.split_once('='));
    if pairs.any(|(name, value)| name == parameter && !value.is_empty()) {
        return url.to_owned();
    }
    let separator = if query.is_some() { '&' } else { '?' };
    format!("{url}{separator}{parameter}=$scheme://$http_host$escaped_request_uri")
}
