//! Receives the messages that nodes send for open exec, attach, port-forward and log streams, and delivers each to the
//! task that forwards that stream to its client.

use kactor_json::{Value, json};
use kactor_protocol::node::{StreamCredit, StreamData, StreamEnded};
use kactor_runtime::PeerDown;
use kactor_runtime::prelude::*;

use crate::streams::{InboundStreamMessage, SessionStreams};

/// The actor's name on every control host.
pub const NAME: &str = "streams";

pub struct StreamsActor {
    streams: SessionStreams,
}

impl StreamsActor {
    pub fn new(streams: SessionStreams) -> Self {
        Self { streams }
    }
}

impl Actor for StreamsActor {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Context<Self>) {
        if let Some(self_ref) = self.streams.system().find::<Self>(NAME) {
            self.streams.set_peer_down_recipient(self_ref.recipient::<PeerDown>());
        }
    }
}

impl Inspect for StreamsActor {
    const KIND: &'static str = "Streams";

    fn state(&self) -> Value {
        let (open, nodes) = self.streams.counts();
        json!({ "open": open, "nodes": nodes })
    }
}

impl Handler<Tell<StreamData>> for StreamsActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<StreamData>, _: &mut Context<Self>) {
        let StreamData { stream, channel, data } = tell.body;
        self.streams.deliver(
            &tell.trace_context.from,
            stream,
            InboundStreamMessage::Data(channel, data),
        );
    }
}

impl Handler<Tell<StreamCredit>> for StreamsActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<StreamCredit>, _: &mut Context<Self>) {
        self.streams.add_credit(&tell.trace_context.from, tell.body.stream, tell.body.bytes);
    }
}

impl Handler<Tell<StreamEnded>> for StreamsActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<StreamEnded>, _: &mut Context<Self>) {
        let StreamEnded { stream, end } = tell.body;
        self.streams.deliver(&tell.trace_context.from, stream, InboundStreamMessage::Ended(end));
    }
}

impl Handler<Tell<PeerDown>> for StreamsActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<PeerDown>, _: &mut Context<Self>) {
        self.streams.host_down(&tell.body.host, &tell.body.reason);
    }
}
