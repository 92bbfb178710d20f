//! The peer discovery actor (registered as `whereabouts`), on every host. It searches for hosts that are not at their
//! recorded address, and tells other hosts at which addresses this host reaches its peers.
//!
//! The decisions are in `address_book.rs`. The actor sends nothing while all hosts are connected. Once a quorum is
//! connected again, the host records are updated and the search is no longer needed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::cluster::{FindHosts, FindHostsReply, FoundHost};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, report};

use crate::address_book::{PeerAddresses, canonical};
use crate::host_transport::HostTransport;

/// The actor's registry name.
pub const PEER_DISCOVERY: &str = "whereabouts";
const IDLE_INTERVAL: Duration = Duration::from_millis(2500);
/// The pause after a round that had something to probe.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
/// How many connected hosts are asked in a round.
const REQUESTS_MAX: usize = 8;

/// Where the user has said that some control host is.
#[derive(Debug, Clone, Default)]
pub struct PeerHints {
    pub addresses: Vec<SocketAddr>,
    /// Each is `NAME:PORT`, and is resolved again while a host is missing.
    pub names: Vec<String>,
}

pub struct PeerDiscoveryActor {
    system: ActorSystem,
    transport: Arc<HostTransport>,
    hints: PeerHints,
}

impl PeerDiscoveryActor {
    /// Starts the actor and exposes it to other hosts.
    pub fn start(
        system: &ActorSystem,
        transport: &Arc<HostTransport>,
        hints: PeerHints,
    ) -> Result<(), ActorStartError> {
        transport.update_book(|it| it.set_hints(hints.addresses.clone()));
        let (actor_system, transport) = (system.clone(), transport.clone());
        let actor =
            system.start(ChildSpec::new(PEER_DISCOVERY, Executor::Control), move || Self {
                system: actor_system.clone(),
                transport: transport.clone(),
                hints: hints.clone(),
            })?;
        actor.accept_remote_asks::<FindHosts>();
        Ok(())
    }

    fn run_round(&self, ctx: &mut Context<Self>, delay: Duration) {
        let (system, transport) = (self.system.clone(), self.transport.clone());
        let round = async move {
            system.env().sleep(delay).await;
            let live = live_addresses(&transport);
            if is_any_missing(&transport, &live) {
                query_connected_hosts(&system, &transport, &live).await;
            }
            let probes = transport.update_book(|it| it.next_probes(&live));
            if probes.is_empty() {
                return IDLE_INTERVAL;
            }
            transport.probe(probes).await;
            SEARCH_INTERVAL
        };
        ctx.spawn(round.into_actor(self).map(|delay, actor, ctx| {
            report::success();
            actor.run_round(ctx, delay);
        }));
    }

    /// Runs beside the rounds, so that a resolver that hangs delays no other clue.
    fn resolve_names(&self, ctx: &mut Context<Self>) {
        let (env, transport, hints) =
            (self.system.env().clone(), self.transport.clone(), self.hints.clone());
        let lookups = async move {
            env.sleep(IDLE_INTERVAL).await;
            if !is_any_missing(&transport, &live_addresses(&transport)) {
                return;
            }
            let mut addresses: Vec<SocketAddr> = Vec::new();
            for name in &hints.names {
                match tokio::net::lookup_host(name.as_str()).await {
                    Ok(found) => addresses.extend(found),
                    Err(error) => report::error(&format!("failed to resolve {name}"), error),
                }
            }
            addresses.extend(&hints.addresses);
            transport.update_book(|it| it.set_hints(addresses));
        };
        ctx.spawn(lookups.into_actor(self).map(|(), actor, ctx| actor.resolve_names(ctx)));
    }
}

/// Returns the addresses of the hosts to which both connections are live.
fn live_addresses(transport: &HostTransport) -> PeerAddresses {
    let status = transport.status();
    let live = status.chunk_by(|a, b| a.host == b.host).filter(|it| it.iter().all(|it| it.is_live));
    live.filter_map(|it| Some((it[0].host.clone(), canonical(it[0].address?)))).collect()
}

fn is_any_missing(transport: &HostTransport, live: &PeerAddresses) -> bool {
    transport.peer_addresses().borrow().keys().any(|it| !live.contains_key(it))
}

/// Asks connected hosts, control hosts first, where they reach the missing ones.
async fn query_connected_hosts(
    system: &ActorSystem,
    transport: &HostTransport,
    live: &PeerAddresses,
) {
    let dialed = transport.peer_addresses().borrow().clone();
    let mut hosts: Vec<&HostId> = live.keys().collect();
    hosts.sort_by_key(|it| !dialed.contains_key(*it));
    let requests = hosts.into_iter().take(REQUESTS_MAX).map(|host| {
        let name = ActorName::new(PEER_DISCOVERY).expect("built-in actor names are valid");
        let address = ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) };
        let deadline = system.deadline(REQUEST_TIMEOUT);
        let remote = system.remote_request_sender::<FindHosts>(address);
        async move { remote.ask(FindHosts {}, deadline).await }
    });
    // Ignore hosts that do not respond or run an older kactor.
    for reply in futures::future::join_all(requests).await.into_iter().flatten() {
        // One address for each host, so that a reply cannot displace the others.
        for host in dialed.keys().filter(|it| !live.contains_key(*it)) {
            let found = reply.hosts.iter().find(|it| it.host == *host);
            if let Some(address) = found.and_then(|it| it.address.parse::<SocketAddr>().ok()) {
                transport.update_book(|it| it.add_candidate(host, address));
            }
        }
    }
}

impl Actor for PeerDiscoveryActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.run_round(ctx, SEARCH_INTERVAL);
        if !self.hints.names.is_empty() {
            self.resolve_names(ctx);
        }
    }
}

impl Handler<Ask<FindHosts>> for PeerDiscoveryActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<FindHosts>, _: &mut Context<Self>) {
        let dialed = self.transport.peer_addresses().borrow().clone();
        let host = |(host, address): (HostId, SocketAddr)| FoundHost {
            host,
            address: address.to_string(),
        };
        // Hosts that are never dialed are not searched for.
        let hosts = live_addresses(&self.transport)
            .into_iter()
            .filter(|(host, _)| dialed.contains_key(host))
            .map(host);
        ask.reply.reply(FindHostsReply { hosts: hosts.collect() });
    }
}

impl Inspect for PeerDiscoveryActor {
    // The kind that `kactor inspect` shows: the released name of peer discovery.
    const KIND: &'static str = "PeerDiscovery";

    fn state(&self) -> Value {
        let mut moved = self.transport.peer_addresses().borrow().clone();
        moved.retain(|host, address| {
            self.transport.directory().get(host).is_some_and(|it| it.address != Some(*address))
        });
        let moved = moved.iter().map(|(host, it)| (host.to_string(), json!(it.to_string())));
        json!({ "moved": moved.collect::<kactor_json::Map>() })
    }
}
