//! Starts the real ingress controller and ACME actor on a control host, with a proxy that only answers challenges.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response};
use kactor_control::ControlPlane;
use kactor_ingress::{
    AcmeNetwork, Entrypoint, IngressConfig, IngressListen, IngressPorts, IngressProblems,
    IngressSpec, IngressWorkers, ListenerStatus, ProxyHandle,
};
use kactor_protocol::HostId;
use parking_lot::Mutex;

use super::SharedNetwork;
use super::control::address_of;
use crate::ca::{ChallengeServer, SimCa};

struct SimProxy {
    host: HostId,
    network: SharedNetwork,
    spec: Mutex<Option<Arc<IngressSpec>>>,
}

impl ChallengeServer for SimProxy {
    fn is_up(&self) -> bool {
        self.network.live_hosts.borrow().contains(&self.host) && self.spec.lock().is_some()
    }

    fn is_reachable_from(&self, host: &HostId) -> bool {
        self.is_up() && (self.host == *host || self.network.net.can_reach(host, &self.host))
    }

    fn answer(&self, name: &str, token: &str) -> Option<String> {
        let spec = self.spec.lock().clone()?;
        let answer =
            spec.proxy.base.acme_challenges.iter().find_map(|it| it.answer(name, token, None));
        Some(answer.unwrap_or("not found").to_owned())
    }
}

impl ProxyHandle for SimProxy {
    fn sync(&self, spec: Option<Arc<IngressSpec>>) -> BoxFuture<'static, ListenerStatus> {
        *self.spec.lock() = spec;
        Box::pin(std::future::ready(self.last_status()))
    }

    fn last_status(&self) -> ListenerStatus {
        let open = self.spec.lock().iter().flat_map(|_| Entrypoint::ALL).collect();
        ListenerStatus { open, ..ListenerStatus::default() }
    }

    fn local_addresses(&self) -> BTreeSet<IpAddr> {
        BTreeSet::from([address_of(self.host.as_str()).ip()])
    }
}

/// One host's view of the CA and of the other hosts' proxies.
struct SimAcmeNetwork {
    host: HostId,
    ca: Arc<SimCa>,
}

impl AcmeNetwork for SimAcmeNetwork {
    fn send(&self, request: Request<Bytes>) -> BoxFuture<'_, Result<Response<Bytes>, String>> {
        Box::pin(self.ca.respond(request))
    }

    fn fetch_answer<'a>(
        &'a self,
        address: SocketAddr,
        host: &'a str,
        token: &'a str,
    ) -> BoxFuture<'a, Option<Bytes>> {
        let proxy = self.ca.proxies.lock().get(&address.ip()).cloned();
        let proxy = proxy.filter(|it| it.is_reachable_from(&self.host));
        Box::pin(async move { proxy?.answer(host, token).map(Bytes::from) })
    }

    fn generate_key(&self) -> rcgen::KeyPair {
        self.ca.generate_key()
    }
}

/// Returns what to call once the control plane has started. Without a CA, that does nothing.
pub(super) fn prepare(
    ca: Option<Arc<SimCa>>,
    plane: &ControlPlane,
    network: &SharedNetwork,
) -> impl FnOnce() -> Option<IngressWorkers> + Send + use<> {
    let (system, api, observer) = (plane.system.clone(), plane.api.clone(), plane.observer.clone());
    let (endpoints, network) = (plane.endpoints.clone(), network.clone());
    move || {
        let ca = ca?;
        let (host, records) = (endpoints.host.clone(), endpoints.records.clone());
        let address = address_of(host.as_str()).ip();
        let proxy = Arc::new(SimProxy { host: host.clone(), network, spec: Mutex::default() });
        ca.proxies.lock().insert(address, proxy.clone());
        let config = IngressConfig {
            system,
            adopted_classes: Vec::new(),
            cluster_domain: "cluster.local".to_owned(),
            cache: observer.cache().expect("the control plane has started"),
            listen: IngressListen {
                addresses: vec![address],
                ports: IngressPorts { http: 80, https: 443 },
            },
            node_ports: api.config().node_ports.clone(),
            api,
            address: Arc::new(move || address),
            peer_addresses: Arc::new(move || {
                endpoints.endpoints().into_iter().skip(1).map(|it| it.address).collect()
            }),
            control_hosts: Arc::new(move || {
                records
                    .hosts()
                    .iter()
                    .filter(|it| it.1.is_control())
                    .map(|it| it.0.to_string())
                    .collect()
            }),
            proxy,
            problems: IngressProblems::default(),
            acme: Some(ca.settings()),
        };
        let started =
            kactor_ingress::start_with(config, Some(Arc::new(SimAcmeNetwork { host, ca })));
        Some(started.expect("a host's actors are started only once"))
    }
}
