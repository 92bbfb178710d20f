//! The health check for load balancers in front of the proxy: `/healthz` of a host that has no routes of its own.

use std::sync::Arc;

use super::active_config::{ActiveRoute, RouteSet};
use super::request::ProxyRequest;

const HEALTH_PATH: &str = "/healthz";

/// `active` is the route that matches the request. It always gets the request, even if it is a catch-all: its
/// application may have a health check of its own.
pub(super) fn is_health_check(
    request: &ProxyRequest,
    routes: &RouteSet,
    active: Option<&Arc<ActiveRoute>>,
) -> bool {
    active.is_none()
        && request.uri.path() == HEALTH_PATH
        && request.client.gateway_port.is_none()
        && routes.table.hosts(request.client.entrypoint).lookup(&request.host()).0 == 0
}
