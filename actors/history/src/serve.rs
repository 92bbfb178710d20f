//! The endpoints under `/kactor/v1/history`: parses their parameters, authorizes, and runs the queries on a thread that
//! may block.

use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Caller, Status, StatusReason};
use kactor_json::{Value, json};
use kactor_protocol::ids::Revision;
use kactor_protocol::{Deadline, Timestamp};
use kactor_runtime::env::Executor;
use kactor_streams::query::Query;

use crate::history::History;
use crate::target::{authorize, resolve};
use crate::time::parse_time;
use crate::undo;
use crate::undo_plan::UndoRequest;

const ENTRIES_DEFAULT: u64 = 100;
const ENTRIES_MAX: u64 = 1000;
/// How long to wait for a quorum before serving this host's possibly stale history, which is useful in an outage.
const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(3);

/// Serves one request. `history` is `None` if it is disabled.
pub async fn serve(
    history: Option<Arc<History>>,
    endpoint: Option<String>,
    caller: Caller,
    query: Query,
    deadline: Deadline,
) -> Result<Value, Status> {
    let history = history.ok_or_else(|| {
        let message =
            "history is disabled on this host, because --history-max-age or --history-max-size is 0";
        Status::new(StatusReason::NotFound, message)
    })?;
    let (api, env) = (history.api.clone(), history.api.env().clone());
    // Relative times in parameters are counted back from the arrival of the request.
    let now = env.wall();
    let _ = api.store().read_index(Deadline::after(env.monotonic(), READ_INDEX_TIMEOUT)).await;
    if endpoint.as_deref() == Some("diff") {
        let (since, namespace) = (time(&query, "since", now)?, query.get_non_empty("namespace"));
        let permit = history.searches.acquire(&env, &caller, deadline).await?;
        let diff = async move {
            let _permit = permit;
            json!(history.diff_since(&caller, since, namespace.as_deref(), deadline).await)
        };
        return Ok(env.run_on(Executor::Blocking, diff).await);
    }
    let key = resolve(&api, &query)?;
    let visible_from = authorize(&api, &caller, &key, deadline).await?;
    if endpoint.as_deref() == Some("undo") {
        let revision = number(&query, "revision")?.map(Revision);
        let request = UndoRequest { caller, key, visible_from, revision, deadline };
        return Ok(json!(undo::run(&history, request, query.get("plan")).await?));
    }
    let permit = history.searches.acquire(&env, &caller, deadline).await?;
    let read = async move {
        let _permit = permit;
        match endpoint.as_deref() {
            None => {
                let limit = number(&query, "limit")?.unwrap_or(ENTRIES_DEFAULT).min(ENTRIES_MAX);
                Ok(json!(history.list(&key, visible_from, limit as usize).await))
            }
            Some("object") => {
                let at = time(&query, "at", now)?;
                Ok(json!(history.object_at(&key, visible_from, at).await?))
            }
            Some(_) => Err(Status::path_not_found()),
        }
    };
    env.run_on(Executor::Blocking, read).await
}

fn time(query: &Query, name: &str, now: Timestamp) -> Result<Timestamp, Status> {
    parse_time(query.get(name).unwrap_or_default(), now)
        .map_err(|error| Status::bad_request(format!("invalid parameter {name:?}: {error}")))
}

fn number(query: &Query, name: &str) -> Result<Option<u64>, Status> {
    let invalid = |_| Status::bad_request(format!("invalid parameter {name:?}: expected a number"));
    query.get(name).map(|it| it.parse().map_err(invalid)).transpose()
}
