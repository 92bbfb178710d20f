//! Creates the IngressClass `kactor` once per cluster, as soon as this host is the leader.

use std::time::Duration;

use kactor_api::Api;
use kactor_protocol::Deadline;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};

use crate::controller::RESYNC_INTERVAL;
use crate::routes::CONTROLLER;

const TASK: TaskSpec =
    TaskSpec::new("ingress-class", Executor::Control, "creates the default IngressClass")
        .with_backoff(RESYNC_INTERVAL, RESYNC_INTERVAL)
        .quiet();
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

struct DefaultClass {
    api: Api,
    was_leader: bool,
}

pub(crate) fn start(api: Api) {
    api.env()
        .clone()
        .start_task(TASK, move || DefaultClass { api: api.clone(), was_leader: false });
}

impl Task for DefaultClass {
    async fn activate(&mut self) -> TaskResult {
        self.was_leader = self.api.store().leadership().current().local_epoch.is_some();
        report::show("isLeader", self.was_leader);
        if !self.was_leader {
            return Ok(Next::OnChange);
        }
        let deadline = Deadline::after(self.api.env().monotonic(), REQUEST_TIMEOUT);
        let created = self.api.create_ingress_class(CONTROLLER, deadline).await;
        created.map_err(TaskError::context("failed to create the default IngressClass"))?;
        Ok(Next::Stop)
    }

    async fn changed(&mut self) {
        let mut leadership = self.api.store().leadership();
        while leadership.current().local_epoch.is_some() == self.was_leader {
            if leadership.changed().await.is_none() {
                return std::future::pending().await; // The store has stopped.
            }
        }
    }
}
