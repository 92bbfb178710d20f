//! Starts the components that act on the cluster: the cache, controllers, scheduler and node sessions.
//!
//! A node session is the control plane's end of its connection to a node agent.

use std::sync::Arc;
use std::time::Duration;

use kactor_api::Api;
use kactor_controllers::certificate_requests::SignFn;
use kactor_controllers::cluster_dns::ClusterDnsController;
use kactor_controllers::cronjob::HostTimeZone;
use kactor_controllers::node_ipam::CidrRange;
use kactor_controllers::node_lifecycle::GRACE_PERIOD;
use kactor_controllers::root_ca::RootCaBundle;
use kactor_controllers::selection::ControllerSelection;
use kactor_controllers::start::{ControllersConfig, NodeLiveness, ReconcileHook};
use kactor_protocol::Timestamp;
use kactor_protocol::node::{
    Heartbeats, OpenSession, SilentHosts, StreamCredit, StreamData, StreamEnded,
};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{ActorStartError, ActorSystem, ChildSpec};
use kactor_sessions::heartbeats::HeartbeatTracker;
use kactor_sessions::heartbeats_actor::{self, HeartbeatsActor, LeaderHostFn};
use kactor_sessions::lease_actor::LeaseActor;
use kactor_sessions::node_cache_actor;
use kactor_sessions::policy_watch::PolicyPublisher;
use kactor_sessions::session_actor::SessionContext;
use kactor_sessions::sessions_actor::{self, SessionsActor};
use kactor_sessions::streams::{STREAMS_MAILBOX_CAPACITY, SessionStreams};
use kactor_sessions::streams_actor::{self, StreamsActor};
use kactor_store::MembershipControl;

use crate::endpoints::{ApiEndpoints, publish_endpoints};
use crate::host_monitor_actor::{self, HostMonitorActor, HostMonitorContext, HostNetwork};
use crate::what_if::ControlPlaneObserver;

const EVICTION_METRICS: TaskSpec =
    TaskSpec::new("eviction-metrics", Executor::Control, "counts evictions from nodes");

/// Cluster-wide configuration of the control plane.
#[derive(Clone)]
pub struct ControlPlaneSettings {
    pub pod_cidr: CidrRange,
    /// The IPv6 pod CIDR of a dual-stack cluster.
    pub pod_cidr6: Option<CidrRange>,
    pub root_ca: RootCaBundle,
    pub cluster_dns: ClusterDnsController,
    /// Test hook that runs before each reconcile.
    pub before_reconcile: Option<ReconcileHook>,
    /// Signs CertificateSigningRequests with the cluster CA.
    pub sign: Option<SignFn>,
    /// For CronJobs without `timeZone`. Simulations use the default, so that they do not depend on the machine.
    pub host_time_zone: HostTimeZone,
    pub scheduler: kactor_scheduler::SchedulerConfiguration,
}

/// How the control plane notices that a host has failed.
#[derive(Default)]
pub struct Failover {
    /// `None` means Kubernetes' default.
    pub grace_period: Option<Duration>,
    /// Without it, no host is ever suspected.
    pub network: Option<Arc<dyn HostNetwork>>,
}

impl Failover {
    /// The grace period of `--failover fast`.
    pub const FAST_GRACE_PERIOD: Duration = Duration::from_secs(6);
}

/// Prefix length of each node's pod CIDR.
const NODE_PREFIX_LEN: u8 = 24;

/// Everything needed to start a host's control plane.
pub struct ControlPlane {
    pub system: ActorSystem,
    pub api: Api,
    pub members: Arc<dyn MembershipControl>,
    pub streams: SessionStreams,
    pub endpoints: ApiEndpoints,
    pub settings: ControlPlaneSettings,
    /// Serves metrics and `kactor whatif` queries, using the controllers' cache.
    pub observer: ControlPlaneObserver,
}

impl ControlPlane {
    /// Starts all components and returns the session context for this host's own nodes. Call it once the default
    /// objects are durable.
    pub fn start(&self) -> Result<SessionContext, ActorStartError> {
        self.start_with(Failover::default())
    }

    /// Like `start`, for a cluster that may have several hosts.
    pub fn start_with(&self, failover: Failover) -> Result<SessionContext, ActorStartError> {
        self.start_selected(failover, &ControllerSelection::default())
    }

    /// Like `start_with`, but may leave out controllers and the scheduler.
    pub fn start_selected(
        &self,
        failover: Failover,
        selection: &ControllerSelection,
    ) -> Result<SessionContext, ActorStartError> {
        let (system, api) = (&self.system, &self.api);
        let heartbeats = HeartbeatTracker::default();
        start_streams_actor(system, &self.streams)?;
        let cache = kactor_controllers::start::start_cache(system, api);
        self.observer.attach(&cache, &self.settings.scheduler);
        let (metrics, nodes) = (self.observer.node_metrics.clone(), cache.clone());
        system.env().start_pump(EVICTION_METRICS, async move || {
            metrics.clone().count_evictions(nodes.clone()).await;
        });
        let config = ControllersConfig {
            pod_cidr: Some(self.settings.pod_cidr),
            pod_cidr6: self.settings.pod_cidr6,
            node_prefix_len: NODE_PREFIX_LEN,
            root_ca: self.settings.root_ca.clone(),
            liveness: Some(Arc::new(HeartbeatLiveness {
                heartbeats: heartbeats.clone(),
                env: system.env().clone(),
            })),
            node_grace_period: failover.grace_period.unwrap_or(GRACE_PERIOD),
            cluster_dns: Some(self.settings.cluster_dns),
            before_reconcile: self.settings.before_reconcile.clone(),
            sign: self.settings.sign.clone(),
            host_time_zone: self.settings.host_time_zone.clone(),
        };
        let queues =
            kactor_controllers::start::start_selected(system, api, &cache, &config, selection)?;
        let _ = self.observer.queue_metrics.set(queues);
        if !selection.omits_scheduler {
            let metrics =
                kactor_scheduler::start(system, api, &cache, self.settings.scheduler.clone())?;
            let _ = self.observer.scheduler_metrics.set(metrics); // The control plane starts only once.
        }
        let policies = PolicyPublisher::new(&cache);
        policies.start(system.env());
        let context = self.start_sessions(&heartbeats, policies)?;
        if let Some(network) = failover.network {
            let context = HostMonitorContext {
                system: system.clone(),
                api: api.clone(),
                cache,
                endpoints: self.endpoints.clone(),
                leader_host: self.leader_host(),
                network,
                sessions: context.clone(),
            };
            let child = ChildSpec::new(host_monitor_actor::NAME, Executor::Control);
            let monitor = system.start(child, move || HostMonitorActor::new(context.clone()))?;
            monitor.accept_remote_asks::<SilentHosts>().accept_remote_asks::<Heartbeats>();
        }
        publish_endpoints(api.clone(), self.endpoints.clone());
        Ok(context)
    }

    /// Starts the actors that serve nodes: sessions of remote nodes, heartbeat forwarding and node Leases.
    fn start_sessions(
        &self,
        heartbeats: &HeartbeatTracker,
        policies: PolicyPublisher,
    ) -> Result<SessionContext, ActorStartError> {
        let system = &self.system;
        let node_cache = node_cache_actor::start(system, &self.api)?;
        let (api, context_heartbeats) = (self.api.clone(), heartbeats.clone());
        let context = SessionContext {
            api,
            heartbeats: context_heartbeats,
            node_cache,
            policies,
            internal_calls: Default::default(),
            has_quorum: Default::default(),
            write_limits: Default::default(),
        };
        let child = ChildSpec::new(sessions_actor::NAME, Executor::Control);
        let sessions = {
            let (system, context) = (system.clone(), context.clone());
            move || SessionsActor::new(system.clone(), context.clone())
        };
        system.start(child, sessions)?.accept_remote_asks::<OpenSession>();
        let child = ChildSpec::new(heartbeats_actor::NAME, Executor::Control);
        let forwarder = {
            let (system, store) = (system.clone(), self.api.store().clone());
            let (leader, heartbeats) = (self.leader_host(), heartbeats.clone());
            move || {
                HeartbeatsActor::new(
                    system.clone(),
                    store.clone(),
                    leader.clone(),
                    heartbeats.clone(),
                )
            }
        };
        system.start(child, forwarder)?.accept_remote_asks::<Heartbeats>();
        let (api, heartbeats) = (self.api.clone(), heartbeats.clone());
        let child = ChildSpec::new("node-leases", Executor::Api);
        system.start(child, move || LeaseActor::new(api.clone(), heartbeats.clone()))?;
        Ok(context)
    }

    /// Returns a function that looks up the leader's host, as known to this replica.
    fn leader_host(&self) -> LeaderHostFn {
        let (members, leadership) = (self.members.clone(), self.api.store().leadership());
        Arc::new(move || members.state().hosts.remove(&leadership.current().leader?))
    }
}

/// Exposes session heartbeats to the node lifecycle controller.
struct HeartbeatLiveness {
    heartbeats: HeartbeatTracker,
    env: Env,
}

impl NodeLiveness for HeartbeatLiveness {
    /// Computed from the heartbeat's monotonic age, so that a wall clock change does not affect it.
    fn last_seen(&self, node: &str) -> Option<Timestamp> {
        let now = self.env.monotonic();
        let age = now.saturating_sub(self.heartbeats.silent_since(node, now)?);
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Some(Timestamp(self.env.wall().0.saturating_sub(age_ms)))
    }
}

/// Starts the actor that receives stream data (logs, exec and so on) from local and remote nodes.
pub fn start_streams_actor(
    system: &ActorSystem,
    streams: &SessionStreams,
) -> Result<(), ActorStartError> {
    let streams = streams.clone();
    let child = ChildSpec::new(streams_actor::NAME, Executor::Control)
        .with_mailbox_capacity(STREAMS_MAILBOX_CAPACITY);
    let actor = system.start(child, move || StreamsActor::new(streams.clone()))?;
    actor
        .accept_remote_tells::<StreamData>()
        .accept_remote_tells::<StreamCredit>()
        .accept_remote_tells::<StreamEnded>();
    Ok(())
}

#[cfg(test)]
mod tests;
