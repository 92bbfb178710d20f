//! Test hosts with one actor each, which records what it receives: latency-priority asks (`Heartbeats`), bulk tells
//! (`StreamData`), and `PeerDown` notifications.
//!
//! An ask is an actor message that expects a reply, and a tell is a one-way message. Hosts use separate connections for
//! the two priorities, `Latency` and `Bulk`.

use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::frame::Rejection;
use kactor_protocol::message::PeerRole;
use kactor_protocol::node::{Heartbeats, NodeHeartbeat, StreamChannel, StreamData, StreamId};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{LocalDelivery, PeerDown, Recipient};
use kactor_simulations::{SimNetwork, SimWorld};
use parking_lot::Mutex;

pub fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

/// Something that the actor received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReceivedItem {
    Ask(u64),
    Tell(u64),
    PeerDown(String, String),
}

pub type ReceiveLog = Arc<Mutex<Vec<(Duration, ReceivedItem)>>>;

struct RecorderActor {
    system: ActorSystem,
    log: ReceiveLog,
    /// How long the actor waits before replying.
    reply_delay: Duration,
}

impl RecorderActor {
    fn record(&self, item: ReceivedItem) {
        self.log.lock().push((self.system.env().monotonic(), item));
    }
}

impl Actor for RecorderActor {
    type Context = Context<Self>;
}

impl Inspect for RecorderActor {
    const KIND: &'static str = "Recorder";

    fn state(&self) -> kactor_json::Value {
        kactor_json::Value::Null
    }
}

impl Handler<Ask<Heartbeats>> for RecorderActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<Heartbeats>, ctx: &mut Context<Self>) {
        self.record(ReceivedItem::Ask(ask.body.nodes[0].age_ms));
        let delay = self.system.env().sleep(self.reply_delay);
        ctx.spawn(delay.into_actor(self).map(move |(), _, _| ask.reply.reply(())));
    }
}

impl Handler<Tell<StreamData>> for RecorderActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<StreamData>, _: &mut Context<Self>) {
        self.record(ReceivedItem::Tell(tell.body.stream.0));
    }
}

impl Handler<Tell<PeerDown>> for RecorderActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<PeerDown>, _: &mut Context<Self>) {
        self.record(ReceivedItem::PeerDown(tell.body.host.to_string(), tell.body.reason));
    }
}

/// A test host.
#[derive(Clone)]
pub struct TestHost {
    pub system: ActorSystem,
    pub log: ReceiveLog,
    peer_down: Recipient<PeerDown>,
}

pub struct NetHarness {
    pub world: Rc<SimWorld>,
    pub network: SimNetwork,
    n_starts: RefCell<u64>,
}

pub fn run<T, F>(seed: u64, scenario: impl FnOnce(Rc<NetHarness>) -> F) -> T
where
    F: Future<Output = T>,
{
    SimWorld::run(seed, |world| async move {
        let network = SimNetwork::new(world.host("network").env().clone());
        network.trace_frames(Some(world.trace().clone()));
        scenario(Rc::new(NetHarness { world, network, n_starts: RefCell::default() })).await
    })
}

impl NetHarness {
    pub fn add_host(&self, name: &str) -> TestHost {
        self.add_slow_host(name, Duration::ZERO)
    }

    /// Adds two control hosts, `a` and `b`, that watch each other.
    pub fn pair(&self) -> (TestHost, TestHost) {
        let (a, b) = (self.add_host("a"), self.add_host("b"));
        a.watch("b");
        b.watch("a");
        (a, b)
    }

    /// Adds a host that delays its replies.
    pub fn add_slow_host(&self, name: &str, reply_delay: Duration) -> TestHost {
        *self.n_starts.borrow_mut() += 1;
        let incarnation = Incarnation(*self.n_starts.borrow());
        let env = self.world.host(name).env().clone();
        let transport = self.network.transport(&host(name));
        let system = ActorSystem::with_transport(
            env,
            host(name),
            incarnation,
            LocalDelivery::ByValue,
            transport,
        );
        self.network.attach(&system, &[PeerRole::Control]);
        let log = ReceiveLog::default();
        let recorder = {
            let (system, log) = (system.clone(), log.clone());
            move || RecorderActor { system: system.clone(), log: log.clone(), reply_delay }
        };
        let child = ChildSpec::new("recorder", Executor::Control).with_mailbox_capacity(4096);
        let recorder = system.start(child, recorder).unwrap();
        recorder.accept_remote_asks::<Heartbeats>().accept_remote_tells::<StreamData>();
        let peer_down = recorder.recipient();
        TestHost { system, log, peer_down }
    }

    pub async fn wait_until(&self, description: &str, mut condition: impl FnMut() -> bool) {
        let start = self.world.now();
        while !condition() {
            assert!(
                self.world.now() - start < Duration::from_secs(60),
                "timed out waiting until {description}"
            );
            self.world.sleep(Duration::from_millis(5)).await;
        }
    }
}

fn recorder_address(name: &str) -> ActorAddress {
    let recorder = ActorName::new("recorder").unwrap();
    ActorAddress { host: host(name), name: recorder, incarnation: Incarnation::default() }
}

impl TestHost {
    /// Starts recording `PeerDown` notifications for this peer.
    pub fn watch(&self, peer: &str) {
        self.system.watch_peer(host(peer), self.peer_down.clone()).unwrap();
    }

    /// Sends a latency-priority ask.
    pub async fn ask(&self, to: &str, nth: u64, seconds: u64) -> Result<(), Rejection> {
        let nodes = vec![NodeHeartbeat { node: "n".to_owned(), age_ms: nth }];
        let deadline = self.system.deadline(Duration::from_secs(seconds));
        self.system
            .remote_request_sender::<Heartbeats>(recorder_address(to))
            .ask(Heartbeats { nodes }, deadline)
            .await
    }

    /// Sends a bulk tell of `n_bytes`.
    pub async fn tell(&self, to: &str, nth: u64, n_bytes: usize) -> Result<(), Rejection> {
        let data = Bytes::from(vec![0; n_bytes]);
        let body = StreamData { stream: StreamId(nth), channel: StreamChannel::Stdout, data };
        self.system.remote_recipient::<StreamData>(recorder_address(to)).tell(body).await
    }

    pub fn received(&self) -> Vec<ReceivedItem> {
        self.log.lock().iter().map(|it| it.1.clone()).collect()
    }

    pub fn received_tells(&self) -> Vec<u64> {
        let nth = |it| match it {
            ReceivedItem::Tell(nth) => Some(nth),
            _ => None,
        };
        self.received().into_iter().filter_map(nth).collect()
    }

    /// Returns the times at which `peer` was reported down.
    pub fn peer_down_times(&self, peer: &str) -> Vec<Duration> {
        let log = self.log.lock();
        let lost = log
            .iter()
            .filter(|it| matches!(&it.1, ReceivedItem::PeerDown(host, _) if host == peer));
        lost.map(|it| it.0).collect()
    }
}
