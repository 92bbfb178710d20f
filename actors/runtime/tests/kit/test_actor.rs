//! The actor that the tests send messages to, and its fixtures.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::store::{CommitResult, Propose, ProposeError};
use kactor_protocol::{ActorName, HostId, Incarnation, Revision};
use kactor_runtime::env::{Env, Executor, HostRuntime};
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorDown, ExhaustionPolicy, LocalDelivery};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// Long enough that no test hits it by accident.
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub fn block_on<F: Future>(test: impl FnOnce(ActorSystem) -> F) -> F::Output {
    let runtime = HostRuntime::start();
    let system = new_system(runtime.env(), "n1", LocalDelivery::Serialized);
    runtime.block_on(test(system)).unwrap()
}

pub fn new_system(env: &Env, host: &str, delivery: LocalDelivery) -> ActorSystem {
    ActorSystem::new(env.clone(), HostId::new(host).unwrap(), Incarnation(1), delivery)
}

pub fn actor_name(text: &str) -> ActorName {
    ActorName::new(text).unwrap()
}

/// Polls until the condition holds. Use it for conditions that send no notification.
pub async fn wait_until(system: &ActorSystem, mut condition: impl AsyncFnMut() -> bool) {
    while !condition().await {
        system.env().sleep(Duration::from_millis(1)).await;
    }
}

macro_rules! messages {
    ($($(#[$doc:meta])* $name:ident $fields:tt => $reply:ty, $overload:ident;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone)]
        pub struct $name $fields

        impl ActorMessage for $name {
            type Reply = $reply;
            const NAME: &'static str = stringify!($name);
            const OVERLOAD: OverloadPolicy = OverloadPolicy::$overload;
        }
    )*};
}
messages! {
    /// Appends its text to the test actor's log.
    Log { pub text: String } => (), Wait;
    /// Like `Log`, but shed when the mailbox is full.
    LogOrShed { pub text: String } => (), Shed;
    /// Like `Log`, but coalesced.
    LogCoalesced { pub text: String } => (), Coalesce;
    /// Blocks the actor until the test adds a permit to `TestActorHandle::gate`.
    Block { } => (), Wait;
    Panic { } => (), Wait;
    /// Replies with the number of lines in the log.
    GetLineCount { } => usize, Wait;
    /// Drops the reply sender.
    Ignore { } => (), Wait;
    /// Panics inside `run_step` and replies with the result.
    PanicInStep { } => Result<(), kactor_runtime::StepPanic>, Wait;
    /// Holds on to the reply sender and never replies.
    HoldReply { } => (), Wait;
}

/// Lets a test observe and unblock a `TestActor`, across its restarts.
#[derive(Clone)]
pub struct TestActorHandle {
    pub log: Arc<Mutex<Vec<String>>>,
    pub gate: Arc<Semaphore>,
}

impl TestActorHandle {
    pub fn new() -> Self {
        Self { log: Arc::default(), gate: Arc::new(Semaphore::new(0)) }
    }

    pub fn lines(&self) -> Vec<String> {
        self.log.lock().clone()
    }

    pub fn write(&self, line: impl Into<String>) {
        self.log.lock().push(line.into());
    }
}

impl Handler<Ask<PanicInStep>> for TestActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<PanicInStep>, _: &mut Context<Self>) {
        let system = self.child.as_ref().map(|it| it.2.clone()).unwrap();
        ask.reply.reply(system.run_step(|| panic!("test panic")));
    }
}

pub struct TestActor {
    handle: TestActorHandle,
    held_replies: Vec<ReplySender<()>>,
    /// A child that each instance of this actor starts.
    child: Option<(ChildSpec, TestActorHandle, ActorSystem)>,
    /// Checks that an actor need not be `Send`: it never leaves its executor.
    _not_send: std::rc::Rc<()>,
}

impl TestActor {
    pub fn new(handle: TestActorHandle) -> Self {
        handle.write("created");
        Self { handle, held_replies: Vec::new(), child: None, _not_send: std::rc::Rc::default() }
    }

    pub fn with_child(
        self,
        child: ChildSpec,
        handle: TestActorHandle,
        system: ActorSystem,
    ) -> Self {
        Self { child: Some((child, handle, system)), ..self }
    }
}

impl Actor for TestActor {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Context<Self>) {
        if let Some((child, handle, system)) = self.child.clone() {
            system.start(child, move || TestActor::new(handle.clone())).unwrap();
        }
    }

    fn stopped(&mut self, _: &mut Context<Self>) {
        self.handle.write("stopped");
    }
}

impl Inspect for TestActor {
    const KIND: &'static str = "Probe";

    fn state(&self) -> kactor_json::Value {
        kactor_json::json!({ "lines": self.handle.lines().len() })
    }
}

macro_rules! impl_log_handlers {
    ($($message:ident),*) => {$(
        impl Handler<Tell<$message>> for TestActor {
            type Result = ();

            fn handle(&mut self, tell: Tell<$message>, _: &mut Context<Self>) {
                annotate(format!("logged {}", tell.body.text));
                self.handle.write(tell.body.text);
            }
        }
    )*};
}

impl_log_handlers!(Log, LogOrShed, LogCoalesced);

impl Handler<Tell<Block>> for TestActor {
    type Result = ();

    fn handle(&mut self, _: Tell<Block>, ctx: &mut Context<Self>) {
        let gate = self.handle.gate.clone();
        self.handle.write("blocked");
        let gate_opened = async move { gate.acquire().await.unwrap().forget() };
        ctx.wait(gate_opened.into_actor(self).map(|(), actor, _| actor.handle.write("unblocked")));
    }
}

impl Handler<Ask<Panic>> for TestActor {
    type Result = ();

    fn handle(&mut self, _: Ask<Panic>, _: &mut Context<Self>) {
        panic!("test panic");
    }
}

impl Handler<Tell<Panic>> for TestActor {
    type Result = ();

    fn handle(&mut self, _: Tell<Panic>, _: &mut Context<Self>) {
        panic!("test panic");
    }
}

impl Handler<Ask<GetLineCount>> for TestActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<GetLineCount>, _: &mut Context<Self>) {
        ask.reply.reply(self.handle.lines().len());
    }
}

impl Handler<Ask<Ignore>> for TestActor {
    type Result = ();

    fn handle(&mut self, _: Ask<Ignore>, _: &mut Context<Self>) {}
}

impl Handler<Ask<HoldReply>> for TestActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<HoldReply>, _: &mut Context<Self>) {
        self.held_replies.push(ask.reply);
    }
}

impl Handler<Tell<ActorDown>> for TestActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<ActorDown>, _: &mut Context<Self>) {
        self.handle.write(format!("{} down: {:?}", tell.body.actor, tell.body.reason));
    }
}

impl Handler<Tell<kactor_runtime::PeerDown>> for TestActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<kactor_runtime::PeerDown>, _: &mut Context<Self>) {
        self.handle.write(format!("{} down: {}", tell.body.host, tell.body.reason));
    }
}

/// Unlike the test messages above, `Propose` is a registered wire message, so it can be sent to other hosts.
impl Handler<Ask<Propose>> for TestActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<Propose>, _: &mut Context<Self>) {
        self.handle.write(format!(
            "propose from {} trace {}",
            ask.trace_context.from, ask.trace_context.trace
        ));
        let result = match ask.body.writes.len() {
            0 => Err(ProposeError::Invalid { reason: "empty".into() }),
            n => Ok(CommitResult { revision: Revision(n as u64), outcomes: Vec::new() }),
        };
        ask.reply.reply(result);
    }
}

impl Handler<Tell<Propose>> for TestActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Propose>, _: &mut Context<Self>) {
        self.handle.write(format!("propose (tell) from {}", tell.trace_context.from));
    }
}

pub const FAST_RESTART: SupervisionPolicy = SupervisionPolicy {
    restarts_max: 2,
    window: Duration::from_secs(3600),
    backoff_min: Duration::from_millis(1),
    backoff_max: Duration::from_millis(2),
    on_exhausted: ExhaustionPolicy::GiveUp,
};

pub fn start_test_actor(
    system: &ActorSystem,
    child: ChildSpec,
) -> (ActorRef<TestActor>, TestActorHandle) {
    let handle = TestActorHandle::new();
    let shared = handle.clone();
    (system.start(child, move || TestActor::new(shared.clone())).unwrap(), handle)
}

pub fn start_default_actor(
    system: &ActorSystem,
    mailbox_len_max: u32,
) -> (ActorRef<TestActor>, TestActorHandle) {
    start_test_actor(
        system,
        ChildSpec::new("probe", Executor::Control)
            .with_mailbox_capacity(mailbox_len_max)
            .restart(FAST_RESTART),
    )
}

pub fn log_message(text: impl ToString) -> Log {
    Log { text: text.to_string() }
}
