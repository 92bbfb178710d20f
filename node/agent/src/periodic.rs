//! Periodic work of an actor.

use std::time::Duration;

use kactor_runtime::env::Env;
use kactor_runtime::prelude::*;

/// Calls `work` once per `period`. Unlike `run_interval`, it does not make up for the calls that a stopped process has
/// missed: after a day, those would be 17,000 heartbeats and 2,900 polls of the container runtime, all at once.
pub(crate) fn run_every<A: Actor<Context = Context<A>>>(
    ctx: &mut Context<A>,
    env: &Env,
    period: Duration,
    mut work: impl FnMut(&mut A, &mut Context<A>) + 'static,
) {
    let (clock, mut not_before) = (env.clock.clone(), Duration::ZERO);
    ctx.run_interval(period, move |actor, ctx| {
        let now = clock.monotonic();
        if now >= not_before {
            not_before = now + period / 10; // Missed ticks follow each other at once.
            work(actor, ctx);
        }
    });
}
