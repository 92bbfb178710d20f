//! How long the scheduler leaves its lane to others after a step: sessions and controllers have no other.

use std::time::Duration;

/// A step that takes less earns no rest.
const DEAR_MIN: Duration = Duration::from_millis(4);

/// When the next step may begin: steps take at most four fifths of the lane.
pub(crate) fn until(began: Duration, ended: Duration) -> Duration {
    let took = ended.saturating_sub(began);
    if took < DEAR_MIN { Duration::ZERO } else { ended + took / 4 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dear_step_is_followed_by_a_quarter_of_its_time() {
        let ms = Duration::from_millis;
        assert_eq!([103, 104, 500].map(|it| until(ms(100), ms(it))), [0, 105, 600].map(ms));
    }
}
