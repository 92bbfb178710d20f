//! Resolves the `backendRefs` of one route.

use std::collections::BTreeSet;

use http::StatusCode;
use kactor_json::Value;
use kactor_model::json;
use kactor_protocol::store::Key;

use super::backend_tls::BackendTlsPolicies;
use super::references::{Reference, ReferenceError};
use super::translation::{ResolvedService, RouteKind, Translation};
use crate::conditions::DesiredCondition;
use crate::config::gateways::TransportPort;
use crate::route_table::{Backend, BackendProtocol};

pub(super) struct BackendResolver<'r, 'a> {
    pub translation: &'r mut Translation<'a>,
    pub policies: &'r BackendTlsPolicies<'a>,
    pub kind: RouteKind,
    pub namespace: &'r str,
    /// The Services that were resolved.
    pub services: BTreeSet<Key>,
    /// Also those that do not exist.
    pub looked_up: BTreeSet<Key>,
    /// The ResolvedRefs condition, if it is false.
    pub unresolved: Option<DesiredCondition>,
}

/// The HTTP status for requests to a misconfigured route or backend. gRPC clients map a 503 to UNAVAILABLE.
pub(super) fn error_status(kind: RouteKind) -> StatusCode {
    match kind {
        RouteKind::Grpc => StatusCode::SERVICE_UNAVAILABLE,
        RouteKind::Http | RouteKind::Tls | RouteKind::Tcp | RouteKind::Udp => {
            StatusCode::INTERNAL_SERVER_ERROR
        }
    }
}

impl BackendResolver<'_, '_> {
    /// An unresolved reference keeps its share of the traffic, which gets errors instead of going to other backends.
    pub fn resolve(&mut self, reference: &Value) -> Backend {
        let weight = json::integer(reference, "/weight").and_then(|it| u32::try_from(it).ok());
        let weight = weight.unwrap_or(1);
        let backend = self.try_resolve(reference, weight).unwrap_or_else(|error| {
            self.unresolved
                .get_or_insert_with(|| error.condition("InvalidKind", "BackendNotFound"));
            None
        });
        backend.unwrap_or_else(|| Backend::without_endpoints(weight, error_status(self.kind)))
    }

    /// Returns `None` if the Service's BackendTLSPolicy is invalid, which that policy's status reports.
    fn try_resolve(
        &mut self,
        value: &Value,
        weight: u32,
    ) -> Result<Option<Backend>, ReferenceError> {
        let from = (self.kind.name(), self.namespace);
        let reference = Reference::parse(&self.translation.grants, from, value, &["Service"])?;
        let port = json::integer(value, "/port").unwrap_or(0);
        let number = u16::try_from(port).unwrap_or(0);
        let (transport, target) = match self.kind {
            RouteKind::Udp => ("UDP", TransportPort::Udp(number)),
            _ => ("TCP", TransportPort::Tcp(number)),
        };
        let not_found = || reference.unusable(&format!("{transport} port {port}"));
        let service = reference.key().ok_or_else(not_found)?;
        self.looked_up.insert(service.clone());
        let ResolvedService { endpoints, protocol, refusal } =
            (self.translation.resolve_service)(&service, target).ok_or_else(not_found)?;
        if let Some((reason, message)) = refusal {
            self.unresolved.get_or_insert_with(|| {
                DesiredCondition::unsatisfied("ResolvedRefs", reason, message)
            });
        }
        let protocol = if self.kind == RouteKind::Grpc { BackendProtocol::Http2 } else { protocol };
        let backend = Backend::new(weight, endpoints, protocol);
        if matches!(self.kind, RouteKind::Tls | RouteKind::Tcp | RouteKind::Udp) {
            return Ok(Some(backend)); // The client does the handshake with the backend, so no policy applies.
        }
        let tls = self.policies.find(&service, port);
        self.services.insert(service);
        Ok(tls.ok().map(|tls| Backend { tls, ..backend }))
    }
}
