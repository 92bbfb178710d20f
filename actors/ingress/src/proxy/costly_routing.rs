//! Finds the route of a request that is costly to match, such as a long path on a host with many regular expressions.
//!
//! Such requests take turns, and each is followed by a pause, so together they use about a quarter of one thread.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::{Env, Executor};

use super::active_config::{ActiveRoute, RouteSet};
use super::request::ProxyRequest;
use crate::fairness::FairQueue;
use crate::proxy_error::ProxyError;
use crate::route_table::STEPS_MAX;

/// A shorter pause is not worth a timer.
const PAUSE_MIN: Duration = Duration::from_millis(2);
/// A waiting request keeps the whole routing table of its time in memory.
const WAIT_MAX: Duration = Duration::from_secs(10);

pub(super) async fn find_route<'a>(
    env: &Env,
    queue: &FairQueue,
    routes: &'a RouteSet,
    request: &ProxyRequest,
) -> Result<Option<&'a Arc<ActiveRoute>>, ProxyError> {
    let (host, client) = (request.host(), &request.client);
    let first = routes.table.hosts(client.entrypoint).lookup(&host).1.next();
    let source = first.map_or("", |it| it.route.source.as_str());
    let waiting = pin!(queue.wait(source, request.origin.address));
    let Either::Left((Some(turn), _)) = select(waiting, env.sleep(WAIT_MAX)).await else {
        return Err(ProxyError::TOO_MANY_REQUESTS);
    };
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
