//! A new cluster with the manifests applied and their pods running, for the cases of a survey.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kactor_json::Value;
use kactor_objects::{json, meta};
use parking_lot::Mutex;

use super::subjects::Subjects;
use crate::availability::{Availability, Meter};
use crate::ca::{CaFlavor, SimCa};
use crate::cluster::{Consensus, SimCluster, SimClusterSpec, SimInstruments};
use crate::scenario::cluster_state;
use crate::scenario::kubectl::SimKubectl;
use crate::scenario::syntax::ObjectTarget;
use crate::world::SimWorld;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Kubernetes' default for `progressDeadlineSeconds`.
const STARTUP_MAX: Duration = Duration::from_secs(600);
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(90 * 24 * 3600);
/// An autoscaler acts every 15 seconds.
const AUTOSCALER_DELAY: Duration = Duration::from_secs(20);
/// Nothing is stuck before it has stood still for this much longer than the pods took to start.
const PATIENCE_MARGIN: Duration = Duration::from_secs(30);
/// For a drain or a rollout that keeps making progress.
pub(super) const PROGRESS_MAX: Duration = Duration::from_secs(1800);

/// What the manifests achieve without faults.
#[derive(Debug, Clone, Default)]
pub(super) struct Baseline {
    /// The workloads that have all their pods, as indexes into `Subjects::workloads`.
    pub ready: Vec<usize>,
    /// The rows that have a serving pod, as indexes into `Subjects::rows`.
    pub serving: Vec<usize>,
    startup_time: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ending {
    Done,
    Stuck,
    OutOfTime,
}

pub(super) struct Trial<'a> {
    pub subjects: &'a Subjects<'a>,
    pub cluster: Rc<SimCluster>,
    pub kubectl: SimKubectl,
    pub baseline: Baseline,
    /// It has a meter for each row, in order.
    availability: Arc<Mutex<Availability>>,
}

impl<'a> Trial<'a> {
    /// The first trial learns the baseline. Only that one needs more than one control host, unless they run pods.
    pub fn run<T>(
        subjects: &'a Subjects<'a>,
        seed: u64,
        baseline: Option<&Baseline>,
        cases: impl AsyncFnOnce(&Trial<'a>) -> Result<T, String>,
    ) -> Result<T, String> {
        SimWorld::run(seed, |world| async move {
            let scenario = subjects.scenario;
            let mut availability = Availability::of_lasting_pods();
            for row in &subjects.rows {
                availability.watch(row.key.clone(), 1);
            }
            let availability = Arc::new(Mutex::new(availability));
            // With a CA, the built-in ingress controller runs, which `why` expects.
            let has_ingress = baseline.is_none() && subjects.has_kind("Ingress");
            let ca =
                has_ingress.then(|| SimCa::new(&world, CaFlavor::Boulder, CERTIFICATE_LIFETIME));
            let instruments = SimInstruments { ca, ..SimInstruments::default() };
            instruments.oracles.add_listener(&availability, Availability::on_event);
            let needs_all = baseline.is_none() || scenario.has_control_nodes();
            let n_control = if needs_all { scenario.n_control } else { 1 };
            let spec = SimClusterSpec {
                consensus: Consensus::Model,
                n_control,
                ..scenario.cluster_spec()
            };
            let started = SimCluster::start_with(world, &spec, instruments).await;
            let cluster = started.map_err(|it| format!("the cluster failed to start: {it}"))?;
            let kubectl = SimKubectl::new(&cluster, &scenario.kinds);
            kubectl.apply(&scenario.objects).await?;
            let mut trial =
                Self { subjects, cluster, kubectl, baseline: Baseline::default(), availability };
            trial.baseline = trial.wait_for_startup(baseline).await;
            cases(&trial).await
        })
    }

    async fn wait_for_startup(&self, known: Option<&Baseline>) -> Baseline {
        let workloads = &self.subjects.workloads;
        let expected = (0..workloads.len()).filter(|index| {
            let it = &workloads[*index];
            it.is_long_running() && !it.is_paused() && it.replicas > 0
        });
        let expected = known.map_or_else(|| expected.collect(), |it| it.ready.clone());
        let is_autoscaled = self.subjects.has_kind("HorizontalPodAutoscaler");
        let quiet_min = if is_autoscaled { AUTOSCALER_DELAY } else { POLL_INTERVAL };
        let (start, mut baseline) = (self.now(), Baseline::default());
        loop {
            self.sleep(POLL_INTERVAL).await;
            let mut ready = expected.clone();
            ready.retain(|it| self.is_rolled_out(&workloads[*it].target));
            if ready != baseline.ready {
                (baseline.ready, baseline.startup_time) = (ready, self.now() - start);
            }
            let is_done = baseline.ready == expected && self.quiet_time(start) >= quiet_min;
            if is_done || self.now() - start >= STARTUP_MAX {
                let meters = self.meters();
                let has_targets =
                    |it: usize| self.subjects.dead_port(&self.subjects.rows[it]).is_none();
                baseline.serving = (0..meters.len())
                    .filter(|it| meters[*it].is_up() && has_targets(*it))
                    .collect();
                return baseline;
            }
        }
    }

    pub fn now(&self) -> Duration {
        self.cluster.world.now()
    }

    pub async fn sleep(&self, time: Duration) {
        self.cluster.supervise().await;
        self.cluster.world.sleep(time).await;
    }

    pub fn meters(&self) -> Vec<Meter> {
        let mut availability = self.availability.lock();
        availability.advance(self.now());
        (0..self.subjects.rows.len()).map(|it| availability.meter(it).clone()).collect()
    }

    pub fn object(&self, target: &ObjectTarget) -> Value {
        cluster_state::object(&self.cluster, &self.subjects.scenario.kinds, target)
            .unwrap_or_default()
    }

    pub fn pods(&self) -> Vec<Value> {
        self.cluster.most_up_to_date().map(|it| it.objects("", "pods")).unwrap_or_default()
    }

    /// What `kubectl rollout status` waits for. It only tells when a case is over, and no measurement depends on it.
    pub fn is_rolled_out(&self, workload: &ObjectTarget) -> bool {
        let object = self.object(workload);
        let count = |field: &str| json::integer(&object["status"], field).unwrap_or(0);
        let replicas = json::integer(&object, "spec.replicas").unwrap_or(1);
        let (desired, fields): (i64, &[&str]) = match meta::kind(&object) {
            "DaemonSet" => {
                (count("desiredNumberScheduled"), &["numberAvailable", "updatedNumberScheduled"])
            }
            "Deployment" | "StatefulSet" => {
                (replicas, &["replicas", "availableReplicas", "updatedReplicas"])
            }
            _ => (replicas, &["replicas", "availableReplicas"]),
        };
        count("observedGeneration") >= meta::generation(&object)
            && fields.iter().all(|it| count(it) == desired)
    }

    /// For how long no pod has changed or been stopping, counted from `start` at the earliest.
    fn quiet_time(&self, start: Duration) -> Duration {
        let availability = self.availability.lock();
        match availability.has_terminating_pods() {
            true => Duration::ZERO,
            false => self.now().saturating_sub(availability.last_change().max(start)),
        }
    }

    /// How long the pods may take to start.
    pub fn patience(&self) -> Duration {
        self.baseline.startup_time + PATIENCE_MARGIN
    }

    /// Waits until `is_done` and the pods are at rest, or until nothing moves any more.
    pub async fn wait(&self, interval: Duration, mut is_done: impl AsyncFnMut() -> bool) -> Ending {
        let (start, patience) = (self.now(), self.patience());
        while self.now() - start < PROGRESS_MAX {
            if is_done().await && self.quiet_time(start) >= POLL_INTERVAL {
                return Ending::Done;
            }
            if self.quiet_time(start) >= patience {
                return Ending::Stuck;
            }
            self.sleep(interval).await;
        }
        Ending::OutOfTime
    }
}
