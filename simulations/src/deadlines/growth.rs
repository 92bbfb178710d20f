//! Finds what keeps growing in a run of many days, from one sample of its sizes per day.

use std::collections::BTreeMap;

pub(super) const NAME: &str = "nothing-grows";
pub(super) const INVARIANT: &str = "With a steady workload, no store, queue or disk keeps growing.";

/// Each period is judged by its largest sample. Retention has filled everything up within the first one.
const PERIOD_DAYS: u64 = 30;
/// Sizes up to this are never reported.
const SLACK: u64 = 16;

#[derive(Default)]
pub(super) struct Growth {
    n_days: u64,
    first_period: BTreeMap<String, u64>,
}

impl Growth {
    /// Describes a size that is far above what the first period had.
    pub fn record(&mut self, sizes: BTreeMap<String, u64>) -> Option<String> {
        self.n_days += 1;
        if self.n_days <= PERIOD_DAYS {
            for (what, size) in sizes {
                let largest = self.first_period.entry(what).or_default();
                *largest = size.max(*largest);
            }
            return None;
        }
        sizes.into_iter().find_map(|(what, size)| {
            let (before, day) = (self.first_period.get(&what).copied().unwrap_or(0), self.n_days);
            (size > 2 * before + SLACK).then(|| {
                format!("{what} is {size} on day {day}, and was at most {before} in the first {PERIOD_DAYS} days")
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_report(size_on: fn(u64) -> u64) -> Option<String> {
        let mut growth = Growth::default();
        (1..=365).find_map(|day| growth.record([("x".to_owned(), size_on(day))].into()))
    }

    #[test]
    fn steady_growth_is_found_and_a_sawtooth_is_not() {
        assert_eq!(first_report(|day| 100 + day % 7 * 50), None);
        let report = first_report(|day| 10 + day).unwrap();
        assert_eq!(report, "x is 97 on day 87, and was at most 40 in the first 30 days");
    }
}
