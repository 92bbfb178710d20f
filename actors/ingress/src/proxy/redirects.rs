//! The redirects with which the proxy answers in place of a backend.

use http::uri::Authority;
use http::{StatusCode, Uri};

use super::request::ProxyRequest;
use super::response::{ProxyResponse, redirect_response};
use crate::config::ProxySettings;
use crate::proxy_error::{FailureCause, ProxyError};
use crate::route_table::{
    ACME_PATH, EXPANSION_BYTES_MAX, Entrypoint, Redirect, Route, canonical_path,
};
use crate::url_template::VARIABLES_MAX;

pub(super) fn to_https(
    route: &Route,
    request: &ProxyRequest,
    settings: &ProxySettings,
) -> Option<ProxyResponse> {
    let https_port = route.policies.https_redirect_port?;
    if request.origin.entrypoint == Entrypoint::Https || request.uri.path().starts_with(ACME_PATH) {
        return None;
    }
    // If the request does not name the listener's port, it came through a port mapping from ports 80 and 443.
    let is_direct = request.authority.port_u16() == Some(request.client.local_port);
    let port =
        if is_direct && https_port != 443 { format!(":{https_port}") } else { String::new() };
    let location = format!("https://{}{port}{}", request.authority.host(), request.target());
    let location =
        settings.published_ports.translate(&request.authority, &location).unwrap_or(location);
    Some(redirect_response(StatusCode::PERMANENT_REDIRECT, &location))
}

pub(super) fn of_route(
    route: &Route,
    request: &ProxyRequest,
    settings: &ProxySettings,
) -> Result<Option<ProxyResponse>, ProxyError> {
    let scheme = request.origin.entrypoint.scheme();
    let (code, location) = if let Some(redirect) = &route.redirect {
        // Behind another proxy, the listener's port is not the one that the client used.
        let is_direct =
            !request.origin.is_from_trusted_proxy && !request.client.is_https_at_balancer;
        let listener_port = request.client.gateway_port.filter(|_| is_direct);
        let url = (scheme, &request.authority, &request.uri);
        (redirect.code, location(route, redirect, url, listener_port)?)
    } else if let Some(root) =
        route.policies.app_root.as_ref().filter(|_| request.uri.path() == "/")
    {
        (StatusCode::FOUND, format!("{scheme}://{}{root}", request.authority))
    } else if let Some(redirect) = &route.policies.url_redirect {
        (redirect.code, expand_url(route, &redirect.url, request)?)
    } else {
        return Ok(None);
    };
    let location =
        settings.published_ports.translate(&request.authority, &location).unwrap_or(location);
    Ok(Some(redirect_response(code, &location)))
}

/// Replaces variables and capture groups. The values of neither are expanded again.
fn expand_url(route: &Route, template: &str, request: &ProxyRequest) -> Result<String, ProxyError> {
    let is_group = |it: &[u8]| matches!(it, [b'$', b'1'..=b'9']);
    if template.matches('$').count() > VARIABLES_MAX {
        return Err(ProxyError::failed(FailureCause::InvalidTemplate, "it has too many variables"));
    }
    let path = canonical_path(request.uri.path()).unwrap_or_default();
    let pattern = route.path.pattern().filter(|_| template.as_bytes().windows(2).any(is_group));
    let groups = pattern.and_then(|it| it.captures(&path));
    let (mut url, mut rest) = (String::new(), template);
    while let Some(start) = rest.as_bytes().windows(2).position(is_group) {
        url += &request.expand(&rest[..start])?;
        let index = usize::from(rest.as_bytes()[start + 1] - b'0');
        url += groups.as_ref().and_then(|it| it.get(index)).unwrap_or_default();
        if url.len() > EXPANSION_BYTES_MAX {
            return Err(ProxyError::URI_TOO_LONG);
        }
        rest = &rest[start + 2..];
    }
    url += &request.expand(rest)?;
    if url.len() > EXPANSION_BYTES_MAX { Err(ProxyError::URI_TOO_LONG) } else { Ok(url) }
}

/// Builds the `Location` of a redirect. Parts that the redirect does not set come from the request. The port
/// in `Host` wins over `listener_port`, because they differ behind a port mapping.
fn location(
    route: &Route,
    redirect: &Redirect,
    (scheme, authority, uri): (&str, &Authority, &Uri),
    listener_port: Option<u16>,
) -> Result<String, ProxyError> {
    let scheme = redirect.scheme.as_deref().unwrap_or(scheme);
    let host = redirect.host.as_deref().unwrap_or(authority.host());
    let default_port = if scheme == "https" { 443 } else { 80 };
    let port = match (redirect.port, &redirect.scheme) {
        (Some(port), _) => port,
        (None, Some(_)) => default_port,
        (None, None) => authority.port_u16().or(listener_port).unwrap_or(default_port),
    };
    let port = if port == default_port { String::new() } else { format!(":{port}") };
    let path = match &redirect.path {
        Some(change) => route.rewrite_path(uri.path(), change).ok_or(ProxyError::URI_TOO_LONG)?,
        None => uri.path().to_owned(),
    };
    let query = uri.query().map(|it| format!("?{it}")).unwrap_or_default();
    Ok(format!("{scheme}://{host}{port}{path}{query}"))
}

#[cfg(test)]
mod tests {
    use kactor_protocol::Timestamp;

    use super::*;
    use crate::route_table::{HostMatch, PathMatch, PathRewrite};

    #[test]
    fn redirect_keeps_unchanged_url_parts() {
        let authority: Authority = "a.example.com:8080".parse().unwrap();
        let uri: Uri = "/old/x?q=1".parse().unwrap();
        let route = Route::new("test", Timestamp::EPOCH, HostMatch::Any, PathMatch::prefix("/old"));
        let scheme = |it: &str| Redirect { scheme: Some(it.to_owned()), ..Redirect::default() };
        let path = PathRewrite::Prefix("/new".to_owned());
        let other_host =
            Redirect { host: Some("b.org".to_owned()), port: Some(81), ..Redirect::default() };
        for (redirect, expected) in [
            (scheme("https"), "https://a.example.com/old/x?q=1"),
            (
                Redirect { path: Some(path), ..Redirect::default() },
                "http://a.example.com:8080/new/x?q=1",
            ),
            (other_host, "http://b.org:81/old/x?q=1"),
        ] {
            assert_eq!(
                location(&route, &redirect, ("http", &authority, &uri), None).unwrap(),
                expected
            );
        }
    }

    #[test]
    fn redirect_uses_the_listener_port_if_nothing_else_names_one() {
        let route = Route::new("test", Timestamp::EPOCH, HostMatch::Any, PathMatch::prefix("/"));
        for (host, scheme, listener_port, expected) in [
            ("a.test", None, Some(8080), "http://a.test:8080/"),
            ("a.test", None, None, "http://a.test/"),
            ("a.test:81", None, Some(8080), "http://a.test:81/"),
            ("a.test", Some("https"), Some(8080), "https://a.test/"),
        ] {
            let redirect = Redirect { scheme: scheme.map(str::to_owned), ..Redirect::default() };
            let url = ("http", &Authority::from_static(host), &Uri::from_static("/"));
            assert_eq!(location(&route, &redirect, url, listener_port).unwrap(), expected);
        }
    }
}
