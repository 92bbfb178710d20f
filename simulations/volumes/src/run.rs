//! Runs one seed of a scenario, and describes a failure.

use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::time::Duration;

use kactor_sim_world::{SimWorld, Trace};
use kactor_store::ClusterState;

use crate::cluster::{Cluster, Wrappers};
use crate::control::initial_state;
use crate::truth::{Invariant, Truth};

static INITIAL_STATE: LazyLock<ClusterState> = LazyLock::new(initial_state);

pub struct RunReport {
    pub trace: Trace,
    pub coverage: BTreeSet<String>,
    pub violated: Option<Invariant>,
    /// A violation or a panic.
    pub failure: Option<String>,
}

impl RunReport {
    /// The trace without the starts of tasks, and the result.
    pub fn describe(&self) -> String {
        let mut lines = self.trace.lines();
        lines.retain(|it| !it.contains(" spawns on "));
        lines.extend(self.failure.clone());
        lines.join("\n")
    }
}

/// With every third seed, trash entries expire during the run.
pub fn run(
    seed: u64,
    wrappers: impl Wrappers + 'static,
    scenario: impl AsyncFnOnce(&Cluster),
) -> RunReport {
    let (trace, state) = (Trace::default(), ClusterState::clone(&INITIAL_STATE));
    let retention = Duration::from_secs(if seed.is_multiple_of(3) { 15 } else { 86_400 });
    let result = catch_unwind(AssertUnwindSafe(|| {
        SimWorld::run_traced(seed, &trace, |world| async move {
            let cluster = Cluster::start(world, state, retention, Box::new(wrappers));
            let steps = Box::pin(async {
                scenario(&cluster).await;
                cluster.settle().await;
                Box::pin(cluster.choose_for_held_volumes()).await;
            });
            tokio::select! {
                biased;
                () = Box::pin(cluster.run_models()) => {}
                () = steps => {}
            }
            cluster.stop().await;
            cluster.model.clone()
        })
    }));
    let Ok(model) = result else {
        let failure = Some("the run has panicked".to_owned());
        return RunReport { trace, coverage: BTreeSet::new(), violated: None, failure };
    };
    let Truth { coverage, violation, .. } = std::mem::take(&mut *model.truth.lock());
    let violated = violation.as_ref().map(|it| it.0);
    let failure = violation.map(|(invariant, message)| format!("{invariant:?}: {message}"));
    RunReport { trace, coverage, violated, failure }
}
