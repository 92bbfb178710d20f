//! What monitors read of the scheduler, under kube-scheduler's names.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kactor_view::ClusterView;
use kactor_view::histogram::{Histogram, head};

const PENDING: &str = "scheduler_pending_pods";
const ATTEMPTS: &str = "scheduler_schedule_attempts_total";
const PREEMPTIONS: &str = "scheduler_preemption_attempts_total";
const VICTIMS: &str = "scheduler_preemption_victims";
const VICTIMS_BOUNDS: &[f64] = &[1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0];
const DURATIONS: &str = "scheduler_scheduling_attempt_duration_seconds";
const DURATIONS_BOUNDS: &[f64] = &[
    0.001, 0.002, 0.004, 0.008, 0.016, 0.032, 0.064, 0.128, 0.256, 0.512, 1.024, 2.048, 4.096,
    8.192, 16.384,
];
/// In the order of `Tried`.
const RESULTS: [&str; 3] = ["scheduled", "unschedulable", "error"];

/// How a try to place a Pod ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tried {
    Scheduled,
    Unschedulable,
    Error,
}

/// A clone counts the same. Counters last as long as the host, through its reigns.
#[derive(Debug, Clone, Default)]
pub struct Figures(Arc<Mutex<Counts>>);

#[derive(Debug)]
struct Counts {
    /// Active, backing off, refused.
    pending: [usize; 3],
    /// By profile, in the order of `Tried`.
    attempts: BTreeMap<String, [u64; 3]>,
    n_preemptions: u64,
    /// Of preemptions that had any.
    victims: Histogram,
    /// By profile and result, once there was such a try.
    durations: BTreeMap<String, [Option<Histogram>; 3]>,
}

impl Default for Counts {
    fn default() -> Self {
        Self {
            pending: [0; 3],
            attempts: BTreeMap::new(),
            n_preemptions: 0,
            victims: Histogram::new(VICTIMS_BOUNDS),
            durations: BTreeMap::new(),
        }
    }
}

impl Figures {
    pub fn of<'a>(profiles: impl Iterator<Item = &'a str>) -> Self {
        let attempts: BTreeMap<_, _> = profiles.map(|it| (it.to_owned(), [0; 3])).collect();
        let durations = attempts.keys().map(|it| (it.clone(), [None, None, None])).collect();
        Self(Arc::new(Mutex::new(Counts { attempts, durations, ..Counts::default() })))
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// As `Queue::counts` has them.
    pub fn queued(&self, [active, backing_off, refused, _]: [usize; 4]) {
        self.counts().pending = [active, backing_off, refused];
    }

    pub fn tried(&self, profile: &str, result: Tried) {
        if let Some(counts) = self.counts().attempts.get_mut(profile) {
            counts[result as usize] += 1;
        }
    }

    /// From the look at the nodes to the end of the binding, or to the refusal.
    pub fn took(&self, profile: &str, result: Tried, time: Duration) {
        if let Some(all) = self.counts().durations.get_mut(profile) {
            let times =
                all[result as usize].get_or_insert_with(|| Histogram::new(DURATIONS_BOUNDS));
            times.observe(time.as_secs_f64());
        }
    }

    /// Room was looked for, and so many have to go for it.
    pub fn preempted(&self, n_victims: usize) {
        let mut counts = self.counts();
        counts.n_preemptions += 1;
        if n_victims > 0 {
            counts.victims.observe(n_victims as f64);
        }
    }

    /// The text form. Pods with gates are in no queue: they are counted in the view.
    pub fn render(&self, view: &ClusterView) -> String {
        let gated = view.pods().iter().filter(|it| it.spec.has_gates && it.is_active());
        let gated: Vec<&str> = gated.map(|it| it.spec.scheduler_name.as_str()).collect();
        let (mut out, counts) = (String::new(), self.counts());
        let n_gated = gated.iter().filter(|it| counts.attempts.contains_key(**it)).count();
        // Writing into a String does not fail.
        head(&mut out, PENDING, "gauge", "Pods that wait for a node, by what they wait for.");
        let pending = counts.pending.into_iter().chain([n_gated]);
        for (queue, n) in ["active", "backoff", "unschedulable", "gated"].iter().zip(pending) {
            let _ = writeln!(out, "{PENDING}{{queue={queue:?}}} {n}");
        }
        head(&mut out, ATTEMPTS, "counter", "Tries to place a pod, by how they ended.");
        for (profile, attempts) in &counts.attempts {
            for (result, n) in RESULTS.iter().zip(attempts) {
                let _ = writeln!(out, "{ATTEMPTS}{{profile={profile:?},result={result:?}}} {n}");
            }
        }
        head(&mut out, PREEMPTIONS, "counter", "Tries to make room for a pod that fits nowhere.");
        let _ = writeln!(out, "{PREEMPTIONS} {}", counts.n_preemptions);
        head(&mut out, VICTIMS, "histogram", "Pods that had to go for one other.");
        counts.victims.render(&mut out, VICTIMS, "");
        let mut rows = String::new();
        for (profile, all) in &counts.durations {
            for (result, times) in RESULTS.iter().zip(all) {
                let labels = format!("profile={profile:?},result={result:?}");
                times.iter().for_each(|it| it.render(&mut rows, DURATIONS, &labels));
            }
        }
        if !rows.is_empty() {
            // Strict scrapers take no family without rows.
            head(&mut out, DURATIONS, "histogram", "How long a try took, with its binding.");
        }
        out + &rows
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use kactor_view::fixture;

    use super::*;

    #[test]
    fn durations_have_rows_for_the_results_that_there_were() {
        let (figures, view) = (Figures::of(["a"].into_iter()), ClusterView::default());
        assert!(!figures.render(&view).contains(DURATIONS));
        figures.took("a", Tried::Scheduled, Duration::from_millis(3));
        let text = figures.render(&view);
        for (bound, n) in [("0.002", 0), ("0.004", 1)] {
            let row = format!(r#"_bucket{{profile="a",result="scheduled",le="{bound}"}} {n}"#);
            assert!(text.contains(&row), "{text}");
        }
        assert!(!text.contains(r#"result="error",le"#));
    }

    #[test]
    fn monitors_read_queues_tries_and_victims() {
        let figures = Figures::of(["default-scheduler"].into_iter());
        figures.queued([1, 2, 3, 9]);
        figures.tried("default-scheduler", Tried::Unschedulable);
        figures.tried("another", Tried::Scheduled);
        [0, 3, 100].into_iter().for_each(|it| figures.preempted(it));
        let gate = r#".spec.schedulingGates=[{"name":"g"}]"#;
        let world = fixture::parse(&format!(
            "pod/a {gate}\npod/b {gate} .spec.schedulerName=another\npod/c"
        ));
        let text = figures.render(world.view());
        let rows: Vec<&str> =
            text.split_inclusive('\n').filter(|it| !it.starts_with('#')).collect();
        expect![[r#"
            scheduler_pending_pods{queue="active"} 1
            scheduler_pending_pods{queue="backoff"} 2
            scheduler_pending_pods{queue="unschedulable"} 3
            scheduler_pending_pods{queue="gated"} 1
            scheduler_schedule_attempts_total{profile="default-scheduler",result="scheduled"} 0
            scheduler_schedule_attempts_total{profile="default-scheduler",result="unschedulable"} 1
            scheduler_schedule_attempts_total{profile="default-scheduler",result="error"} 0
            scheduler_preemption_attempts_total 3
            scheduler_preemption_victims_bucket{le="1"} 0
            scheduler_preemption_victims_bucket{le="2"} 0
            scheduler_preemption_victims_bucket{le="4"} 1
            scheduler_preemption_victims_bucket{le="8"} 1
            scheduler_preemption_victims_bucket{le="16"} 1
            scheduler_preemption_victims_bucket{le="32"} 1
            scheduler_preemption_victims_bucket{le="64"} 1
            scheduler_preemption_victims_bucket{le="+Inf"} 2
            scheduler_preemption_victims_sum 103
            scheduler_preemption_victims_count 2
        "#]]
        .assert_eq(&rows.concat());
    }
}
