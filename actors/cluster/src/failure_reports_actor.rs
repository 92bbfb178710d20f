//! Carries the failing actors of every host to the control hosts, for `kactor status`. A healthy host sends nothing.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_json::{Value, json};
use kactor_protocol::health::ReportFailingActors;
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::prelude::*;
use kactor_runtime::task::{Next, TaskSpec};
use kactor_runtime::{ActorStartError, MessageOrigin, report};

pub use crate::failure_reports::ReportedFailure;
use crate::failure_reports::{ACTORS_PER_HOST_MAX, FailureReports, REPORT_INTERVAL};

const REPORTER: TaskSpec = TaskSpec::new(
    "failure-reporter",
    Executor::Control,
    "tells the control hosts which actors keep failing",
);
const NAME: &str = "failure-reports";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Starts the sender, on any host.
pub fn start_reporter(
    system: &ActorSystem,
    control_hosts: Arc<dyn Fn() -> Vec<HostId> + Send + Sync>,
) {
    let (env, system, mut had_failures) = (system.env(), system.clone(), false);
    env.start_task_fn(REPORTER, async move || {
        let mut actors = system.failing_actors();
        report::show("failingActors", actors.len());
        actors.truncate(ACTORS_PER_HOST_MAX);
        if std::mem::replace(&mut had_failures, !actors.is_empty()) || had_failures {
            let others = control_hosts().into_iter().filter(|it| it != system.host());
            join_all(
                others.map(|it| send(&system, it, ReportFailingActors { actors: actors.clone() })),
            )
            .await;
        }
        Ok(Next::After(REPORT_INTERVAL))
    });
}

async fn send(system: &ActorSystem, host: HostId, report: ReportFailingActors) {
    let name = ActorName::new(NAME).expect("a valid actor name");
    let receiver =
        system.remote_request_sender(ActorAddress { host, name, incarnation: Incarnation(0) });
    if let Err(error) = receiver.ask(report, system.deadline(REQUEST_TIMEOUT)).await {
        report::error("failed to send a report", error); // Reports repeat and expire.
    }
}

/// Starts the receiver, on a control host.
pub fn start_receiver(system: &ActorSystem) -> Result<(), ActorStartError> {
    let env = system.env().clone();
    let child = ChildSpec::new(NAME, Executor::Control).restart(SupervisionPolicy::PERSISTENT);
    let factory =
        move || FailureReportsActor { env: env.clone(), reports: FailureReports::default() };
    system.start(child, factory)?.accept_remote_asks::<ReportFailingActors>();
    Ok(())
}

/// Describes the failing actors of other hosts. Empty on a worker.
pub async fn remote_failures(system: &ActorSystem) -> Vec<ReportedFailure> {
    let Some(actor) = system.find::<FailureReportsActor>(NAME) else { return Vec::new() };
    let reply = actor.ask(ListFailures, system.deadline(REQUEST_TIMEOUT)).await;
    reply.unwrap_or_else(|error| {
        vec![ReportedFailure {
            host: system.host().clone(),
            actor: ActorName::new(NAME).expect("a valid actor name"),
            message: format!("actor {NAME} does not respond: {error}"),
        }]
    })
}

struct ListFailures;

impl ActorMessage for ListFailures {
    type Reply = Vec<ReportedFailure>;
    const NAME: &'static str = "ListFailures";
}

struct FailureReportsActor {
    env: Env,
    reports: FailureReports,
}

impl Actor for FailureReportsActor {
    type Context = Context<Self>;
}

impl Handler<Ask<ReportFailingActors>> for FailureReportsActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ReportFailingActors>, _: &mut Context<Self>) {
        if let MessageOrigin::Peer { host, .. } = ask.trace_context.from {
            self.reports.record(host, &ask.body.actors, self.env.monotonic());
        }
        ask.reply.reply(());
    }
}

impl Handler<Ask<ListFailures>> for FailureReportsActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ListFailures>, _: &mut Context<Self>) {
        ask.reply.reply(self.reports.failures(self.env.monotonic()));
    }
}

impl Inspect for FailureReportsActor {
    const KIND: &'static str = "FailureReports";

    fn state(&self) -> Value {
        json!({ "hosts": self.reports.n_hosts() })
    }
}
