//! Decides whether a request may use its route: by client certificate, source address and authentication.
//!
//! With `satisfies_any` (nginx's `satisfy any`), an allowed source address or one successful authentication is enough.

use std::sync::Arc;

use http::HeaderValue;
use http::header::AUTHORIZATION;

use super::active_config::{ActiveRoute, GlobalConfig};
use super::basic_auth::{PasswordVerifier, challenge};
use super::external_auth::AuthCheck;
use super::headers::{is_same_cgi_name, remove_where};
use super::request::ProxyRequest;
use super::response::{ProxyResponse, status_response};
use super::snippet_scope::LIGHT_MATCH_STEPS_MAX;
use crate::proxy_error::ProxyError;
use crate::route_table::{ClientValidationMode, Entrypoint, Policies, is_in_networks};
use crate::upstreams::Upstreams;

pub(super) fn check_certificate(
    active: &ActiveRoute,
    request: &mut ProxyRequest,
) -> Result<(), ProxyError> {
    let Some((validator, validation)) =
        active.validator.as_ref().zip(active.route.client_validation.as_ref())
    else {
        return Ok(());
    };
    let policies = &active.route.policies;
    let identity =
        request.client.identity.as_ref().filter(|it| Arc::ptr_eq(&it.validator, validator));
    let Some(identity) = identity else {
        let is_optional =
            validation.mode != ClientValidationMode::Required && policies.client_subject.is_none();
        return match request.client.entrypoint {
            // The handshake was for another host. This status makes a browser open a new connection.
            Entrypoint::Https => Err(ProxyError::MISDIRECTED_REQUEST),
            Entrypoint::Http if is_optional => Ok(()),
            Entrypoint::Http => Err(ProxyError::FORBIDDEN),
        };
    };
    // The owner of the Ingress chooses both the expression and, through its CA, the length of the subject.
    if let Some(pattern) = &policies.client_subject
        && !identity
            .valid_subject()
            .is_some_and(|it| pattern.steps(it) <= LIGHT_MATCH_STEPS_MAX && pattern.matches(it))
    {
        return Err(ProxyError::FORBIDDEN);
    }
    identity.describe(&mut request.headers, policies.passes_client_certificate);
    Ok(())
}

pub(super) fn has_authentication(policies: &Policies) -> bool {
    policies.basic_auth.is_some() || policies.external_auth.is_some()
}

/// Rejects a client whose source address is denied regardless of authentication.
pub(super) fn check_source(policies: &Policies, request: &ProxyRequest) -> Result<(), ProxyError> {
    let address = request.origin.address;
    let is_allowed = policies.allowed_sources.as_ref().is_none_or(|it| is_in_networks(address, it))
        || (policies.satisfies_any && has_authentication(policies));
    match is_allowed && !is_in_networks(address, &policies.denied_sources) {
        true => Ok(()),
        false => Err(ProxyError::FORBIDDEN),
    }
}

pub(super) struct RouteAuthenticator<'a> {
    pub config: &'a GlobalConfig,
    pub upstreams: &'a Arc<Upstreams>,
    pub passwords: &'a PasswordVerifier,
}

impl RouteAuthenticator<'_> {
    /// Returns the response for a request that is refused. An auth server's cookies are added to `cookies`.
    pub async fn denial_response(
        &self,
        active: &ActiveRoute,
        request: &mut ProxyRequest,
        cookies: &mut Vec<HeaderValue>,
    ) -> Option<ProxyResponse> {
        let policies = &active.route.policies;
        // The backend trusts these headers, so the client's values are always removed, whichever check admits the
        // request. Only `Authorization` is kept until the checks have read it.
        for name in policies.external_auth.iter().flat_map(|it| &it.response_headers) {
            if name != AUTHORIZATION {
                remove_where(&mut request.headers, |it| {
                    is_same_cgi_name(it.as_bytes(), name.as_ref())
                });
            }
        }
        let is_listed = policies
            .allowed_sources
            .as_ref()
            .is_some_and(|it| is_in_networks(request.origin.address, it));
        let mut is_admitted = policies.satisfies_any && is_listed;
        let mut refusal = None;
        if let Some(auth) = policies.basic_auth.as_ref().filter(|_| !is_admitted) {
            match self.passwords.is_authenticated(auth, &active.route.source, request).await {
                Ok(true) => is_admitted = policies.satisfies_any,
                Ok(false) => refusal = Some(challenge(auth)),
                Err(status) => refusal = Some(status_response(status)),
            }
        }
        let is_decided = is_admitted || (refusal.is_some() && !policies.satisfies_any);
        let external = policies.external_auth.as_ref().zip(active.auth_server.as_ref());
        if let Some((auth, server)) = external.filter(|_| !is_decided) {
            let (config, upstreams, source) = (self.config, self.upstreams, &active.route.source);
            let check = AuthCheck { config, upstreams, source, auth, server };
            // If both checks reject the request, the Basic authentication challenge is the more useful response.
            refusal = check.denial_response(request, cookies).await.map(|it| refusal.unwrap_or(it));
        }
        let is_replaced = policies
            .external_auth
            .as_ref()
            .is_some_and(|it| it.response_headers.contains(&AUTHORIZATION));
        let is_from_auth_server = is_replaced && !is_decided;
        if (policies.basic_auth.is_some() || is_replaced) && !is_from_auth_server {
            request.headers.remove(AUTHORIZATION);
        }
        refusal
    }
}
