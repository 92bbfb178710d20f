//! A test actor that records what it receives: stream data, proposals (which it replies to), and `PeerDown`
//! notifications.

use std::collections::BTreeSet;
use std::time::Duration;

use kactor_protocol::node::{StreamChannel, StreamData, StreamId};
use kactor_protocol::store::{CommitResult, Key, Propose, ProposeError, Write};
use kactor_protocol::{Revision, TraceId};
use kactor_runtime::PeerDown;
use kactor_runtime::prelude::*;
use kactor_runtime::watch;

/// Longer than any test takes.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default)]
pub struct ReceivedMessages {
    /// The stream IDs of the one-way messages (`Tell`).
    pub tells: Vec<u64>,
    /// The number of requests that expect a reply (`Ask`).
    pub n_asks: u64,
    pub peers_down: Vec<String>,
    /// The senders, as formatted by the remoting layer.
    pub from: BTreeSet<String>,
}

pub struct EchoActor {
    pub received: watch::Sender<ReceivedMessages>,
    pub pending_replies: Vec<ReplySender<Result<CommitResult, ProposeError>>>,
}

impl Actor for EchoActor {
    type Context = Context<Self>;
}

impl Inspect for EchoActor {
    const KIND: &'static str = "Echo";

    fn state(&self) -> kactor_json::Value {
        kactor_json::Value::Null
    }
}

impl Handler<Tell<StreamData>> for EchoActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<StreamData>, _: &mut Context<Self>) {
        self.received.send_modify(|it| {
            it.tells.push(tell.body.stream.0);
            it.from.insert(tell.trace_context.from.to_string());
        });
    }
}

/// A proposal without writes never gets a reply.
impl Handler<Ask<Propose>> for EchoActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<Propose>, _: &mut Context<Self>) {
        self.received.send_modify(|it| it.n_asks += 1);
        let revision = Revision(ask.body.writes.len() as u64);
        match revision {
            Revision::ZERO => self.pending_replies.push(ask.reply),
            _ => ask.reply.reply(Ok(CommitResult { revision, outcomes: Vec::new() })),
        }
    }
}

impl Handler<Tell<PeerDown>> for EchoActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<PeerDown>, _: &mut Context<Self>) {
        self.received.send_modify(|it| it.peers_down.push(tell.body.host.to_string()));
    }
}

pub fn proposal(n_writes: usize) -> Propose {
    let touch = |n| Write::Touch { key: Key::new("", "pods", "a", &format!("p{n}")).unwrap() };
    let writes = (0..n_writes).map(touch).collect();
    Propose { leader_epoch: None, guards: Vec::new(), writes, trace: TraceId(1) }
}

pub fn stream_data(number: u64) -> StreamData {
    StreamData {
        stream: StreamId(number),
        channel: StreamChannel::Stdin,
        data: bytes::Bytes::from_static(b"data"),
    }
}
