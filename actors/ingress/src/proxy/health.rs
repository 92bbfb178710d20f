//! The health check for load balancers in front of the proxy: `/healthz` of a host that has no routes of its own.

use std::sync::Arc;

use super::active_config::{ActiveRoute, RouteSet};
use super::request::ProxyRequest;

const HEALTH_PATH: &str = "/healthz";

/// `active` is the route that matches the request. As in ingress-nginx, a default backend or a rule without a host does
/// not get the request, so the state of one application cannot make a load balancer drop the node. A rule for this very
/// path does, and so does a Gateway's route.
pub(super) fn is_health_check(
    request: &ProxyRequest,
    routes: &RouteSet,
    active: Option<&Arc<ActiveRoute>>,
) -> bool {
    request.uri.path() == HEALTH_PATH
        && request.client.gateway_port.is_none()
        && routes.table.hosts(request.client.entrypoint).lookup(&request.host()).0 == 0
        && active
            .is_none_or(|it| !it.route.has_host_fallback && it.route.path.as_str() != HEALTH_PATH)
}
