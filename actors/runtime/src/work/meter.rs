//! Counts operations and their durations over the last 10 to 20 seconds, without a timer or an allocation.

use std::time::Duration;

use kactor_protocol::work::WindowStats;

const PERIOD_SECONDS: u64 = 10;

#[derive(Debug, Clone, Copy, Default)]
pub struct WindowMeter {
    period: u64,
    current: PeriodTotals,
    previous: PeriodTotals,
}

#[derive(Debug, Clone, Copy, Default)]
struct PeriodTotals {
    count: u32,
    max_us: u32,
    total_us: u64,
}

impl WindowMeter {
    /// Adds an operation that ended at the monotonic time `now`.
    pub fn record(&mut self, now: Duration, elapsed: Duration) {
        self.advance(now);
        let us = u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX);
        self.current.count = self.current.count.saturating_add(1);
        self.current.max_us = self.current.max_us.max(us);
        self.current.total_us += u64::from(us);
    }

    pub fn stats(mut self, now: Duration) -> WindowStats {
        self.advance(now);
        let Self { period, current, previous } = self;
        let start = Duration::from_secs(period.saturating_sub(1) * PERIOD_SECONDS);
        WindowStats {
            window_ms: now.saturating_sub(start).as_millis() as u64,
            count: u64::from(current.count) + u64::from(previous.count),
            total_us: current.total_us + previous.total_us,
            max_us: current.max_us.max(previous.max_us).into(),
        }
    }

    fn advance(&mut self, now: Duration) {
        let period = now.as_secs() / PERIOD_SECONDS;
        if period > self.period {
            let last = std::mem::take(&mut self.current);
            self.previous = if period == self.period + 1 { last } else { PeriodTotals::default() };
            self.period = period;
        }
    }
}
