//! Property test of the mailbox against a simple model: ordering, capacity, coalescing and closing.

use std::collections::VecDeque;
use std::time::Duration;

use actix::{Actor, Context, Handler};
use kactor_protocol::message::OverloadPolicy;
use kactor_protocol::{EnvelopeId, TraceId};
use proptest::prelude::*;

use super::{Envelope, Mailbox, MailboxItem, ReserveError, TellPayload, tell_envelope};
use crate::message::{ActorMessage, MessageOrigin, Tell, TraceContext};

struct NoopActor;

impl Actor for NoopActor {
    type Context = Context<Self>;
}

struct Plain(u32);

impl ActorMessage for Plain {
    type Reply = ();
    const NAME: &'static str = "Plain";
}

struct Coalescing {
    key: u64,
    value: u32,
}

impl ActorMessage for Coalescing {
    type Reply = ();
    const NAME: &'static str = "Coalescing";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;

    fn coalesce_key(&self) -> u64 {
        self.key
    }
}

impl Handler<Tell<Plain>> for NoopActor {
    type Result = ();

    fn handle(&mut self, _: Tell<Plain>, _: &mut Context<Self>) {}
}

impl Handler<Tell<Coalescing>> for NoopActor {
    type Result = ();

    fn handle(&mut self, _: Tell<Coalescing>, _: &mut Context<Self>) {}
}

#[derive(Debug, Clone)]
enum Op {
    Plain,
    Coalescing { key: u64, host: Option<&'static str> },
    Take,
    Close,
}

fn op_strategy() -> impl Strategy<Value = Op> {
    let host = prop_oneof![Just(None), Just(Some("n1")), Just(Some("n2"))];
    prop_oneof![
        6 => Just(Op::Plain),
        6 => (0..2_u64, host).prop_map(|(key, host)| Op::Coalescing { key, host }),
        6 => Just(Op::Take),
        1 => Just(Op::Close),
    ]
}

/// A message in the model: its coalesce key and its value.
type ModelMessage = (Option<(u64, Option<&'static str>)>, u32);

fn trace_context(host: Option<&str>) -> TraceContext {
    let from = match host {
        None => MessageOrigin::Local(None),
        Some(host) => {
            MessageOrigin::Peer { host: kactor_protocol::HostId::new(host).unwrap(), actor: None }
        }
    };
    TraceContext { trace: TraceId(1), message_id: EnvelopeId(1), cause: EnvelopeId(0), from }
}

fn message_value(mut envelope: Envelope) -> u32 {
    let payload = envelope.payload.as_any();
    if let Some(plain) = payload.downcast_mut::<TellPayload<NoopActor, Plain>>() {
        return plain.0.take().unwrap().0;
    }
    payload.downcast_mut::<TellPayload<NoopActor, Coalescing>>().unwrap().0.take().unwrap().value
}

proptest! {
    #[test]
    fn behaves_like_bounded_coalescing_queue(
        ops in proptest::collection::vec(op_strategy(), 1..80),
        len_max in 1_u32..6,
    ) {
        let mailbox = Mailbox::new(len_max);
        let mut model: VecDeque<ModelMessage> = VecDeque::new();
        let mut closed = false;
        for (index, op) in (0_u32..).zip(ops) {
            let (envelope, expected) = match op {
                Op::Plain => {
                    let envelope = tell_envelope::<NoopActor, _>(Plain(index), trace_context(None), Duration::ZERO);
                    (envelope, (None, index))
                }
                Op::Coalescing { key, host } => {
                    let message = Coalescing { key, value: index };
                    let envelope = tell_envelope::<NoopActor, _>(message, trace_context(host), Duration::ZERO);
                    (envelope, (Some((key, host)), index))
                }
                Op::Take => {
                    let taken = mailbox.next(std::task::Waker::noop());
                    let taken = taken.map(|it| match it {
                        MailboxItem::Message(envelope) => message_value(envelope),
                        MailboxItem::Control(_) => unreachable!("the test sends no control messages"),
                    });
                    prop_assert_eq!(taken, model.pop_front().map(|it| it.1));
                    continue;
                }
                Op::Close => {
                    let remaining: Vec<u32> = mailbox.close().into_iter().map(message_value).collect();
                    prop_assert_eq!(remaining, model.drain(..).map(|it| it.1).collect::<Vec<_>>());
                    closed = true;
                    continue;
                }
            };
            let replaced = model.iter_mut().find(|it| it.0.is_some() && it.0 == expected.0);
            let Some(envelope) = mailbox.coalesce(envelope) else {
                replaced.expect("the mailbox coalesced a message that the model did not").1 = index;
                continue;
            };
            prop_assert!(replaced.is_none());
            match mailbox.try_reserve() {
                Ok(permit) => {
                    prop_assert!(!closed && model.len() < len_max as usize);
                    prop_assert!(mailbox.push(envelope, permit).is_ok());
                    model.push_back(expected);
                }
                Err(ReserveError::Full) => prop_assert!(!closed && model.len() == len_max as usize),
                Err(ReserveError::Closed) => prop_assert!(closed),
            }
            prop_assert_eq!(mailbox.len(), model.len());
        }
    }
}
