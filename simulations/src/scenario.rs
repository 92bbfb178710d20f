//! Scenarios: a cluster, the user's manifests, a schedule of faults, and expectations.
//!
//! A scenario is a YAML file. Its faults and expectations are plain sentences (`syntax.rs`), so that a Kubernetes
//! administrator can read and write them without a manual. The seed determines everything that the file does not
//! specify. In the file, `programs` sets the behavior of containers, and `lasts` is the minimum duration.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_json::{Value, json};
use serde::Deserialize;

use crate::cluster::WorkerSpec;
use crate::container_runtime::BehaviorRules;
use crate::duration_range::{DisplayDuration, parse_duration};
use crate::faults::{FaultPlan, FaultProfile};
use crate::rng::SimRng;

mod cluster_state;
mod effects;
pub mod finding;
mod from_manifests;
mod hosts;
mod kinds;
mod kubectl;
mod manifests;
mod min_ready;
mod pending_pods;
mod preflight;
mod run;
mod shrink;
mod survey;
mod syntax;
mod watchdog;
mod workloads;

pub use crate::availability::pod_selector;
pub use cluster_state::has_condition;
pub use from_manifests::is_manifest_text;
use kinds::ScenarioKinds;
pub use manifests::Manifest;
pub use preflight::check_manifests;
pub use run::{Debugger, RunConfig, RunFailure, RunReport, run, run_traced};
pub use shrink::{ShrinkResult, shrink};
pub use survey::{Case, CaseKind, Outage, Survey, survey};
use syntax::ScenarioStep;
pub use syntax::{Expectation, ObjectTarget, TimedAction, UserAction};

/// The default numbers of control hosts and workers.
const DEFAULT_HOSTS: (usize, usize) = (1, 2);
/// Maximum number of hosts of each kind.
const HOSTS_MAX: usize = 1000;
/// How long random faults are injected if the scenario has no duration.
const DEFAULT_CHAOS_DURATION: Duration = Duration::from_secs(300);
/// Maximum duration with random faults. A simulated week has about 140,000 faults.
const CHAOS_DURATION_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// Time for the initial manifests to settle before random faults start.
const CHAOS_START: Duration = Duration::from_secs(10);

/// The built-in scenarios, as (name, text). The names are command-line arguments and cannot change: `behind` tests a
/// lagging replica, and `ends` tests crash points.
pub const BUILT_IN: &[(&str, &str)] = &[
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
    ("consistency", include_str!("../scenarios/consistency.yaml")),
    ("one-host", include_str!("../scenarios/one-host.yaml")),
    ("two-hosts", include_str!("../scenarios/two-hosts.yaml")),
    ("three-hosts", include_str!("../scenarios/three-hosts.yaml")),
    ("one-host-and-workers", include_str!("../scenarios/one-host-and-workers.yaml")),
    ("two-hosts-and-workers", include_str!("../scenarios/two-hosts-and-workers.yaml")),
    ("three-hosts-and-workers", include_str!("../scenarios/three-hosts-and-workers.yaml")),
    ("maintenance", include_str!("../scenarios/maintenance.yaml")),
    ("roles", include_str!("../scenarios/roles.yaml")),
    ("etcd-13766", include_str!("../scenarios/etcd-13766.yaml")),
    ("etcd-14370", include_str!("../scenarios/etcd-14370.yaml")),
    ("etcd-14685", include_str!("../scenarios/etcd-14685.yaml")),
    ("etcd-15220", include_str!("../scenarios/etcd-15220.yaml")),
];

/// The manifests that built-in scenarios share, as (file name, text).
const BUILT_IN_FILES: &[(&str, &str)] = &[("shop.yaml", include_str!("../scenarios/shop.yaml"))];

/// A parsed and validated scenario.
#[derive(Debug, Clone, PartialEq)]
pub struct Scenario {
    pub name: String,
    pub n_control: usize,
    pub n_workers: usize,
    /// Whether the control hosts run pods too. `None` means that they do if there are no workers.
    pub control_nodes: Option<bool>,
    pub workers: WorkerSpec,
    /// The objects to apply, in order, once the cluster is up.
    pub objects: Vec<Manifest>,
    /// The faults, with times relative to when the objects were applied.
    pub faults: FaultPlan,
    /// The profile of additional random faults.
    pub chaos: FaultProfile,
    /// User actions during the run.
    pub actions: Vec<TimedAction>,
    /// Whether API clients send requests to all control hosts throughout the run.
    pub has_api_clients: bool,
    /// How containers behave.
    pub container_behavior: BehaviorRules,
    pub expectations: Vec<Expectation>,
    /// The minimum duration after the manifests are applied.
    pub duration: Duration,
    /// Whether the hosts, faults and expectations are the defaults for plain manifests.
    pub is_from_manifests: bool,
    /// The custom resources among plain manifests that were left out, because their CRD is missing.
    pub skipped: Vec<Manifest>,
    pub has_skipped_webhooks: bool,
    /// The file name shown in error messages.
    file: String,
    kinds: ScenarioKinds,
}

/// An invalid scenario.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{file}: {message}")]
pub struct ScenarioError {
    pub file: String,
    pub message: String,
}

/// Reads a file that a scenario refers to.
pub type ScenarioFileReader<'a> = &'a dyn Fn(&Path) -> Result<String, String>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ScenarioFile {
    name: Option<String>,
    /// `3+2` means three control hosts and two workers. `3` alone also has two workers.
    hosts: Option<Value>,
    control_nodes: Option<bool>,
    #[serde(default)]
    workers: WorkerSpec,
    #[serde(default)]
    manifests: Vec<PathBuf>,
    #[serde(default)]
    objects: Vec<Value>,
    #[serde(default)]
    #[serde(rename = "programs")]
    containers: BehaviorRules,
    #[serde(default)]
    faults: Vec<String>,
    #[serde(default)]
    api_clients: bool,
    /// A fault profile, such as `all`, for additional random faults.
    chaos: Option<String>,
    #[serde(default)]
    expect: Vec<String>,
    #[serde(rename = "lasts")]
    duration: Option<String>,
}

impl Scenario {
    /// Loads a built-in scenario.
    ///
    /// # Errors
    /// Fails if there is none with that name. The error lists the valid names.
    pub fn built_in(name: &str) -> Result<Self, ScenarioError> {
        let entry = BUILT_IN.iter().find(|(it, _)| *it == name);
        let (name, text) = entry.ok_or_else(|| ScenarioError {
            file: name.to_owned(),
            message: format!("no such scenario; the built-in ones are {}", built_in_names()),
        })?;
        Self::parse(name, text, &|path| {
            let file = BUILT_IN_FILES.iter().find(|it| path == Path::new(it.0));
            let text = file.map(|it| it.1.to_owned());
            text.ok_or_else(|| format!("built-in scenarios cannot read {}", path.display()))
        })
    }

    /// Parses a scenario. `read` loads the files that it refers to.
    ///
    /// # Errors
    /// The error names the file and the invalid sentence or field.
    pub fn parse(
        file: &str,
        text: &str,
        read: ScenarioFileReader<'_>,
    ) -> Result<Self, ScenarioError> {
        let error = |message: String| ScenarioError { file: file.to_owned(), message };
        let parsed: ScenarioFile =
            serde_saphyr::from_str(text).map_err(|it| error(it.to_string()))?;
        let hosts_error = |it: String| error(format!("hosts: {it}"));
        let (n_control, n_workers) = match &parsed.hosts {
            None => DEFAULT_HOSTS,
            Some(Value::Number(it)) => parse_hosts(&it.to_string()).map_err(hosts_error)?,
            Some(Value::String(it)) => parse_hosts(it).map_err(hosts_error)?,
            Some(_) => return Err(error("hosts: expected a value like \"3+2\"".to_owned())),
        };
        parsed.workers.validate().map_err(|it| error(format!("workers: {it}")))?;
        let mut objects = Vec::new();
        for path in &parsed.manifests {
            let text = read(path).map_err(|it| error(format!("manifests: {it}")))?;
            objects.extend(manifests::parse_file(&path.to_string_lossy(), &text).map_err(error)?);
        }
        objects.extend(manifests::from_objects(parsed.objects));
        let (mut faults, mut actions) = (Vec::new(), Vec::new());
        let mut normalized = Vec::new();
        for text in &parsed.faults {
            let step = ScenarioStep::parse(text, read);
            match step.map_err(|reason| error(format!("faults: \"{text}\": {reason}")))? {
                ScenarioStep::Fault(fault) => {
                    normalized.push(fault.to_string());
                    faults.push(fault);
                }
                ScenarioStep::Action(action) => {
                    normalized.push(action.to_string());
                    actions.push(action);
                }
            }
        }
        actions.sort_by_key(|it| it.at);
        let parse_expectation = |it: &String| {
            Expectation::parse(it).map_err(|reason| format!("expect: \"{it}\": {reason}"))
        };
        let expect: Result<Vec<_>, String> = parsed.expect.iter().map(parse_expectation).collect();
        let duration = parsed.duration.as_deref().map(parse_duration).transpose();
        let chaos = parsed.chaos.as_deref().map_or(Ok(FaultProfile::NoFaults), str::parse);
        let kinds =
            ScenarioKinds::from_objects(all_manifests(&objects, &actions).map(|it| &it.object));
        let scenario = Self {
            is_from_manifests: false,
            skipped: Vec::new(),
            has_skipped_webhooks: false,
            file: file.to_owned(),
            kinds,
            name: parsed.name.unwrap_or_else(|| file.to_owned()),
            n_control,
            n_workers,
            control_nodes: parsed.control_nodes,
            workers: parsed.workers,
            objects,
            faults: FaultPlan::new(faults),
            chaos: chaos.map_err(|it| error(format!("chaos: {it}")))?,
            actions,
            has_api_clients: parsed.api_clients,
            container_behavior: parsed.containers,
            expectations: expect.map_err(error)?,
            duration: duration.map_err(|it| error(format!("lasts: {it}")))?.unwrap_or_default(),
        };
        normalized.extend(scenario.expectations.iter().map(ToString::to_string));
        // The checks quote a sentence in its normalized form, but only the original can be found in the file.
        let quote_original = |message: String| {
            let mut sentences = normalized.iter().zip(parsed.faults.iter().chain(&parsed.expect));
            let replaced = sentences.find_map(|(normalized, original)| {
                let (field, cause) = message.split_once(&format!(": \"{normalized}\": "))?;
                Some(format!("{field}: \"{original}\": {cause}"))
            });
            error(replaced.unwrap_or(message))
        };
        scenario.check_kinds().and_then(|()| scenario.check_hosts()).map_err(quote_original)?;
        scenario.check_chaos().map_err(error)?;
        Ok(scenario)
    }

    /// Overrides the numbers of hosts.
    ///
    /// # Errors
    /// Fails if a fault names a host that no longer exists.
    pub fn with_hosts(mut self, hosts: &str) -> Result<Self, ScenarioError> {
        let error = |message: String| ScenarioError { file: self.name.clone(), message };
        let (n_control, n_workers) = parse_hosts(hosts).map_err(error)?;
        (self.n_control, self.n_workers) = (n_control, n_workers);
        let checked = self.check_hosts();
        checked.map_err(|message| ScenarioError { file: self.name.clone(), message })?;
        Ok(self)
    }

    /// Overrides the fault profile or the duration.
    ///
    /// # Errors
    /// Fails if the duration is too long for random faults.
    pub fn with_chaos(
        mut self,
        chaos: Option<FaultProfile>,
        duration: Option<Duration>,
    ) -> Result<Self, ScenarioError> {
        self.chaos = chaos.unwrap_or(self.chaos);
        self.duration = duration.unwrap_or(self.duration);
        let checked = self.check_chaos();
        checked.map_err(|message| ScenarioError { file: self.name.clone(), message })?;
        Ok(self)
    }

    /// Checks that every manifest, action and expectation names a built-in kind or a kind defined by one of the
    /// scenario's CRDs.
    fn check_kinds(&self) -> Result<(), String> {
        for manifest in all_manifests(&self.objects, &self.actions) {
            manifest.apply_path(&self.kinds)?;
        }
        for it in &self.actions {
            it.action
                .check_kind(&self.kinds)
                .map_err(|reason| format!("faults: \"{it}\": {reason}"))?;
        }
        for it in &self.expectations {
            let resolved = self.kinds.by_name(&it.target().kind);
            resolved.map_err(|reason| format!("expect: \"{it}\": {reason}"))?;
            if it.target().key(&self.kinds).is_none() {
                return Err(format!("expect: \"{it}\": no object can have this name"));
            }
        }
        Ok(())
    }

    fn check_chaos(&self) -> Result<(), String> {
        if self.chaos == FaultProfile::NoFaults || self.duration <= CHAOS_DURATION_MAX {
            return Ok(());
        }
        let (given, max) = (DisplayDuration(self.duration), DisplayDuration(CHAOS_DURATION_MAX));
        Err(format!("lasts: {given} is too long; the maximum with chaos is {max}"))
    }

    /// The time until which faults and changes repeat.
    fn horizon(&self) -> Duration {
        if !self.duration.is_zero() {
            return self.duration;
        }
        let (faults, actions) = (self.faults.faults.iter(), self.actions.iter());
        let last_start = faults.map(|it| it.at).chain(actions.map(|it| it.at)).max();
        let within = self.expectations.iter().map(Expectation::within).max().unwrap_or_default();
        within.max(last_start.unwrap_or_default() + DEFAULT_CHAOS_DURATION)
    }

    /// Returns the scenario with all random faults for this seed made explicit.
    pub fn with_generated_faults(&self, seed: u64) -> Self {
        let until = match self.chaos {
            FaultProfile::Lasting => self.horizon(),
            _ if self.duration.is_zero() => DEFAULT_CHAOS_DURATION,
            _ => self.duration,
        };
        let generated = FaultPlan::generate(seed, self.chaos, &self.hosts(), (CHAOS_START, until));
        // The RNG stream's name is part of its seed, so renaming it would change every run's crash points.
        let crash_point_rng = SimRng::new(seed, "writes at which hosts end");
        let scripted = self.faults.faults.iter().cloned().map(|it| it.resolve(&crash_point_rng));
        let faults = scripted.chain(generated.faults);
        Self {
            faults: FaultPlan::new(faults.collect()),
            chaos: FaultProfile::NoFaults,
            ..self.clone()
        }
    }

    /// Serializes the scenario, including its manifests, as YAML.
    pub fn to_yaml(&self) -> String {
        let faults = self.faults.faults.iter().map(|it| (it.at, it.to_string()));
        let actions = self.actions.iter().map(|it| (it.at, it.to_string()));
        let mut lines: Vec<(Duration, String)> = faults.chain(actions).collect();
        lines.sort_by_key(|it| it.0);
        let mut text = json!({
            "name": self.name,
            "hosts": format!("{}+{}", self.n_control, self.n_workers),
            "objects": self.objects.iter().map(|it| &it.object).collect::<Vec<_>>(),
            "faults": lines.into_iter().map(|it| it.1).collect::<Vec<_>>(),
            "expect": self.expectations.iter().map(ToString::to_string).collect::<Vec<_>>(),
        });
        if let Some(it) = self.control_nodes {
            text["controlNodes"] = json!(it);
        }
        if self.workers != WorkerSpec::default() {
            text["workers"] = json!(self.workers);
        }
        if self.container_behavior != BehaviorRules::default() {
            text["programs"] = json!(self.container_behavior);
        }
        if self.has_api_clients {
            text["apiClients"] = json!(true);
        }
        if self.chaos != FaultProfile::NoFaults {
            text["chaos"] = json!(self.chaos.as_str());
        }
        if !self.duration.is_zero() {
            text["lasts"] = json!(DisplayDuration(self.duration).to_string());
        }
        serde_saphyr::to_string(&text).expect("a JSON value can be serialized as YAML")
    }
}

/// Returns the initial manifests, followed by those of the `apply` steps.
fn all_manifests<'a>(
    initial: &'a [Manifest],
    actions: &'a [TimedAction],
) -> impl Iterator<Item = &'a Manifest> {
    let applied = actions.iter().flat_map(|it| match &it.action {
        UserAction::Apply(_, manifests) => manifests.as_slice(),
        _ => &[],
    });
    initial.iter().chain(applied)
}

/// Returns the names of the built-in scenarios, separated by commas.
pub fn built_in_names() -> String {
    BUILT_IN.iter().map(|it| it.0).collect::<Vec<_>>().join(", ")
}

/// Parses `3+2` or `3`.
fn parse_hosts(text: &str) -> Result<(usize, usize), String> {
    let (control, workers) = text.split_once('+').unwrap_or((text, "2"));
    let number = |it: &str| it.trim().parse::<usize>().ok().filter(|it| *it <= HOSTS_MAX);
    match (number(control), number(workers)) {
        (Some(control @ 1..), Some(workers)) => Ok((control, workers)),
        _ => Err(format!(
            "invalid hosts {text:?}: expected CONTROL+WORKERS, such as 3+2, with at least one control \
                 host and at most {HOSTS_MAX} of each"
        )),
    }
}

#[cfg(test)]
mod tests;
