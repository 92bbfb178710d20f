//! Pauses the scheduler after a slow step (one batch of scheduling cycles), because node sessions and controllers share
//! its executor.

use std::time::Duration;

/// A step shorter than this is not followed by a pause.
const SLOW_STEP_MIN: Duration = Duration::from_millis(4);

/// Returns the earliest start of the next step, so that steps use at most 80% of the executor's time.
pub(crate) fn next_step_at(started_at: Duration, finished_at: Duration) -> Duration {
    let elapsed = finished_at.saturating_sub(started_at);
    if elapsed < SLOW_STEP_MIN { Duration::ZERO } else { finished_at + elapsed / 4 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_step_pauses_for_quarter_of_its_duration() {
        let ms = Duration::from_millis;
        assert_eq!([103, 104, 500].map(|it| next_step_at(ms(100), ms(it))), [0, 105, 600].map(ms));
    }
}
