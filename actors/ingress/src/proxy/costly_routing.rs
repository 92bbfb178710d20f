//! Finds the route of a request that is costly to match, such as a long path on a host with many regular expressions.
//!
//! Such requests take turns, and each is followed by a pause, so together they use about a quarter of one thread.

use std::sync::Arc;
use std::time::Duration;

use kactor_runtime::env::{Env, Executor};

use super::active_config::{ActiveRoute, RouteSet};
use super::request::ProxyRequest;
use crate::fairness::FairQueue;
use crate::proxy_error::ProxyError;
use crate::route_table::STEPS_MAX;

/// A shorter pause is not worth a timer.
const PAUSE_MIN: Duration = Duration::from_millis(2);

pub(super) async fn find_route<'a>(
    env: &Env,
    queue: &FairQueue,
    routes: &'a RouteSet,
    request: &ProxyRequest,
) -> Result<Option<&'a Arc<ActiveRoute>>, ProxyError> {
    let (host, client) = (request.host(), &request.client);
    let first = routes.table.hosts(client.entrypoint).lookup(&host).1.next();
    let source = first.map_or("", |it| it.route.source.as_str());
    let turn =
        queue.wait(source, request.origin.address).await.ok_or(ProxyError::TOO_MANY_REQUESTS)?;
    let started_at = env.monotonic();
    let found =
        routes.table.find_within(&request.for_routing(&host), client.destination, STEPS_MAX);
    // A rewrite matches the path a second time.
    let is_rewritten = matches!(found, Ok(Some(it)) if it.route.rewritten_path.is_some());
    let pause = env.monotonic().saturating_sub(started_at) * if is_rewritten { 6 } else { 3 };
    if pause >= PAUSE_MIN {
        let clock = env.clock.clone();
        env.spawn(Executor::Http(client.executor), async move {
            clock.sleep_until(clock.monotonic() + pause).await;
            drop(turn);
        });
    }
    found.map_err(|_| ProxyError::URI_TOO_LONG)
}
