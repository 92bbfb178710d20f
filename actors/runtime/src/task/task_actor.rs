//! The actor that runs every `Task`. It is not generic, so that it is compiled once.

use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::LocalBoxFuture;
use kactor_protocol::Timestamp;
use tokio::sync::Mutex;

use super::schedule::{Wait, next_wait};
use super::{Task, TaskRef, TaskResult, TaskSpec, Value, json};
use crate::cell::ActorCell;
use crate::env::Env;
use crate::health::Persistence;
use crate::mailbox::ControlMessage;
use crate::prelude::*;

/// `Task` in a form that can be a trait object.
pub(super) trait ErasedTask {
    fn activate(&mut self) -> LocalBoxFuture<'_, TaskResult>;
    fn changed(&mut self) -> LocalBoxFuture<'_, ()>;
    fn state(&self) -> Value;
}

impl<T: Task> ErasedTask for T {
    fn activate(&mut self) -> LocalBoxFuture<'_, TaskResult> {
        Box::pin(Task::activate(self))
    }

    fn changed(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(Task::changed(self))
    }

    fn state(&self) -> Value {
        Task::state(self)
    }
}

pub(super) fn start(
    env: &Env,
    spec: TaskSpec,
    factory: Box<dyn Fn() -> Box<dyn ErasedTask> + Send>,
) -> TaskRef {
    let system = env.task_supervisor.system(env);
    let (actor, supervisor) = system.clone().start_background(spec.child_spec(), move |cell| {
        let task = factory();
        TaskActor {
            this: ActorRef::local(system.clone(), cell.clone()),
            cell,
            spec: spec.clone(),
            task_state: task.state(),
            task: Rc::new(Mutex::new(task)),
            phase: Phase::Starting,
        }
    });
    TaskRef { actor, supervisor }
}

/// Runs the task once. The variant is the reason.
#[derive(Debug, Clone, Copy)]
pub(super) enum Activate {
    Start,
    Timer,
    Change,
    Request,
}

impl ActorMessage for Activate {
    type Reply = ();
    const NAME: &'static str = "Activate";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

enum Phase {
    Starting,
    Active { since: Timestamp, queued: Option<Activate> },
    Waiting { until: Option<Timestamp>, future: SpawnHandle },
}

pub(super) struct TaskActor {
    this: ActorRef<Self>,
    cell: Arc<ActorCell>,
    spec: TaskSpec,
    /// Locked by the future of the current phase.
    task: Rc<Mutex<Box<dyn ErasedTask>>>,
    task_state: Value,
    phase: Phase,
}

impl TaskActor {
    fn send(&self, message: Activate) {
        let _ = self.this.try_tell(message); // The message coalesces, so the mailbox is never full.
    }

    fn finish(&mut self, result: &TaskResult, ctx: &mut Context<Self>) {
        let errors = result.as_ref().err().map(|it| it.messages.as_slice()).unwrap_or_default();
        let n_failures =
            self.cell.record_result(errors, self.spec.log_after, Persistence::UntilSuccess);
        let Some(wait) = next_wait(&self.spec, result, n_failures) else { return ctx.stop() };
        if let Phase::Active { queued: Some(message), .. } = self.phase {
            self.send(message);
        }
        self.schedule(wait, ctx);
    }

    fn schedule(&mut self, wait: Wait, ctx: &mut Context<Self>) {
        let due = self.wait(wait).into_actor(self).map(|message, actor, _| actor.send(message));
        let until = wait.timer.map(|it| self.cell.clock.wall().plus(it));
        self.phase = Phase::Waiting { until, future: ctx.spawn(due) };
    }

    fn wait(&self, wait: Wait) -> impl Future<Output = Activate> + use<> {
        let (task, env) = (self.task.clone(), self.this.system().env());
        let timer = wait.timer.map_or_else(|| Box::pin(pending()) as _, |it| env.sleep(it));
        let pause = (!wait.pause.is_zero()).then(|| env.sleep(wait.pause));
        let changed = async move {
            if let Some(pause) = pause {
                pause.await;
            }
            task.lock().await.changed().await;
        };
        async move {
            let message = tokio::select! {
                biased;
                () = changed => Activate::Change,
                () = timer => Activate::Timer,
            };
            // A task that is always due must not keep the executor to itself.
            crate::yield_now().await;
            message
        }
    }
}

impl Actor for TaskActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let system = self.this.system();
        if system.env().task_supervisor.disarm_panic(&self.spec.name) {
            return self.cell.mailbox.push_control(ControlMessage::Panic);
        }
        let (delay, n_restarts) = (self.spec.start_delay, self.cell.info.stats().restarts);
        if delay.is_zero() || n_restarts > 0 {
            self.send(Activate::Start);
        } else {
            self.schedule(Wait { timer: Some(delay), pause: delay }, ctx);
        }
    }
}

impl Handler<Tell<Activate>> for TaskActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Activate>, ctx: &mut Context<Self>) {
        annotate(format_args!("{:?}", tell.body));
        match &mut self.phase {
            Phase::Active { queued, .. } => {
                *queued = Some(tell.body);
                return;
            }
            Phase::Waiting { future, .. } => _ = ctx.cancel_future(*future),
            Phase::Starting => {}
        }
        self.phase = Phase::Active { since: self.cell.clock.wall(), queued: None };
        self.cell.expect_result_within(self.spec.stuck_after);
        let task = self.task.clone();
        let activation = tell.trace_context.propagate(async move {
            let mut task = task.lock().await;
            (task.activate().await, task.state())
        });
        ctx.spawn(activation.into_actor(self).map(|(result, state), actor, ctx| {
            actor.task_state = state;
            actor.finish(&result, ctx);
        }));
    }
}

impl Inspect for TaskActor {
    const KIND: &'static str = "Task";

    fn state(&self) -> Value {
        let (phase, since, until) = match self.phase {
            Phase::Starting => ("starting", None, None),
            Phase::Active { since, .. } => ("working", Some(since), None),
            Phase::Waiting { until: None, .. } => ("waiting for a change", None, None),
            Phase::Waiting { until, .. } => ("waiting for the next activation", None, until),
        };
        json!({
            "description": self.spec.description,
            "phase": phase,
            "activeSince": since.map(Timestamp::rfc3339),
            "nextActivation": until.map(Timestamp::rfc3339),
            "state": self.task_state.clone(),
        })
    }
}
