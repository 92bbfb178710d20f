//! Scenarios: a cluster, the user's own manifests, what goes wrong when, and what must hold.
//!
//! A scenario is a YAML file. Its faults and expectations are sentences (`sentence.rs`), so that a person who runs Kubernetes can
//! write and read them without a manual. The seed decides all that the file leaves open.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};

use crate::chance::Chance;
use crate::driver::Behaviours;
use crate::faults::{Fault, FaultPlan, HostFault, Profile, Targets, TimedFault, Who};
use crate::span::{Shown, parse_time};

mod kubectl;
mod manifests;
mod never_fewer;
mod picture;
mod run;
mod sentence;
mod shrink;

pub use run::{Failure, Report, Setup, run, run_traced};
use sentence::Step;
pub use sentence::{Change, Expectation, Target, TimedChange};
pub use shrink::{Shrunk, shrink};

/// Control hosts and workers of a scenario that names no hosts.
const HOSTS: (usize, usize) = (1, 2);
/// Most hosts of either kind.
const HOSTS_MAX: usize = 1000;
/// How long chance has its way where a scenario does not say how long it lasts.
const CHAOS: Duration = Duration::from_secs(300);
/// Longest time for which chance adds faults: a week has some 140,000 of them.
const CHAOS_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// What the first manifests need before anything goes wrong by chance.
const CALM: Duration = Duration::from_secs(10);

/// Scenarios that come with kactor: name and text.
pub const READY: &[(&str, &str)] = &[
    ("rolling-update", include_str!("../scenarios/rolling-update.yaml")),
    ("lost-node", include_str!("../scenarios/lost-node.yaml")),
    ("drained", include_str!("../scenarios/drained.yaml")),
    ("stateful", include_str!("../scenarios/stateful.yaml")),
    ("jobs", include_str!("../scenarios/jobs.yaml")),
    ("services", include_str!("../scenarios/services.yaml")),
    ("owners", include_str!("../scenarios/owners.yaml")),
    ("volumes", include_str!("../scenarios/volumes.yaml")),
    ("tolerations", include_str!("../scenarios/tolerations.yaml")),
    ("controllers", include_str!("../scenarios/controllers.yaml")),
    ("leader-lost", include_str!("../scenarios/leader-lost.yaml")),
    ("partition", include_str!("../scenarios/partition.yaml")),
    ("slow-and-full-disks", include_str!("../scenarios/slow-and-full-disks.yaml")),
    ("failed-syncs", include_str!("../scenarios/failed-syncs.yaml")),
    ("restored", include_str!("../scenarios/restored.yaml")),
    ("clocks", include_str!("../scenarios/clocks.yaml")),
    ("behind", include_str!("../scenarios/behind.yaml")),
    ("ends", include_str!("../scenarios/ends.yaml")),
    ("chaos", include_str!("../scenarios/chaos.yaml")),
    ("etcd-13766", include_str!("../scenarios/etcd-13766.yaml")),
    ("etcd-14370", include_str!("../scenarios/etcd-14370.yaml")),
    ("etcd-14685", include_str!("../scenarios/etcd-14685.yaml")),
    ("etcd-15220", include_str!("../scenarios/etcd-15220.yaml")),
];

/// One scenario, read and checked.
#[derive(Debug, Clone, PartialEq)]
pub struct Scenario {
    pub name: String,
    pub n_control: usize,
    pub n_workers: usize,
    /// Applied in order once the cluster is up.
    pub objects: Vec<Value>,
    /// What goes wrong, from then on.
    pub faults: FaultPlan,
    /// Faults that chance adds.
    pub chaos: Profile,
    /// What somebody does meanwhile.
    pub changes: Vec<TimedChange>,
    /// What the containers' programs do.
    pub programs: Behaviours,
    pub expect: Vec<Expectation>,
    /// How long it goes on at least, after the manifests were applied.
    pub lasts: Duration,
}

/// Why a scenario can't be run.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {what}")]
pub struct ScenarioError {
    pub file: String,
    pub what: String,
}

/// How scenarios reach the files that they name.
pub type ReadFile<'a> = &'a dyn Fn(&Path) -> Result<String, String>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Text {
    name: Option<String>,
    /// `3+2`: control hosts and workers; `3`: control hosts, and two workers.
    hosts: Option<Value>,
    #[serde(default)]
    manifests: Vec<PathBuf>,
    #[serde(default)]
    objects: Vec<Value>,
    #[serde(default)]
    programs: Behaviours,
    #[serde(default)]
    faults: Vec<String>,
    /// `all`, or a kind of fault: chance adds them.
    chaos: Option<String>,
    #[serde(default)]
    expect: Vec<String>,
    lasts: Option<String>,
}

impl Scenario {
    /// One that comes with kactor.
    ///
    /// # Errors
    /// When there is none of that name: the sentence names those that there are.
    pub fn ready(name: &str) -> Result<Self, ScenarioError> {
        let found = READY.iter().find(|(it, _)| *it == name);
        let (name, text) = found.ok_or_else(|| ScenarioError {
            file: name.to_owned(),
            what: format!("there is no such scenario; there are {}", names()),
        })?;
        Self::parse(name, text, &|path| Err(format!("{} is no file here", path.display())))
    }

    /// Reads a scenario. Files that it names are looked for beside it.
    ///
    /// # Errors
    /// Names the file and the sentence or field that is wrong.
    pub fn parse(file: &str, text: &str, read: ReadFile<'_>) -> Result<Self, ScenarioError> {
        let wrong = |what: String| ScenarioError { file: file.to_owned(), what };
        let parsed: Text = serde_saphyr::from_str(text).map_err(|it| wrong(it.to_string()))?;
        let (n_control, n_workers) = match &parsed.hosts {
            None => HOSTS,
            Some(Value::Number(it)) => parse_hosts(&it.to_string()).map_err(wrong)?,
            Some(Value::String(it)) => parse_hosts(it).map_err(wrong)?,
            Some(_) => return Err(wrong("hosts: say it as \"3+2\"".to_owned())),
        };
        let mut objects = Vec::new();
        for path in &parsed.manifests {
            let text = read(path).map_err(|it| wrong(format!("manifests: {it}")))?;
            let read = manifests::documents(&text);
            objects.extend(read.map_err(|it| wrong(format!("{}: {it}", path.display())))?);
        }
        objects.extend(parsed.objects);
        for object in &objects {
            manifests::check(object).map_err(wrong)?;
        }
        let (mut faults, mut changes) = (Vec::new(), Vec::new());
        for text in &parsed.faults {
            let step = Step::parse(text, read);
            match step.map_err(|why| wrong(format!("faults: \"{text}\": {why}")))? {
                Step::Fault(fault) => faults.push(fault),
                Step::Change(change) => changes.push(change),
            }
        }
        changes.sort_by_key(|it| it.at);
        let expect =
            |it: &String| Expectation::parse(it).map_err(|why| format!("expect: \"{it}\": {why}"));
        let expect: Result<Vec<_>, String> = parsed.expect.iter().map(expect).collect();
        let lasts = parsed.lasts.as_deref().map(parse_time).transpose();
        let chaos = parsed.chaos.as_deref().map_or(Ok(Profile::Calm), str::parse);
        let scenario = Self {
            name: parsed.name.unwrap_or_else(|| file.to_owned()),
            n_control,
            n_workers,
            objects,
            faults: FaultPlan::new(faults),
            chaos: chaos.map_err(|it| wrong(format!("chaos: {it}")))?,
            changes,
            programs: parsed.programs,
            expect: expect.map_err(wrong)?,
            lasts: lasts.map_err(|it| wrong(format!("lasts: {it}")))?.unwrap_or_default(),
        };
        scenario.check_hosts().map_err(wrong)?;
        scenario.check_chaos().map_err(wrong)?;
        Ok(scenario)
    }

    /// Other hosts than the file says.
    ///
    /// # Errors
    /// When a fault names a host that is then not there.
    pub fn with_hosts(mut self, hosts: &str) -> Result<Self, ScenarioError> {
        let wrong = |what: String| ScenarioError { file: self.name.clone(), what };
        let (n_control, n_workers) = parse_hosts(hosts).map_err(wrong)?;
        (self.n_control, self.n_workers) = (n_control, n_workers);
        let checked = self.check_hosts();
        checked.map_err(|what| ScenarioError { file: self.name.clone(), what })?;
        Ok(self)
    }

    /// Other faults of chance, or another time, than the file says.
    ///
    /// # Errors
    /// When chance would add faults without end.
    pub fn with_chaos(
        mut self,
        chaos: Option<Profile>,
        lasts: Option<Duration>,
    ) -> Result<Self, ScenarioError> {
        self.chaos = chaos.unwrap_or(self.chaos);
        self.lasts = lasts.unwrap_or(self.lasts);
        let checked = self.check_chaos();
        checked.map_err(|what| ScenarioError { file: self.name.clone(), what })?;
        Ok(self)
    }

    fn check_chaos(&self) -> Result<(), String> {
        if self.chaos == Profile::Calm || self.lasts <= CHAOS_MAX {
            return Ok(());
        }
        let (given, most) = (Shown(self.lasts), Shown(CHAOS_MAX));
        Err(format!("lasts: {given} is too long: with chaos it is at most {most}"))
    }

    /// The names of its hosts.
    fn hosts(&self) -> Targets {
        let names = |of: char, n: usize| (1..=n).map(|nth| format!("{of}{nth}")).collect();
        Targets { control: names('c', self.n_control), workers: names('w', self.n_workers) }
    }

    fn check_hosts(&self) -> Result<(), String> {
        let Targets { control, workers } = self.hosts();
        let names: Vec<String> = control.into_iter().chain(workers).collect();
        let mut named = self.faults.events.iter().flat_map(|it| it.fault.hosts());
        match named.find(|host| !names.iter().any(|it| it == host)) {
            Some(host) => Err(format!("there is no host {host}; there are {}", names.join(", "))),
            None => self.check_drains().and_then(|()| self.check_restores()),
        }
    }

    fn check_drains(&self) -> Result<(), String> {
        let workers = self.hosts().workers;
        for it in &self.changes {
            if let Change::Drain(host) = &it.change
                && !workers.contains(host)
            {
                return Err(format!("\"{it}\": there is no worker {host}"));
            }
        }
        Ok(())
    }

    fn check_restores(&self) -> Result<(), String> {
        let workers = self.hosts().workers;
        let mut is_saved = false;
        for TimedFault { fault, .. } in &self.faults.events {
            match fault {
                Fault::SaveSnapshot => is_saved = true,
                Fault::Of(_, HostFault::RestoreSnapshot) if !is_saved => {
                    return Err(format!(
                        "\"{fault}\": nothing was saved by then (\"save snapshot\")"
                    ));
                }
                Fault::Of(Who::Host(host), HostFault::RestoreSnapshot)
                    if workers.contains(host) =>
                {
                    return Err(format!("\"{fault}\": a worker holds no cluster"));
                }
                Fault::Of(Who::Host(host), it) if it.is_of_a_store() && workers.contains(host) => {
                    return Err(format!(
                        "\"{fault}\": only a control host keeps a store that it writes"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The same scenario with everything that chance would add for this seed written down.
    pub fn drawn(&self, seed: u64) -> Self {
        let until = if self.lasts.is_zero() { CHAOS } else { self.lasts };
        let drawn = FaultPlan::draw(seed, self.chaos, &self.hosts(), (CALM, until));
        let writes = Chance::new(seed, "writes at which hosts end");
        let written = self.faults.events.iter().cloned().map(|it| it.decided(&writes));
        let faults = written.chain(drawn.events);
        Self { faults: FaultPlan::new(faults.collect()), chaos: Profile::Calm, ..self.clone() }
    }

    /// The text of a file that holds this very scenario, its manifests included.
    pub fn to_yaml(&self) -> String {
        let faults = self.faults.events.iter().map(|it| (it.at, it.to_string()));
        let changes = self.changes.iter().map(|it| (it.at, it.to_string()));
        let mut lines: Vec<(Duration, String)> = faults.chain(changes).collect();
        lines.sort_by_key(|it| it.0);
        let mut text = json!({
            "name": self.name,
            "hosts": format!("{}+{}", self.n_control, self.n_workers),
            "objects": self.objects,
            "faults": lines.into_iter().map(|it| it.1).collect::<Vec<_>>(),
            "expect": self.expect.iter().map(ToString::to_string).collect::<Vec<_>>(),
        });
        if self.programs != Behaviours::default() {
            text["programs"] = json!(self.programs);
        }
        if self.chaos != Profile::Calm {
            text["chaos"] = json!(self.chaos.as_str());
        }
        if !self.lasts.is_zero() {
            text["lasts"] = json!(Shown(self.lasts).to_string());
        }
        serde_saphyr::to_string(&text).expect("a tree of texts and numbers can be written")
    }
}

/// The names of the scenarios that come with kactor.
pub fn names() -> String {
    READY.iter().map(|it| it.0).collect::<Vec<_>>().join(", ")
}

/// `3+2`, or `3`.
fn parse_hosts(text: &str) -> Result<(usize, usize), String> {
    let (control, workers) = text.split_once('+').unwrap_or((text, "2"));
    let number = |it: &str| it.trim().parse::<usize>().ok().filter(|it| *it <= HOSTS_MAX);
    match (number(control), number(workers)) {
        (Some(control @ 1..), Some(workers)) => Ok((control, workers)),
        _ => Err(format!(
            "hosts {text:?}: say it as CONTROL+WORKERS, such as 3+2: at least one control host, at most {HOSTS_MAX} of each"
        )),
    }
}

#[cfg(test)]
mod tests;
