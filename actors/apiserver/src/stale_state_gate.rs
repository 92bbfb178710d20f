//! Holds back requests while this host's store may be far behind the leader's.
//!
//! A host restarts from its last checkpoint, which may be hours behind what it served before. That state would bring
//! back deleted objects, revoked tokens and removed permissions. So the gate comes before authentication.
//!
//! A follower that has stopped applying entries can still forward writes. It must not authorize them with permissions
//! that have been removed since.

use std::time::Duration;

use http::Method;
use kactor_api::request::GROUP_MASTERS;
use kactor_api::{Api, Status};
use kactor_protocol::time::Deadline;

use crate::query::Query;
use crate::route::{ApiRoute, DiscoveryEndpoint, SystemEndpoint, UiEndpoint};
use crate::tls::ClientIdentity;

/// How long a request waits, if it would wait for a leader anyway.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// How long a read with `resourceVersion=0` waits. Its client expects an immediate answer.
const LOCAL_READ_WAIT_MAX: Duration = Duration::from_secs(1);

/// Whether the host must catch up with the leader before it serves the request.
pub(crate) fn is_closed(
    api: &Api,
    peer: &ClientIdentity,
    method: &Method,
    route: &ApiRoute,
) -> bool {
    is_closed_for(api.store().has_caught_up(), || api.store().is_stalled(), peer, method, route)
}

/// `is_stalled` takes locks, so it is called only for the requests that depend on it.
fn is_closed_for(
    has_caught_up: bool,
    is_stalled: impl FnOnce() -> bool,
    peer: &ClientIdentity,
    method: &Method,
    route: &ApiRoute,
) -> bool {
    let is_admin = matches!(peer, ClientIdentity::Verified { subject, .. }
        if subject.groups.iter().any(|it| it == GROUP_MASTERS));
    let is_authorized_by_store = !is_admin && method != Method::GET;
    (!has_caught_up || (is_authorized_by_store && is_stalled()))
        && depends_on_store(route, is_admin)
}

/// Returns once the host has caught up, or fails with 503.
pub(crate) async fn wait_until_open(
    api: &Api,
    query: &Query,
    deadline: Deadline,
) -> Result<(), Status> {
    let wait =
        if query.get("resourceVersion") == Some("0") { LOCAL_READ_WAIT_MAX } else { WAIT_MAX };
    let deadline = deadline.earlier(Deadline::after(api.env().monotonic(), wait));
    api.store().read_index(deadline).await.map(drop).map_err(|error| {
        Status::service_unavailable(format!(
            "this host has not caught up with the cluster: {error}; `kactor status` shows why"
        ))
        .retry_after(1)
    })
}

/// Whether the response, or the caller's right to see it, comes from stored objects. An administrator's certificate is
/// authorized without them, so kactor's own endpoints stay available to diagnose a lost quorum.
fn depends_on_store(route: &ApiRoute, is_admin: bool) -> bool {
    match route {
        ApiRoute::Discovery(DiscoveryEndpoint::Version)
        | ApiRoute::SystemEndpoint(
            SystemEndpoint::Health { .. }
            | SystemEndpoint::Ca
            | SystemEndpoint::Join
            | SystemEndpoint::Ui(UiEndpoint::File(_)),
        ) => false,
        ApiRoute::SystemEndpoint(SystemEndpoint::Ui(UiEndpoint::Why)) => true,
        ApiRoute::SystemEndpoint(_) => !is_admin,
        ApiRoute::Resource { .. } | ApiRoute::Discovery(_) | ApiRoute::Unknown => true,
    }
}

#[cfg(test)]
mod tests {
    use kactor_pki::CertificateSubject;
    use kactor_protocol::Timestamp;

    use super::*;
    use crate::route::parse_route;

    fn certificate(group: &str) -> ClientIdentity {
        ClientIdentity::Verified {
            subject: CertificateSubject { user: "user".to_owned(), groups: vec![group.to_owned()] },
            credential_id: String::new(),
            key_hash: [0; 32],
            not_after: Timestamp(0),
            chain: Vec::new(),
        }
    }

    #[test]
    fn starting_host_holds_back_all_requests_and_stalled_host_the_writes_that_it_would_authorize() {
        let (admin, user) = (certificate(GROUP_MASTERS), certificate("developers"));
        let (token, pods) = (ClientIdentity::NoCertificate, "/api/v1/namespaces/default/pods");
        // Whether the gate is closed on a host that is starting, stalled and following.
        for (peer, method, path, expected) in [
            (&admin, Method::GET, pods, [true, false, false]),
            (&admin, Method::POST, pods, [true, false, false]),
            (&admin, Method::POST, "/kactor/v1/cluster", [false, false, false]),
            (&user, Method::GET, pods, [true, false, false]),
            (&user, Method::DELETE, pods, [true, true, false]),
            (&token, Method::GET, pods, [true, false, false]),
            (&token, Method::POST, pods, [true, true, false]),
            (&token, Method::POST, "/kactor/v1/cluster", [true, true, false]),
            (&token, Method::POST, "/kactor/v1/join", [false, false, false]),
        ] {
            let route = parse_route(path);
            let is_closed =
                [(false, false), (true, true), (true, false)].map(|(has_caught_up, is_stalled)| {
                    is_closed_for(has_caught_up, || is_stalled, peer, &method, &route)
                });
            assert_eq!(is_closed, expected, "{method} {path}");
        }
    }

    #[test]
    fn only_public_endpoints_and_diagnosis_by_an_administrator_bypass_the_gate() {
        for (path, waits_for_admin, waits_for_others) in [
            ("/readyz", false, false),
            ("/version", false, false),
            ("/kactor/v1/join", false, false),
            ("/kactor/v1/status", false, true),
            ("/kactor/v1/history", false, true),
            ("/metrics", false, true),
            ("/kactor/v1/ui/why", true, true),
            ("/apis", true, true),
            ("/api/v1/namespaces/default/secrets", true, true),
        ] {
            let waits =
                [true, false].map(|is_admin| depends_on_store(&parse_route(path), is_admin));
            assert_eq!(waits, [waits_for_admin, waits_for_others], "{path}");
        }
    }
}
