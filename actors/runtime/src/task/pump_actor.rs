//! The actor that supervises a pump: a loop that accepts connections or drains a stream.

use std::sync::Arc;

use futures::future::LocalBoxFuture;
use tokio::sync::Mutex;

use super::{TaskSpec, Value, json};
use crate::env::{Env, TaskHandle};
use crate::prelude::*;

pub(super) trait Pump: Send {
    fn run(&mut self) -> LocalBoxFuture<'_, ()>;
}

impl<F: AsyncFnMut() + Send> Pump for F {
    fn run(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(self())
    }
}

pub(super) fn start(env: &Env, spec: TaskSpec, pump: Arc<Mutex<dyn Pump>>) -> TaskHandle {
    let description = spec.description;
    let factory = move |_| PumpActor { description, pump: pump.clone() };
    env.task_supervisor.system(env).start_background(spec.child_spec(), factory).1
}

struct PumpActor {
    description: &'static str,
    /// Outlives a panic, because it owns the socket or the queue.
    pump: Arc<Mutex<dyn Pump>>,
}

impl Actor for PumpActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let pump = self.pump.clone();
        let run = async move { pump.lock().await.run().await };
        ctx.spawn(run.into_actor(self).map(|(), _, ctx| ctx.stop()));
    }
}

impl Inspect for PumpActor {
    const KIND: &'static str = "Pump";

    fn state(&self) -> Value {
        json!({ "description": self.description })
    }
}
