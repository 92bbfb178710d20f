//! Tests of panics, restarts, giving up, escalation and shutdown.

use std::time::Duration;

use kactor_protocol::inspection::{ActorStatus, InspectionQuery, InspectionReply};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, ExhaustionPolicy};

use crate::test_actor::*;

#[test]
fn panic_loses_only_current_message() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 8);
        actor.tell(Block {}).await.unwrap();
        let mut failing = Box::pin(actor.ask(Panic {}, system.deadline(TIMEOUT)));
        assert!(futures::poll!(&mut failing).is_pending());
        actor.tell(log_message("after")).await.unwrap();
        handle.gate.add_permits(1);
        assert_eq!(failing.await, Err(Rejection::Failed));
        wait_until(&system, async || handle.lines().last().is_some_and(|it| it == "after")).await;
        // The panicked instance was dropped without a graceful stop.
        assert_eq!(handle.lines(), ["created", "blocked", "unblocked", "created", "after"]);
        let InspectionReply::Inspect { report } =
            system.query(InspectionQuery::Inspect { actor: actor_name("probe") }).await
        else {
            panic!("unexpected reply")
        };
        assert_eq!(report.row.restarts, 1);
        assert_eq!(report.row.last_error.as_deref(), Some("test panic"));
        assert_eq!(report.row.status, ActorStatus::Running);
    });
}

#[test]
fn gives_up_after_restart_limit_and_notifies_watchers() {
    block_on(async |system| {
        let (actor, handle) = start_default_actor(&system, 8);
        let (watcher, observed) =
            start_test_actor(&system, ChildSpec::new("watcher", Executor::Control));
        system.watch(actor_name("probe"), watcher.recipient()).unwrap();
        // Block the actor, so that it cannot give up before the last message is queued.
        actor.tell(Block {}).await.unwrap();
        for _ in 0..=FAST_RESTART.restarts_max {
            actor.tell(Panic {}).await.unwrap();
        }
        actor.tell(log_message("never read")).await.unwrap();
        handle.gate.add_permits(1);
        wait_until(&system, async || observed.lines().len() == 2).await;
        assert_eq!(observed.lines()[1], r#"probe down: GaveUp { error: "test panic" }"#);
        assert_eq!(handle.lines(), ["created", "blocked", "unblocked", "created", "created"]);
        assert_eq!(actor.tell(log_message("late")).await, Err(Rejection::Stopped));
        let InspectionReply::Dead { total, .. } =
            system.query(InspectionQuery::Dead { limit: 1 }).await
        else {
            panic!("unexpected reply")
        };
        assert_eq!(total, 2, "the queued message and the late one");
    });
}

#[test]
fn panic_in_step_returns_error_without_restart() {
    block_on(async |system| {
        let (handle, other) = (TestActorHandle::new(), TestActorHandle::new());
        let actor = system
            .start(ChildSpec::new("probe", Executor::Control), {
                let (system, handle) = (system.clone(), handle.clone());
                let child = ChildSpec::new("child", Executor::Control).with_parent("probe");
                move || {
                    let probe = TestActor::new(handle.clone());
                    probe.with_child(child.clone(), other.clone(), system.clone())
                }
            })
            .unwrap();
        let result = actor.ask(PanicInStep {}, system.deadline(TIMEOUT)).await.unwrap();
        assert_eq!(result.unwrap_err().message, "test panic");
        assert_eq!(
            actor.ask(GetLineCount {}, system.deadline(TIMEOUT)).await,
            Ok(1),
            "the actor must not restart"
        );
        let InspectionReply::Inspect { report } =
            system.query(InspectionQuery::Inspect { actor: actor_name("probe") }).await
        else {
            panic!("unexpected reply")
        };
        assert_eq!(report.row.last_error.as_deref(), Some("test panic"));
        assert_eq!(report.row.restarts, 0);
    });
}

#[test]
fn backoff_doubles_up_to_maximum() {
    let restart = SupervisionPolicy {
        backoff_min: Duration::from_millis(100),
        backoff_max: Duration::from_secs(1),
        ..FAST_RESTART
    };
    let backoffs =
        [1, 2, 3, 4, 5, 100].map(|failure_count| restart.backoff(failure_count).as_millis());
    assert_eq!(backoffs, [100, 200, 400, 800, 1000, 1000]);
}

#[test]
fn escalation_restarts_parent_and_children() {
    block_on(async |system| {
        let restart = SupervisionPolicy {
            restarts_max: 0,
            on_exhausted: ExhaustionPolicy::Escalate,
            ..FAST_RESTART
        };
        let child =
            ChildSpec::new("child", Executor::Control).with_parent("parent").restart(restart);
        let (parent_handle, child_handle) = (TestActorHandle::new(), TestActorHandle::new());
        system
            .start(ChildSpec::new("parent", Executor::Control).restart(FAST_RESTART), {
                let (parent_handle, child_handle, system) =
                    (parent_handle.clone(), child_handle.clone(), system.clone());
                move || {
                    TestActor::new(parent_handle.clone()).with_child(
                        child.clone(),
                        child_handle.clone(),
                        system.clone(),
                    )
                }
            })
            .unwrap();
        wait_until(&system, async || system.find::<TestActor>("child").is_some()).await;
        let first = system.find::<TestActor>("child").unwrap();
        first.tell(Panic {}).await.unwrap();
        wait_until(&system, async || child_handle.lines().len() == 2).await;
        assert_eq!(parent_handle.lines(), ["created", "created"]);
        let second = system.find::<TestActor>("child").unwrap();
        assert!(second.address().incarnation > first.address().incarnation);
        let InspectionReply::Inspect { report } =
            system.query(InspectionQuery::Inspect { actor: actor_name("parent") }).await
        else {
            panic!("unexpected reply")
        };
        assert_eq!(report.row.last_error.as_deref(), Some("child gave up: test panic"));
        assert_eq!(report.children, [actor_name("child")]);
    });
}

#[test]
fn escalation_from_root_fails_host() {
    block_on(async |system| {
        let restart = SupervisionPolicy {
            restarts_max: 0,
            on_exhausted: ExhaustionPolicy::Escalate,
            ..FAST_RESTART
        };
        let (actor, _) =
            start_test_actor(&system, ChildSpec::new("root", Executor::Control).restart(restart));
        actor.tell(Panic {}).await.unwrap();
        assert_eq!(system.wait_for_failure().await, "root gave up: test panic");
    });
}

#[test]
fn stop_is_graceful_and_includes_children() {
    block_on(async |system| {
        let (_, parent) = start_test_actor(&system, ChildSpec::new("parent", Executor::Control));
        let (_, child) = start_test_actor(
            &system,
            ChildSpec::new("child", Executor::Node).with_parent("parent"),
        );
        let (_, other) = start_test_actor(&system, ChildSpec::new("other", Executor::Control));
        wait_until(&system, async || {
            [&parent, &child, &other].iter().all(|it| it.lines() == ["created"])
        })
        .await;
        system.stop(&actor_name("parent")).await;
        assert_eq!(parent.lines(), ["created", "stopped"]);
        assert_eq!(child.lines(), ["created", "stopped"]);
        system.stop_all().await;
        assert_eq!(other.lines().last().map(String::as_str), Some("stopped"));
        let InspectionReply::Actors { actors } =
            system.query(InspectionQuery::Actors { prefix: String::new(), limit: 9 }).await
        else {
            panic!("unexpected reply")
        };
        assert!(actors.is_empty(), "{actors:?}");
    });
}

#[test]
fn stop_order_last_stops_after_other_actors() {
    block_on(async |system| {
        let (last, last_handle) = start_test_actor(
            &system,
            ChildSpec::new("a", Executor::Control).stop_order(StopOrder::Last),
        );
        let (other, handle) = start_test_actor(&system, ChildSpec::new("b", Executor::Control));
        other.tell(Block {}).await.unwrap();
        wait_until(&system, async || handle.lines().last().is_some_and(|it| it == "blocked")).await;
        let used_meanwhile = async {
            last.tell(log_message("still here")).await.unwrap();
            wait_until(&system, async || last_handle.lines().contains(&"still here".to_owned()))
                .await;
            handle.gate.add_permits(1);
        };
        futures::join!(system.stop_all(), used_meanwhile);
        assert_eq!(last_handle.lines(), ["created", "still here", "stopped"]);
        assert_eq!(handle.lines().last().map(String::as_str), Some("stopped"));
    });
}

#[test]
fn watching_missing_actor_notifies_immediately() {
    block_on(async |system| {
        let (watcher, observed) = start_default_actor(&system, 8);
        system.watch(actor_name("missing"), watcher.recipient()).unwrap();
        wait_until(&system, async || observed.lines().len() == 2).await;
        assert_eq!(observed.lines()[1], "missing down: NotFound");
    });
}

#[test]
fn start_requires_unique_name_and_running_parent() {
    block_on(async |system| {
        let (_, _) = start_default_actor(&system, 8);
        let start =
            |child| system.start(child, || TestActor::new(TestActorHandle::new())).err().unwrap();
        let taken = start(ChildSpec::new("probe", Executor::Control));
        assert_eq!(taken, ActorStartError::NameTaken { name: actor_name("probe") });
        let orphan = start(ChildSpec::new("x", Executor::Control).with_parent("missing"));
        assert_eq!(
            orphan,
            ActorStartError::NoParent { name: actor_name("x"), parent: actor_name("missing") }
        );
        assert!(matches!(
            start(ChildSpec::new("a b", Executor::Control)),
            ActorStartError::InvalidName { .. }
        ));
    });
}
