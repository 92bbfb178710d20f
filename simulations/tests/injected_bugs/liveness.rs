//! Bugs that only delay the cluster, and only after a fault. No scenario is written for them: a built-in one must
//! find each with the seeds of the default sweep.
//!
//! Most of them hold a write back as if its timer had started again at each lapse of the leader's lease.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_protocol::store::{ProposeError, Write};
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Executor;
use kactor_simulations::SimHooks;
use kactor_simulations::scenario::{RunConfig, Scenario, run};
use kactor_store::{Command, CommandOutcome, Log, LogStatus, ReadError, Store};
use parking_lot::Mutex;

const SUSPECTED_ANNOTATION: &str = "kactor.dev/suspected-down";
const SEEDS: std::ops::RangeInclusive<u64> = 1..=20;
/// The cluster has its first leader by then.
const STARTUP_TIME: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy)]
enum LivenessBug {
    /// Each lapse clears the timer of a silent Node.
    GracePeriodRestarts,
    /// Each lapse clears the timers of the tolerations.
    TolerationsRestart,
    /// After a lapse, the CronJob controller waits for its next minute.
    ScheduleRestarts,
    /// The EndpointSlice controller does not resume after a lapse.
    EndpointsStayPaused,
    /// A leader does not lift a suspicion that has lasted through a lapse.
    SuspicionStays,
}

impl LivenessBug {
    fn holds_back(self, resource: &str, old: &Value, new: &Value, since_lapse: Duration) -> bool {
        let is_unknown = |node: &Value| {
            let mut conditions = json::list(node, "status.conditions").iter();
            conditions.any(|it| it["type"] == "Ready" && it["status"] == "Unknown")
        };
        let is_suspected = |node| meta::annotation(node, SUSPECTED_ANNOTATION).is_some();
        let is_within = |seconds| since_lapse < Duration::from_secs(seconds);
        match (self, resource) {
            (Self::GracePeriodRestarts, "nodes") => {
                is_unknown(new) && !is_unknown(old) && is_within(50)
            }
            (Self::TolerationsRestart, "pods") => {
                meta::is_terminating(new) && !meta::is_terminating(old) && is_within(60)
            }
            (Self::ScheduleRestarts, "jobs") => old.is_null() && is_within(60),
            (Self::EndpointsStayPaused, "endpointslices") => true,
            (Self::SuspicionStays, "nodes") => is_suspected(old) && !is_suspected(new),
            _ => false,
        }
    }
}

impl SimHooks for LivenessBug {
    fn api_store(&self, _: &str, store: Store) -> Store {
        let (env, shared_state) = (store.env().clone(), store.shared_state().clone());
        let lapsed_at = Arc::<Mutex<Option<Duration>>>::default();
        let (mut leadership, clock, last) = (store.leadership(), env.clone(), lapsed_at.clone());
        env.spawn(Executor::Control, async move {
            let started_at = clock.monotonic();
            while leadership.changed().await.is_some() {
                *last.lock() = Some(clock.monotonic()).filter(|it| *it > started_at + STARTUP_TIME);
            }
        });
        Store::new(env, shared_state, Arc::new(DelayingLog { store, bug: *self, lapsed_at }))
    }
}

struct DelayingLog {
    store: Store,
    bug: LivenessBug,
    /// `None` while the first leader has kept its lease.
    lapsed_at: Arc<Mutex<Option<Duration>>>,
}

impl DelayingLog {
    fn holds_back(&self, write: &Write) -> bool {
        let (Write::Put { key, value, .. }, Some(lapsed_at)) = (write, *self.lapsed_at.lock())
        else {
            return false;
        };
        let parse = |body: &[u8]| kactor_json::parse(body).unwrap_or_default();
        let old = self.store.get(key).map(|it| parse(&it.value.body)).unwrap_or_default();
        let since_lapse = self.store.env().monotonic().saturating_sub(lapsed_at);
        self.bug.holds_back(key.resource(), &old, &parse(&value.body), since_lapse)
    }
}

#[async_trait]
impl Log for DelayingLog {
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        if let Command::Transact { proposal, .. } = &command
            && proposal.writes.iter().any(|it| self.holds_back(it))
        {
            return Err(ProposeError::Overloaded);
        }
        self.store.submit(command, deadline).await
    }

    async fn read_index(&self, deadline: Deadline) -> Result<u64, ReadError> {
        self.store.read_index(deadline).await?;
        Ok(self.store.shared_state().read().applied_index())
    }

    fn status(&self) -> LogStatus {
        self.store.status()
    }
}

fn is_found(bug: LivenessBug, scenario: &str, invariant: &'static str) -> bool {
    SEEDS.into_iter().any(|seed| {
        let config = RunConfig::new(Scenario::built_in(scenario).unwrap(), seed);
        let report = run(&RunConfig { stop_on: Some(invariant), hooks: Rc::new(bug), ..config });
        println!("{bug:?}, seed {seed}: {:?}", report.failures.first().map(ToString::to_string));
        report.oracles.get(invariant) == Some(&false)
    })
}

#[test]
fn sweep_finds_a_grace_period_that_each_lapse_restarts() {
    assert!(is_found(LivenessBug::GracePeriodRestarts, "three-hosts", "not-ready-in-time"));
}

#[test]
fn sweep_finds_tolerations_that_each_lapse_restarts() {
    assert!(is_found(LivenessBug::TolerationsRestart, "three-hosts", "evicted-in-time"));
}

#[test]
fn sweep_finds_a_schedule_that_each_lapse_restarts() {
    assert!(is_found(LivenessBug::ScheduleRestarts, "three-hosts", "cron-jobs-in-time"));
}

#[test]
fn sweep_finds_endpoints_that_stay_paused() {
    assert!(is_found(LivenessBug::EndpointsStayPaused, "three-hosts", "traffic-leaves-in-time"));
}

/// Under faults that last, a lost host never returns.
#[test]
fn sweep_finds_a_suspicion_that_stays() {
    assert!(is_found(LivenessBug::SuspicionStays, "partition", "hosts-return-in-time"));
}
