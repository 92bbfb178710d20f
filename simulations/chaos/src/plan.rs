//! Plans the faults of a seed before its run, from the requests of the runs without faults.
//!
//! The limits are applied here, so a run only looks its requests up, and their order does not matter.

use std::collections::{BTreeMap, BTreeSet};

use kactor_simulations::SimRng;

use crate::baseline::Baseline;
use crate::fault::{Fault, FaultKind, StepTargets};

/// Later repetitions of a request get no fault, so that a retry eventually succeeds.
const NTH_MAX: u32 = 3;
/// Clients double their backoff with each consecutive failure. These limits keep it at a few seconds.
const FAULTS_PER_STEP_MAX: usize = 6;
const BROKEN_WATCHES_PER_RUN_MAX: usize = 3;
const RESTARTS_PER_RUN_MAX: usize = 3;

/// Returns for each step the targets that most runs have. How often a run has one depends on timing, and is not used.
pub(crate) fn usual_targets(runs: &[Vec<StepTargets>], baseline: &Baseline) -> Vec<StepTargets> {
    let n_steps = runs.iter().map(Vec::len).min().unwrap_or(0);
    let mut steps = vec![StepTargets::new(); n_steps];
    for (index, usual) in steps.iter_mut().enumerate() {
        let mut runs_by_target = BTreeMap::<String, BTreeSet<usize>>::new();
        for (run_index, run) in runs.iter().enumerate() {
            for (target, kinds) in &run[index] {
                let target = baseline.generalize_target(target);
                let seen_in = runs_by_target.entry(target.clone()).or_default();
                seen_in.insert(run_index);
                if seen_in.len() * 2 > runs.len() {
                    usual.insert(target, kinds.clone());
                }
            }
        }
    }
    steps
}

/// Returns the faults of one kind that a seed wants in the last of `steps`, the most wanted first.
fn candidates(seed: u64, kind: FaultKind, is_stressed: bool, steps: &[StepTargets]) -> Vec<Fault> {
    use FaultKind::{ClosedWatch, Downtime, ExpiredWatch, SlowWatch, StaleRead};
    let (step, name) = (steps.len(), kind.name());
    let percent = if is_stressed {
        50
    } else if SimRng::new(seed, name).percent_chance(40) {
        [6, 20, 40][SimRng::new(seed, "rate").below(3) as usize]
    } else {
        0
    };
    // These apply to every request, and would leave no room for the others.
    let is_common = matches!(kind, FaultKind::Unavailable | FaultKind::Throttle);
    let is_once_per_step = matches!(kind, SlowWatch | ExpiredWatch | ClosedWatch | Downtime);
    let nth_max = if is_once_per_step { 1 } else { NTH_MAX };
    // After a restart or an expired watch, an informer repeats the list of an earlier step.
    let steps = if kind == StaleRead { steps } else { &steps[step - 1..] };
    let mut ranked = BTreeSet::new();
    for (target, _) in steps.iter().flatten().filter(|it| it.1.contains(&kind)) {
        for nth in 1..=nth_max {
            let rng = SimRng::new(seed, &format!("{step} {name} {target} {nth}"));
            if rng.percent_chance(if is_common { percent / 2 } else { percent }) {
                // A repetition may never be sent, so it is less likely to take up one of the places.
                ranked.insert((rng.below(1 << 32) * u64::from(nth * nth), target, nth));
            }
        }
    }
    ranked.into_iter().map(|it| Fault { step, kind, target: it.1.clone(), nth: it.2 }).collect()
}

/// Each seed stresses one kind and enables a few others, because one fault often hides the effect of another.
pub(crate) fn plan_faults(seed: u64, kinds: &[FaultKind], steps: &[StepTargets]) -> Vec<Fault> {
    // Kinds and steps take turns, so that neither a common kind nor the first step uses up a limit.
    let mut queue = BTreeMap::new();
    for step in 1..=steps.len() {
        for (index, kind) in kinds.iter().enumerate() {
            let is_stressed = index as u64 == seed % kinds.len() as u64;
            let order = SimRng::new(seed, &format!("{step} {}", kind.name())).next_u64();
            let faults = candidates(seed, *kind, is_stressed, &steps[..step]);
            for (rank, fault) in faults.into_iter().enumerate() {
                queue.insert((if is_stressed { rank } else { 2 * rank + 1 }, order), fault);
            }
        }
    }
    let (mut planned, mut n_by_step) = (BTreeMap::new(), vec![0; steps.len()]);
    let (mut n_broken_watches, mut n_restarts) = (0, 0);
    for fault in queue.into_values() {
        let key = (fault.step, fault.target.clone(), fault.nth);
        let with_fault = (
            n_by_step[fault.step - 1] + usize::from(!fault.only_delays()),
            n_broken_watches + usize::from(fault.breaks_watch()),
            n_restarts + usize::from(fault.restarts_operator()),
        );
        if with_fault.0 <= FAULTS_PER_STEP_MAX
            && with_fault.1 <= BROKEN_WATCHES_PER_RUN_MAX
            && with_fault.2 <= RESTARTS_PER_RUN_MAX
            && !planned.contains_key(&key)
        {
            (n_by_step[fault.step - 1], n_broken_watches, n_restarts) = with_fault;
            planned.insert(key, fault);
        }
    }
    planned.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::baseline::StepState;
    use crate::fault::FaultChooser;

    /// Sends three steps of requests, each of them five times, in the order that `shuffle` selects.
    fn run(faults: Vec<Fault>, shuffle: u64) -> FaultChooser {
        let (mut chooser, rng) = (FaultChooser::new(faults), SimRng::new(shuffle, "order"));
        for _ in 0..3 {
            chooser.begin_step();
            let mut requests: Vec<u32> = (0..100).collect();
            requests.sort_by_cached_key(|_| rng.next_u64());
            for number in requests {
                let fault = chooser.choose(&format!("get a/{}", number % 20), &FaultKind::all());
                chooser.injected.extend(fault);
            }
        }
        chooser.injected.sort_by_key(|it| (it.step, it.target.clone(), it.nth));
        chooser
    }

    fn faults_of(seed: u64, shuffle: u64) -> Vec<Fault> {
        let runs = [1, 2, 3].map(|it| run(Vec::new(), shuffle + it).targets);
        let steps = usual_targets(&runs, &Baseline::default());
        run(plan_faults(seed, &FaultKind::all(), &steps), shuffle).injected
    }

    #[test]
    fn order_of_requests_does_not_change_the_faults_at_the_limits() {
        let mut highest = [0; 4];
        for seed in 0..24 {
            let faults = faults_of(seed, 0);
            for shuffle in [10, 20, 30] {
                assert_eq!(faults, faults_of(seed, shuffle), "seed {seed}");
            }
            let counts = [
                faults.iter().filter(|it| it.step == 2 && !it.only_delays()).count(),
                faults.iter().filter(|it| it.breaks_watch()).count(),
                faults.iter().filter(|it| it.restarts_operator()).count(),
                faults.iter().map(|it| it.nth as usize).max().unwrap_or(0),
            ];
            highest = std::array::from_fn(|it| counts[it].max(highest[it]));
        }
        assert_eq!(highest, [6, 3, 3, 3]);
    }

    #[test]
    fn plan_uses_the_targets_of_most_runs_without_random_names() {
        let names = ["s/n/a-1", "s/n/a-2", "s/n/a-3"];
        let state =
            |id: &str| StepState { written: [id.to_owned()].into(), ..StepState::default() };
        let baseline = Baseline::learn(&names.map(|it| vec![state(it)]));
        let runs = [(0, "get s/n/usual"), (1, "get s/n/usual"), (2, "get s/n/rare")].map(|it| {
            let id = names[it.0];
            let targets =
                [format!("get {id}"), format!("conditional patch {id}/status"), it.1.to_owned()];
            vec![StepTargets::from(targets.map(|it| (it, Vec::new())))]
        });
        let found = usual_targets(&runs, &baseline).remove(0);
        let found: Vec<String> = found.into_keys().collect();
        assert_eq!(found, ["conditional patch s/n/a-*/status", "get s/n/a-*", "get s/n/usual"]);
    }
}
