//! One run: applies each step, keeps the operator running, waits until the cluster has settled, and checks it.

mod objects;
mod pods;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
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
use crate::normalize::{is_routine, object_id};
use crate::proxy::FaultProxy;
use crate::scenario::{Scenario, Step};

const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// How long nothing must happen before a step with the expected result ends.
const QUIET_TIME: Duration = Duration::from_millis(300);
/// An operator that polls never opens a watch and never stops reading. It gets this long instead.
const POLLING_TIME: Duration = Duration::from_secs(2);
/// Long enough for `go run` or `cargo run` to link.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Beyond one for each fault, because exiting after an error is a correct way to retry.
const EXITS_MAX: usize = 10;
/// Writing one object this often, or this often per second, without a change to the result is a loop.
const LOOP_WRITES: u32 = 200;
const LOOP_WRITES_PER_SECOND: u64 = 2;
/// A result that keeps changing for this many times `--timeout` is a loop.
const LOOP_TIMEOUTS: u32 = 4;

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
    pub(crate) uncompared_deletions: BTreeSet<String>,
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
    operator_started_at: Option<Duration>,
    n_exits: usize,
    has_exited_in_step: bool,
}

fn stored_id(stored: &StoredObject) -> String {
    object_id(stored.key.resource(), stored.key.namespace(), stored.key.name())
}

impl<'a> Run<'a> {
    pub fn new(scenario: &'a Scenario, proxy: Arc<FaultProxy>) -> anyhow::Result<Self> {
        let cluster = proxy.cluster.clone();
        let expectations = scenario.expectations()?.into_iter();
        Ok(Self {
            expectations: expectations.map(|it| ExpectationCheck::new(it, &cluster)).collect(),
            first_revision: cluster.revision(),
            revision: cluster.revision(),
            written_at: cluster.now(),
            before_step: BTreeMap::new(),
            objects: Objects::new(),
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
        for (index, step) in self.scenario.steps.iter().enumerate() {
            self.begin_step(index, step, &mut applied).await?;
            result.findings = self.settle(index).await?;
            let is_cleanup = index + 1 == self.scenario.steps.len();
            self.forget_kept_pods();
            if result.findings.is_empty() && !is_cleanup && self.fail_pods().await? {
                result.findings = self.settle(index).await?;
            }
            if !result.findings.is_empty() {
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
        result.uncompared_deletions = journal.uncompared_deletions.clone();
        Ok(result)
    }

    async fn pause(&self, time: Duration) {
        self.cluster.0.env().sleep(time).await;
    }

    fn timeout(&self) -> Duration {
        Duration::from_millis(self.scenario.timeout_millis.into())
    }

    async fn begin_step(
        &mut self,
        index: usize,
        step: &Step,
        applied: &mut BTreeSet<String>,
    ) -> anyhow::Result<()> {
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
            let (is_unknown, first_tried_at) =
                (self.cluster.locate(object).is_err(), self.cluster.now());
            let resource = loop {
                // A CRD may not be established yet, or the operator may install it.
                let waited = self.cluster.now() - first_tried_at;
                match self.cluster.apply(object).await {
                    Ok(resource) => break resource,
                    Err(_) if waited <= POLLING_TIME => {}
                    Err(_) if is_unknown && waited <= self.timeout() => self.supervise().await?,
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
            let resource = self.cluster.locate(object).with_context(|| context(object))?;
            let id = self.proxy.target("", &resource, meta::name(object)).1;
            self.proxy.journal.lock().written.insert(id);
            self.cluster.delete(resource, None).await.with_context(|| context(object))?;
        }
        Ok(())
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
            proxy.journal.lock().note(format!("the operator exits ({status})"));
        }
        if proxy.operator.is_running() {
            let waited = self.operator_started_at.map(|it| now - it).unwrap_or_default();
            if waited > START_TIMEOUT && proxy.journal.lock().requested.is_none() {
                bail!("the operator sent no request within two minutes; it must use $KUBECONFIG");
            }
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

    /// Returns at once when the result is the expected one, and otherwise allows for the operator's backoff.
    async fn settle(&mut self, index: usize) -> anyhow::Result<Vec<Finding>> {
        let is_cleanup = index + 1 == self.scenario.steps.len();
        let pause_max = Duration::from_millis(self.scenario.settle_millis.into());
        let mut started_at = self.cluster.now();
        let (mut changed_at, mut changed_id) = (started_at, String::new());
        let mut findings = None;
        loop {
            self.supervise().await?;
            let n_faults = self.proxy.journal.lock().faults.injected.len();
            if self.n_exits > EXITS_MAX + n_faults {
                let message = format!("it exited {} times", self.n_exits);
                return Ok(vec![Finding::new(FindingKind::CrashLoop, "operator", message)]);
            }
            self.pause(POLL_INTERVAL).await;
            let now = self.cluster.now();
            if self.observe(is_cleanup) || findings.is_none() {
                let objects = self.read_objects();
                let mut ids = objects.keys().chain(self.objects.keys());
                if let Some(id) = ids.find(|it| objects.get(*it) != self.objects.get(*it)) {
                    (changed_at, changed_id) = (now, id.clone());
                    self.proxy.journal.lock().write_counts.clear();
                }
                (self.objects, self.written_at) = (objects, now);
                findings = Some(self.check(index));
            }
            let findings = findings.as_deref().unwrap_or_default();
            let journal = self.proxy.journal.lock();
            let requested = journal.requested.filter(|_| self.proxy.operator.is_running());
            let Some((first_request, last_request)) =
                requested.filter(|it| journal.has_watched || now >= it.0 + POLLING_TIME)
            else {
                continue;
            };
            started_at = started_at.max(first_request).max(journal.last_fault_at);
            let active_at = self.written_at.max(journal.delayed_until).max(started_at);
            // The result may be right only because the operator has not yet repeated its work.
            let may_pause = self.proxy.baseline.is_none()
                || self.has_exited_in_step
                || journal.faults.has_interrupted_operator();
            let settle_time = if may_pause { pause_max } else { QUIET_TIME };
            let is_quiet = now >= active_at + settle_time
                && now >= (last_request + QUIET_TIME).min(active_at + POLLING_TIME)
                && journal.retries.values().all(|it| now >= *it + pause_max + QUIET_TIME);
            let (target, n_writes) = journal.busiest_write();
            let idle_time = now.saturating_sub(changed_at.max(started_at));
            let is_frequent = u64::from(n_writes) > LOOP_WRITES_PER_SECOND * idle_time.as_secs();
            // Writes that fail or change nothing do not reach the store. Only an operator that polls needs them.
            let is_repeating =
                is_frequent && journal.has_watched && now < journal.last_write_at + QUIET_TIME;
            drop(journal);
            if is_quiet && !is_repeating && findings.is_empty() && !self.awaits_pods() {
                return Ok(Vec::new());
            }
            let is_unmet = findings.iter().any(|it| it.kind == FindingKind::UnmetExpectation);
            let limits = self.expectations.iter().filter(|_| is_unmet).map(|it| it.time_limit());
            let timeout = limits.fold(self.timeout().max(pause_max + QUIET_TIME), Duration::max);
            let seconds = now.saturating_sub(started_at).as_secs();
            let (object, message) = if n_writes >= LOOP_WRITES
                || (idle_time > timeout && is_frequent)
            {
                (target, format!("the operator sent this {n_writes} times without making progress"))
            } else if idle_time > timeout {
                return Ok(findings.to_vec());
            } else if now > started_at + timeout * LOOP_TIMEOUTS {
                (changed_id, format!("it still changes after {seconds} s"))
            } else {
                continue;
            };
            let stuck =
                findings.iter().filter(|it| it.kind == FindingKind::StuckFinalizer).cloned();
            return Ok(stuck
                .chain([Finding::new(FindingKind::EndlessLoop, &object, message)])
                .collect());
        }
    }
}
