//! The endpoints under `/kactor/v1/history`: parses their parameters, authorizes, and runs the queries on a thread that
//! may block.

use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, Caller, Status, StatusReason};
use kactor_json::{Value, json};
use kactor_protocol::ids::Revision;
use kactor_protocol::{Deadline, Timestamp};
use kactor_runtime::env::Executor;
use kactor_streams::query::Query;

use crate::actions::{ActionFilter, ReadAccess};
use crate::history::History;
use crate::queries::ListOptions;
use crate::target::{authorize, resolve};
use crate::time::parse_time;
use crate::undo;
use crate::undo_plan::{ObjectTarget, UndoRequest, UndoTarget};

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
    if endpoint.as_deref() == Some("actions") {
        let limit = number(&query, "limit")?.unwrap_or(ENTRIES_DEFAULT).min(ENTRIES_MAX);
        let since = query.get("since").map(|_| time(&query, "since", now)).transpose()?;
        let (since, filter) = (since.unwrap_or(Timestamp::EPOCH), action_filter(&query));
        let permit = history.searches.acquire(&env, &caller, deadline).await?;
        let list = async move {
            let _permit = permit;
            let mut access = ReadAccess::new(&history, &caller, deadline);
            history.list_actions(&mut access, &filter, since, limit as usize).await
        };
        let actions = env.run_on(Executor::Blocking, list).await?;
        return Ok(json!(actions));
    }
    if endpoint.as_deref() == Some("undo") {
        let target = undo_target(&api, &caller, &query, now, deadline).await?;
        let deletes_volumes = query.flag("deleteVolumes");
        let request = UndoRequest { caller, target, deletes_volumes, deadline };
        return Ok(json!(undo::run(&history, request, query.get("plan")).await?));
    }
    let key = resolve(&api, &query)?;
    let visible_from = authorize(&api, &caller, &key, deadline).await?;
    let permit = history.searches.acquire(&env, &caller, deadline).await?;
    let read = async move {
        let _permit = permit;
        match endpoint.as_deref() {
            None => {
                let limit = number(&query, "limit")?.unwrap_or(ENTRIES_DEFAULT).min(ENTRIES_MAX);
                let options =
                    ListOptions { limit: limit as usize, has_net_fields: query.flag("netFields") };
                Ok(json!(history.list(&key, visible_from, options).await))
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

fn action_filter(query: &Query) -> ActionFilter {
    ActionFilter { namespace: query.get_non_empty("namespace"), user: query.get_non_empty("user") }
}

async fn undo_target(
    api: &Api,
    caller: &Caller,
    query: &Query,
    now: Timestamp,
    deadline: Deadline,
) -> Result<UndoTarget, Status> {
    let mut filter = action_filter(query);
    match (query.get("action"), query.get("since"), query.get("resource")) {
        (Some("last"), None, None) => {
            filter.user.get_or_insert_with(|| caller.user.name.clone());
            Ok(UndoTarget::Action(None, filter))
        }
        (Some(_), None, None) => {
            Ok(UndoTarget::Action(number(query, "action")?.map(Revision), filter))
        }
        (None, Some(_), None) if filter.namespace.is_none() && filter.user.is_none() => {
            Err(Status::bad_request("to undo everything since a time, name a namespace or a user"))
        }
        (None, Some(_), None) => Ok(UndoTarget::Since(time(query, "since", now)?, filter)),
        (None, None, _) => {
            let key = resolve(api, query)?;
            let visible_from = authorize(api, caller, &key, deadline).await?;
            let revision = number(query, "revision")?.map(Revision);
            Ok(UndoTarget::Object(ObjectTarget { key, visible_from, revision }))
        }
        _ => Err(Status::bad_request("select only one of an object, an action and a time")),
    }
}

fn time(query: &Query, name: &str, now: Timestamp) -> Result<Timestamp, Status> {
    parse_time(query.get(name).unwrap_or_default(), now)
        .map_err(|error| Status::bad_request(format!("invalid parameter {name:?}: {error}")))
}

fn number(query: &Query, name: &str) -> Result<Option<u64>, Status> {
    let invalid = |_| Status::bad_request(format!("invalid parameter {name:?}: expected a number"));
    query.get(name).map(|it| it.parse().map_err(invalid)).transpose()
}
