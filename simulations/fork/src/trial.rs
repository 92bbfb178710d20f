//! Watches a change to a fork: waits until the fork has settled before and after it, and has `change` judge it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::bail;
use kactor_api::{
    Api, Body, Caller, DryRun, INTERNAL_GROUP, Operation, Options, Request, Resource, User,
};
use kactor_control::what_if::{Applier, ApplyQuery};
use kactor_images::{ImageError, ImageReference};
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Precondition;
use kactor_protocol::{Deadline, TraceId};
use kactor_text::format::format_duration;
use kactor_why::ApiReader;

use crate::change::{ChangeReport, ClusterObjects, judge_change};
use crate::host_loss::{HostLossSimulation, Impact};
use crate::server::Fork;
use crate::source::{SourceCluster, parse, put};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long there must be no writes before the controllers' conditions are checked.
const QUIET_TIME: Duration = Duration::from_millis(150);
/// After this long without writes, an unfinished workload is taken to be stuck.
const STUCK_TIME: Duration = Duration::from_secs(2);
/// The same before the change. It is shorter, because the real cluster has had time to finish.
const BASELINE_STUCK_TIME: Duration = Duration::from_millis(600);
const SETTLE_TIME_MAX: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Each simulated host failure runs a whole copy, so these limits keep a verdict fast.
const SIMULATED_HOSTS_MAX: usize = 2;
const SIMULATED_PODS_MAX: usize = 300;
/// In virtual time. Well above the six minutes after which pods are evicted by default.
const HOST_LOSS_TIME: Duration = Duration::from_secs(10 * 60);

/// A write of this wakes an object's controller. The states that are judged do not have it.
const RETRY_ANNOTATION: &str = "kactor.dev/try-retry";

pub struct Trial {
    /// The administrator's credentials for the fork.
    pub kubeconfig: Value,
    api: Api,
    /// The parsed objects by key, so that each version is parsed once.
    parsed: BTreeMap<String, (Revision, Value)>,
    before: ClusterObjects,
}

pub struct TrialResult {
    pub report: ChangeReport,
    pub before: ClusterObjects,
    pub after: ClusterObjects,
    changed_cluster: SourceCluster,
}

fn caller() -> Caller {
    Caller::internal(User::api_server(), "kactor-try", TraceId::NONE)
}

impl Trial {
    /// Records the state before the change.
    pub async fn begin(fork: &Fork) -> anyhow::Result<Self> {
        let mut trial = Self {
            kubeconfig: fork.kubeconfig.clone(),
            api: fork.api.clone(),
            parsed: BTreeMap::new(),
            before: ClusterObjects::new(BTreeMap::new()),
        };
        trial.before = trial.settle(BASELINE_STUCK_TIME).await?;
        Ok(trial)
    }

    /// Applies manifests as `kubectl apply` does.
    pub async fn apply(&self, mut query: ApplyQuery) -> anyhow::Result<()> {
        let objects = std::mem::take(&mut query.objects);
        let (applier, env) = (Applier::new(&self.api, &self.api, caller(), query), self.api.env());
        for object in objects {
            // A controller may still have to establish the CRD that an earlier object defined.
            let give_up_at = env.monotonic() + STUCK_TIME;
            while let Some(error) = applier.apply(object.clone()).await.error {
                if env.monotonic() >= give_up_at {
                    bail!("the copy of the cluster rejected {}: {error}", meta::name(&object));
                }
                env.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// `source` is the cluster that the fork was started from, and `live` reads from it.
    pub async fn finish(
        mut self,
        source: &SourceCluster,
        live: &dyn ApiReader,
    ) -> anyhow::Result<TrialResult> {
        let after = self.settle(STUCK_TIME).await?;
        let mut report = judge_change(&self.before, &after, live, self.api.env().wall()).await;
        if self.before.is_still_changing || after.is_still_changing {
            let limit = SETTLE_TIME_MAX.as_secs();
            report.not_verified("", format!("The copy did not settle within {limit} s."));
        }
        let changed_cluster = source.with_objects_of(&self.api)?;
        let skipped = changed_cluster.external_servers();
        report.cannot_know.extend(skipped.iter().map(|it| format!("the answers of the {it}")));
        Ok(TrialResult { report, before: self.before, after, changed_cluster })
    }

    /// Waits until the writes have stopped and every workload has either finished its rollout or is stuck.
    async fn settle(&mut self, stuck_time: Duration) -> anyhow::Result<ClusterObjects> {
        let (env, store) = (self.api.env().clone(), self.api.store().clone());
        let stuck_before: BTreeSet<_> = self.before.unfinished();
        let (started_at, mut revision) = (env.monotonic(), store.revision());
        let (mut written_at, mut quiet_time) = (started_at, QUIET_TIME);
        let mut may_have_room = true;
        let mut state = loop {
            env.sleep(POLL_INTERVAL).await;
            let (now, latest) = (env.monotonic(), store.revision());
            let changes = store.shared_state().read().changes_after(revision, usize::MAX);
            let is_routine =
                |key: &str| ClusterObjects::is_routine(key) || key.starts_with("//nodes/");
            let frees_room =
                |key: &str| key.starts_with("//pods/") || key.starts_with("//resourcequotas/");
            may_have_room |=
                changes.as_ref().is_ok_and(|all| all.iter().any(|it| frees_room(it.key.as_str())));
            if !changes.is_ok_and(|all| all.iter().all(|it| is_routine(it.key.as_str()))) {
                (written_at, quiet_time) = (now, QUIET_TIME);
            }
            revision = latest;
            let is_late = now - started_at >= SETTLE_TIME_MAX;
            if now - written_at < quiet_time && !is_late {
                continue;
            }
            let mut state = self.read_objects()?;
            if std::mem::take(&mut may_have_room) && !is_late && self.retry_rejected(&state).await?
            {
                continue;
            }
            if is_late || quiet_time == stuck_time || state.unfinished().is_subset(&stuck_before) {
                state.is_still_changing = is_late;
                break state;
            }
            quiet_time = stuck_time;
        };
        state.replacements = try_replacements(&self.api.sandbox(), &state).await;
        // A hollow node accepts any image name.
        let invalid_images =
            state.images().into_iter().filter_map(|image| match image.parse::<ImageReference>() {
                Err(ImageError::InvalidReference { reason, .. }) => {
                    Some((image.to_owned(), reason.to_owned()))
                }
                _ => None,
            });
        state.invalid_images = invalid_images.collect();
        Ok(state)
    }

    /// Wakes the controllers whose pods were rejected. Their backoff can be longer than `STUCK_TIME`, so a rejection
    /// that no longer holds would look final. Returns whether any controller had a rejected pod.
    async fn retry_rejected(&self, state: &ClusterObjects) -> anyhow::Result<bool> {
        let (store, keys) = (self.api.store(), state.with_rejected_pods());
        for key in &keys {
            for mut stored in store.range(key, None, 1, None)?.items {
                let mut object = parse(&stored);
                meta::set_annotation(&mut object, RETRY_ANNOTATION, &stored.modified.0.to_string());
                stored.value.body = object.to_string().into();
                // This fails if the object has changed meanwhile, which wakes its controller too.
                let unchanged = Precondition::Revision(stored.modified);
                let _ = put(store, stored, unchanged).await;
            }
        }
        Ok(!keys.is_empty())
    }

    fn read_objects(&mut self) -> anyhow::Result<ClusterObjects> {
        let mut known = std::mem::take(&mut self.parsed);
        let all = self.api.store().range("/", None, usize::MAX, None)?.items;
        for mut stored in all.into_iter().filter(|it| it.key.group() != INTERNAL_GROUP) {
            let key = stored.key.as_str().to_owned();
            let object = match known.remove(&key) {
                Some((revision, object)) if revision == stored.modified => object,
                _ => {
                    if stored.value.flags != 0 {
                        let Some(body) = self.api.decrypt_stored(&stored) else {
                            bail!("failed to decrypt {key}");
                        };
                        stored.value.body = body;
                    }
                    without_retry_annotation(parse(&stored))
                }
            };
            self.parsed.insert(key, (stored.modified, object));
        }
        let objects = self.parsed.iter().map(|(key, it)| (key.clone(), it.1.clone()));
        Ok(ClusterObjects::new(objects.collect()))
    }
}

fn without_retry_annotation(mut object: Value) -> Value {
    if let Some(Value::Object(annotations)) = json::find_mut(&mut object, "metadata.annotations") {
        annotations.retain(|name, _| !name.starts_with(RETRY_ANNOTATION));
        if annotations.is_empty() {
            json::remove(&mut object, "metadata.annotations");
        }
    }
    object
}

/// Replaces one pod of each workload in a sandbox, to learn what admission would say at the next restart.
async fn try_replacements(
    sandbox: &Api,
    state: &ClusterObjects,
) -> BTreeMap<String, Result<Value, String>> {
    let mut results = BTreeMap::new();
    for (workload, pod, replaced) in state.next_pods() {
        let pods = Resource::new("", "v1", "pods").in_namespace(meta::namespace(&pod));
        let request = |operation, resource, options, body| Request {
            caller: caller(),
            resource,
            operation,
            options,
            body,
            deadline: Deadline::after(sandbox.env().monotonic(), REQUEST_TIMEOUT),
        };
        // The old pod goes first and the new one stays, so that a quota's usage is what it would be in a real restart.
        let mut dry_run = DryRun::All;
        if let Some(name) = replaced {
            let options = Options { grace_period_seconds: Some(0), ..Options::default() };
            let delete = request(Operation::Delete, pods.clone().named(&name), options, None);
            if sandbox.handle(delete).await.is_ok() {
                dry_run = DryRun::No;
            }
        }
        let options = Options { dry_run, ..Options::default() };
        let create = request(Operation::Create, pods, options, Some(Body::Json(pod)));
        let created = sandbox.handle(create).await;
        results.insert(workload, created.map(|it| it.object.to_json()).map_err(|it| it.message));
    }
    results
}

impl TrialResult {
    /// Adds to the report how long the failure of a host that has become critical would last, and why. This runs its
    /// own event loop.
    pub fn simulate_host_losses(&mut self) -> anyhow::Result<()> {
        let outages = &mut self.report.host_outages;
        if outages.is_empty() || self.changed_cluster.n_pods() > SIMULATED_PODS_MAX {
            return Ok(());
        }
        let simulation = HostLossSimulation::new(&self.changed_cluster, 0, HOST_LOSS_TIME)?;
        for (host, outage) in outages.iter_mut().take(SIMULATED_HOSTS_MAX) {
            for it in simulation.fail_host(host)?.outages {
                if it.impact == Impact::Down && outage.workloads.contains(&it.object) {
                    let time = it.seconds.map(|it| format!("for {}", format_duration(it)));
                    let time = time.as_deref().unwrap_or("until someone acts");
                    outage.simulated.push(format!("{} {time}: {}", it.object, it.cause));
                }
            }
        }
        Ok(())
    }
}
