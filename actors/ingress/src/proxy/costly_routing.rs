//! Finds the route of a request that is costly to match, such as a long path on a host with many regular expressions.
//! Snippets whose expressions are costly for a request run here too.
//!
//! Such requests take turns, and each is followed by a pause, so together they use about a quarter of one thread.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_runtime::env::{Env, Executor};

use super::active_config::{ActiveRoute, RouteSet};
use super::request::ProxyRequest;
use super::snippet_scope::MATCH_STEPS_MAX;
use super::snippets;
use crate::fairness::{FairQueue, QueueTurn};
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
    let turn = wait_for_turn(env, queue, routes, request).await?;
    let (host, started_at) = (request.host(), env.monotonic());
    let found = routes.table.find_within(
        &request.for_routing(&host),
        request.client.destination,
        STEPS_MAX,
    );
    // A rewrite or a redirect matches the path a second time.
    let is_rewritten = matches!(found, Ok(Some(it))
        if it.route.rewritten_path.is_some() || it.route.policies.url_redirect.is_some());
    let pause = env.monotonic().saturating_sub(started_at) * if is_rewritten { 6 } else { 3 };
    end_turn(env, request, turn, pause);
    found.map_err(|_| ProxyError::URI_TOO_LONG)
}

/// As `snippets::start`, with the full limit.
pub(super) async fn start_snippets<'a>(
    env: &Env,
    queue: &FairQueue,
    routes: &'a RouteSet,
    request: &mut ProxyRequest,
    active: Option<&'a Arc<ActiveRoute>>,
) -> Result<Option<&'a Arc<ActiveRoute>>, ProxyError> {
    let turn = wait_for_turn(env, queue, routes, request).await?;
    let started_at = env.monotonic();
    let found = snippets::start(&routes.table, request, active, MATCH_STEPS_MAX);
    end_turn(env, request, turn, env.monotonic().saturating_sub(started_at) * 3);
    found.ok_or(ProxyError::URI_TOO_LONG)
}

async fn wait_for_turn(
    env: &Env,
    queue: &FairQueue,
    routes: &RouteSet,
    request: &ProxyRequest,
) -> Result<QueueTurn, ProxyError> {
    let host = request.host();
    let first = routes.table.hosts(request.client.entrypoint).lookup(&host).1.next();
    let source = first.map_or("", |it| it.route.source.as_str());
    let waiting = pin!(queue.wait(source, request.origin.address));
    let Either::Left((Some(turn), _)) = select(waiting, env.sleep(WAIT_MAX)).await else {
        return Err(ProxyError::TOO_MANY_REQUESTS);
    };
    Ok(turn)
}

fn end_turn(env: &Env, request: &ProxyRequest, turn: QueueTurn, pause: Duration) {
    if pause >= PAUSE_MIN {
        let clock = env.clock.clone();
        env.spawn(Executor::Http(request.client.executor), async move {
            clock.sleep_until(clock.monotonic() + pause).await;
            drop(turn);
        });
    }
}
