//! Starting a node: its agent, the actor of its streams, and on a worker its way to the control plane.
//!
//! What the node is made of (its ports) is given, so real, hollow and simulated nodes start alike.

use std::sync::Arc;

use kactor_devices::Devices;
use kactor_drivers::driver::Driver;
use kactor_drivers::hollow::HollowDriver;
use kactor_images::Pulled;
use kactor_protocol::node::{
    ObjectsChanged, OpenStream, StreamCredit, StreamData, StreamEnded, StreamResize,
};
use kactor_protocol::{HostId, Incarnation};
use kactor_runtime::env::{Env, Lane};
use kactor_runtime::watch;
use kactor_runtime::{ActorRef, ActorSystem, Child, StartError};

use crate::agent_actor::residents::tell_pod_resources;
use crate::agent_actor::{AgentActor, voice};
use crate::hollow::HollowPorts;
use crate::host_addresses::HostAddresses;
use crate::node_object::Machine;
use crate::perform::{Host, LinkedServices, NodeConfig};
use crate::ports::{
    ControlPlane, KubeletDoor, NetworkFeed, Plumbing, PodDialer, Prober, Session, VolumeHost,
};
use crate::storage_news;
use crate::streams_actor::{self, StreamsActor, Ways};
use crate::token_cache::TokenCache;
use crate::unenforced;
use crate::uplink::Uplink;
use crate::uplink_actor::{self, UplinkActor};

/// The agent's name on a host's own node.
pub const AGENT: &str = "agent";
/// Letters to the agent that wait; a session has one batch under way, so this leaves room for the agent's own.
const AGENT_MAILBOX: u32 = 1024;

/// The ports of a node's agent.
#[derive(Clone)]
pub struct NodeParts {
    pub driver: Arc<dyn Driver>,
    pub plumbing: Arc<dyn Plumbing>,
    pub volumes: Arc<dyn VolumeHost>,
    pub services: Arc<dyn LinkedServices>,
    pub prober: Arc<dyn Prober>,
    pub network: Arc<dyn NetworkFeed>,
    pub dialer: Arc<dyn PodDialer>,
    pub pulled: Arc<Pulled>,
    pub devices: Option<Arc<Devices>>,
}

impl NodeParts {
    /// Pods that pretend.
    pub fn hollow(env: &Env) -> Self {
        Self::pretending(Arc::new(HollowDriver::new(env.clone())))
    }

    /// Pods that this driver pretends.
    pub fn pretending(driver: Arc<HollowDriver>) -> Self {
        let ports = Arc::new(HollowPorts::new(driver.clone()));
        Self {
            driver,
            plumbing: ports.clone(),
            volumes: ports.clone(),
            services: ports.clone(),
            prober: ports.clone(),
            network: ports.clone(),
            dialer: ports,
            pulled: Arc::default(),
            devices: None,
        }
    }

    /// What the node's actors work with, on a host that keeps its addresses.
    pub fn host(&self, env: &Env, control: Arc<dyn ControlPlane>, config: NodeConfig) -> Host {
        Host {
            addresses: HostAddresses::fixed(config.facts.host_addresses.clone()),
            env: env.clone(),
            driver: self.driver.clone(),
            control,
            plumbing: self.plumbing.clone(),
            volumes: self.volumes.clone(),
            config: Arc::new(config),
            services: self.services.clone(),
            prober: self.prober.clone(),
            tokens: Arc::new(TokenCache::default()),
            probe_counts: Arc::default(),
            ending: Arc::default(),
            sizes: Arc::default(),
            system: None,
            pulled: self.pulled.clone(),
            devices: self.devices.clone(),
            taking_back: Arc::default(),
            processors: Arc::default(),
            gauge: None,
            care: Arc::default(),
            manifests: None,
        }
    }
}

/// What a node's actors are told.
pub struct NodeSetup {
    /// Follows the actors' names where a host has several nodes: `agent/NODE`.
    pub beside: Option<String>,
    pub host: Host,
    pub machine: Arc<Machine>,
    pub network: Arc<dyn NetworkFeed>,
    pub dialer: Arc<dyn PodDialer>,
    pub door: Arc<dyn KubeletDoor>,
    pub session: Arc<dyn Session>,
    pub ways: Ways,
}

/// A node's actors.
pub struct NodeActors {
    pub agent: ActorRef<AgentActor>,
    pub streams: ActorRef<StreamsActor>,
}

/// What an actor of a node is called.
pub fn actor_name(base: &str, beside: Option<&str>) -> String {
    beside.map_or_else(|| base.to_owned(), |node| format!("{base}/{node}"))
}

/// Starts the streams' actor, then the agent.
pub fn start_node(system: &ActorSystem, setup: NodeSetup) -> Result<NodeActors, StartError> {
    let NodeSetup { beside, host, machine, network, dialer, door, session, ways } = setup;
    let host = Host { system: Some(system.clone()), ..host };
    let streams = {
        let host = host.clone();
        let name = actor_name(streams_actor::NAME, beside.as_deref());
        let row = Child::new(name, Lane::Node).mailbox(streams_actor::STREAMS_MAILBOX);
        system.start(row, move || {
            StreamsActor::new(host.clone(), dialer.clone(), door.clone(), ways.clone())
        })?
    };
    streams
        .open_to_asks::<OpenStream>()
        .open_to_tells::<StreamData>()
        .open_to_tells::<StreamCredit>()
        .open_to_tells::<StreamResize>()
        .open_to_tells::<StreamEnded>();
    network.give_voice(voice::of(&host, system));
    if let Some(refused) = network.unenforced() {
        system.env().spawn(Lane::Node, unenforced::tell(host.clone(), system.clone(), refused));
    }
    if let Some(storage) = host.volumes.storage() {
        system.env().spawn(Lane::Node, storage_news::tell(host.clone(), storage.shown()));
    }
    let agent = {
        let name = actor_name(AGENT, beside.as_deref());
        tell_pod_resources(system, &name, &host);
        let of = system.clone();
        let row = Child::new(name.clone(), Lane::Node).mailbox(AGENT_MAILBOX);
        system.start(row, move || {
            AgentActor::new(
                host.clone(),
                (of.clone(), name.clone()),
                session.clone(),
                network.clone(),
                machine.clone(),
            )
        })?
    };
    agent.open_to_asks::<ObjectsChanged>();
    Ok(NodeActors { agent, streams })
}

/// Starts a worker's way to the control plane, in the `life` of its host.
pub fn start_uplink(
    system: &ActorSystem,
    life: Incarnation,
    hosts: watch::Receiver<Vec<HostId>>,
) -> Result<Arc<Uplink>, StartError> {
    let (seats, held) = watch::channel(None);
    let of = system.clone();
    let row = Child::new(uplink_actor::NAME, Lane::Node);
    let uplink = system
        .start(row, move || UplinkActor::new(of.clone(), life, hosts.clone(), seats.clone()))?;
    Ok(Arc::new(Uplink::new(system.clone(), held, &uplink)))
}
