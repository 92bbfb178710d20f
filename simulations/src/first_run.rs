//! A minimal simulation: actors that exchange messages, wait, panic and write to disk, with a crash in the middle.
//!
//! The determinism test checks that two runs with the same seed produce byte-identical traces. It also shows how to
//! write a simulation. Its actors are ordinary ones that know nothing about the simulation.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use kactor_protocol::inspection::{InspectionQuery, InspectionReply, TopSortKey};
use kactor_protocol::{HostId, Incarnation};
use kactor_runtime::env::{Executor, OpenMode};
use kactor_runtime::prelude::*;
use kactor_runtime::{ExhaustionPolicy, LocalDelivery, TraceContext};

use crate::trace::Trace;
use crate::world::{SimHost, SimWorld};

const N_SENDERS: u64 = 4;
const RUN_DURATION: Duration = Duration::from_secs(30);
const LOG_PATH: &str = "/data/log";

/// Runs the simulation and returns its trace.
pub fn run(seed: u64) -> Trace {
    SimWorld::run(seed, |world| async move {
        let host = world.host("n1");
        for incarnation in 1..=2 {
            let system = start(&world, &host, Incarnation(incarnation));
            world.sleep(RUN_DURATION / 2).await;
            report(&world, &system).await;
            if incarnation == 1 {
                host.crash().await;
            } else {
                system.stop_all().await;
            }
        }
        world.trace_event(format_args!(
            "{} syncs of the log",
            host.disk().syncs_of(Path::new(LOG_PATH))
        ));
        world.trace().clone()
    })
}

fn start(world: &Rc<SimWorld>, host: &SimHost, incarnation: Incarnation) -> ActorSystem {
    let env = host.env().clone();
    let name = HostId::new(host.name()).expect("simulated host names are valid");
    let system = ActorSystem::new(env, name, incarnation, LocalDelivery::Serialized);
    let log = system
        .start(ChildSpec::new("log", Executor::Control).with_mailbox_capacity(4), {
            let system = system.clone();
            move || LogActor { system: system.clone(), len: 0 }
        })
        .expect("a new system has no actors");
    let restart = SupervisionPolicy {
        on_exhausted: ExhaustionPolicy::GiveUp,
        ..SupervisionPolicy::ESSENTIAL
    };
    for nth in 0..N_SENDERS {
        let (sender_system, log, trace) = (system.clone(), log.clone(), world.trace().clone());
        let sender = move || SenderActor {
            nth,
            system: sender_system.clone(),
            log: log.clone(),
            trace: trace.clone(),
        };
        let child = ChildSpec::new(format!("sender/{nth}"), Executor::Control)
            .with_mailbox_capacity(8)
            .restart(restart);
        system.start(child, sender).expect("a new system has no actors");
    }
    system
}

async fn report(world: &SimWorld, system: &ActorSystem) {
    let top = system.query(InspectionQuery::Top { by: TopSortKey::Handled, limit: 10 }).await;
    let InspectionReply::Top { actors } = top else { unreachable!("a Top query gets a Top reply") };
    for it in actors {
        let (handled, restarts) = (it.handled, it.restarts);
        world.trace_event(format_args!("{} handled {handled}, restarts {restarts}", it.address));
    }
}

/// A message between senders.
#[derive(Debug)]
struct Ping {
    hops: u64,
}

impl ActorMessage for Ping {
    type Reply = ();
    const NAME: &'static str = "Ping";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Shed;
}

/// Appends a line to the log. The reply, with the log's new length, is sent once the line is durable.
#[derive(Debug)]
struct Append {
    line: String,
}

impl ActorMessage for Append {
    type Reply = Result<u64, String>;
    const NAME: &'static str = "Append";
}

/// Forwards pings to other senders after a delay, and sometimes panics.
struct SenderActor {
    nth: u64,
    system: ActorSystem,
    log: ActorRef<LogActor>,
    trace: Trace,
}

impl SenderActor {
    fn trace_event(&self, event: impl std::fmt::Display) {
        self.trace
            .write(self.system.env().monotonic(), format_args!("sender/{} {event}", self.nth));
    }

    fn send_ping(&self, ctx: &mut Context<Self>, hops: u64) {
        let env = self.system.env();
        let other = env.random_u64() % N_SENDERS;
        if let Some(other) = self.system.find::<SenderActor>(&format!("sender/{other}")) {
            other.tell_from(self, ctx, Ping { hops });
        }
    }
}

impl Actor for SenderActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.trace_event("starts");
        ctx.run_interval(Duration::from_millis(700), |actor, ctx| actor.send_ping(ctx, 3));
    }
}

impl Inspect for SenderActor {
    const KIND: &'static str = "Sender";

    fn state(&self) -> kactor_json::Value {
        kactor_json::json!({ "nth": self.nth })
    }
}

impl Handler<Tell<Ping>> for SenderActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Ping>, ctx: &mut Context<Self>) {
        let (hops, TraceContext { trace, from, .. }) = (tell.body.hops, &tell.trace_context);
        self.trace_event(format_args!(
            "received ping with {hops} hops left from {from} trace {trace}"
        ));
        let random_percent = self.system.env().random_u64() % 100;
        assert!(random_percent >= 3, "deliberate panic, with a probability of 3%");
        if hops > 0 {
            let delay = Duration::from_micros(random_percent * 977);
            ctx.run_later(delay, move |actor, ctx| actor.send_ping(ctx, hops - 1));
        }
        let deadline = self.system.deadline(Duration::from_secs(1));
        let line = format!("{trace} {hops}\n");
        let appended = tell.trace_context.propagate(self.log.ask(Append { line }, deadline));
        ctx.spawn(appended.into_actor(self).map(|log_len, actor, _| {
            actor.trace_event(format_args!("logged: {log_len:?}"));
        }));
    }
}

/// Owns the log file and syncs after every line.
struct LogActor {
    system: ActorSystem,
    len: u64,
}

impl Actor for LogActor {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Context<Self>) {
        let disk = &self.system.env().disk;
        disk.create_dir_all(Path::new("/data")).expect("the simulated disk has space");
        let log = disk.open(Path::new(LOG_PATH), OpenMode::ReadWriteCreate);
        self.len = log.and_then(|it| it.len()).expect("the simulated disk has space");
    }
}

impl Inspect for LogActor {
    const KIND: &'static str = "Log";

    fn state(&self) -> kactor_json::Value {
        kactor_json::json!({ "len": self.len })
    }
}

impl Handler<Ask<Append>> for LogActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<Append>, ctx: &mut Context<Self>) {
        let Ask { body, reply, .. } = ask;
        let offset = self.len;
        self.len += body.line.len() as u64;
        let (disk, len) = (self.system.env().disk.clone(), self.len);
        let written = async move {
            let log = disk.open(Path::new(LOG_PATH), OpenMode::ReadWrite)?;
            log.write_all_at(offset, body.line.as_bytes())?;
            log.sync_data().await
        };
        let done = written.into_actor(self).map(move |done: std::io::Result<()>, _, _| {
            reply.reply(done.map(|()| len).map_err(|it| it.to_string()));
        });
        ctx.wait(done);
    }
}
