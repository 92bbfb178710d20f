//! The peer discovery actor (registered as `whereabouts`), on every host. It searches for hosts that are not at their
//! recorded address, and tells other hosts at which addresses this host reaches its peers.
//!
//! The decisions are in `peer_discovery.rs`. The actor sends nothing while all hosts are connected. Once a quorum is
//! connected again, the host records are updated and the search is no longer needed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::cluster::{FindHosts, FindHostsReply, FoundHost};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::prelude::*;
use kactor_runtime::{ActorStartError, report};

use crate::host_transport::HostTransport;
use crate::peer_discovery::{PeerAddresses, PeerSearch};

/// The actor's registry name.
pub const PEER_DISCOVERY: &str = "whereabouts";
/// How long each address is tried: slightly longer than the dial timeout.
const ROUND_INTERVAL: Duration = Duration::from_millis(2500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

pub struct PeerDiscoveryActor {
    system: ActorSystem,
    transport: Arc<HostTransport>,
    search: PeerSearch,
    overrides: PeerAddresses,
}

impl PeerDiscoveryActor {
    /// Starts the actor and exposes it to other hosts. `hints` are addresses of peers whose names are not known.
    pub fn start(
        system: &ActorSystem,
        transport: &Arc<HostTransport>,
        hints: &[SocketAddr],
    ) -> Result<(), ActorStartError> {
        let (actor_system, transport, hints) = (system.clone(), transport.clone(), hints.to_vec());
        let actor =
            system.start(ChildSpec::new(PEER_DISCOVERY, Executor::Control), move || Self {
                system: actor_system.clone(),
                transport: transport.clone(),
                search: PeerSearch::new(hints.clone()),
                overrides: PeerAddresses::new(),
            })?;
        actor.accept_remote_asks::<FindHosts>();
        Ok(())
    }

    fn run_round(&mut self, ctx: &mut Context<Self>) {
        let (system, transport) = (self.system.clone(), self.transport.clone());
        let round = async move {
            system.env().sleep(ROUND_INTERVAL).await;
            let recorded = transport.dialed_hosts();
            let live = live_addresses(&transport);
            let any_missing = recorded.keys().any(|it| !live.contains_key(it));
            let reported = match any_missing {
                true => query_connected_hosts(&system, &recorded, &live).await,
                false => BTreeMap::new(),
            };
            (recorded, live, reported)
        };
        ctx.spawn(round.into_actor(self).map(|(recorded, live, reported), actor, ctx| {
            actor.overrides = actor.search.next_round(&recorded, &live, &reported);
            actor.transport.set_address_overrides(actor.overrides.clone());
            report::success();
            actor.run_round(ctx);
        }));
    }
}

/// Returns the addresses of this host's live connections.
fn live_addresses(transport: &HostTransport) -> PeerAddresses {
    let live = transport.status().into_iter().filter(|it| it.is_live);
    let mut addresses: PeerAddresses = live.filter_map(|it| Some((it.host, it.address?))).collect();
    // A dual-stack socket reports IPv4-mapped addresses, which an IPv4 socket cannot dial.
    addresses.values_mut().for_each(|it| it.set_ip(it.ip().to_canonical()));
    addresses
}

/// Queries the connected hosts for the addresses of their connections.
async fn query_connected_hosts(
    system: &ActorSystem,
    recorded: &PeerAddresses,
    live: &PeerAddresses,
) -> BTreeMap<HostId, BTreeSet<SocketAddr>> {
    let requests = recorded.keys().filter(|it| live.contains_key(*it)).map(|host| {
        let name = ActorName::new(PEER_DISCOVERY).expect("built-in actor names are valid");
        let address = ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) };
        let deadline = system.deadline(REQUEST_TIMEOUT);
        let remote = system.remote_request_sender::<FindHosts>(address);
        async move { remote.ask(FindHosts {}, deadline).await }
    });
    let mut reported: BTreeMap<HostId, BTreeSet<SocketAddr>> = BTreeMap::new();
    // Ignore hosts that do not respond or run an older kactor.
    for peer in
        futures::future::join_all(requests).await.into_iter().flatten().flat_map(|it| it.hosts)
    {
        if let Ok(address) = peer.address.parse() {
            reported.entry(peer.host).or_default().insert(address);
        }
    }
    reported
}

impl Actor for PeerDiscoveryActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.run_round(ctx);
    }
}

impl Handler<Ask<FindHosts>> for PeerDiscoveryActor {
    type Result = ();

    fn handle(&mut self, ask: Ask<FindHosts>, _: &mut Context<Self>) {
        let dialed = self.transport.dialed_hosts();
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
    const KIND: &'static str = "Whereabouts";

    fn state(&self) -> Value {
        let overrides =
            self.overrides.iter().map(|(host, it)| (host.to_string(), json!(it.to_string())));
        // The hosts whose address differs from their record.
        json!({ "moved": overrides.collect::<kactor_json::Map>() })
    }
}
