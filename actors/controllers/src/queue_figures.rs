//! What monitors read of the controllers' queues, under client-go's names.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kactor_view::histogram::{Histogram, head};

/// In seconds. Of client-go's bounds, without those that are shorter than any pass.
const BOUNDS: &[f64] = &[0.0001, 0.001, 0.01, 0.1, 1.0, 10.0];

type Number = (&'static str, &'static str, &'static str, fn(&Counts) -> u64);
type Times = (&'static str, &'static str, fn(&Counts) -> &Histogram);

const NUMBERS: &[Number] = &[
    ("workqueue_depth", "gauge", "Keys whose pass is due.", |it| it.depth as u64),
    ("workqueue_adds_total", "counter", "Keys that got a pass.", |it| it.waits.count()),
    ("workqueue_retries_total", "counter", "Passes that failed.", |it| it.n_failed),
];
const TIMES: &[Times] = &[
    ("workqueue_queue_duration_seconds", "How long a key was due before its pass.", |it| &it.waits),
    ("workqueue_work_duration_seconds", "How long a pass took, with its writes.", |it| &it.works),
];

/// Of all controllers of a host, through its reigns. A clone counts the same.
#[derive(Debug, Clone, Default)]
pub struct QueueFigures(Arc<Mutex<BTreeMap<&'static str, Tally>>>);

/// Of one controller.
#[derive(Debug, Clone)]
pub(crate) struct Tally(Arc<Mutex<Counts>>);

#[derive(Debug)]
struct Counts {
    depth: usize,
    n_failed: u64,
    waits: Histogram,
    works: Histogram,
}

fn locked<T>(it: &Mutex<T>) -> MutexGuard<'_, T> {
    it.lock().unwrap_or_else(PoisonError::into_inner)
}

impl QueueFigures {
    pub(crate) fn of(&self, queue: &'static str) -> Tally {
        let (waits, works) = (Histogram::new(BOUNDS), Histogram::new(BOUNDS));
        let fresh = Tally(Arc::new(Mutex::new(Counts { depth: 0, n_failed: 0, waits, works })));
        locked(&self.0).entry(queue).or_insert(fresh).clone()
    }

    /// The text form.
    pub fn render(&self) -> String {
        let (mut out, queues) = (String::new(), locked(&self.0).clone());
        for (name, kind, help, read) in NUMBERS {
            head(&mut out, name, kind, help);
            for (queue, it) in &queues {
                // Writing into a String does not fail.
                let _ = writeln!(out, "{name}{{name={queue:?}}} {}", read(&locked(&it.0)));
            }
        }
        for (name, help, read) in TIMES {
            head(&mut out, name, "histogram", help);
            for (queue, it) in &queues {
                read(&locked(&it.0)).render(&mut out, name, &format!("name={queue:?}"));
            }
        }
        out
    }
}

impl Tally {
    pub fn due(&self, n_keys: usize) {
        locked(&self.0).depth = n_keys;
    }

    pub fn began(&self, waited: Duration) {
        locked(&self.0).waits.observe(waited.as_secs_f64());
    }

    pub fn ended(&self, took: Duration, has_failed: bool) {
        let mut counts = locked(&self.0);
        counts.works.observe(took.as_secs_f64());
        counts.n_failed += u64::from(has_failed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_queue_has_rows_of_its_own() {
        let figures = QueueFigures::default();
        let (job, _idle) = (figures.of("job"), figures.of("cronjob"));
        job.due(7);
        job.began(Duration::from_millis(50));
        figures.of("job").ended(Duration::from_secs(2), true);
        let text = figures.render();
        for row in [
            r#"workqueue_depth{name="job"} 7"#,
            r#"workqueue_depth{name="cronjob"} 0"#,
            r#"workqueue_adds_total{name="job"} 1"#,
            r#"workqueue_retries_total{name="job"} 1"#,
            r#"workqueue_queue_duration_seconds_bucket{name="job",le="0.01"} 0"#,
            r#"workqueue_queue_duration_seconds_bucket{name="job",le="0.1"} 1"#,
            r#"workqueue_work_duration_seconds_sum{name="job"} 2"#,
        ] {
            assert!(text.lines().any(|it| it == row), "{row} in\n{text}");
        }
    }
}
