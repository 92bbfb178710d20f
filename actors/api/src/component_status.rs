//! ComponentStatuses: the health of the scheduler, the controllers and the store, checked on each request.
//!
//! The store is checked directly. The scheduler and the controllers run only on the leader, so their health comes from
//! a `ComponentHealth` that can reach it.

use std::fmt::Display;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_protocol::time::Deadline;

use crate::api::Api;
use crate::request::{Operation, Request, Response};

pub(crate) mod source;

use source::ComponentError;

/// Timeout for the store's health check, a read-index request.
const STORE_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl Api {
    /// Handles a get or list of ComponentStatuses.
    pub(crate) async fn read_component_statuses(
        &self,
        request: &Request,
        kind: &Kind,
    ) -> Result<Response, Status> {
        let check_deadline = Deadline::after(self.env().monotonic(), STORE_CHECK_TIMEOUT);
        let (scheduler, controllers, store) = futures::join!(
            self.check_component("scheduler"),
            self.check_component("controller/"),
            self.store().read_index(request.deadline.earlier(check_deadline)),
        );
        let components = [
            ("scheduler", condition(scheduler)),
            ("controller-manager", condition(controllers)),
            ("etcd-0", condition(Some(store.map(drop)))),
        ];
        let requested_name = request.resource.name.as_deref();
        let components =
            components.into_iter().filter(|(name, _)| requested_name.is_none_or(|it| it == *name));
        let statuses = components.map(|(name, condition)| {
            let mut status = json!({"metadata": {"name": name}, "conditions": [condition]});
            // List items have no `kind` or `apiVersion`.
            if request.operation == Operation::Get {
                status["kind"] = json!(kind.kind);
                status["apiVersion"] = json!(kind.api_version());
            }
            status
        });
        self.respond_with_objects(request, kind, statuses.collect())
    }

    /// Returns `None` if no health source is configured.
    async fn check_component(&self, prefix: &'static str) -> Option<Result<(), ComponentError>> {
        Some(self.component_health()?.check(prefix).await)
    }
}

fn condition(health: Option<Result<(), impl Display>>) -> Value {
    let (status, message) = match health {
        Some(Ok(())) => ("True", "ok".to_owned()),
        Some(Err(error)) => ("False", error.to_string()),
        None => ("Unknown", String::new()),
    };
    json!({"type": "Healthy", "status": status, "message": message})
}
