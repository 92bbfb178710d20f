//! Those who act on the cluster: view, controllers, scheduler, and the sessions of nodes.

use std::sync::Arc;

use kactor_api::Api;
use kactor_controllers::certificate_requests::Sign;
use kactor_controllers::cluster_dns::ClusterDns;
use kactor_controllers::node_ipam::CidrRange;
use kactor_controllers::start::{BeforePass, ControllersConfig, Liveness};
use kactor_protocol::Timestamp;
use kactor_protocol::node::{
    OpenSession, Pulses as HeardNodes, StreamCredit, StreamData, StreamEnded,
};
use kactor_runtime::env::{Env, Lane};
use kactor_runtime::{ActorSystem, Child, StartError};
use kactor_sessions::lease_actor::LeaseActor;
use kactor_sessions::neighbours_actor;
use kactor_sessions::policies_feed::Policies;
use kactor_sessions::pulses::Pulses;
use kactor_sessions::pulses_actor::{self, LeaderHost, PulsesActor};
use kactor_sessions::session_actor::SessionContext;
use kactor_sessions::sessions_actor::{self, SessionsActor};
use kactor_sessions::streams::{STREAMS_MAILBOX, SessionStreams};
use kactor_sessions::streams_actor::{self as arriving, StreamsActor};
use kactor_store::Members;

use crate::outlook::Outlook;
use crate::served::{ServedAt, keep_published};

/// What the cluster is like, for those who act on it.
#[derive(Clone)]
pub struct Settings {
    pub pod_cidr: CidrRange,
    /// Pods' IPv6 addresses, in a dual-stack cluster.
    pub pod_cidr6: Option<CidrRange>,
    /// PEM of the certificates that sign the API's own.
    pub root_ca: String,
    pub cluster_dns: ClusterDns,
    /// What tests let a controller do before each pass.
    pub before_pass: Option<BeforePass>,
    /// How the cluster's authority signs what users ask for.
    pub sign: Option<Sign>,
    pub scheduler: kactor_scheduler::Configuration,
}

/// Bits of a node's own network, of addresses for its pods.
const NODE_PREFIX: u8 = 24;

/// A host's control plane, about to start.
pub struct ControlPlane {
    pub system: ActorSystem,
    pub api: Api,
    pub members: Arc<dyn Members>,
    pub streams: SessionStreams,
    pub served: ServedAt,
    pub settings: Settings,
    /// Sees what the controllers see.
    pub outlook: Outlook,
}

impl ControlPlane {
    /// Starts everybody, and says what sessions of this host's own nodes begin with. Called once the default objects are durable.
    pub fn start(&self) -> Result<SessionContext, StartError> {
        let (system, api) = (&self.system, &self.api);
        let pulses = Pulses::default();
        start_arriving_streams(system, &self.streams)?;
        let view = kactor_controllers::start::start_view(system, api);
        self.outlook.see(&view, &self.settings.scheduler);
        let figures = self.outlook.figures.clone().follow(view.clone());
        system.env().spawn(Lane::Control, figures);
        let config = ControllersConfig {
            pod_cidr: Some(self.settings.pod_cidr),
            pod_cidr6: self.settings.pod_cidr6,
            node_prefix: NODE_PREFIX,
            root_ca: self.settings.root_ca.clone(),
            liveness: Some(Arc::new(Heard { pulses: pulses.clone(), env: system.env().clone() })),
            cluster_dns: Some(self.settings.cluster_dns),
            before_pass: self.settings.before_pass.clone(),
            sign: self.settings.sign.clone(),
        };
        let queues = kactor_controllers::start::start_all(system, api, &view, &config)?;
        let _ = self.outlook.of_queues.set(queues);
        let figures = kactor_scheduler::start(system, api, &view, self.settings.scheduler.clone())?;
        let _ = self.outlook.of_scheduler.set(figures); // It is started once.
        let policies = Policies::new(&view);
        system.env().spawn(Lane::Control, policies.clone().follow(system.env().clone()));
        let context = self.start_sessions(&pulses, policies)?;
        let published = keep_published(api.clone(), self.served.clone());
        system.env().spawn(Lane::Control, published);
        Ok(context)
    }

    /// What nodes say: sessions of those on other hosts, who was heard of, and their Leases.
    fn start_sessions(
        &self,
        pulses: &Pulses,
        policies: Policies,
    ) -> Result<SessionContext, StartError> {
        let system = &self.system;
        let neighbours = neighbours_actor::start(system, &self.api)?;
        let (api, pulses_of) = (self.api.clone(), pulses.clone());
        let context = SessionContext { api, pulses: pulses_of, neighbours, policies };
        let row = Child::new(sessions_actor::NAME, Lane::Control);
        let sessions = {
            let (system, context) = (system.clone(), context.clone());
            move || SessionsActor::new(system.clone(), context.clone())
        };
        system.start(row, sessions)?.open_to_asks::<OpenSession>();
        let row = Child::new(pulses_actor::NAME, Lane::Control);
        let teller = {
            let (system, store) = (system.clone(), self.api.store().clone());
            let (leader, pulses) = (self.leader_host(), pulses.clone());
            move || PulsesActor::new(system.clone(), store.clone(), leader.clone(), pulses.clone())
        };
        system.start(row, teller)?.open_to_asks::<HeardNodes>();
        let (api, pulses) = (self.api.clone(), pulses.clone());
        let row = Child::new("node-leases", Lane::Api);
        system.start(row, move || LeaseActor::new(api.clone(), pulses.clone()))?;
        Ok(context)
    }

    /// Where the store's leader is, as this replica knows it.
    fn leader_host(&self) -> LeaderHost {
        let (members, leadership) = (self.members.clone(), self.api.store().leadership());
        Arc::new(move || members.state().hosts.remove(&leadership.current().leader?))
    }
}

/// What sessions heard, as node lifecycle asks for it.
struct Heard {
    pulses: Pulses,
    env: Env,
}

impl Liveness for Heard {
    /// As the wall clock would have it now, so that one that was set in between makes no node older or younger.
    fn last_heard(&self, node: &str) -> Option<Timestamp> {
        let age = self.env.monotonic().saturating_sub(self.pulses.last_heard(node)?);
        let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        Some(Timestamp(self.env.wall().0.saturating_sub(age_ms)))
    }
}

/// What nodes send of logs, exec and the like arrives at one actor, from this host and others.
pub fn start_arriving_streams(
    system: &ActorSystem,
    streams: &SessionStreams,
) -> Result<(), StartError> {
    let streams = streams.clone();
    let row = Child::new(arriving::NAME, Lane::Control).mailbox(STREAMS_MAILBOX);
    let actor = system.start(row, move || StreamsActor::new(streams.clone()))?;
    actor
        .open_to_tells::<StreamData>()
        .open_to_tells::<StreamCredit>()
        .open_to_tells::<StreamEnded>();
    Ok(())
}

#[cfg(test)]
mod tests;
