//! The actor `acme`: gives the `Issuer` its inputs and runs its steps, while this host is the leader. It exists only
//! with `--acme-email`. After a restart it continues from the stored state, as a new leader does.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;

use kactor_api::Api;
use kactor_cache::ObjectChange;
use kactor_cache::events::writer::EventWriter;
use kactor_cache::leader::{
    Batch, Delivery, LeadershipChanged, Resync, RoleChange, subscribe_actor,
};
use kactor_cache::reflector::SharedCache;
use kactor_cache::watches::Watches;
use kactor_json::{Value, json};
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::work::QueueStatus;
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::work::ActorWork;
use kactor_runtime::{ActorStartError, LocalTaskSet, current_trace, report};
use parking_lot::Mutex;

use super::certificate_requests::CertificateRequests;
use super::issuer::{Issuer, Now};
use super::network::AcmeNetwork;
use super::secrets;
use super::settings::AcmeSettings;
use super::step::StepOutcome;
use super::step_runner::StepRunner;

const NAME: &str = "acme";
/// More than the steps that can be in flight, so the mailbox never fills up.
const MAILBOX_CAPACITY: u32 = 1024;

pub(crate) struct IssuerConfig {
    pub system: ActorSystem,
    pub settings: AcmeSettings,
    /// `None` on a real host.
    pub network: Option<Arc<dyn AcmeNetwork>>,
    pub api: Api,
    pub cache: SharedCache,
    pub events: EventWriter,
    /// The addresses of the hosts that should serve Ingresses.
    pub serving_hosts: Arc<dyn Fn() -> BTreeSet<IpAddr> + Send + Sync>,
    pub http_port: u16,
}

/// Outlives a restart of the actor. `None` until the ingress controller has read all objects.
type PublishedRequests = Arc<Mutex<Option<Arc<CertificateRequests>>>>;

#[derive(Clone)]
pub(crate) struct IssuerHandle {
    actor: ActorRef<IssuerActor>,
    requests: PublishedRequests,
}

impl IssuerHandle {
    pub fn start(config: IssuerConfig) -> Result<Self, ActorStartError> {
        let (system, config) = (config.system.clone(), Arc::new(config));
        let requests = PublishedRequests::default();
        let published = requests.clone();
        let child = ChildSpec::new(NAME, Executor::Control).restart(SupervisionPolicy::PERSISTENT);
        let actor =
            system.start(child.with_mailbox_capacity(MAILBOX_CAPACITY), move || IssuerActor {
                config: config.clone(),
                requests: published.clone(),
                run: None,
                is_paused: false,
                timer: None,
            })?;
        Ok(Self { actor, requests })
    }

    pub fn publish(&self, requests: CertificateRequests) {
        let mut current = self.requests.lock();
        if current.as_deref() != Some(&requests) {
            *current = Some(Arc::new(requests));
            let _ = self.actor.try_tell(RequestsChanged); // Fails only while the host stops.
        }
    }
}

/// From the ingress controller: the objects ask for other certificates than before.
struct RequestsChanged;

impl ActorMessage for RequestsChanged {
    type Reply = ();
    const NAME: &'static str = "CertificateRequestsChanged";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

struct StepFinished {
    run_id: u64,
    description: String,
    outcome: StepOutcome,
}

impl ActorMessage for StepFinished {
    type Reply = ();
    const NAME: &'static str = "AcmeStepFinished";
}

/// One `Issuer` and its steps in flight.
struct IssuerRun {
    /// Tells its outcomes from those that an earlier run has left in the mailbox.
    id: u64,
    epoch: LeaderEpoch,
    issuer: Issuer,
    runner: Rc<StepRunner>,
    steps: LocalTaskSet,
    driver: SpawnHandle,
    reported_problem: Option<String>,
}

struct IssuerActor {
    config: Arc<IssuerConfig>,
    requests: PublishedRequests,
    /// `None` on a follower.
    run: Option<IssuerRun>,
    /// While the leader's lease has lapsed, steps may finish, but none starts.
    is_paused: bool,
    timer: Option<SpawnHandle>,
}

impl IssuerActor {
    fn now(&self) -> Now {
        let env = self.config.system.env();
        Now { wall: env.wall(), monotonic: env.monotonic() }
    }

    fn this(&self) -> ActorRef<Self> {
        self.config.system.find(NAME).expect("a running actor is registered")
    }

    fn replace_run(&mut self, epoch: Option<LeaderEpoch>, ctx: &mut Context<Self>) {
        if let Some(run) = self.run.take() {
            ctx.cancel_future(run.driver);
        }
        let Some(epoch) = epoch else { return report::success() };
        let steps = LocalTaskSet::default();
        self.run = Some(IssuerRun {
            id: self.config.system.env().random_u64(),
            epoch,
            issuer: Issuer::new(&self.config.settings, self.requests.lock().clone()),
            runner: Rc::new(StepRunner::new(&self.config, epoch)),
            driver: ctx.spawn(steps.driver().into_actor(self)),
            steps,
            reported_problem: None,
        });
    }

    fn plan(&mut self, ctx: &mut Context<Self>) {
        if let Some(timer) = self.timer.take() {
            ctx.cancel_future(timer);
        }
        let (now, this, env) = (self.now(), self.this(), self.config.system.env());
        let Some(run) = self.run.as_mut().filter(|_| !self.is_paused) else { return };
        let plan = run.issuer.plan(now);
        for step in plan.steps {
            let (run_id, runner, this) = (run.id, run.runner.clone(), this.clone());
            run.steps.spawn(async move {
                let (description, outcome) = (step.to_string(), runner.run(step).await);
                // Fails only while the host stops.
                let _ = this.tell(StepFinished { run_id, description, outcome }).await;
            });
        }
        for (secret, report) in &plan.reports {
            env.work.record_decision(NAME, secret.as_str(), current_trace().0, report);
        }
        for event in plan.reports.iter().flat_map(|it| &it.1.events) {
            if event.reason == "CertificateFailed" {
                tracing::warn!(object = %event.object, error = ?event.message, "failed to get a certificate");
            }
            self.config.events.record(&secrets::NAME.into(), event);
        }
        let problem = run.issuer.problem();
        if problem.is_none() || problem != run.reported_problem {
            report::result(problem.clone().map_or(Ok(()), Err));
            run.reported_problem = problem;
        }
        if let Some(delay) = plan.delay {
            let timer = env.sleep(delay).into_actor(self).map(|(), actor, ctx| {
                actor.timer = None;
                actor.plan(ctx);
            });
            self.timer = Some(ctx.spawn(timer));
        }
    }
}

impl Actor for IssuerActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let (config, secrets) = (&self.config, Watches::Only(&[("", "secrets")]));
        let changes = subscribe_actor(
            &self.this(),
            &config.cache,
            config.api.store(),
            secrets,
            None,
            Delivery::Leader,
        );
        ctx.spawn(changes.into_actor(self));
    }
}

impl Inspect for IssuerActor {
    const KIND: &'static str = "AcmeIssuer";
    const REPORTS_WORK: bool = true;

    fn work(&self) -> ActorWork {
        let (status, items) = match &self.run {
            Some(run) => (QueueStatus::Active, run.issuer.queue(self.now())),
            None => (QueueStatus::Standby, Vec::new()),
        };
        ActorWork { status, items, ..ActorWork::default() }
    }

    fn state(&self) -> Value {
        let summary = self.run.as_ref().map(|it| it.issuer.summary(self.now()));
        json!({"leader": self.run.is_some(), "certificates": summary})
    }
}

impl Handler<Tell<LeadershipChanged>> for IssuerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<LeadershipChanged>, ctx: &mut Context<Self>) {
        let change = tell.body.into_change();
        self.is_paused = change == RoleChange::Paused;
        match change {
            RoleChange::Started { epoch, .. } => self.replace_run(epoch, ctx),
            RoleChange::Paused => {}
            RoleChange::Resumed => self.plan(ctx),
        }
    }
}

impl Handler<Tell<Resync>> for IssuerActor {
    type Result = ();

    fn handle(&mut self, _: Tell<Resync>, ctx: &mut Context<Self>) {
        let Some(run) = &mut self.run else { return };
        run.issuer.invalidate_all();
        self.plan(ctx);
    }
}

impl Handler<Tell<Batch<ObjectChange>>> for IssuerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<Batch<ObjectChange>>, ctx: &mut Context<Self>) {
        let Some(run) = &mut self.run else { return };
        let mut is_affected = false;
        for change in tell.body.into_items() {
            is_affected |= run.issuer.invalidate(&change.item.key);
        }
        if is_affected {
            self.plan(ctx);
        }
    }
}

impl Handler<Tell<RequestsChanged>> for IssuerActor {
    type Result = ();

    fn handle(&mut self, _: Tell<RequestsChanged>, ctx: &mut Context<Self>) {
        let Some(run) = &mut self.run else { return };
        run.issuer.replace_requests(self.requests.lock().clone());
        self.plan(ctx);
    }
}

impl Handler<Tell<StepFinished>> for IssuerActor {
    type Result = ();

    fn handle(&mut self, tell: Tell<StepFinished>, ctx: &mut Context<Self>) {
        let (StepFinished { run_id, description, outcome }, now) = (tell.body, self.now());
        annotate(description);
        let Some(run) = self.run.as_mut().filter(|it| it.id == run_id) else { return };
        run.issuer.finish(outcome, now);
        if run.issuer.is_outdated() {
            let epoch = run.epoch;
            self.replace_run(Some(epoch), ctx);
        }
        self.plan(ctx);
    }
}
