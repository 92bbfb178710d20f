//! Tests of mailbox capacity, ordering and replies.

use std::time::Duration;

use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_protocol::store::{Propose, ProposeError};
use kactor_protocol::{Revision, TraceId};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;

use crate::test_actor::*;

async fn block_actor(actor: &ActorRef<TestActor>, handle: &TestActorHandle, system: &ActorSystem) {
    actor.tell(Block {}).await.unwrap();
    wait_until(system, async || handle.lines().contains(&"blocked".to_owned())).await;
}

#[test]
fn full_mailbox_rejects_try_tell_and_blocks_tell() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 2);
        block_actor(&actor, &handle, &system).await;
        actor.try_tell(log_message("a")).unwrap();
        actor.try_tell(log_message("b")).unwrap();
        let rejected = actor.try_tell(log_message("c")).unwrap_err();
        assert_eq!((rejected.body.text.as_str(), rejected.reason), ("c", Rejection::Overloaded));

        let mut pending_send = Box::pin(actor.tell(log_message("d")));
        assert!(futures::poll!(&mut pending_send).is_pending(), "the mailbox is full");
        handle.gate.add_permits(1);
        pending_send.await.unwrap();
        wait_until(&system, async || handle.lines().len() == 6).await;
        assert_eq!(handle.lines(), ["created", "blocked", "unblocked", "a", "b", "d"]);
    });
}

#[test]
fn shed_messages_are_rejected_immediately_as_dead_letters() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 1);
        block_actor(&actor, &handle, &system).await;
        let shed = || LogOrShed { text: "x".into() };
        actor.tell(shed()).await.unwrap();
        assert_eq!(actor.tell(shed()).await, Err(Rejection::Overloaded));
        let InspectionReply::Dead { dead_letters: messages, total } =
            system.query(InspectionQuery::Dead { limit: 9 }).await
        else {
            panic!("unexpected reply")
        };
        assert_eq!((total, messages[0].message.as_str()), (1, "LogOrShed"));
        assert!(messages[0].to.starts_with("probe@n1#"), "{}", messages[0].to);
    });
}

#[test]
fn coalescing_keeps_only_newest_message_in_one_slot() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 2);
        block_actor(&actor, &handle, &system).await;
        for n in 0..50 {
            actor.tell(LogCoalesced { text: format!("wake {n}") }).await.unwrap();
        }
        actor.try_tell(log_message("queued later")).unwrap();
        handle.gate.add_permits(1);
        wait_until(&system, async || handle.lines().len() == 5).await;
        assert_eq!(handle.lines()[3..], ["wake 49", "queued later"]);
        actor.tell(LogCoalesced { text: "again".into() }).await.unwrap();
        wait_until(&system, async || handle.lines().len() == 6).await;
        assert_eq!(handle.lines()[5], "again");
    });
}

#[test]
fn messages_from_one_sender_stay_ordered_under_backpressure() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 3);
        for n in 0..500 {
            actor.tell(log_message(n)).await.unwrap();
        }
        let length = actor.ask(GetLineCount {}, system.deadline(TIMEOUT)).await.unwrap();
        assert_eq!(length, 501);
        let sent: Vec<String> = (0..500).map(|it| it.to_string()).collect();
        assert_eq!(handle.lines()[1..], sent);
    });
}

#[test]
fn unanswered_ask_fails_at_deadline() {
    block_on(async |system| {
        let (actor, _) = start_default_actor(&system, 4);
        let short_deadline = system.deadline(Duration::from_millis(5));
        assert_eq!(actor.ask(HoldReply {}, short_deadline).await, Err(Rejection::DeadlineExceeded));
    });
}

#[test]
fn ask_that_expired_in_mailbox_is_not_handled() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 4);
        block_actor(&actor, &handle, &system).await;
        let short_deadline = system.deadline(Duration::from_millis(5));
        assert_eq!(actor.ask(Panic {}, short_deadline).await, Err(Rejection::DeadlineExceeded));
        handle.gate.add_permits(1);
        assert_eq!(actor.ask(GetLineCount {}, system.deadline(TIMEOUT)).await, Ok(3));
        assert_eq!(
            handle.lines(),
            ["created", "blocked", "unblocked"],
            "the expired message must not be handled"
        );
    });
}

#[test]
fn ask_waits_for_capacity_only_until_deadline() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 1);
        block_actor(&actor, &handle, &system).await;
        actor.try_tell(log_message("fills the mailbox")).unwrap();
        let short_deadline = system.deadline(Duration::from_millis(5));
        assert_eq!(actor.ask(GetLineCount {}, short_deadline).await, Err(Rejection::Overloaded));
    });
}

#[test]
fn dropped_reply_sender_yields_ignored() {
    block_on(async |system| {
        let (actor, _) = start_default_actor(&system, 4);
        let reply = actor.ask(Ignore {}, system.deadline(TIMEOUT)).await;
        assert_eq!(reply, Err(Rejection::Ignored));
    });
}

#[test]
fn concurrent_asks_each_get_their_own_reply() {
    block_on(async |system| {
        let (actor, _) = start_default_actor(&system, 8);
        let pending_ask = (0..64_u64).map(|n| {
            let touch = |it| kactor_protocol::store::Write::Touch {
                key: kactor_protocol::store::Key::new("", "pods", "a", &format!("p{it}")).unwrap(),
            };
            let writes = (0..n).map(touch).collect();
            let propose =
                Propose { leader_epoch: None, guards: Vec::new(), writes, trace: TraceId(n) };
            actor.ask(propose, system.deadline(TIMEOUT))
        });
        let replies = futures::future::join_all(pending_ask).await;
        for (n, reply) in replies.into_iter().enumerate() {
            match (n, reply.unwrap()) {
                (0, Err(ProposeError::Invalid { .. })) => {}
                (n, Ok(committed)) => assert_eq!(committed.revision, Revision(n as u64)),
                (n, other) => panic!("{n}: {other:?}"),
            }
        }
    });
}

#[test]
fn message_to_stopped_actor_is_dead_letter() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 4);
        block_actor(&actor, &handle, &system).await;
        actor.try_tell(log_message("queued")).unwrap();
        let mut pending_ask = Box::pin(actor.ask(GetLineCount {}, system.deadline(TIMEOUT)));
        assert!(futures::poll!(&mut pending_ask).is_pending());
        assert!(system.find::<TestActor>("probe").is_some());
        assert!(system.find::<Relay>("probe").is_none(), "the actor has another type");
        handle.gate.add_permits(1);
        system.stop(&actor_name("probe")).await;
        let late = actor.tell(log_message("late")).await;
        assert_eq!(late, Err(Rejection::Stopped));
        assert!(
            matches!(pending_ask.await, Ok(4 | 3) | Err(Rejection::Stopped)),
            "the ask must get a reply or be rejected"
        );
        let InspectionReply::Dead { dead_letters: messages, .. } =
            system.query(InspectionQuery::Dead { limit: 9 }).await
        else {
            panic!("unexpected reply")
        };
        assert_eq!(messages.last().unwrap().message, "Log");
        assert!(system.find::<TestActor>("probe").is_none(), "a stopped actor is unregistered");
    });
}

#[test]
fn handler_receives_trace_context_of_sender() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 4);
        let deadline = system.deadline(TIMEOUT);
        let trace = TraceId(0xabc);
        let _ = kactor_runtime::traced(trace, async {
            actor
                .ask(
                    Propose { leader_epoch: None, guards: vec![], writes: vec![], trace },
                    deadline,
                )
                .await
        })
        .await
        .unwrap();
        assert_eq!(handle.lines()[1], "propose from - trace 0000000000000abc");
    });
}

#[test]
fn tell_from_pauses_sender_while_receiver_is_full() {
    block_on(async |system| {
        let (slow, slow_handle) = start_test_actor(
            &system,
            ChildSpec::new("slow", Executor::Node).with_mailbox_capacity(1),
        );
        block_actor(&slow, &slow_handle, &system).await;
        let relayed = TestActorHandle::new();
        let relay = system
            .start(ChildSpec::new("relay", Executor::Control), {
                let (slow, relayed) = (slow.clone(), relayed.clone());
                move || Relay { to: slow.clone(), handle: relayed.clone() }
            })
            .unwrap();
        for n in 0..4 {
            relay.tell(log_message(n)).await.unwrap();
        }
        wait_until(&system, async || relayed.lines().len() == 2).await;
        slow_handle.gate.add_permits(1);
        wait_until(&system, async || slow_handle.lines().len() == 7).await;
        assert_eq!(slow_handle.lines()[3..], ["0", "1", "2", "3"]);
    });
}

/// Forwards every message that it receives.
struct Relay {
    to: ActorRef<TestActor>,
    handle: TestActorHandle,
}

impl Actor for Relay {
    type Context = Context<Self>;
}

impl Inspect for Relay {
    const KIND: &'static str = "Relay";

    fn state(&self) -> kactor_json::Value {
        kactor_json::Value::Null
    }
}

impl Handler<Tell<Log>> for Relay {
    type Result = ();

    fn handle(&mut self, tell: Tell<Log>, ctx: &mut Context<Self>) {
        self.handle.write(&tell.body.text);
        self.to.tell_from(self, ctx, tell.body);
    }
}
