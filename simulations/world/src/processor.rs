//! Decides when the tasks of a simulated host may run: always, never (a paused process), or in turns (a starved one).

use std::task::Waker;
use std::time::Duration;

use crate::rng::SimRng;

/// Whether a task may be polled now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    Run,
    Wait,
    /// The task waits, and the caller must call `begin_turn` after this time.
    WaitForTurn(Duration),
}

pub(crate) struct Processor {
    rng: SimRng,
    is_paused: bool,
    /// The longest wait of a starved process for its next turn.
    wait_max: Option<Duration>,
    /// The instant of the last turn. Simulated work takes no time, so a turn lasts until nothing is left to do.
    turn_at: Option<Duration>,
    is_turn_scheduled: bool,
    /// Tasks with this ID or a higher one always run.
    exempt_from: u64,
    waiting: Vec<Waker>,
}

impl Processor {
    pub fn new(rng: SimRng) -> Self {
        Self {
            rng,
            is_paused: false,
            wait_max: None,
            turn_at: None,
            is_turn_scheduled: false,
            exempt_from: u64::MAX,
            waiting: Vec::new(),
        }
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        self.wake_all();
    }

    pub fn set_wait_max(&mut self, wait_max: Option<Duration>) {
        self.wait_max = wait_max;
        self.wake_all();
    }

    pub fn exempt_from(&mut self, task_id: u64) {
        self.exempt_from = task_id;
    }

    /// `now` is a function, because reading the clock on every poll is slow.
    pub fn admit(
        &mut self,
        task_id: u64,
        waker: &Waker,
        now: impl FnOnce() -> Duration,
    ) -> Admission {
        let admission = match self.wait_max {
            _ if task_id >= self.exempt_from => return Admission::Run,
            _ if self.is_paused => Admission::Wait,
            None => return Admission::Run,
            Some(_) if self.turn_at == Some(now()) => return Admission::Run,
            Some(_) if std::mem::replace(&mut self.is_turn_scheduled, true) => Admission::Wait,
            Some(max) => {
                let ms_max = u64::try_from(max.as_millis()).unwrap_or(u64::MAX);
                Admission::WaitForTurn(Duration::from_millis(1 + self.rng.below(ms_max)))
            }
        };
        self.waiting.push(waker.clone());
        admission
    }

    pub fn begin_turn(&mut self, now: Duration) {
        (self.turn_at, self.is_turn_scheduled) = (Some(now), false);
        self.wake_all();
    }

    fn wake_all(&mut self) {
        self.waiting.drain(..).for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use kactor_runtime::env::Executor;
    use parking_lot::Mutex;

    use crate::{SimHost, SimWorld};

    /// Starts a task that notes the time every 10 ms.
    fn start_ticker(host: &SimHost) -> Arc<Mutex<Vec<u128>>> {
        let (ticks, env) = (Arc::new(Mutex::new(Vec::new())), host.env().clone());
        let shared = ticks.clone();
        host.env().spawn(Executor::Control, async move {
            loop {
                env.sleep(Duration::from_millis(10)).await;
                shared.lock().push(env.monotonic().as_millis());
            }
        });
        ticks
    }

    #[test]
    fn paused_host_does_nothing_while_its_clock_runs_on() {
        SimWorld::run(1, |world| async move {
            let host = world.host("a");
            let ticks = start_ticker(&host);
            world.sleep(Duration::from_millis(25)).await;
            host.set_paused(true);
            world.sleep(Duration::from_secs(1)).await;
            host.set_paused(false);
            world.sleep(Duration::from_millis(15)).await;
            assert_eq!(*ticks.lock(), [10, 20, 1025, 1035]);
        });
    }

    #[test]
    fn starved_host_runs_late_but_runs() {
        SimWorld::run(1, |world| async move {
            let host = world.host("a");
            host.starve(Some(Duration::from_millis(200)));
            let ticks = start_ticker(&host);
            world.sleep(Duration::from_secs(10)).await;
            let gaps: Vec<u128> = ticks.lock().windows(2).map(|it| it[1] - it[0]).collect();
            assert!((60..150).contains(&gaps.len()), "{gaps:?}");
            assert!(gaps.iter().all(|it| (11..=210).contains(it)), "{gaps:?}");
        });
    }

    #[test]
    fn world_stops_when_an_instant_is_over_without_changing_the_run() {
        SimWorld::run(1, |world| async move {
            let ticks = start_ticker(&world.host("a"));
            for (ms, n_ticks) in [(19, 1), (20, 2), (21, 2)] {
                world.run_through(Duration::from_millis(ms)).await;
                assert_eq!((world.now().as_millis(), ticks.lock().len()), (ms.into(), n_ticks));
            }
            assert_eq!(*ticks.lock(), [10, 20]);
        });
    }
}
