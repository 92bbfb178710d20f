//! Checks the health of the scheduler and controllers for ComponentStatuses. They are active only on the leader, so
//! only the leader is queried.

use std::sync::{Arc, Weak};

use kactor_api::{ComponentError, ComponentHealth};
use kactor_json::Value;
use kactor_protocol::inspection::{InspectionQuery, ROWS_MAX};
use kactor_runtime::ActorSystem;
use kactor_store::{MembershipControl, Store};
use kactor_streams::BoxFuture;
use kactor_transport::{HostTransport, InspectTarget};

pub(super) struct LeaderHealthCheck {
    pub system: ActorSystem,
    pub store: Store,
    pub members: Arc<dyn MembershipControl>,
    /// Weak, because the last API handle may outlive the host's peer connections.
    pub connections: Weak<HostTransport>,
}

impl ComponentHealth for LeaderHealthCheck {
    fn check(&self, prefix: &'static str) -> BoxFuture<'_, Result<(), ComponentError>> {
        Box::pin(async move {
            let leader =
                self.store.leadership().current().leader.ok_or(ComponentError::NoLeader)?;
            let host = self.members.state().hosts.remove(&leader);
            let host = host.ok_or(ComponentError::UnknownLeaderHost)?;
            let connections = self.connections.upgrade().ok_or(ComponentError::ShuttingDown)?;
            let query = InspectionQuery::Actors { prefix: prefix.to_owned(), limit: ROWS_MAX };
            check_running(
                &connections.inspect_hosts(&self.system, InspectTarget::One(host), query).await,
            )
        })
    }
}

/// Returns an error that names the first actor that is not running. The reply's field `unanswered` lists the hosts that
/// did not respond.
fn check_running(reply: &Value) -> Result<(), ComponentError> {
    let actors = reply.pointer("/Actors/actors").and_then(Value::as_array);
    let Some(actors) = actors.filter(|it| !it.is_empty()) else {
        return Err(match reply.pointer("/unanswered/0/why").and_then(Value::as_str) {
            Some(reason) => ComponentError::Unanswered { reason: reason.to_owned() },
            None => ComponentError::NotStarted,
        });
    };
    let Some(unhealthy) = actors.iter().find(|it| it["status"] != "Running") else { return Ok(()) };
    let text =
        |pointer: &str| unhealthy.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    let (actor, status) = (text("/address/name").to_owned(), text("/status").to_owned());
    Err(match text("/last_error") {
        "" => ComponentError::NotRunning { actor, status },
        error => ComponentError::Failed { actor, status, last_error: error.to_owned() },
    })
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn reports_actor_that_is_not_running_with_its_error() {
        let row = |name: &str, status: &str, error: Value| json!({"address": {"name": name}, "status": status, "last_error": error});
        let healthy = row("controller/job", "Running", json!("it panicked an hour ago"));
        let bad = row("controller/cronjob", "BackingOff", json!("panicked"));
        for (reply, expected) in [
            (json!({"Actors": {"actors": [healthy]}}), Ok(())),
            (
                json!({"Actors": {"actors": [healthy, bad]}}),
                Err("controller/cronjob is BackingOff: panicked"),
            ),
            (json!({"Actors": {"actors": []}}), Err("the leader has not started it yet")),
            (
                json!({"NotFound": {}, "unanswered": [{"why": "the host is unreachable"}]}),
                Err("the host is unreachable"),
            ),
        ] {
            let actual = check_running(&reply).map_err(|it| it.to_string());
            assert_eq!(actual, expected.map_err(str::to_owned));
        }
    }
}
