//! Tests of inspection queries and their limits.

use expect_test::expect;
use kactor_protocol::TraceId;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply, TopSortKey};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::traced;

use crate::test_actor::*;

/// A tap query returns the messages that an actor has received since a cursor.
#[test]
fn tap_shows_annotated_messages_and_resumes_from_cursor() {
    block_on(async |system| {
        let (actor, _) = start_default_actor(&system, 8);
        traced(TraceId(5), async {
            for text in ["a", "b", "c"] {
                actor.tell(log_message(text)).await.unwrap();
            }
        })
        .await;
        actor.ask(GetLineCount {}, system.deadline(TIMEOUT)).await.unwrap();
        let tap = async |after, limit| {
            let query = InspectionQuery::Tap { actor: actor_name("probe"), after, limit };
            match system.query(query).await {
                InspectionReply::Tap { records, next } => {
                    let shown =
                        records.into_iter().map(|it| format!("{} {}", it.trace, it.summary));
                    (shown.collect::<Vec<_>>(), next)
                }
                other => panic!("{other:?}"),
            }
        };
        let (first, next) = tap(0, 2).await;
        assert_eq!(first, ["0000000000000005 logged a", "0000000000000005 logged b"]);
        let (second, next) = tap(next, 1).await;
        assert_eq!((second, next), (vec!["0000000000000005 logged c".to_owned()], 3));
    });
}

#[test]
fn hung_actor_is_reported_without_state() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 8);
        actor.tell(Block {}).await.unwrap();
        wait_until(&system, async || handle.lines().len() == 2).await;
        actor.tell(log_message("queued")).await.unwrap();
        let InspectionReply::Inspect { report } =
            system.query(InspectionQuery::Inspect { actor: actor_name("probe") }).await
        else {
            panic!("unexpected reply")
        };
        assert_eq!((report.state, report.row.mailbox_len), (None, 1));
        let InspectionReply::Mailbox { messages } =
            system.query(InspectionQuery::Mailbox { actor: actor_name("probe"), limit: 9 }).await
        else {
            panic!("unexpected reply")
        };
        assert_eq!((messages.len(), messages[0].message.as_str()), (1, "Log"));
        handle.gate.add_permits(1);
        // On a busy machine, the actor may miss the timeout of a single query.
        let has_state = async || {
            let reply = system.query(InspectionQuery::Inspect { actor: actor_name("probe") }).await;
            matches!(reply, InspectionReply::Inspect { report } if report.state.is_some())
        };
        let reported = tokio::time::timeout(TIMEOUT, wait_until(&system, has_state)).await;
        assert!(reported.is_ok(), "the unblocked actor reports its state");
    });
}

#[test]
fn why_returns_trace_events_and_trace_returns_their_messages() {
    block_on(async |system| {
        let (actor, _) = start_default_actor(&system, 8);
        let key = "//pods/default/web";
        traced(TraceId(7), async {
            system.record_trace_event(key, "0/1 nodes fit: too little memory");
            actor.tell(log_message("bind")).await.unwrap();
        })
        .await;
        actor.ask(GetLineCount {}, system.deadline(TIMEOUT)).await.unwrap();
        let why = system.query(InspectionQuery::Why { key: key.into(), limit: 9 }).await;
        let InspectionReply::Why { trace_events: events } = why else { panic!("{why:?}") };
        let shown: Vec<_> = events.iter().map(|it| format!("{} {}", it.trace, it.text)).collect();
        expect![[r#"
            [
                "0000000000000007 0/1 nodes fit: too little memory",
            ]
        "#]]
        .assert_debug_eq(&shown);
        let trace = system.query(InspectionQuery::TraceOf { key: key.into(), limit: 9 }).await;
        let InspectionReply::TraceOf { records, trace_events: events } = trace else {
            panic!("{trace:?}")
        };
        assert_eq!((records.len(), events.len()), (1, 1));
        assert_eq!(records[0].summary, "logged bind");
    });
}

#[test]
fn top_sorts_and_replies_respect_limit() {
    block_on(async |system| {
        for n in 0..5 {
            let child = ChildSpec::new(format!("pod/{n}"), Executor::Node);
            let (actor, _) = start_test_actor(&system, child);
            for _ in 0..n {
                actor.ask(GetLineCount {}, system.deadline(TIMEOUT)).await.unwrap();
            }
        }
        wait_until(&system, async || {
            let top =
                system.query(InspectionQuery::Top { by: TopSortKey::Handled, limit: 2 }).await;
            let InspectionReply::Top { actors } = top else { panic!("{top:?}") };
            assert_eq!(actors.len(), 2);
            let shown: Vec<_> =
                actors.iter().map(|it| (it.address.name.as_str(), it.handled)).collect();
            shown == [("pod/4", 4), ("pod/3", 3)]
        })
        .await;
        let listed =
            system.query(InspectionQuery::Actors { prefix: "pod/".into(), limit: 3 }).await;
        let InspectionReply::Actors { actors } = listed else { panic!("{listed:?}") };
        assert_eq!(actors.len(), 3);
        let missing = system.query(InspectionQuery::Inspect { actor: actor_name("missing") }).await;
        assert_eq!(missing, InspectionReply::NotFound { what: "actor missing".into() });
    });
}
