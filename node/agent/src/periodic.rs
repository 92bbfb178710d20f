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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kactor_protocol::{HostId, Incarnation};
    use kactor_runtime::LocalDelivery;
    use kactor_runtime::env::Executor;
    use kactor_sim_world::SimWorld;
    use parking_lot::Mutex;

    use super::*;

    #[derive(Clone)]
    struct Ticker {
        env: Env,
        seconds: Arc<Mutex<Vec<u64>>>,
    }

    impl Actor for Ticker {
        type Context = Context<Self>;

        fn started(&mut self, ctx: &mut Context<Self>) {
            run_every(ctx, &self.env, Duration::from_secs(5), |actor, _| {
                actor.seconds.lock().push(actor.env.monotonic().as_secs());
            });
        }
    }

    impl Inspect for Ticker {
        const KIND: &'static str = "Ticker";

        fn state(&self) -> kactor_json::Value {
            kactor_json::Value::Null
        }
    }

    #[test]
    fn work_runs_once_after_a_long_stop_and_keeps_its_rhythm() {
        SimWorld::run(1, |world| async move {
            let (host, id) = (world.host("a"), HostId::new("a").unwrap());
            let (env, seconds) = (host.env().clone(), Arc::default());
            let ticker = Ticker { env: env.clone(), seconds: Arc::clone(&seconds) };
            let system = ActorSystem::new(env, id, Incarnation(1), LocalDelivery::Serialized);
            let spec = ChildSpec::new("ticker", Executor::Control);
            system.start(spec, move || ticker.clone()).unwrap();
            for (is_paused, time) in [(false, 12), (true, 3600), (false, 9)] {
                host.set_paused(is_paused);
                world.sleep(Duration::from_secs(time)).await;
            }
            assert_eq!(*seconds.lock(), [5, 10, 3612, 3615, 3620]);
        });
    }
}
