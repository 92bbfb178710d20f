//! What the seeded comparisons with Kubernetes share: the seeds to run, random choices, and the report of slow steps.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use kactor_sim_world::SimRng;

const SEEDS_VARIABLE: &str = "KACTOR_PARITY_SEEDS";
/// A step is reported if kactor takes this much longer than Kubernetes.
const SLOWER_BY: Duration = Duration::from_secs(1);

/// Returns the seeds in `KACTOR_PARITY_SEEDS`, such as `7` or `1..500`, or else `default`.
pub fn seeds(default: RangeInclusive<u64>) -> Vec<u64> {
    let Ok(text) = std::env::var(SEEDS_VARIABLE) else { return default.collect() };
    let (first, last) = text.split_once("..").unwrap_or((&text, &text));
    let parse = |it: &str| {
        it.parse().unwrap_or_else(|_| panic!("{SEEDS_VARIABLE}: expected N or FIRST..LAST"))
    };
    let seeds: Vec<u64> = (parse(first)..=parse(last)).collect();
    assert!(!seeds.is_empty(), "{SEEDS_VARIABLE}={text} has no seed");
    seeds
}

/// The choices of one seed, which are the same on every machine.
pub struct Choices(SimRng);

impl Choices {
    pub fn new(seed: u64) -> Self {
        Self(SimRng::new(seed, "parity"))
    }

    pub fn number(&self, range: RangeInclusive<u64>) -> u64 {
        range.start() + self.0.below(range.end() - range.start() + 1)
    }

    pub fn chance(&self, percent: u64) -> bool {
        self.0.percent_chance(percent)
    }

    pub fn pick<T: Clone>(&self, options: &[T]) -> T {
        options[self.0.below(options.len() as u64) as usize].clone()
    }
}

/// The steps that were slower on kactor. They are printed and never asserted, because they depend on the machine.
#[derive(Default)]
pub struct SlowSteps {
    n_steps: usize,
    /// By the kind of step.
    slow: BTreeMap<String, Vec<SlowStep>>,
}

struct SlowStep {
    seed: u64,
    kactor: Duration,
    kubernetes: Duration,
}

impl SlowSteps {
    pub fn record(&mut self, seed: u64, step: &str, kactor: Duration, kubernetes: Duration) {
        self.n_steps += 1;
        if kactor > kubernetes + SLOWER_BY {
            self.slow.entry(step.to_owned()).or_default().push(SlowStep {
                seed,
                kactor,
                kubernetes,
            });
        }
    }

    pub fn print(&self) {
        let n_slow: usize = self.slow.values().map(Vec::len).sum();
        println!(
            "{n_slow} of {} steps took over {SLOWER_BY:?} longer than on Kubernetes",
            self.n_steps
        );
        for (step, cases) in &self.slow {
            for SlowStep { seed, kactor, kubernetes } in cases {
                println!("  {step}: {kactor:.1?} against {kubernetes:.1?}, seed {seed}");
            }
        }
    }
}
