//! Running a scenario with one seed: the cluster starts, manifests are applied, steps come and go, and everything is judged.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::FusedFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use super::Scenario;
use super::kubectl::{Doing, Kubectl};
use super::never_fewer::NeverFewer;
use super::picture::{judge, picture, together};
use super::sentence::Expectation;
use crate::cluster::{Around, Consensus, Seams, SimCluster, Spec, Untouched};
use crate::faults::{Fault, HostFault, TimedFault, inflict};
use crate::oracle::{Broken, Oracle, Witness};
use crate::oracles::duties::UNDONE_MAX;
use crate::oracles::{self, Convergence};
use crate::span::Shown;
use crate::trace::Trace;
use crate::workload::ask_on;
use crate::world::World;

/// `Setup::converge_max`, unless somebody has less patience.
const CONVERGE_MAX: Duration = Duration::from_secs(900);
/// How often expectations are looked at.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A host whose process ended starts again by itself, and has so long for it.
const BACK_MAX: Duration = Duration::from_secs(120);
/// What converged stays so; and late mistakes have some time to show.
const QUIET: Duration = Duration::from_secs(5);

/// With what a scenario is run.
#[derive(Clone)]
pub struct Setup {
    pub scenario: Scenario,
    pub seed: u64,
    pub consensus: Consensus,
    /// What stands between the code under test and its world.
    pub seams: Rc<dyn Seams>,
    /// The run ends as soon as this oracle's promise is broken.
    pub until: Option<&'static str>,
    /// Once the last step is over, everything has so long to come to what was asked for.
    pub converge_max: Duration,
    /// Told again and again what goes on, for who waits.
    pub tell: Rc<dyn Fn(&str)>,
}

impl Setup {
    pub fn new(scenario: Scenario, seed: u64) -> Self {
        let (consensus, seams) = (Consensus::default(), Rc::new(Untouched));
        let (converge_max, tell) = (CONVERGE_MAX, Rc::new(|_: &str| {}));
        Self { scenario, seed, consensus, seams, until: None, converge_max, tell }
    }
}

/// What came of a run.
pub struct Report {
    pub name: String,
    pub seed: u64,
    pub simulated: Duration,
    /// Frames between hosts.
    pub n_messages: u64,
    /// Events that the oracles saw.
    pub n_events: u64,
    pub n_faults: usize,
    /// Every oracle, and whether its promise held.
    pub oracles: BTreeMap<&'static str, bool>,
    /// Empty: the run passed.
    pub failures: Vec<Failure>,
    pub trace: Trace,
}

/// Why a run failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    Broken(Broken),
    /// An expectation of the scenario, or something that the scenario itself needs.
    Missed(String),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Broken(broken) => broken.fmt(f),
            Self::Missed(what) => f.write_str(what),
        }
    }
}

/// Runs it. The same setup gives the same report, to the last byte of its trace.
pub fn run(setup: &Setup) -> Report {
    run_traced(setup, &Trace::default())
}

/// As `run`, with a trace of the caller's: it is left when the run ends by a panic.
pub fn run_traced(setup: &Setup, trace: &Trace) -> Report {
    let seed = setup.seed;
    let scenario = &setup.scenario.drawn(seed);
    World::run_traced(seed, trace, |world| async move {
        let mut judges = oracles::all();
        for expectation in &scenario.expect {
            if let Expectation::NeverFewer { n, target } = expectation {
                judges.push(Box::new(NeverFewer::new(*n, target)));
            }
        }
        let witness = Witness::new(judges);
        witness.write_to(world.trace().clone());
        let around =
            Around { witness: witness.clone(), seams: setup.seams.clone(), ..Around::default() };
        let mut missed = Vec::new();
        let mut n_messages = 0;
        let spec = Spec {
            consensus: setup.consensus,
            programs: scenario.programs.clone(),
            ..Spec::new(scenario.n_control, scenario.n_workers)
        };
        let started = if setup.consensus == Consensus::Model && scenario.faults.restores() {
            Err("a restore needs a replica with a disk: run it without --model-log".to_owned())
        } else {
            (setup.tell)("the hosts start");
            let started = SimCluster::start_in(world.clone(), &spec, around).await;
            started.map_err(|why| format!("the cluster did not come up: {why}"))
        };
        match started {
            Ok(cluster) => {
                let play = Play { scenario, cluster: &cluster, witness: &witness, setup };
                missed = play.play().await;
                n_messages = cluster.net.n_frames();
            }
            Err(why) => missed.push(why),
        }
        missed.iter().for_each(|it| world.note(format_args!("missed: {it}")));
        let broken = witness.broken().into_iter().map(Failure::Broken);
        Report {
            name: scenario.name.clone(),
            seed,
            simulated: world.now(),
            n_messages,
            n_events: witness.n_events(),
            n_faults: scenario.faults.events.len(),
            oracles: witness.verdicts(),
            failures: broken.chain(missed.into_iter().map(Failure::Missed)).collect(),
            trace: world.trace().clone(),
        }
    })
}

struct Play<'a> {
    scenario: &'a Scenario,
    cluster: &'a Rc<SimCluster>,
    witness: &'a Witness,
    setup: &'a Setup,
}

impl Play<'_> {
    fn is_found(&self) -> bool {
        self.setup.until.is_some_and(|it| self.witness.verdicts().get(it) == Some(&false))
    }

    async fn tend(&self) {
        let now = self.cluster.world.now().as_secs();
        (self.setup.tell)(&format!("{now} s simulated"));
        self.cluster.tend().await;
    }

    /// What was missed of what the scenario expects.
    async fn play(&self) -> Vec<String> {
        let kubectl = Kubectl::new(self.cluster);
        if let Err(why) = kubectl.apply(&self.scenario.objects).await {
            return vec![format!("the manifests could not be applied: {why}")];
        }
        let mut missed = self.act(&kubectl).await;
        if !self.is_found() {
            missed.extend(self.settle().await);
        }
        missed
    }

    /// Faults, changes and clients, until the last is over and what was expected by then has come.
    async fn act(&self, kubectl: &Kubectl) -> Vec<String> {
        let mut missed = Vec::new();
        let began = self.cluster.world.now();
        let mut faults =
            pin!(inflict(&self.scenario.faults, &self.cluster.world, &**self.cluster).fuse());
        let mut changes = self.scenario.changes.iter().peekable();
        let mut open: Vec<&Expectation> =
            self.scenario.expect.iter().filter(|it| it.within() > Duration::ZERO).collect();
        let longest = open.iter().map(|it| it.within()).max().unwrap_or_default();
        let mut doings: FuturesUnordered<Doing> = FuturesUnordered::new();
        let mut workload = pin!(ask_on(self.cluster));
        loop {
            self.tend().await;
            let now = self.cluster.world.now() - began;
            while let Some(due) = changes.next_if(|it| it.at <= now) {
                self.cluster.world.note(format_args!("somebody: {}", due.change));
                doings.push(kubectl.begin(&due.change));
            }
            open.retain(|it| judge(self.cluster, it).is_err());
            let late: Vec<&Expectation> =
                open.iter().copied().filter(|it| it.within() <= now).collect();
            open.retain(|it| it.within() > now);
            missed.extend(late.into_iter().map(|it| self.missed(it, it.within())));
            let is_over = faults.is_terminated() && changes.peek().is_none() && doings.is_empty();
            let is_open = !open.is_empty() && now < longest;
            if self.is_found() || (is_over && now >= self.scenario.lasts && !is_open) {
                return missed;
            }
            tokio::select! {
                biased;
                () = &mut faults => {}
                Some(done) = doings.next() => missed.extend(done.err()),
                () = &mut workload => {}
                () = self.cluster.world.sleep(LOOK_EVERY) => {}
            }
        }
    }

    fn missed(&self, expectation: &Expectation, after: Duration) -> String {
        let instead = judge(self.cluster, expectation).err().unwrap_or_default();
        format!("expected \"{expectation}\", but after {}: {instead}", Shown(after))
    }

    /// Waits until everything has come to what was asked for, and lets the oracles judge the end.
    async fn settle(&self) -> Vec<String> {
        let world = &self.cluster.world;
        let (end, back) = (world.now() + self.setup.converge_max, world.now() + BACK_MAX);
        let look = || picture(self.cluster, world.now());
        let mut quiet_since = None;
        while world.now() < end {
            self.tend().await;
            let missing = self.missing();
            if !missing.is_empty() && world.now() >= back {
                break;
            }
            if missing.is_empty() && together(self.cluster).is_empty() {
                let why = "at the end no majority of the control hosts is up and together, so nothing can converge: let the faults end (`for TIME`)";
                return vec![why.to_owned()];
            }
            let picture = look();
            let is_quiet = missing.is_empty() && Convergence.end(&picture).is_ok();
            quiet_since = if is_quiet { quiet_since.or(Some(world.now())) } else { None };
            let has_settled = quiet_since.is_some_and(|it| world.now() - it >= QUIET);
            // What never settles is looked at long enough to tell who owes something.
            let is_late = world.now() + UNDONE_MAX + QUIET >= end;
            let is_asked = (has_settled || is_late) && !self.may_stay_broken();
            let awaits = is_asked && self.witness.awaits(&picture);
            if has_settled && !awaits {
                break;
            }
            world.sleep(LOOK_EVERY * 10).await;
        }
        self.witness.end(&look());
        let lasting = self.scenario.expect.iter().filter(|it| judge(self.cluster, it).is_err());
        let lasting = lasting.map(|it| format!("at the end: {}", self.missed(it, world.now())));
        self.missing().into_iter().chain(lasting).collect()
    }

    /// Whether a host may stay unable to write: with a damaged journal, of which somebody has to decide, or a disk that stays full.
    fn may_stay_broken(&self) -> bool {
        let excuses = |it: &TimedFault| match it.fault {
            Fault::Of(_, HostFault::FlipWrites(_)) => true,
            Fault::Of(_, HostFault::FullDisk(_)) => it.lasts.is_none(),
            _ => false,
        };
        self.scenario.faults.events.iter().any(excuses)
    }

    /// Control hosts that don't run, though no fault keeps them off: a host always comes back, unless it `may_stay_broken`.
    fn missing(&self) -> Vec<String> {
        if self.may_stay_broken() {
            return Vec::new();
        }
        let hosts = self.cluster.control_hosts();
        let missing = hosts.iter().filter_map(|it| Some((it.id().clone(), it.should_run()?)));
        missing.map(|(host, why)| format!("{host} does not come back: {why}")).collect()
    }
}
