//! The HTTP layer's part of the audit log: records that a request was received, and its outcome if kactor-api has not
//! recorded that itself.
//!
//! Every outcome is recorded, including a panic or a client that disconnects: [`RequestAudit`] emits the final event
//! when its last reference is dropped. A stream holds a reference until it ends.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use http::{HeaderMap, Method, Request};
use kactor_api::audit::{AuditResponse, AuditStage, HttpOrigin};
use kactor_api::{Api, Attributes, AuditRecord, Caller, Resource, Status, User};

use crate::classify::is_watch;
use crate::in_flight::RequestKind;
use crate::listener::ConnectionInfo;
use crate::query::Query;
use crate::reply::Reply;
use crate::route::ApiRoute;

/// Returns the request's origin, if auditing is enabled.
pub(crate) fn origin(
    api: &Api,
    http: &Request<()>,
    connection: &ConnectionInfo,
) -> Option<Arc<HttpOrigin>> {
    if !api.config().audit.is_enabled() {
        return None;
    }
    let uri = http.uri().path_and_query().map_or("/", |it| it.as_str());
    let sources = source_ips(http.headers(), connection.address.ip().to_canonical());
    Some(Arc::new(HttpOrigin::new(api.env().wall(), uri, sources)))
}

/// Returns the addresses from proxy headers, followed by the connection's peer address, which cannot be forged.
fn source_ips(headers: &HeaderMap, peer_ip: IpAddr) -> Vec<IpAddr> {
    let text =
        |name: &'static str| headers.get(name).and_then(|it| it.to_str().ok()).unwrap_or_default();
    let forwarded = text("x-forwarded-for").split(',').filter_map(|it| it.trim().parse().ok());
    let mut source_ips: Vec<IpAddr> = forwarded.collect();
    if let Ok(real) = text("x-real-ip").parse::<IpAddr>()
        && !source_ips.contains(&real)
    {
        source_ips.push(real);
    }
    if source_ips.last() != Some(&peer_ip) {
        source_ips.push(peer_ip);
    }
    source_ips
}

/// The audit state of one request.
pub(crate) struct RequestAudit {
    api: Api,
    /// The authenticated caller.
    caller: Caller,
    origin: Arc<HttpOrigin>,
    /// The user that the caller impersonates, if any.
    impersonated: OnceLock<User>,
    verb: String,
    resource: Option<Resource>,
    /// `None` for routes that need no authorization.
    path: Option<String>,
    outcome: OnceLock<Result<u16, Status>>,
}

impl RequestAudit {
    /// Records the RequestReceived stage.
    pub fn start(
        api: &Api,
        caller: &Caller,
        (method, path): (&Method, &str),
        (route, query): (&ApiRoute, &Query),
    ) -> Option<Arc<Self>> {
        let origin = caller.origin.clone()?;
        let (resource, verb) = match route {
            ApiRoute::Resource { resource, prefixed_watch, .. } => {
                let is_watch_request = is_watch(method, resource, *prefixed_watch, query);
                (Some(resource.clone()), verb(method, resource, is_watch_request).to_owned())
            }
            _ => (None, method.as_str().to_ascii_lowercase()),
        };
        let audit = Self {
            api: api.clone(),
            caller: caller.clone(),
            origin,
            impersonated: OnceLock::new(),
            verb,
            resource,
            path: (!route.is_public()).then(|| path.to_owned()),
            outcome: OnceLock::new(),
        };
        audit.record(AuditStage::RequestReceived, AuditResponse::Unknown);
        Some(Arc::new(audit))
    }

    pub fn set_impersonated(&self, user: &User) {
        let _ = self.impersonated.set(user.clone());
    }

    /// Stores the outcome. For a stream, the final event is recorded when its body is dropped.
    pub fn finish(
        self: Arc<Self>,
        outcome: Result<Reply, Status>,
        kind: RequestKind,
    ) -> Result<Reply, Status> {
        let code = outcome.as_ref().map(|it| it.status().as_u16()).map_err(Status::clone);
        let _ = self.outcome.set(code);
        let reply = outcome?;
        if kind != RequestKind::LongRunning || self.origin.is_recorded() {
            return Ok(reply);
        }
        self.record(AuditStage::ResponseStarted, AuditResponse::Code(reply.status().as_u16()));
        Ok(reply.map(|it| it.hold_until_end(self)))
    }

    fn record(&self, stage: AuditStage, response: AuditResponse<'_>) {
        let impersonated = self.impersonated.get().map(|user| Caller {
            user: user.clone(),
            impersonator: Some(self.caller.user.clone()),
            ..self.caller.clone()
        });
        let caller = impersonated.as_ref().unwrap_or(&self.caller);
        let is_authorized_stage =
            stage != AuditStage::RequestReceived && !caller.user.name.is_empty();
        let attributes = self.attributes(&caller.user).filter(|_| is_authorized_stage);
        let decision = attributes
            .and_then(|it| self.origin.decision().cloned().or_else(|| self.api.try_authorize(&it)));
        self.api.config().audit.record(&AuditRecord {
            stage,
            stage_time: self.api.env().wall(),
            decision: decision.as_ref(),
            response,
            ..AuditRecord::received(
                self.origin.started_at,
                caller,
                &self.verb,
                self.resource.as_ref(),
            )
        });
    }

    /// The attributes that the authorizers were given.
    fn attributes(&self, user: &User) -> Option<Attributes> {
        let path = self.path.as_ref()?;
        Some(match &self.resource {
            Some(resource) => Attributes::new(user, &self.verb, resource).with_namespace_scope(),
            None if self.verb == "head" => Attributes::path(user, "get", path),
            None => Attributes::path(user, &self.verb, path),
        })
    }
}

impl Drop for RequestAudit {
    fn drop(&mut self) {
        if self.origin.is_recorded() {
            return;
        }
        match self.outcome.get() {
            Some(Ok(code)) => self.record(AuditStage::ResponseComplete, AuditResponse::Code(*code)),
            Some(Err(status)) => {
                self.record(AuditStage::ResponseComplete, AuditResponse::Error(status))
            }
            None if std::thread::panicking() => {
                let status = Status::internal("the request caused a server panic");
                self.record(AuditStage::Panic, AuditResponse::Error(&status));
            }
            None => {
                let message = "the client disconnected before the response; the request may have been executed";
                self.record(
                    AuditStage::ResponseComplete,
                    AuditResponse::Error(&Status::timeout(message, 0)),
                );
            }
        }
    }
}

/// Returns the API verb of a resource request, as in k8s.io/apiserver pkg/endpoints/request.
pub(crate) fn verb(method: &Method, resource: &Resource, is_watch: bool) -> &'static str {
    match (method.as_str(), resource.name.is_some()) {
        ("GET" | "HEAD", _) if is_watch => "watch",
        ("GET" | "HEAD", true) => "get",
        ("GET" | "HEAD", false) => "list",
        ("POST", _) => "create",
        ("PUT", _) => "update",
        ("PATCH", _) => "patch",
        ("DELETE", true) => "delete",
        ("DELETE", false) => "deletecollection",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn source_ips_list_proxy_headers_then_peer() {
        let peer_ip = IpAddr::from([192, 0, 2, 9]);
        for (forwarded, real, expected) in [
            ("", "", "192.0.2.9"),
            ("192.0.2.1, x,192.0.2.2", "192.0.2.1", "192.0.2.1 192.0.2.2 192.0.2.9"),
            ("192.0.2.1", "192.0.2.9", "192.0.2.1 192.0.2.9"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-for", HeaderValue::from_static(forwarded));
            headers.insert("x-real-ip", HeaderValue::from_static(real));
            let addresses: Vec<String> =
                source_ips(&headers, peer_ip).iter().map(IpAddr::to_string).collect();
            assert_eq!(addresses.join(" "), expected);
        }
    }
}
