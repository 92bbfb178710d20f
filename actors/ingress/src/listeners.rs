//! `IngressServer`: a host's proxy and its listening sockets, as described by an `IngressSpec`.
//!
//! It needs no access to the cluster, so it can run in another process than the controller.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{BoxFuture, Env, Executor};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use self::gateway_listeners::GatewayListeners;
use crate::config::gateways::TransportPort;
use crate::config::{ConfigSnapshot, ConfigUpdate, UpdateMismatch};
use crate::failure_log::RouteFailure;
use crate::listener::ProxyListener;
use crate::listening_sockets::{ListenAddress, ListeningSockets};
use crate::proxy::IngressProxy;
use crate::route_table::Entrypoint;
use crate::routes::IngressPorts;

mod gateway_listeners;
mod udp_relay;

/// The version of the serialized form of `IngressSpec`. New fields with defaults need no new version.
pub const INGRESS_SPEC_FORMAT: u32 = 1;
/// Grace period for in-flight requests when a port is no longer needed.
const CLOSE_GRACE: Duration = Duration::from_secs(30);

/// Where a host listens: on the HTTP and HTTPS ports of each address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IngressListen {
    pub addresses: Vec<IpAddr>,
    pub ports: IngressPorts,
}

/// What a host serves, and where. It holds private keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IngressSpec {
    pub listen: IngressListen,
    pub proxy: ConfigSnapshot,
}

/// Turns one `IngressSpec` into the next. Its size depends only on what has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IngressUpdate {
    listen: IngressListen,
    proxy: ConfigUpdate,
}

impl IngressUpdate {
    /// `old` is the last spec that the receiver got, or `None` if that is unknown.
    pub fn between(old: Option<&IngressSpec>, new: &IngressSpec) -> Self {
        let proxy = ConfigUpdate::between(old.map(|it| &it.proxy), &new.proxy);
        Self { listen: new.listen.clone(), proxy }
    }

    /// The result shares its unchanged routes with `old`, so the proxy does not compile them again.
    pub fn apply(self, old: Option<&IngressSpec>) -> Result<IngressSpec, UpdateMismatch> {
        Ok(IngressSpec { listen: self.listen, proxy: self.proxy.apply(old.map(|it| &it.proxy))? })
    }
}

impl IngressSpec {
    /// Every socket that the proxy needs. The proxy cannot open any other, because it has no privileges.
    pub fn sockets(&self) -> BTreeSet<ListenAddress> {
        let own = listen_addresses(self).into_iter().map(|(_, it)| ListenAddress::Tcp(it));
        own.chain(self.gateway_sockets()).collect()
    }

    fn gateway_sockets(&self) -> BTreeSet<ListenAddress> {
        let IngressListen { addresses, ports } = &self.listen;
        gateway_listeners::sockets(&self.proxy.base.gateways, addresses, [ports.http, ports.https])
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenerStatus {
    /// The entrypoints (HTTP, HTTPS) that are open on the host's first address.
    pub open: BTreeSet<Entrypoint>,
    /// The host's failures, with their causes. Each message continues a sentence that starts with the host's name.
    pub errors: Vec<String>,
    /// The ports of Gateways that could not be opened, each with its cause.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failed_ports: Vec<(TransportPort, String)>,
    /// The causes of the 5xx responses that still occur. They change often, and must not cause a reconcile.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<RouteFailure>,
}

impl ListenerStatus {
    pub(crate) fn without_failures(self) -> Self {
        Self { failures: Vec::new(), ..self }
    }
}

/// Controls a host's proxy, in this process or in another one.
pub trait ProxyHandle: Send + Sync {
    /// Makes the proxy serve `spec`, or close its ports if that is `None`. Repeating a call returns the current status.
    fn sync(&self, spec: Option<Arc<IngressSpec>>) -> BoxFuture<ListenerStatus>;

    /// The status as far as it is known, even before the first `sync`.
    fn last_status(&self) -> ListenerStatus;

    /// The addresses of the proxy's host.
    fn local_addresses(&self) -> BTreeSet<IpAddr> {
        crate::sockets::local_addresses()
    }
}

/// A shared handle to the proxy and its listeners.
#[derive(Clone)]
pub struct IngressServer {
    env: Env,
    state: Arc<Mutex<ServerState>>,
}

#[derive(Default)]
struct ServerState {
    spec: Option<Arc<IngressSpec>>,
    /// Exists while there is a spec, so that a host without Ingresses spends no memory on it.
    proxy: Option<Arc<IngressProxy>>,
    open: BTreeMap<(Entrypoint, SocketAddr), ProxyListener>,
    gateway_listeners: GatewayListeners,
    /// `None` until `set_sockets` is called, in which case the server binds `own_sockets`.
    given_sockets: Option<ListeningSockets>,
    own_sockets: ListeningSockets,
    status: ListenerStatus,
    /// The host is shutting down, so no listener may be opened.
    is_shutting_down: bool,
}

impl ServerState {
    /// Returns a descriptor of one of `IngressSpec::sockets`, or the reason why it is not bound.
    fn socket(&self, address: ListenAddress) -> io::Result<OwnedFd> {
        self.given_sockets.as_ref().unwrap_or(&self.own_sockets).get(address)
    }
}

impl IngressServer {
    pub fn new(env: &Env) -> Self {
        Self { env: env.clone(), state: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, ServerState> {
        self.state.lock()
    }

    pub fn spec(&self) -> Option<Arc<IngressSpec>> {
        self.state().spec.clone()
    }

    pub fn status(&self) -> ListenerStatus {
        let state = self.state();
        let failures = state.proxy.as_ref().map(|it| it.current_failures()).unwrap_or_default();
        ListenerStatus { failures, ..state.status.clone() }
    }

    /// The proxy's metrics in the Prometheus text format.
    pub fn metrics(&self) -> String {
        let proxy = self.state().proxy.clone();
        proxy.map(|it| it.metrics_page()).unwrap_or_default()
    }

    /// Updates the proxy, and opens and closes listeners. `None` closes all of them.
    pub fn apply(&self, spec: Option<Arc<IngressSpec>>) {
        let mut state = self.state();
        if state.spec != spec {
            match (&spec, &state.proxy) {
                (Some(spec), Some(proxy)) => proxy.set_snapshot(&spec.proxy),
                (Some(_), None) => {}
                (None, _) => state.proxy = None,
            }
            state.spec = spec;
        }
        self.sync_listeners(&mut state);
    }

    /// Retries the listeners that failed to open.
    pub fn open_listeners(&self) {
        self.sync_listeners(&mut self.state());
    }

    fn sync_listeners(&self, state: &mut ServerState) {
        let spec = state.spec.clone().filter(|_| !state.is_shutting_down);
        let desired = spec.as_deref().map(listen_addresses).unwrap_or_default();
        if state.given_sockets.is_none() {
            let wanted = spec.as_deref().map(IngressSpec::sockets).unwrap_or_default();
            let addresses = spec.as_deref().map(|it| it.listen.addresses.as_slice());
            state.own_sockets.bind(&wanted, addresses.unwrap_or_default());
        }
        let unused = state.open.extract_if(.., |key, _| !desired.contains(key));
        for listener in unused.map(|(_, it)| it) {
            self.env.spawn(Executor::Http(0), async move { listener.drain(CLOSE_GRACE).await });
        }
        let gateway_sockets = spec.as_deref().map(IngressSpec::gateway_sockets).unwrap_or_default();
        state.gateway_listeners.retain(&self.env, &gateway_sockets, CLOSE_GRACE);
        let mut status = ListenerStatus::default();
        let Some(spec) = spec else {
            state.status = status;
            return;
        };
        for (entrypoint, address) in desired {
            let is_first_address = spec.listen.addresses.first() == Some(&address.ip());
            match self.ensure_open(state, &spec, (entrypoint, address)) {
                Ok(()) => status.open.extend(is_first_address.then_some(entrypoint)),
                // The kernel has no IPv6.
                Err(error) if error.raw_os_error() == Some(nix::libc::EAFNOSUPPORT) => {}
                Err(error) => status.errors.push(format!(
                    "cannot listen on {address}: {}; will retry, or choose another port with \
                         --ingress-{}-port",
                    ErrorChain(&error),
                    entrypoint.scheme()
                )),
            }
        }
        if let Some(proxy) = state.proxy.clone() {
            let mut listeners = std::mem::take(&mut state.gateway_listeners);
            status.failed_ports =
                listeners.open(&self.env, &proxy, &gateway_sockets, &|it| state.socket(it));
            state.gateway_listeners = listeners;
        }
        state.status = status;
    }

    fn ensure_open(
        &self,
        state: &mut ServerState,
        spec: &IngressSpec,
        (entrypoint, address): (Entrypoint, SocketAddr),
    ) -> io::Result<()> {
        if state.open.contains_key(&(entrypoint, address)) {
            return Ok(());
        }
        let proxy = match state.proxy.clone() {
            Some(proxy) => proxy,
            None => {
                let proxy = IngressProxy::new(&self.env).map_err(io::Error::other)?;
                proxy.set_snapshot(&spec.proxy);
                state.proxy.insert(proxy).clone()
            }
        };
        let socket = TcpListener::from(state.socket(ListenAddress::Tcp(address))?);
        let listener = ProxyListener::serve(&self.env, socket, entrypoint, &proxy)?;
        tracing::info!(address = %listener.address(), "ingress is listening");
        state.open.insert((entrypoint, address), listener);
        Ok(())
    }

    /// Replaces the sockets that the next `apply` may use. From now on, this server binds none itself.
    pub fn set_sockets(&self, sockets: ListeningSockets) {
        self.state().given_sockets = Some(sockets);
    }

    /// Makes the next `apply` use these sockets instead of binding their addresses.
    pub fn adopt_sockets(&self, sockets: Vec<TcpListener>) {
        let sockets = sockets.into_iter().map(OwnedFd::from).collect();
        self.state().own_sockets = ListeningSockets::new(sockets, Vec::new());
    }

    /// Returns the sockets that this server has bound or adopted. It keeps accepting from them.
    pub fn export_sockets(&self) -> io::Result<Vec<TcpListener>> {
        Ok(self.state().own_sockets.export()?.into_iter().map(TcpListener::from).collect())
    }

    /// Stops accepting permanently. Idle connections are closed after `linger`, and all others after `linger + grace`.
    pub async fn shut_down(&self, linger: Duration, grace: Duration) {
        let listeners: Vec<ProxyListener> = {
            let mut state = self.state();
            state.is_shutting_down = true;
            (state.given_sockets, state.own_sockets) = Default::default();
            let own = std::mem::take(&mut state.open).into_values();
            own.chain(state.gateway_listeners.take_all()).collect()
        };
        join_all(listeners.iter().map(|it| it.linger(linger))).await;
        join_all(listeners.iter().map(|it| it.drain(grace))).await;
    }
}

impl ProxyHandle for IngressServer {
    fn sync(&self, spec: Option<Arc<IngressSpec>>) -> BoxFuture<ListenerStatus> {
        self.apply(spec);
        Box::pin(std::future::ready(self.status()))
    }

    fn last_status(&self) -> ListenerStatus {
        self.status()
    }
}

fn listen_addresses(spec: &IngressSpec) -> Vec<(Entrypoint, SocketAddr)> {
    let IngressListen { addresses, ports } = &spec.listen;
    let both_ports =
        |ip: &IpAddr| Entrypoint::ALL.map(|it| (it, SocketAddr::new(*ip, ports.port(it))));
    addresses.iter().flat_map(both_ports).collect()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpStream;

    use kactor_runtime::env::HostRuntime;

    use super::*;

    /// Sends a request that no route matches, and returns the head of the response.
    fn request(mut stream: &TcpStream) -> String {
        stream.write_all(b"HEAD / HTTP/1.1\r\nhost: a.example\r\n\r\n").unwrap();
        let lines = BufReader::new(stream).lines().map(Result::unwrap);
        lines.take_while(|it| !it.is_empty()).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn connections_survive_a_handover() {
        let runtime = HostRuntime::start();
        let sockets = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [http, https] = sockets.each_ref().map(|it| it.local_addr().unwrap());
        let ports = IngressPorts { http: http.port(), https: https.port() };
        let listen = IngressListen { addresses: vec![http.ip()], ports };
        let spec = Some(Arc::new(IngressSpec { listen, proxy: ConfigSnapshot::default() }));

        let old = IngressServer::new(runtime.env());
        old.apply(spec.clone());
        assert!(old.status().open.is_empty(), "the ports are in use");
        assert!(old.status().errors[0].contains("--ingress-http-port"), "{:?}", old.status());
        old.adopt_sockets(sockets.into());
        old.apply(spec.clone());
        assert_eq!(
            old.status(),
            ListenerStatus { open: Entrypoint::ALL.into(), ..Default::default() }
        );
        let (unused, kept) = (TcpStream::connect(http).unwrap(), TcpStream::connect(http).unwrap());
        assert!(!request(&kept).contains("connection: close"));

        let new = IngressServer::new(runtime.env());
        new.adopt_sockets(old.export_sockets().unwrap());
        new.apply(spec);
        let long = Duration::from_secs(600);
        let drained = runtime.block_on(async {
            let mut shutdown = std::pin::pin!(old.shut_down(long, long));
            assert!(futures::poll!(&mut shutdown).is_pending());
            for stream in [unused, kept] {
                let head = request(&stream);
                assert!(head.contains(" 404 ") && head.contains("connection: close"), "{head}");
            }
            shutdown.await;
        });
        drained.unwrap();
        assert!(request(&TcpStream::connect(http).unwrap()).contains(" 404 "));
    }
}
