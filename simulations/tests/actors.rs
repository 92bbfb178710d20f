//! Tests the actor runtime's guarantees under many seeds: actors fail at random, and senders never hang.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_protocol::{HostId, Incarnation};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::prelude::*;
use kactor_runtime::{ExhaustionPolicy, LocalDelivery};
use kactor_simulations::SimWorld;
use parking_lot::Mutex;

struct Step {
    sender: u64,
    nth: u64,
}

impl ActorMessage for Step {
    type Reply = u64;
    const NAME: &'static str = "Step";
}

type HandledSteps = Arc<Mutex<Vec<(u64, u64)>>>;

/// Handles steps. One in ten panics, one in ten gets a late reply, and one in ten gets none.
struct FlakyActor {
    env: Env,
    handled: HandledSteps,
}

impl Actor for FlakyActor {
    type Context = Context<Self>;
}

impl Inspect for FlakyActor {
    const KIND: &'static str = "Flaky";

    fn state(&self) -> kactor_json::Value {
        kactor_json::Value::Null
    }
}

impl Handler<Ask<Step>> for FlakyActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<Step>, ctx: &mut Context<Self>) {
        let Step { sender, nth } = ask.body;
        self.handled.lock().push((sender, nth));
        match self.env.random_u64() % 10 {
            0 => panic!("deliberate panic"),
            1 => drop(ask.reply),
            2 => {
                let delay = self.env.sleep(Duration::from_secs(2));
                ctx.spawn(delay.into_actor(self).map(move |(), _, _| ask.reply.reply(nth)));
            }
            _ => ask.reply.reply(nth),
        }
    }
}

const N_SENDERS: u64 = 3;
const N_STEPS: u64 = 40;

/// The results of one sender's asks, in order.
type Outcomes = Vec<Result<u64, Rejection>>;

/// Returns each sender's results, the steps that the actor handled, and its restart count.
fn run(seed: u64) -> (Vec<Outcomes>, Vec<(u64, u64)>, u32) {
    SimWorld::run(seed, |world| async move {
        let host = world.host("n1");
        let env = host.env().clone();
        let name = HostId::new("n1").unwrap();
        let system = ActorSystem::new(env.clone(), name, Incarnation(1), LocalDelivery::Serialized);
        let handled = HandledSteps::default();
        let restart = SupervisionPolicy {
            restarts_max: 10_000,
            backoff_max: Duration::from_millis(400),
            on_exhausted: ExhaustionPolicy::GiveUp,
            ..SupervisionPolicy::ESSENTIAL
        };
        let flaky = system
            .start(
                ChildSpec::new("flaky", Executor::Control)
                    .with_mailbox_capacity(2)
                    .restart(restart),
                {
                    let handled = handled.clone();
                    move || FlakyActor { env: env.clone(), handled: handled.clone() }
                },
            )
            .unwrap();
        let senders = (0..N_SENDERS).map(|sender| {
            let (flaky, system) = (flaky.clone(), system.clone());
            async move {
                let mut outcomes = Vec::new();
                for nth in 0..N_STEPS {
                    let deadline = system.deadline(Duration::from_secs(1));
                    outcomes.push(flaky.ask(Step { sender, nth }, deadline).await);
                }
                outcomes
            }
        });
        let outcomes = futures::future::join_all(senders).await;
        let report =
            system.query(InspectionQuery::Inspect { actor: flaky.address().name.clone() }).await;
        let InspectionReply::Inspect { report } = report else { panic!("{report:?}") };
        system.stop_all().await;
        let handled = handled.lock().clone();
        (outcomes, handled, report.row.restarts)
    })
}

#[test]
fn every_ask_completes_once_with_a_known_outcome() {
    let mut total_failed = 0;
    for seed in 0..20 {
        let (outcomes, handled, restarts) = run(seed);
        for (sender, outcomes) in outcomes.iter().enumerate() {
            assert_eq!(outcomes.len() as u64, N_STEPS, "seed {seed}");
            for (nth, outcome) in outcomes.iter().enumerate() {
                match outcome {
                    Ok(reply) => {
                        assert_eq!(*reply, nth as u64, "seed {seed}: the reply matches the request")
                    }
                    Err(Rejection::Failed | Rejection::Ignored) => {
                        let step = (sender as u64, nth as u64);
                        assert!(handled.contains(&step), "seed {seed}: {step:?} was handled");
                    }
                    Err(Rejection::DeadlineExceeded | Rejection::Overloaded) => {}
                    Err(other) => panic!("seed {seed}: {other}"),
                }
            }
        }
        let n_failed =
            outcomes.iter().flatten().filter(|it| **it == Err(Rejection::Failed)).count();
        total_failed += n_failed;
        assert!(restarts as usize >= n_failed, "seed {seed}: each failure is a restart");
    }
    assert!(total_failed > 20, "too few failures to be meaningful: {total_failed}");
}

#[test]
fn messages_from_one_sender_are_handled_in_order_at_most_once() {
    for seed in 0..20 {
        let (_, handled, _) = run(seed);
        for sender in 0..N_SENDERS {
            let steps: Vec<u64> =
                handled.iter().filter(|it| it.0 == sender).map(|it| it.1).collect();
            assert!(steps.len() > 1, "seed {seed}: too few messages to have an order: {steps:?}");
            assert!(steps.windows(2).all(|pair| pair[0] < pair[1]), "seed {seed}: {steps:?}");
        }
    }
}
