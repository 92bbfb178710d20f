//! API clients for scenarios with `apiClients: true`: they send requests to all control hosts over HTTP, and report each
//! response to the `consistent-api` oracle.
//!
//! Requests start at random times without waiting for earlier ones. So a host that has stopped answering still gets
//! new requests, which is when it could answer from an outdated state.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream;
use http::Method;
use kactor_json::{Value, json};
use kactor_protocol::ids::Revision;

use self::operation::{ApiOperation, ApiRequest, resource_version};
use crate::api_exchange::{ApiExchange, NAMESPACE};
use crate::cluster::{SimApiClient, SimCluster, SimControlHost};
use crate::events::SimEvent;
use crate::workload::random_host;

mod operation;

const INTERVAL_MAX_MS: u64 = 50;
/// Enough for all requests that start before the first one times out.
const IN_FLIGHT_MAX: usize = 2_000;

/// The namespace, which must be applied before the clients start.
pub(crate) fn namespace_manifest() -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": NAMESPACE}})
}

/// Runs the clients until dropped.
pub(crate) async fn run_api_workload(cluster: &SimCluster) {
    let rng = &cluster.world.rng("API clients");
    let client = &SimApiClient::new(cluster.world.host("api-clients").env().clone());
    let listed = &Cell::new(None);
    let arrivals = stream::iter(0..).then(|request| async move {
        cluster.world.sleep(Duration::from_millis(1 + rng.below(INTERVAL_MAX_MS))).await;
        (request, random_host(cluster, rng), ApiOperation::random(rng, listed.get()))
    });
    let send = |(request, host, operation): (u64, Option<std::rc::Rc<SimControlHost>>, _)| async move {
        let Some(host) = host else { return };
        let revision = perform(cluster, (client, &host), request, &operation).await;
        listed.set(revision.or(listed.get()));
    };
    arrivals.for_each_concurrent(IN_FLIGHT_MAX, send).await;
}

/// Sends the request and reports its response. Returns the revision of a successful list.
async fn perform(
    cluster: &SimCluster,
    (client, host): (&SimApiClient, &SimControlHost),
    request: u64,
    operation: &ApiOperation,
) -> Option<Revision> {
    let (store, observer) = host.client_store_and_observer()?;
    let ApiRequest { user, method, path, body } = operation.request();
    let content_type =
        if method == Method::PATCH { "application/merge-patch+json" } else { "application/json" };
    observer.record(SimEvent::ApiRequestSent { request });
    let response = match cluster.hooks().answer_request(&store, (&method, &path), body.as_ref()) {
        Some(response) => Ok(response),
        None => {
            let (client, target) = (client.as_user(user), (host.host().env(), host.api_server()));
            client.request(target, method.clone(), &path, (content_type, body.as_ref())).await
        }
    };
    let (result, claims) = match &response {
        Ok(response) => (response.code.to_string(), operation.claims(response)),
        Err(error) => (error.to_string(), Vec::new()),
    };
    let exchange = Arc::new(ApiExchange { summary: format!("{method} {path}: {result}"), claims });
    observer.record(SimEvent::ApiResponseReceived { request, exchange });
    let is_list = matches!(operation, ApiOperation::List(_));
    response.ok().filter(|it| is_list && it.is_success()).map(|it| resource_version(&it.body))
}
