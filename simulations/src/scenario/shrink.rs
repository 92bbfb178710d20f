//! Shrinks a failing scenario by removing faults and user actions while the same failure still occurs.
//!
//! Every source of randomness has its own stream, so removing a fault changes nothing else. Steps are removed in halves
//! first, then one by one (delta debugging, Zeller and Hildebrandt 2002).
//!
//! In scenario YAML, `hosts: 3+2` means three control hosts (c1, c2, c3) and two workers (w1, w2), and `lasts` is the
//! minimum duration of the run.

use std::panic::AssertUnwindSafe;

use super::{RunConfig, RunFailure, RunReport, Scenario, run};
use crate::faults::FaultPlan;

/// Maximum number of runs spent on one failure.
const RUNS_MAX: usize = 400;

/// The smallest scenario found that still fails in the same way.
pub struct ShrinkResult {
    pub scenario: Scenario,
    /// The failure message.
    pub failure: String,
    pub n_initial_steps: usize,
    pub n_runs: usize,
}

impl ShrinkResult {
    /// The number of remaining faults and user actions.
    pub fn n_steps(&self) -> usize {
        n_steps(&self.scenario)
    }
}

/// Two failures are considered the same if they have the same kind.
#[derive(Debug, Clone, PartialEq, Eq)]
enum FailureKind {
    Oracle(&'static str),
    UnmetExpectation,
    NoEffect,
    Panic,
}

/// Shrinks a failing run. Returns `None` if it passes. After each run, `on_progress` receives the number of runs and of
/// remaining steps.
pub fn shrink(
    config: &RunConfig,
    mut on_progress: impl FnMut(usize, usize),
) -> Option<ShrinkResult> {
    let mut best = config.scenario.with_generated_faults(config.seed);
    let n_initial_steps = n_steps(&best);
    let (kind, mut failure) = failure_of(config, &best)?;
    let stop_on = match kind {
        FailureKind::Oracle(name) => Some(name),
        FailureKind::UnmetExpectation | FailureKind::NoEffect | FailureKind::Panic => None,
    };
    let config = &RunConfig { stop_on, ..config.clone() };
    let mut n_runs = 1;
    on_progress(n_runs, n_initial_steps);
    let mut size = n_initial_steps.div_ceil(2).max(1);
    loop {
        let mut is_smaller = false;
        let mut start = 0;
        while start < n_steps(&best) && n_runs < RUNS_MAX {
            let candidate = without_steps(&best, start, size);
            n_runs += 1;
            match failure_of(config, &candidate).filter(|it| it.0 == kind) {
                Some((_, message)) => {
                    (best, failure, is_smaller) = (candidate, message, true);
                }
                None => start += size,
            }
            on_progress(n_runs, n_steps(&best));
        }
        if n_runs >= RUNS_MAX || (size == 1 && !is_smaller) {
            return Some(ShrinkResult { scenario: best, failure, n_initial_steps, n_runs });
        }
        size = (size / 2).max(1);
    }
}

fn n_steps(scenario: &Scenario) -> usize {
    scenario.faults.faults.len() + scenario.actions.len()
}

/// Removes `size` steps starting at index `start`. Faults are numbered before user actions.
fn without_steps(scenario: &Scenario, start: usize, size: usize) -> Scenario {
    let n_faults = scenario.faults.faults.len();
    let is_kept = |nth: usize| !(start..start + size).contains(&nth);
    let faults = scenario.faults.without(start..start + size);
    let actions = scenario.actions.iter().enumerate().filter(|(nth, _)| is_kept(n_faults + nth));
    let actions = actions.map(|(_, it)| it.clone()).collect();
    Scenario { faults: FaultPlan::new(faults.faults), actions, ..scenario.clone() }
}

fn failure_of(config: &RunConfig, scenario: &Scenario) -> Option<(FailureKind, String)> {
    let config = RunConfig { scenario: scenario.clone(), ..config.clone() };
    match std::panic::catch_unwind(AssertUnwindSafe(|| run(&config))) {
        Ok(RunReport { failures, .. }) => failures.first().map(|it| {
            let kind = match it {
                RunFailure::Violation(violation) => FailureKind::Oracle(violation.oracle),
                RunFailure::UnmetExpectation(_) => FailureKind::UnmetExpectation,
                RunFailure::NoEffect(_) => FailureKind::NoEffect,
            };
            (kind, it.to_string())
        }),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().map_or("a panic without a message", |it| it);
            Some((FailureKind::Panic, text.to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shrinks_to_the_single_failing_step() {
        let text = r#"
hosts: 1+2
objects:
  - apiVersion: apps/v1
    kind: Deployment
    metadata: {name: web}
    spec:
      replicas: 2
      selector: {matchLabels: {app: web}}
      template:
        metadata: {labels: {app: web}}
        spec: {containers: [{name: web, image: "web:1"}]}
faults:
  - at 15s slow network by 5ms for 5s
  - at 16s jump clock of w1 by 1s for 5s
  - at 20s scale deployment/web to 0
  - at 25s kill w1 for 2s
expect:
  - never fewer than 2 ready of deployment/web
lasts: 30s
"#;
        let scenario = Scenario::parse("a.yaml", text, &|_| Err("no file".to_owned())).unwrap();
        let shrunk = shrink(&RunConfig::new(scenario.clone(), 3), |_, _| ()).unwrap();
        assert_eq!((shrunk.n_initial_steps, shrunk.n_steps()), (4, 1));
        assert_eq!(shrunk.scenario.actions[0].to_string(), "at 20s scale deployment/web to 0");
        assert!(shrunk.failure.contains("had 0 ready pods, fewer than 2"), "{}", shrunk.failure);
        let passing = Scenario { actions: Vec::new(), ..scenario };
        assert!(
            shrink(&RunConfig::new(passing, 3), |_, _| ()).is_none(),
            "a passing run is not shrunk"
        );
    }
}
