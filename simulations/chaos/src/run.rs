//! One run: applies each step, keeps the operator running, waits until the cluster has settled, and checks it.

mod objects;
mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use kactor_api::INTERNAL_GROUP;
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_store::StoredObject;
use serde::{Deserialize, Serialize};

use crate::baseline::{Objects, StepState};
use crate::cluster::Cluster;
use crate::expectations::ExpectationCheck;
use crate::fault::{Fault, FaultKind, StepTargets};
use crate::finding::{Finding, FindingKind};
use crate::journal::StoryLine;
use crate::normalize::{find_literals, is_routine, object_id};
use crate::proxy::FaultProxy;
use crate::scenario::{Scenario, Step};
use crate::settle::{POLLING_TIME, QUIET_TIME, RecentWrites, StepActivity, StepEnd};

const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// Long enough for `go run` or `cargo run` to link.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Beyond one for each fault, because exiting after an error is a correct way to retry.
const EXITS_MAX: usize = 10;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct RunResult {
    pub(crate) findings: Vec<Finding>,
    pub(crate) faults: Vec<Fault>,
    pub(crate) story: Vec<StoryLine>,
    /// Only of the runs that the baseline is learned from.
    pub(crate) steps: Vec<StepState>,
    pub(crate) targets: Vec<StepTargets>,
    /// What the operator created and the cleanup has left.
    pub(crate) leftovers: BTreeSet<String>,
    pub(crate) has_written: bool,
    pub(crate) warnings: BTreeSet<String>,
    /// For each step that the run reached, when it ended, counted from the run's start.
    pub(crate) step_ends: Vec<Duration>,
    pub(crate) log: String,
}

pub(crate) struct Run<'a> {
    scenario: &'a Scenario,
    proxy: Arc<FaultProxy>,
    cluster: Cluster,
    expectations: Vec<ExpectationCheck>,
    first_revision: Revision,
    /// The changes up to this one have been observed.
    revision: Revision,
    written_at: Duration,
    before_step: BTreeMap<Key, StoredObject>,
    objects: Objects,
    /// See `KnownValues::literals`.
    literals: BTreeSet<String>,
    /// The UIDs of the pods that have become ready or finished.
    done_pods: BTreeSet<String>,
    pod_done_at: Duration,
    /// See `RunSpec::pace`.
    pace: &'a [Duration],
    operator_started_at: Option<Duration>,
    n_exits: usize,
    has_exited_in_step: bool,
}

fn stored_id(stored: &StoredObject) -> String {
    object_id(stored.key.resource(), stored.key.namespace(), stored.key.name())
}

impl<'a> Run<'a> {
    pub fn new(
        scenario: &'a Scenario,
        pace: &'a [Duration],
        proxy: Arc<FaultProxy>,
    ) -> anyhow::Result<Self> {
        let cluster = proxy.cluster.clone();
        let expectations = scenario.expectations()?.into_iter();
        Ok(Self {
            expectations: expectations.map(|it| ExpectationCheck::new(it, &cluster)).collect(),
            first_revision: cluster.revision(),
            revision: cluster.revision(),
            written_at: cluster.now(),
            before_step: BTreeMap::new(),
            objects: Objects::new(),
            literals: find_literals(scenario.steps.iter().flat_map(|it| &it.apply)),
            done_pods: BTreeSet::new(),
            pod_done_at: Duration::ZERO,
            pace,
            operator_started_at: None,
            n_exits: 0,
            has_exited_in_step: false,
            scenario,
            proxy,
            cluster,
        })
    }

    /// Stops after the first step that has findings.
    pub async fn execute(mut self) -> anyhow::Result<RunResult> {
        let (mut result, mut applied) = (RunResult::default(), BTreeSet::new());
        let started_at = self.cluster.now();
        for (index, step) in self.scenario.steps.iter().enumerate() {
            if let Some(finding) = self.begin_step(index, step, &mut applied).await? {
                result.findings.push(finding);
                result.step_ends.push(self.cluster.now() - started_at);
                break;
            }
            while self.pace.get(index).is_some_and(|it| self.cluster.now() < started_at + *it) {
                self.supervise().await?;
                self.pause(POLL_INTERVAL).await;
            }
            result.findings = self.settle(index).await?;
            let is_cleanup = index + 1 == self.scenario.steps.len();
            self.forget_kept_pods();
            if result.findings.is_empty() && !is_cleanup && self.fail_pods().await? {
                result.findings = self.settle(index).await?;
            }
            result.step_ends.push(self.cluster.now() - started_at);
            if !result.findings.is_empty() || index + 1 == self.pace.len() {
                break;
            }
            if self.proxy.baseline.is_none() {
                let written = self.proxy.journal.lock().written.clone();
                result.steps.push(StepState { written, objects: self.objects.clone() });
            }
        }
        let all = self.cluster.list("/", None);
        let new_ids = all.iter().filter(|it| it.created > self.first_revision).map(stored_id);
        result.leftovers =
            new_ids.filter(|it| self.objects.contains_key(it) && !applied.contains(it)).collect();
        let journal = self.proxy.journal.lock();
        (result.faults, result.story) = (journal.faults.injected.clone(), journal.story.clone());
        if self.proxy.baseline.is_none() {
            result.targets.clone_from(&journal.faults.targets);
        }
        result.has_written = journal.has_written;
        result.warnings = journal.warnings.clone();
        Ok(result)
    }

    async fn pause(&self, time: Duration) {
        self.cluster.0.env().sleep(time).await;
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.scenario.timeout_millis.into())
    }

    /// Returns a finding for a manifest that can be applied only without faults.
    async fn begin_step(
        &mut self,
        index: usize,
        step: &Step,
        applied: &mut BTreeSet<String>,
    ) -> anyhow::Result<Option<Finding>> {
        let started_at = self.cluster.now();
        self.has_exited_in_step = false;
        let all = self.cluster.list("/", None).into_iter();
        self.before_step = all.map(|it| (it.key.clone(), it)).collect();
        let is_down = {
            let mut journal = self.proxy.journal.lock();
            journal
                .begin_step(format!("step {}: {}", index + 1, step.name), self.cluster.revision());
            if let Some(baseline) = &self.proxy.baseline {
                journal.written.extend(baseline.steps[index].written.iter().cloned());
            }
            index > 0 && journal.inject("operator", &[FaultKind::Downtime], started_at).is_some()
        };
        if is_down {
            self.proxy.operator.kill();
        }
        let context = |it: &Value| format!("{}: {} {}", step.name, meta::kind(it), meta::name(it));
        for object in &step.apply {
            let (is_early, first_tried_at) = (!self.cluster.can_hold(object), self.cluster.now());
            let resource = loop {
                // A CRD may not be established yet, or the operator may create the CRD or the namespace.
                let waited = self.cluster.now() - first_tried_at;
                match self.cluster.apply(object).await {
                    Ok(resource) => break resource,
                    Err(_) if waited <= POLLING_TIME => {}
                    Err(_) if is_early && waited <= self.timeout() => self.supervise().await?,
                    Err(error) if !self.proxy.journal.lock().faults.injected.is_empty() => {
                        let message = format!("it cannot be applied: {error}");
                        return Ok(Some(Finding::new(
                            FindingKind::Missing,
                            &context(object),
                            message,
                        )));
                    }
                    Err(error) => return Err(error.context(context(object))),
                }
                self.pause(POLL_INTERVAL).await;
            };
            if resource.resource != "customresourcedefinitions" {
                let id = self.proxy.target("", &resource, meta::name(object)).1;
                self.proxy.journal.lock().written.insert(id.clone());
                applied.insert(id);
            }
        }
        for object in &step.delete {
            let resource = match self.cluster.locate(object) {
                // An earlier step has deleted the CRD.
                Err(_) if index + 1 == self.scenario.steps.len() => continue,
                located => located.with_context(|| context(object))?,
            };
            let id = self.proxy.target("", &resource, meta::name(object)).1;
            self.proxy.journal.lock().written.insert(id);
            self.cluster.delete(resource).await.with_context(|| context(object))?;
        }
        Ok(None)
    }

    /// Starts the operator if it is not running, as a kubelet would.
    async fn supervise(&mut self) -> anyhow::Result<()> {
        let (proxy, now) = (self.proxy.clone(), self.cluster.now());
        proxy.operator.trim_log();
        if let Some(status) = proxy.operator.reap() {
            ensure!(
                proxy.baseline.is_some(),
                "the operator exited without any fault ({status}); if it listens on a fixed port, pass --jobs 1"
            );
            self.n_exits += 1;
            self.has_exited_in_step = true;
            let mut journal = proxy.journal.lock();
            journal.note(format!("the operator exits ({status})"));
            let step = journal.faults.targets.len();
            journal
                .warn(format!("the operator exited in step {step} ({status}), and was restarted"));
        }
        if proxy.operator.is_running() {
            return Ok(());
        }
        let leases = {
            let mut journal = proxy.journal.lock();
            (journal.requested, journal.has_watched) = (None, false);
            if self.operator_started_at.replace(now).is_some() {
                journal.note("the operator starts again".to_owned());
            }
            std::mem::take(&mut journal.leases)
        };
        // The new process would otherwise wait for the Lease of the old one to expire. client-go releases one with
        // an empty holder. kube-leader-election fails without that field, and takes only a Lease that has expired.
        for lease in leases {
            let spec = json!({
                "holderIdentity": "",
                "leaseDurationSeconds": 1,
                "renewTime": "2000-01-01T00:00:00.000000Z"
            });
            self.cluster.patch(lease, json!({"spec": spec})).await?;
        }
        proxy.operator.start().await
    }

    /// Follows the store's changes. Returns whether there were any that matter.
    fn observe(&mut self, is_cleanup: bool) -> bool {
        let store = self.cluster.0.store();
        let changes = store.shared_state().read().changes_after(self.revision, usize::MAX);
        let Ok(changes) = changes else {
            self.revision = store.revision();
            return true;
        };
        let mut has_changed = false;
        for change in changes {
            let resource = change.key.resource();
            self.revision = change.revision;
            has_changed |=
                !is_routine(change.key.group(), resource) && change.key.group() != INTERNAL_GROUP;
            if resource == "pods" && !is_cleanup {
                for it in &mut self.expectations {
                    it.observe_pods(&self.cluster, change.revision);
                }
            }
        }
        has_changed
    }

    /// Returns a finding if the operator keeps exiting, or does not come back after a restart.
    fn check_process(&self) -> anyhow::Result<Option<Finding>> {
        let (now, journal) = (self.cluster.now(), self.proxy.journal.lock());
        let n_faults = journal.faults.injected.len();
        let is_late = self.operator_started_at.is_some_and(|it| now > it + START_TIMEOUT);
        let message = if self.n_exits > EXITS_MAX + n_faults {
            format!("it exited {} times", self.n_exits)
        } else if is_late && journal.requested.is_none() {
            ensure!(
                n_faults > 0,
                "the operator sent no request within two minutes; it must use $KUBECONFIG"
            );
            "it sent no request within two minutes of its restart".to_owned()
        } else {
            return Ok(None);
        };
        Ok(Some(Finding::new(FindingKind::CrashLoop, "operator", message)))
    }

    /// Reads the objects again. Returns the ID of one that has changed.
    fn refresh(&mut self) -> Option<String> {
        let objects = self.read_objects();
        let mut ids = objects.keys().chain(self.objects.keys());
        let changed = ids.find(|it| objects.get(*it) != self.objects.get(*it)).cloned();
        (self.objects, self.written_at) = (objects, self.cluster.now());
        changed
    }

    /// Returns `None` while the operator is starting.
    fn activity(
        &self,
        started_at: Duration,
        progress_at: Duration,
        findings: &[Finding],
    ) -> Option<StepActivity> {
        let settle = Duration::from_millis(self.scenario.settle_millis.into());
        let (is_running, awaits_pods) = (self.proxy.operator.is_running(), self.awaits_pods());
        let (now, mut journal) = (self.cluster.now(), self.proxy.journal.lock());
        let has_watch = journal.has_watched;
        let (first_request, requested_at) = journal
            .requested
            .filter(|it| is_running && (has_watch || now >= it.0 + POLLING_TIME))?;
        // The result may be right only because the operator has not yet repeated its work, or polled its pods.
        let may_pause = self.proxy.baseline.is_none()
            || self.has_exited_in_step
            || journal.faults.has_interrupted_operator()
            || journal.faults.plans_pod_failure();
        let awaits_operator = !journal.broken_watches.is_empty()
            || journal.faults.has_hidden_generated_name()
            || journal.retries.values().any(|it| now < *it + settle + QUIET_TIME);
        let is_unmet = findings.iter().any(|it| it.kind == FindingKind::UnmetExpectation);
        let limits = self.expectations.iter().filter(|_| is_unmet).map(|it| it.time_limit());
        Some(StepActivity {
            started_at: started_at.max(first_request).max(journal.last_fault_at),
            progress_at,
            written_at: self.written_at,
            delayed_until: journal.delayed_until,
            requested_at,
            pause_max: if may_pause { settle } else { QUIET_TIME },
            timeout: limits.fold(self.timeout().max(settle + QUIET_TIME), Duration::max),
            is_as_expected: findings.is_empty(),
            awaited_since: (awaits_operator || awaits_pods).then_some(self.pod_done_at),
            repeated_write: journal.recent_writes.find_loop(has_watch, now),
        })
    }

    /// Returns at once when the result is the expected one, and otherwise allows for the operator's backoff.
    async fn settle(&mut self, index: usize) -> anyhow::Result<Vec<Finding>> {
        let is_cleanup = index + 1 == self.scenario.steps.len();
        let started_at = self.cluster.now();
        let (mut progress_at, mut changed_id) = (started_at, String::new());
        let (mut findings, mut n_compared) = (Vec::new(), None);
        let end = loop {
            self.supervise().await?;
            if let Some(finding) = self.check_process()? {
                return Ok(vec![finding]);
            }
            self.pause(POLL_INTERVAL).await;
            // The proxy learns of some objects only after they are stored.
            let (now, n_written) = (self.cluster.now(), self.proxy.journal.lock().written.len());
            if self.observe(is_cleanup) || n_compared != Some(n_written) {
                let (changed, was_right) = (self.refresh(), findings.is_empty());
                (findings, n_compared) = (self.check(index), Some(n_written));
                // Only a field that is not compared can have changed then, such as a heartbeat.
                let stays_right = self.proxy.baseline.is_some() && was_right && findings.is_empty();
                if let Some(id) = changed.filter(|_| !stays_right).or(self.track_pods()) {
                    (progress_at, changed_id) = (now, id);
                    self.proxy.journal.lock().recent_writes = RecentWrites::default();
                }
            }
            let activity = self.activity(started_at, progress_at, &findings);
            if let Some(end) = activity.and_then(|it| it.end(now)) {
                break end;
            }
        };
        match end {
            StepEnd::Settled | StepEnd::TimedOut if self.proxy.baseline.is_none() => {
                self.learn_unfinished_step(index, &mut findings)?;
            }
            StepEnd::Settled | StepEnd::TimedOut => {}
            StepEnd::RepeatsWrite(it) => {
                let message =
                    format!("the operator sent this {} times without making progress", it.n_writes);
                findings.insert(0, Finding::new(FindingKind::EndlessLoop, &it.target, message));
            }
            StepEnd::KeepsChanging => {
                let seconds = (self.cluster.now() - started_at).as_secs();
                let message = format!(
                    "it still changes after {seconds} s; raise --timeout for a slow step, or --ignore a heartbeat"
                );
                findings.insert(0, Finding::new(FindingKind::EndlessLoop, &changed_id, message));
            }
        }
        Ok(findings)
    }

    /// Without faults, a step may leave a pod unready or a deletion blocked on purpose, until a later step.
    fn learn_unfinished_step(
        &self,
        index: usize,
        findings: &mut Vec<Finding>,
    ) -> anyhow::Result<()> {
        if findings.iter().any(|it| it.kind == FindingKind::UnmetExpectation) {
            self.expectations.iter().try_for_each(|it| it.check_kind(&self.cluster))?;
        }
        let (step, awaits_pods) = (index + 1, self.awaits_pods());
        let mut journal = self.proxy.journal.lock();
        if awaits_pods {
            journal.warn(format!(
                "step {step} ends before all pods and Jobs are available or finished; if they need longer, raise --timeout"
            ));
        }
        if step < self.scenario.steps.len() {
            for it in findings.extract_if(.., |it| it.kind == FindingKind::StuckFinalizer) {
                journal.warn(format!("{} is still terminating after step {step}", it.object));
            }
        }
        Ok(())
    }
}
