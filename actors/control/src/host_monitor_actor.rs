//! Runs the [`HostMonitor`] on a control host. A follower reports silent hosts to the leader, and the leader annotates
//! the Nodes of suspected hosts. While all hosts are heard, it sends no message and writes nothing.
//!
//! Each tick also tells the cache whether this host has a quorum, which decides whether timers survive an election.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, Body, Caller, Operation, Options, PatchType, Request, Resource, User};
use kactor_cache::nodes::SUSPECTED_ANNOTATION;
use kactor_cache::reflector::SharedCache;
use kactor_json::{Value, json};
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::node::{Heartbeats, NODES_PER_HEARTBEATS_MAX, SilentHosts};
use kactor_protocol::store::Key;
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation, TraceId, v0_2};
use kactor_runtime::env::BoxFuture;
use kactor_runtime::prelude::*;
use kactor_runtime::{MessageOrigin, report};
use kactor_sessions::heartbeats_actor::LeaderHostFn;
use kactor_sessions::session_actor::SessionContext;
use kactor_store::LEVEL_0_3;

use crate::endpoints::ApiEndpoints;
use crate::host_monitor::{
    HostMonitor, LinkActivity, PROBE_TIMEOUT, PeerSample, ProbeOutcome, TICK,
};
use crate::returning_hosts::{NodeSample, ReturningHosts, has_reported};

/// The actor's name on every control host.
pub(crate) const NAME: &str = "host-monitor";
/// A silent host is reported for at least this long.
const REPORT_PERIOD_MIN: Duration = Duration::from_secs(60);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed write, for example one that an admission policy denies.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The network below the actors' messages.
pub trait HostNetwork: Send + Sync {
    /// The hosts with a live connection.
    fn activity(&self) -> BTreeMap<HostId, LinkActivity>;
    /// Sends something that the host's kernel answers by itself. The caller sets the timeout.
    fn probe(&self, host: &HostId, address: SocketAddr) -> BoxFuture<ProbeOutcome>;
}

#[derive(Clone)]
pub(crate) struct HostMonitorContext {
    pub system: ActorSystem,
    pub api: Api,
    pub cache: SharedCache,
    pub endpoints: ApiEndpoints,
    pub leader_host: LeaderHostFn,
    pub network: Arc<dyn HostNetwork>,
    pub sessions: SessionContext,
}

pub(crate) struct HostMonitorActor {
    context: HostMonitorContext,
    monitor: HostMonitor,
    returning: ReturningHosts,
    is_writing: bool,
}

impl HostMonitorActor {
    pub fn new(context: HostMonitorContext) -> Self {
        Self {
            context,
            monitor: HostMonitor::default(),
            returning: ReturningHosts::default(),
            is_writing: false,
        }
    }

    fn tick(&mut self, ctx: &mut Context<Self>) {
        let HostMonitorContext { system, api, endpoints, network, cache, sessions, .. } =
            &self.context;
        if sessions.has_quorum.get().is_some_and(|has_quorum| has_quorum()) {
            cache.record_quorum(system.env().monotonic());
        }
        let mut connected = endpoints.connected_hosts.clone();
        connected.mark_unchanged();
        let (hosts, activity) = (endpoints.records.hosts(), network.activity());
        let others = hosts.iter().filter(|it| it.0 != system.host());
        let samples = others.map(|(host, it)| PeerSample {
            host,
            is_control: it.is_control_of(endpoints.records.cluster()),
            advertised: it.address,
            link: activity.get(host).copied(),
        });
        let cache = cache.snapshot();
        for (host, address) in self.monitor.tick(samples, cache.suspected_nodes()) {
            self.probe(host, address, ctx);
        }
        // A host that is alone sleeps until another one connects.
        let is_idle = hosts.len() <= 1 && cache.suspected_nodes().is_empty();
        let sleep = system.env().sleep(TICK);
        let local_epoch = api.store().leadership().current().local_epoch;
        match local_epoch {
            Some(epoch) => self.write_verdicts(epoch, ctx),
            None => {
                self.returning = ReturningHosts::default();
                self.report(ctx);
            }
        }
        let wait = async move {
            sleep.await;
            if is_idle {
                let _ = connected.changed().await; // It fails only while the host stops.
            }
        };
        ctx.spawn(wait.into_actor(self).map(|(), actor, ctx| actor.tick(ctx)));
    }

    fn probe(&self, host: HostId, address: SocketAddr, ctx: &mut Context<Self>) {
        let probe = self.context.network.probe(&host, address);
        let timeout = self.context.system.env().sleep(PROBE_TIMEOUT);
        let outcome = async move {
            tokio::select! {
                biased;
                outcome = probe => outcome,
                () = timeout => ProbeOutcome::Unanswered,
            }
        };
        ctx.spawn(outcome.into_actor(self).map(move |outcome, actor, _| {
            if actor.monitor.record_probe(&host, outcome) {
                tracing::warn!(%host, %address, "a running host does not answer TCP probes, so its failure will be noticed only after the node grace period; check its firewall");
            }
        }));
    }

    fn report(&self, ctx: &mut Context<Self>) {
        // Reports end once the Node is marked. That can take any time, because it needs a quorum.
        let cache = self.context.cache.snapshot();
        let is_unmarked = |host: &HostId| {
            let key = Key::new("", "nodes", "", host.as_str()).ok();
            let ready = key.and_then(|it| cache.nodes().get(&it)?.ready());
            ready.is_some_and(|it| it.status != "Unknown")
        };
        let silent = self
            .monitor
            .silent_hosts()
            .filter(|it| it.1 < REPORT_PERIOD_MIN || is_unmarked(it.0))
            .take(NODES_PER_HEARTBEATS_MAX);
        let report = SilentHosts { hosts: silent.map(|it| it.0.to_string()).collect() };
        if report.hosts.is_empty() {
            return;
        }
        let (Some(host), Ok(name)) = ((self.context.leader_host)(), ActorName::new(NAME)) else {
            return;
        };
        let (system, incarnation) = (&self.context.system, Incarnation::default());
        let (leader, deadline) =
            (ActorAddress { host, name, incarnation }, system.deadline(REPORT_TIMEOUT));
        // A failure is ignored, because the next tick reports again.
        if self.context.api.store().feature_level() < LEVEL_0_3 {
            let report = v0_2::silent_hosts_to_heartbeats(report);
            let sent = system.remote_request_sender::<Heartbeats>(leader).ask(report, deadline);
            ctx.spawn(sent.into_actor(self).map(|_, _, _| {}));
        } else {
            let sent = system.remote_request_sender::<SilentHosts>(leader).ask(report, deadline);
            ctx.spawn(sent.into_actor(self).map(|_, _, _| {}));
        }
    }

    fn record_report(&mut self, from: &MessageOrigin, report: SilentHosts) {
        if let MessageOrigin::Peer { host, .. } = from {
            let silent: BTreeSet<String> =
                report.hosts.into_iter().take(NODES_PER_HEARTBEATS_MAX).collect();
            self.monitor.record_report(host, silent);
        }
    }

    /// The hosts whose suspicion begins (true) or ends (false).
    fn verdicts(&mut self) -> Vec<(HostId, bool)> {
        let HostMonitorContext { system, cache, endpoints, sessions, .. } = &self.context;
        let (cache, records) = (cache.snapshot(), endpoints.records.hosts());
        let mut verdicts = self.monitor.verdicts(cache.suspected_nodes());
        if cache.suspected_nodes().contains(system.host().as_str()) {
            verdicts.push((system.host(), false));
        }
        let (mut changes, mut connected) = (Vec::new(), Vec::new());
        for (host, is_silent) in verdicts {
            let key = Key::new("", "nodes", "", host.as_str()).ok();
            // A host may run no node.
            let node = key.and_then(|it| cache.nodes().get(&it)).filter(|it| it.is_kactor_host());
            let Some(node) = node else { continue };
            if is_silent {
                changes.push((host.clone(), true));
                continue;
            }
            let sample = NodeSample {
                heartbeat_at: sessions.heartbeats.last_heartbeat(host.as_str()),
                has_reported: records
                    .get(host)
                    .is_some_and(|it| has_reported(node, it.started_at, &cache)),
            };
            connected.push((host, sample));
        }
        let returned = self.returning.update(connected, system.env().monotonic());
        changes.extend(returned.into_iter().map(|it| (it.clone(), false)));
        changes
    }

    fn write_verdicts(&mut self, epoch: LeaderEpoch, ctx: &mut Context<Self>) {
        let verdicts = self.verdicts();
        if self.is_writing {
            return;
        }
        if verdicts.is_empty() {
            return report::success();
        }
        let system = &self.context.system;
        let mut requests = Vec::new();
        for (host, is_suspected) in verdicts {
            tracing::info!(%host, is_suspected, "changing whether a host is suspected to be down");
            let value = is_suspected.then(|| system.env().wall().to_string());
            let patch = json!({"metadata": {"annotations": {SUSPECTED_ANNOTATION: value}}});
            // This caller passes a webhook that cannot be called, whose pods may have been on the lost host.
            let caller = Caller::internal(User::api_server(), "kactor-api", TraceId::NONE);
            requests.push(Request {
                caller: Caller { leader_epoch: Some(epoch), ..caller },
                resource: Resource::new("", "v1", "nodes").named(host.as_str()),
                operation: Operation::Patch(PatchType::Merge),
                options: Options::default(),
                body: Some(Body::Json(patch)),
                deadline: system.deadline(WRITE_TIMEOUT),
            });
        }
        let api = self.context.api.clone();
        let write = async move {
            let error = api.merge_patch_batch(&requests).await.into_iter().find_map(Result::err);
            if let Some(status) = error {
                report::failure(format_args!("failed to record the suspected hosts: {status}"));
                api.env().sleep(RETRY_DELAY).await;
            } else {
                report::success();
            }
        };
        self.is_writing = true;
        ctx.spawn(write.into_actor(self).map(|(), actor, _| actor.is_writing = false));
    }
}

impl Actor for HostMonitorActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.tick(ctx);
    }
}

impl Inspect for HostMonitorActor {
    const KIND: &'static str = "HostMonitor";

    fn state(&self) -> Value {
        let silent: Vec<&str> = self.monitor.silent_hosts().map(|it| it.0.as_str()).collect();
        let unprobed: Vec<&str> = self.monitor.unprobed_hosts().map(HostId::as_str).collect();
        json!({"silent": silent, "unprobed": unprobed})
    }
}

impl Handler<Ask<SilentHosts>> for HostMonitorActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<SilentHosts>, _: &mut Context<Self>) {
        self.record_report(&ask.trace_context.from, ask.body);
        ask.reply.reply(());
    }
}

impl Handler<Ask<Heartbeats>> for HostMonitorActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<Heartbeats>, _: &mut Context<Self>) {
        self.record_report(&ask.trace_context.from, v0_2::silent_hosts_from_heartbeats(ask.body));
        ask.reply.reply(());
    }
}
