//! A simulated host's clocks. Both run at the host's own rate; only the wall clock can jump.

use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_runtime::env::{BoxFuture, Clock};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::world::WALL_START;

const PPM_SCALE: i128 = 1_000_000;
/// Limits the drift, so that a clock never stops or runs backwards.
const DRIFT_PPM_MAX: i32 = 500_000;

pub(crate) struct SimClock {
    start: Instant,
    state: Arc<Mutex<ClockState>>,
}

/// The clock readings at one simulation time, and the drift since then.
#[derive(Clone, Copy)]
struct ClockState {
    world_time: Duration,
    monotonic: Duration,
    /// The wall clock minus the monotonic clock.
    wall_offset_ms: i128,
    drift_ppm: i32,
}

impl ClockState {
    fn monotonic(&self, world_time: Duration) -> Duration {
        let elapsed = world_time.saturating_sub(self.world_time);
        if self.drift_ppm == 0 {
            return self.monotonic + elapsed;
        }
        let drifted =
            (elapsed.as_nanos() as i128) * (PPM_SCALE + i128::from(self.drift_ppm)) / PPM_SCALE;
        self.monotonic + Duration::from_nanos(u64::try_from(drifted).unwrap_or(0))
    }

    /// Returns the simulation time at which this clock reaches `monotonic_time`, assuming that its rate does not
    /// change.
    fn world_time_at(&self, monotonic_time: Duration) -> Option<Duration> {
        let remaining = monotonic_time.saturating_sub(self.monotonic);
        if self.drift_ppm == 0 {
            return self.world_time.checked_add(remaining);
        }
        let rate = PPM_SCALE + i128::from(self.drift_ppm);
        let remaining =
            (i128::try_from(remaining.as_nanos()).ok()?).checked_mul(PPM_SCALE)? / rate + 1;
        self.world_time.checked_add(Duration::from_nanos(u64::try_from(remaining).ok()?))
    }
}

impl SimClock {
    pub fn new(start: Instant) -> Self {
        let state = ClockState {
            world_time: Duration::ZERO,
            monotonic: Duration::ZERO,
            wall_offset_ms: i128::from(WALL_START.0),
            drift_ppm: 0,
        };
        Self { start, state: Arc::new(Mutex::new(state)) }
    }

    /// The global simulation time, used for trace timestamps.
    pub fn world_time(&self) -> Duration {
        self.start.elapsed()
    }

    pub fn set_wall(&self, wall: Timestamp) {
        let monotonic_ms = self.monotonic().as_millis() as i128;
        self.lock().wall_offset_ms = i128::from(wall.0) - monotonic_ms;
    }

    pub fn set_drift(&self, ppm: i32) {
        let world_time = self.world_time();
        let mut state = self.lock();
        let monotonic = state.monotonic(world_time);
        let ppm = ppm.clamp(-DRIFT_PPM_MAX, DRIFT_PPM_MAX);
        *state = ClockState { world_time, monotonic, drift_ppm: ppm, ..*state };
    }

    fn lock(&self) -> MutexGuard<'_, ClockState> {
        self.state.lock()
    }
}

impl Clock for SimClock {
    fn wall(&self) -> Timestamp {
        let ms = self.monotonic().as_millis() as i128 + self.lock().wall_offset_ms;
        Timestamp(u64::try_from(ms).unwrap_or(0))
    }

    fn monotonic(&self) -> Duration {
        self.lock().monotonic(self.world_time())
    }

    fn sleep_until(&self, deadline: Duration) -> BoxFuture<()> {
        let (start, state) = (self.start, self.state.clone());
        Box::pin(async move {
            // Loop in case the drift changed while sleeping.
            loop {
                let current = *state.lock();
                match current.world_time_at(deadline).and_then(|it| start.checked_add(it)) {
                    Some(until) => tokio::time::sleep_until(until).await,
                    None => std::future::pending().await,
                }
                let current = *state.lock();
                if current.monotonic(start.elapsed()) >= deadline {
                    return;
                }
            }
        })
    }
}
