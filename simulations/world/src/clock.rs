//! A simulated host's clocks. Both run at the host's own rate; only the wall clock can jump.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kactor_protocol::Timestamp;
use kactor_runtime::env::{BoxFuture, Clock};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::world::WALL_START;

const PPM_SCALE: i128 = 1_000_000;
/// Limits the drift, so that a clock never stops or runs backwards.
const DRIFT_PPM_MAX: i32 = 500_000;

/// Remembers the simulation time, because tokio's clock is slow to read. That clock moves only while the runtime is
/// parked, so the runtime must call `on_park` and `on_unpark`.
pub(crate) struct TimeCache {
    nanos: AtomicU64,
}

impl TimeCache {
    const PARKED: u64 = u64::MAX;
    const UNKNOWN: u64 = u64::MAX - 1;

    pub fn new() -> Self {
        Self { nanos: AtomicU64::new(Self::UNKNOWN) }
    }

    pub fn on_park(&self) {
        self.nanos.store(Self::PARKED, Ordering::Relaxed);
    }

    pub fn on_unpark(&self) {
        self.nanos.store(Self::UNKNOWN, Ordering::Relaxed);
    }

    fn elapsed(&self, start: Instant) -> Duration {
        match self.nanos.load(Ordering::Relaxed) {
            Self::PARKED => start.elapsed(),
            Self::UNKNOWN => {
                let elapsed = start.elapsed();
                let nanos = u64::try_from(elapsed.as_nanos()).unwrap_or(Self::UNKNOWN);
                self.nanos.store(nanos, Ordering::Relaxed);
                elapsed
            }
            nanos => Duration::from_nanos(nanos),
        }
    }
}

pub(crate) struct SimClock {
    start: Instant,
    time: Arc<TimeCache>,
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
    pub fn new(start: Instant, time: Arc<TimeCache>) -> Self {
        let state = ClockState {
            world_time: Duration::ZERO,
            monotonic: Duration::ZERO,
            wall_offset_ms: i128::from(WALL_START.0),
            drift_ppm: 0,
        };
        Self { start, time, state: Arc::new(Mutex::new(state)) }
    }

    /// The global simulation time, used for trace timestamps.
    pub fn world_time(&self) -> Duration {
        self.time.elapsed(self.start)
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
        let state = self.lock();
        let ms = state.monotonic(self.world_time()).as_millis() as i128 + state.wall_offset_ms;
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
