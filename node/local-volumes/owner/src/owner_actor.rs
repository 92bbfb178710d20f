//! The actor `volumes`, and the handle through which the node reaches it.
//!
//! Every operation is a future of the actor, so it goes on if its caller disconnects, and ends if the actor does.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_interfaces::{
    LocalVolumeOwner, VolumeReply, VolumeRequest, VolumeRequestError, VolumeRequestHandler,
};
use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::STANDBY_ANNOTATION;
use kactor_mounts::local_dir::LocalVolume;
use kactor_protocol::node_calls::ClaimName;
use kactor_protocol::standby::{CommitMirror, MirrorCall, RenewLease, StandbyError};
use kactor_protocol::volumes::{
    OperationId, PollVolumeOperation, StartVolumeOperation, VOLUMES_ACTOR,
};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, MessageOrigin};
use kactor_text::format::error_chain;
use kactor_volume_model::records::RestoreOrder;
use kactor_volume_model::report::SUMMARY_ANNOTATION;
use kactor_volume_model::trash::TRASH_ANNOTATION;

use crate::gate::has_had_directory;
use crate::operations::{Admission, OperationReply};
use crate::owner::{Host, Owner};
use crate::ports::OwnerSetup;
use crate::report::PUBLISH_DELAY;
use crate::work_schedule::Work;

const GATE_TIMEOUT: Duration = Duration::from_secs(120);
/// Removing or syncing a large volume takes long. Callers have shorter limits of their own.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3600);
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
const REQUESTS_MAX: usize = 256;

/// Its entry points are those of [`LocalVolumeOwner`] and [`VolumeRequestHandler`].
pub struct VolumeOwner {
    host: Arc<Host>,
    system: ActorSystem,
    actor: ActorRef<OwnerActor>,
}

impl VolumeOwner {
    pub fn start(system: &ActorSystem, setup: OwnerSetup) -> Result<Arc<Self>, ActorStartError> {
        let host = Host::new(system.env().clone(), setup);
        if let Err(error) = host.store.note_first_start() {
            tracing::warn!(error = %error_chain(&error), "failed to prepare the notes about local volumes");
        }
        let spec =
            ChildSpec::new(VOLUMES_ACTOR, Executor::Node).restart(SupervisionPolicy::PERSISTENT);
        let (shared, peers) = (host.clone(), system.clone());
        let actor = system.start(spec, move || OwnerActor {
            owner: Rc::new(Owner::new(shared.clone(), Some(peers.clone()))),
            n_requests: 0,
        })?;
        actor.accept_remote_asks::<StartVolumeOperation>();
        actor.accept_remote_asks::<PollVolumeOperation>();
        actor.accept_remote_asks::<RenewLease>();
        actor.accept_remote_asks::<MirrorCall>();
        actor.accept_remote_asks::<CommitMirror>();
        Ok(Arc::new(Self { host, system: system.clone(), actor }))
    }

    pub fn settings_changed(&self) {
        let _ = self.actor.try_tell(SettingsChanged); // It coalesces, so the mailbox is never full.
    }
}

/// Call it before kactor stops, while it still reaches a control host. Otherwise the pods of volumes with a standby are
/// killed if it does not return within a lease.
pub async fn prepare_stop(system: &ActorSystem) {
    if let Some(actor) = system.find::<OwnerActor>(VOLUMES_ACTOR)
        && actor.ask(PrepareStop, system.deadline(STOP_TIMEOUT)).await.is_err()
    {
        tracing::warn!(
            "stopping before the standbys know; the pods of their volumes stop unless kactor returns soon"
        );
    }
}

#[async_trait]
impl VolumeRequestHandler for VolumeOwner {
    async fn handle(&self, request: VolumeRequest) -> Result<VolumeReply, VolumeRequestError> {
        let reply = self.actor.ask(ServeRequest(request), self.system.deadline(REQUEST_TIMEOUT));
        reply.await.map_err(|it| VolumeRequestError::Failed(it.to_string()))?
    }
}

#[async_trait]
impl LocalVolumeOwner for VolumeOwner {
    fn observe_volume(&self, name: &str, volume: Option<Value>) {
        let attempt = |it: Option<&Value>| it.and_then(RestoreOrder::of).map(|it| it.attempt);
        let new_attempt = attempt(volume.as_ref());
        let standby =
            |it: Option<&Value>| Some(meta::annotation(it?, STANDBY_ANNOTATION)?.to_owned());
        let new_standby = standby(volume.as_ref());
        if let Some(pv) = volume.as_ref().filter(|it| has_had_directory(it)) {
            self.host.store.expect_data(&LocalVolume::from_pv(pv).dir(&self.host.setup.root));
        }
        let old = match volume {
            Some(volume) => self.host.observed.lock().volumes.insert(name.to_owned(), volume),
            None => self.host.observed.lock().volumes.remove(name),
        };
        if attempt(old.as_ref()) != new_attempt {
            self.host.wake(Work::FindOrders);
        }
        if standby(old.as_ref()) != new_standby {
            self.host.wake(Work::Standbys);
        }
        self.host.wake(Work::Volume(name.to_owned()));
        self.host.wake_after(Work::Publish, PUBLISH_DELAY);
    }

    fn complete_list(&self, uids: &BTreeSet<String>) {
        let mut observed = self.host.observed.lock();
        observed.volumes.retain(|_, it| uids.contains(meta::uid(it)));
        observed.is_listed = true;
        drop(observed);
        for work in [Work::FindOrders, Work::Sweep, Work::Publish] {
            self.host.wake(work);
        }
    }

    fn observe_node(&self, node: &Value) {
        self.host.setup.backups.observe_node(node);
        let annotation = |key: &str| meta::annotation(node, key).unwrap_or_default().to_owned();
        let uid = meta::uid(node).to_owned();
        let new = [uid, annotation(TRASH_ANNOTATION), annotation(SUMMARY_ANNOTATION)];
        let old = std::mem::replace(&mut self.host.observed.lock().node, new.clone());
        if old != new {
            self.host.wake_after(Work::Publish, PUBLISH_DELAY);
        }
    }

    async fn admit_pod(&self, pod_uid: &str, volume: &Value) -> Result<(), String> {
        self.host.observed.lock().pods.insert(pod_uid.to_owned());
        let message = AdmitPod { pod: pod_uid.to_owned(), volume: volume.clone() };
        let reply = self.actor.ask(message, self.system.deadline(GATE_TIMEOUT)).await;
        reply.map_err(|it| format!("failed to check the volume: {it}"))?
    }

    async fn admit_start(&self, pod_uid: &str, claims: Vec<ClaimName>) -> Result<(), String> {
        let message = AdmitStart { pod: pod_uid.to_owned(), claims };
        let reply = self.actor.ask(message, self.system.deadline(GATE_TIMEOUT)).await;
        reply.map_err(|it| format!("failed to check the volume's lease: {it}"))?
    }

    async fn mirror_last_writes(&self, pod_uid: &str) {
        let message = MirrorLastWrites { pod: pod_uid.to_owned() };
        if let Err(error) = self.actor.ask(message, self.system.deadline(GATE_TIMEOUT)).await {
            tracing::warn!(pod_uid, %error, "removing a pod before the standby has its last writes");
        }
    }

    fn release_pod(&self, pod_uid: &str) {
        if self.host.observed.lock().pods.remove(pod_uid) {
            self.host.change_states(|it| it.remove_user(pod_uid));
        }
    }

    async fn free_space(&self) {
        // The caller measures the disk again.
        let _ = self.actor.ask(FreeSpace, self.system.deadline(REQUEST_TIMEOUT)).await;
    }
}

struct ServeRequest(VolumeRequest);

impl ActorMessage for ServeRequest {
    type Reply = Result<VolumeReply, VolumeRequestError>;
    const NAME: &'static str = "ServeRequest";
}

struct AdmitPod {
    pod: String,
    volume: Value,
}

impl ActorMessage for AdmitPod {
    type Reply = Result<(), String>;
    const NAME: &'static str = "AdmitPod";
}

struct AdmitStart {
    pod: String,
    claims: Vec<ClaimName>,
}

impl ActorMessage for AdmitStart {
    type Reply = Result<(), String>;
    const NAME: &'static str = "AdmitStart";
}

struct MirrorLastWrites {
    pod: String,
}

impl ActorMessage for MirrorLastWrites {
    type Reply = ();
    const NAME: &'static str = "MirrorLastWrites";
}

struct PrepareStop;

impl ActorMessage for PrepareStop {
    type Reply = ();
    const NAME: &'static str = "PrepareStop";
}

struct FreeSpace;

impl ActorMessage for FreeSpace {
    type Reply = ();
    const NAME: &'static str = "FreeSpace";
}

struct SettingsChanged;

impl ActorMessage for SettingsChanged {
    type Reply = ();
    const NAME: &'static str = "SettingsChanged";
    const OVERLOAD: OverloadPolicy = OverloadPolicy::Coalesce;
}

struct OwnerActor {
    owner: Rc<Owner>,
    n_requests: usize,
}

impl OwnerActor {
    fn reply_with_status(
        &mut self,
        id: OperationId,
        send: impl FnOnce(OperationReply) + 'static,
        ctx: &mut Context<Self>,
    ) {
        let owner = self.owner.clone();
        ctx.spawn(async move { send(owner.operation_status(id).await) }.into_actor(self));
    }

    /// `serve` gets the name of the host that asks, which only a connection proves.
    fn serve_source<M, T: 'static>(
        &mut self,
        ask: Ask<M>,
        ctx: &mut Context<Self>,
        serve: impl AsyncFnOnce(&Owner, &str, M) -> Result<T, StandbyError> + 'static,
    ) where
        M: ActorMessage<Reply = Result<T, StandbyError>>,
    {
        let Ask { body, reply, trace_context, .. } = ask;
        let MessageOrigin::Peer { host, .. } = trace_context.from else {
            return reply.reply(Err(StandbyError::NotAssigned));
        };
        if self.n_requests == REQUESTS_MAX {
            let reason = "too many volume requests are running there".to_owned();
            return reply.reply(Err(StandbyError::Failed { reason }));
        }
        self.n_requests += 1;
        let owner = self.owner.clone();
        let serve = async move { reply.reply(serve(&owner, host.as_str(), body).await) };
        ctx.spawn(serve.into_actor(self).map(|(), actor, _| actor.n_requests -= 1));
    }

    fn start_due_work(&mut self, ctx: &mut Context<Self>) {
        let host = self.owner.host.clone();
        let (due, next) = host.work_schedule.lock().start_due(host.env.monotonic());
        for work in due {
            let owner = self.owner.clone();
            let run = async move {
                let result = owner.perform(&work).await.map_err(|it| error_chain(&it));
                let (host, has_failed) = (&owner.host, result.is_err());
                let mut work_schedule = host.work_schedule.lock();
                work_schedule.finish(work, result, host.env.monotonic());
                match work_schedule.first_error() {
                    None => kactor_runtime::report::success(),
                    Some(error) if has_failed => kactor_runtime::report::result(Err(error)),
                    Some(_) => {}
                }
                host.work_schedule_changed.notify_one();
            };
            ctx.spawn(run.into_actor(self));
        }
        let wait = async move {
            let Some(next) = next else { return host.work_schedule_changed.notified().await };
            tokio::select! {
                biased;
                () = host.work_schedule_changed.notified() => {}
                () = host.env.clock.sleep_until(next) => {}
            }
        };
        ctx.spawn(wait.into_actor(self).map(|(), actor, ctx| actor.start_due_work(ctx)));
    }
}

impl Actor for OwnerActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.start_due_work(ctx);
    }
}

impl Inspect for OwnerActor {
    const KIND: &'static str = "VolumeOwner";

    fn state(&self) -> Value {
        let count = self.owner.host.observed.lock().volumes.len();
        let busy = self.owner.host.states.borrow().describe();
        let mut state = json!({ "volumes": count, "busy": busy });
        if let Some(leases) = self.owner.describe_leases() {
            state["leases"] = leases;
        }
        state
    }
}

impl Handler<Ask<ServeRequest>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<ServeRequest>, ctx: &mut Context<Self>) {
        let Ask { body: ServeRequest(request), reply, trace_context, .. } = ask;
        if self.n_requests == REQUESTS_MAX {
            let message = "too many volume requests are running on this host".to_owned();
            return reply.reply(Err(VolumeRequestError::Failed(message)));
        }
        self.n_requests += 1;
        let owner = self.owner.clone();
        let serve = trace_context.propagate(async move { reply.reply(owner.serve(request).await) });
        ctx.spawn(serve.into_actor(self).map(|(), actor, _| actor.n_requests -= 1));
    }
}

impl Handler<Ask<StartVolumeOperation>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<StartVolumeOperation>, ctx: &mut Context<Self>) {
        let Ask { body: StartVolumeOperation { id, operation }, reply, trace_context, .. } = ask;
        match self.owner.change_operations(|it| it.admit(id)) {
            Err(error) => return reply.reply(Err(error)),
            Ok(Admission::Repeated) => {}
            Ok(Admission::New) => {
                let owner = self.owner.clone();
                let run = async move { owner.run_operation(id, operation).await };
                ctx.spawn(trace_context.propagate(run).into_actor(self));
            }
        }
        self.reply_with_status(id, |status| reply.reply(status), ctx);
    }
}

impl Handler<Ask<PollVolumeOperation>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<PollVolumeOperation>, ctx: &mut Context<Self>) {
        let Ask { body: PollVolumeOperation { id }, reply, .. } = ask;
        self.reply_with_status(id, |status| reply.reply(status), ctx);
    }
}

impl Handler<Ask<AdmitPod>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<AdmitPod>, ctx: &mut Context<Self>) {
        let Ask { body: AdmitPod { pod, volume }, reply, trace_context, .. } = ask;
        let owner = self.owner.clone();
        let admit = trace_context.propagate(async move {
            reply.reply(owner.admit(&pod, volume).await.map_err(|it| error_chain(&it)));
        });
        ctx.spawn(admit.into_actor(self));
    }
}

impl Handler<Ask<AdmitStart>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<AdmitStart>, ctx: &mut Context<Self>) {
        let (owner, Ask { body: AdmitStart { pod, claims }, reply, .. }) =
            (self.owner.clone(), ask);
        let admit = async move {
            reply.reply(owner.admit_start(&pod, &claims).await.map_err(|it| error_chain(&it)))
        };
        ctx.spawn(admit.into_actor(self));
    }
}

impl Handler<Ask<MirrorLastWrites>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<MirrorLastWrites>, ctx: &mut Context<Self>) {
        let (owner, Ask { body: MirrorLastWrites { pod }, reply, .. }) = (self.owner.clone(), ask);
        let mirror = async move {
            if let Err(error) = owner.mirror_last_writes(&pod).await {
                let error = error_chain(&error);
                tracing::warn!(pod, error, "failed to copy a pod's last writes to the standby");
            }
            reply.reply(());
        };
        ctx.spawn(mirror.into_actor(self));
    }
}

impl Handler<Ask<PrepareStop>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<PrepareStop>, ctx: &mut Context<Self>) {
        let (owner, reply) = (self.owner.clone(), ask.reply);
        let prepare = async move {
            owner.prepare_stop().await;
            reply.reply(());
        };
        ctx.spawn(prepare.into_actor(self));
    }
}

impl Handler<Ask<RenewLease>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<RenewLease>, ctx: &mut Context<Self>) {
        self.serve_source(ask, ctx, async |owner, source, it| owner.grant_lease(source, it).await);
    }
}

impl Handler<Ask<MirrorCall>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<MirrorCall>, ctx: &mut Context<Self>) {
        self.serve_source(ask, ctx, async |owner, source, it| owner.receive(source, it).await);
    }
}

impl Handler<Ask<CommitMirror>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<CommitMirror>, ctx: &mut Context<Self>) {
        self.serve_source(ask, ctx, async |owner, source, it| {
            owner.commit_copies(source, it).await
        });
    }
}

impl Handler<Ask<FreeSpace>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<FreeSpace>, ctx: &mut Context<Self>) {
        let (owner, reply) = (self.owner.clone(), ask.reply);
        let sweep = async move {
            if owner.sweep().await.is_err() {
                owner.host.wake(Work::Sweep); // That reports the error.
            }
            reply.reply(());
        };
        ctx.spawn(sweep.into_actor(self));
    }
}

impl Handler<Tell<SettingsChanged>> for OwnerActor {
    type Result = ();

    fn handle(&mut self, _: Tell<SettingsChanged>, _: &mut Context<Self>) {
        self.owner.reschedule_backups();
        // An order may have waited for a bucket.
        for volume in self.owner.orders.lock().keys() {
            self.owner.host.wake(Work::Order(volume.clone()));
        }
    }
}
