//! The kubelet API server of this host: its port, its certificate and its listener.
//!
//! It uses port 10250 if that is free, because monitoring tools expect it. Otherwise it uses an ephemeral port, which
//! is saved in the data directory so that the next start reuses it. The crate in `node/kubelet` only handles requests;
//! this module adds the socket and TLS, using the same listener type as the API server.

use std::future::Future;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context;
use futures::FutureExt;
use http::{Request, Response};
use hyper::body::Incoming;
use kactor_agent::AgentDependencies;
use kactor_agent::agent_actor::{AgentActor, ListPods};
use kactor_agent::ports::PodDialer;
use kactor_apiserver::tls::{
    ClientCertChecker, ClientIdentity, ServingCertificate, server_with_rotation,
};
use kactor_apiserver::{ConnectionInfo, HttpHandler, Listener, ReplyBody};
use kactor_data_dir::DataDir;
use kactor_data_dir::shared_pki::SharedPki;
use kactor_kubelet::host_stats::ProcfsStats;
use kactor_kubelet::{
    ClientCertificate, Kubelet, KubeletBody, KubeletDeps, KubeletPeer, PodListError,
};
use kactor_protocol::{HostId, Timestamp};
use kactor_registries::requests::run_image_command;
use kactor_runtime::ActorSystem;
use kactor_runtime::env::Env;
use kactor_transport::HostTransport;

use crate::network::node_address::NodeAddress;

mod certificate;

/// The standard kubelet port.
pub const KUBELET_PORT: u16 = 10250;
/// Enough for scrapers, agents and users together, while leaving most file descriptors to the API's clients.
const KUBELET_CONNECTIONS_MAX: usize = 256;
/// How long the node agent may take to list its pods.
const LIST_PODS_TIMEOUT: Duration = Duration::from_secs(10);

/// Binds the port before anything is created. If an explicitly requested port is in use, startup fails.
pub fn bind(
    dir: &DataDir,
    requested: Option<SocketAddr>,
    api: SocketAddr,
) -> anyhow::Result<TcpListener> {
    if let Some(address) = requested {
        return crate::network::listen(address).with_context(|| {
            format!(
                "cannot listen on {address} for the kubelet's API; choose another with --kubelet-listen IP:PORT"
            )
        });
    }
    let saved = saved_port(dir);
    let candidates = saved.into_iter().chain([KUBELET_PORT, 0]);
    let mut last_error = None;
    for port in candidates {
        match crate::network::listen(SocketAddr::new(api.ip(), port)) {
            Ok(socket) => {
                let bound_port = socket.local_addr()?.port();
                if bound_port != KUBELET_PORT && saved != Some(bound_port) {
                    save_port(dir, bound_port)?;
                }
                return Ok(socket);
            }
            Err(error) => last_error = Some(error),
        }
    }
    let error = last_error.expect("at least two ports were tried");
    Err(error).with_context(|| {
        format!(
            "cannot listen on {} for the kubelet's API; choose an address with --kubelet-listen IP:PORT",
            api.ip()
        )
    })
}

/// The port used at the last start, if it was not the default.
pub fn saved_port(dir: &DataDir) -> Option<u16> {
    std::fs::read_to_string(dir.kubelet_port_file()).ok()?.trim().parse().ok().filter(|it| *it != 0)
}

fn save_port(dir: &DataDir, port: u16) -> anyhow::Result<()> {
    let path = dir.kubelet_port_file();
    std::fs::create_dir_all(dir.root())
        .and_then(|()| std::fs::write(&path, format!("{port}\n")))
        .with_context(|| format!("failed to save the kubelet port in {}", path.display()))
}

/// Creates the kubelet API service for a node.
pub fn new_kubelet(
    (system, agent): (&ActorSystem, &str),
    dir: &DataDir,
    host: &AgentDependencies,
    dialer: &Arc<dyn PodDialer>,
    listen: SocketAddr,
) -> Kubelet {
    let (system, agent) = (system.clone(), agent.to_owned());
    let pods = move || {
        let (system, agent) = (system.clone(), agent.clone());
        async move {
            let agent = system.find::<AgentActor>(&agent).ok_or(PodListError::Starting)?;
            let reply = agent
                .request_sender::<ListPods>()
                .ask(ListPods, system.deadline(LIST_PODS_TIMEOUT))
                .await;
            reply.map_err(PodListError::NoReply)
        }
        .boxed()
    };
    let kubelet = Kubelet::new(KubeletDeps {
        backends: host.kubelet_backends(dialer.clone()),
        stats: Arc::new(ProcfsStats::new(dir.root())),
        pods: Arc::new(pods),
        listen,
        version: kactor_apiserver::version::GIT_VERSION.to_owned(),
    });
    if !host.driver.is_ephemeral() {
        let context = (host.env.clone(), dir.clone(), host.driver.clone());
        kubelet.set_image_requests(Box::new(move |body| {
            let (env, dir, driver) = context.clone();
            Box::pin(async move {
                let request = serde_json::from_slice(&body)
                    .map_err(|it| format!("invalid image request: {it}"))?;
                run_image_command(&env, &dir, &driver, request).await.map_err(|it| it.message)
            })
        }));
    }
    kubelet
}

/// The kubelet API's address, and its listener once the node has started.
#[derive(Clone)]
pub struct KubeletListener {
    address: SocketAddr,
    listener: Arc<OnceLock<Listener>>,
}

impl KubeletListener {
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// See `Listener::drain`. Returns immediately if serving has not started.
    pub async fn drain(&self, grace: Duration) {
        if let Some(listener) = self.listener.get() {
            listener.drain(grace).await;
        }
    }
}

/// A bound kubelet port with a certificate for the node's name and addresses. Clients wait in the listen backlog until
/// it is served.
pub struct KubeletServer {
    pub endpoint: KubeletListener,
    socket: TcpListener,
    tls: (Arc<rustls::ServerConfig>, ClientCertChecker),
    /// On a worker, its serving certificate, which uses the host key.
    worker_cert: Option<Arc<ServingCertificate>>,
}

/// Checks whether a key's SHA-256 is the one registered for the named host.
pub type IsHostKey = Box<dyn Fn(&str, &[u8; 32]) -> bool + Send + Sync>;

/// Serves local `kactor` commands on the kubelet's port.
#[async_trait::async_trait]
pub trait AdminHandler: Send + Sync {
    /// Whether the request is for this handler rather than for the kubelet.
    fn handles(&self, path: &str, peer: &ClientIdentity) -> bool;

    async fn handle(&self, request: Request<Incoming>) -> Response<ReplyBody>;
}

impl KubeletServer {
    pub fn new(
        env: &Env,
        pki: &SharedPki,
        node: &str,
        node_address: NodeAddress,
        addresses: &[IpAddr],
        socket: TcpListener,
    ) -> anyhow::Result<Self> {
        let address = socket.local_addr().context("failed to get the kubelet's listen address")?;
        let mut names = addresses.to_vec();
        names.extend([IpAddr::from([127, 0, 0, 1]), node_address.flag, address.ip()]);
        names.retain(|it| !it.is_unspecified());
        let serving = certificate::issue_and_renew(env, pki, node, node_address, names);
        let serving = serving.context("failed to issue the kubelet certificate")?;
        let tls = server_with_rotation(&serving, pki.current().ca_pem())
            .context("failed to configure TLS for the kubelet API")?;
        let clients = tls.1.clone();
        pki.on_change(move |pki| Ok(clients.set_ca(pki.ca_pem())?));
        Ok(Self {
            endpoint: KubeletListener { address, listener: Arc::default() },
            socket,
            tls,
            worker_cert: None,
        })
    }

    /// Creates a worker's server. The certificate renewal updates `serving`.
    pub fn with_certificate(
        serving: &Arc<ServingCertificate>,
        ca_pem: &str,
        socket: TcpListener,
    ) -> anyhow::Result<Self> {
        let address = socket.local_addr().context("failed to get the kubelet's listen address")?;
        let tls = server_with_rotation(serving, ca_pem)
            .context("failed to configure TLS for the kubelet API")?;
        Ok(Self {
            endpoint: KubeletListener { address, listener: Arc::default() },
            socket,
            tls,
            worker_cert: Some(serving.clone()),
        })
    }

    pub(crate) fn client_cert_checker(&self) -> ClientCertChecker {
        self.tls.1.clone()
    }

    /// Starts serving requests.
    pub fn serve(self, env: &Env, kubelet: Kubelet, is_host_key: IsHostKey) -> anyhow::Result<()> {
        self.listen(
            env,
            KubeletService { env: env.clone(), kubelet, is_host_key, admin_handler: None },
        )
    }

    /// Like `serve`, and also serves a worker's local commands.
    pub fn serve_with_admin(
        self,
        env: &Env,
        kubelet: Kubelet,
        connections: Arc<HostTransport>,
        admin_handler: Arc<dyn AdminHandler>,
    ) -> anyhow::Result<()> {
        let (worker_cert, host) = (self.worker_cert.clone(), connections.host().clone());
        // A worker knows only its own key and those of the control hosts.
        let is_host_key = Box::new(move |name: &str, key_hash: &[u8; 32]| {
            let registered_hash = match HostId::new(name) {
                Ok(name) if name == host => worker_cert.as_ref().and_then(|it| it.key_hash()),
                Ok(name) => connections.directory().get(&name).and_then(|it| it.key_hash),
                Err(_) => None,
            };
            registered_hash == Some(*key_hash)
        });
        self.listen(
            env,
            KubeletService {
                env: env.clone(),
                kubelet,
                is_host_key,
                admin_handler: Some(admin_handler),
            },
        )
    }

    fn listen(self, env: &Env, service: KubeletService) -> anyhow::Result<()> {
        let service = Arc::new(service);
        let listener =
            Listener::serve_on(env, self.socket, self.tls, service, KUBELET_CONNECTIONS_MAX);
        // Cannot fail: `self` is consumed, so the listener is set only once.
        let _ = self.endpoint.listener.set(listener.context("failed to serve the kubelet API")?);
        Ok(())
    }
}

/// Adapts the kubelet service to `Listener`, the HTTPS listener that the API server also uses.
struct KubeletService {
    env: Env,
    kubelet: Kubelet,
    is_host_key: IsHostKey,
    /// Present only on a worker.
    admin_handler: Option<Arc<dyn AdminHandler>>,
}

impl HttpHandler for KubeletService {
    fn handle_http(
        self: Arc<Self>,
        request: Request<Incoming>,
        connection: Arc<ConnectionInfo>,
    ) -> Pin<Box<dyn Future<Output = Response<ReplyBody>> + Send>> {
        Box::pin(async move {
            let peer = revalidate_peer(&connection.peer, self.env.wall(), &self.is_host_key);
            if let Some(admin_handler) = &self.admin_handler
                && admin_handler.handles(request.uri().path(), &peer)
            {
                return admin_handler.handle(request).await;
            }
            let client = KubeletPeer::Network(client_certificate(&peer));
            let reply = self.kubelet.handle(request, &client).await;
            reply.map(|content| match content {
                KubeletBody::Bytes(bytes) => ReplyBody::from_chunks([bytes]),
                KubeletBody::Stream(stream) => ReplyBody::stream(stream),
            })
        })
    }
}

/// Checks on every request, as the API does, that the client certificate has not expired and that a node's certificate
/// has the key that it joined with.
fn revalidate_peer(
    peer: &ClientIdentity,
    now: Timestamp,
    is_host_key: &IsHostKey,
) -> ClientIdentity {
    let ClientIdentity::Verified { subject, key_hash, not_after, .. } = peer else {
        return peer.clone();
    };
    match subject.user.strip_prefix("system:node:") {
        _ if *not_after < now => {
            ClientIdentity::Rejected("the client certificate has expired".to_owned())
        }
        Some(node) if !is_host_key(node, key_hash) => ClientIdentity::Rejected(format!(
            "the client certificate's key is not registered for host {node:?}"
        )),
        _ => peer.clone(),
    }
}

fn client_certificate(peer: &ClientIdentity) -> ClientCertificate {
    match peer {
        ClientIdentity::NoCertificate | ClientIdentity::HostKey { .. } => ClientCertificate::None,
        ClientIdentity::Verified { subject, .. } => ClientCertificate::Verified {
            user: subject.user.clone(),
            groups: subject.groups.clone(),
        },
        ClientIdentity::Rejected(reason) => ClientCertificate::Invalid(reason.clone()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_expired_certificate_and_node_certificate_with_wrong_key() {
        let is_host_key: IsHostKey = Box::new(|name, key| name == "n1" && *key == [1; 32]);
        for (user, key, now, is_accepted) in [
            ("jane", 2, 100, true),
            ("jane", 2, 101, false),
            ("system:node:n1", 1, 0, true),
            ("system:node:n1", 2, 0, false),
            ("system:node:n2", 1, 0, false),
        ] {
            let peer = ClientIdentity::Verified {
                chain: Vec::new(),
                subject: kactor_pki::CertificateSubject {
                    user: user.to_owned(),
                    groups: Vec::new(),
                },
                credential_id: String::new(),
                key_hash: [key; 32],
                not_after: Timestamp(100),
            };
            assert_eq!(
                revalidate_peer(&peer, Timestamp(now), &is_host_key) == peer,
                is_accepted,
                "{user} {key} {now}"
            );
        }
    }

    #[test]
    fn fallback_port_is_saved_and_reused() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        // A loopback address that no other test uses.
        let api = "127.63.21.7:6443".parse().unwrap();
        let default_socket = bind(&dir, None, api).unwrap();
        assert_eq!(default_socket.local_addr().unwrap().port(), KUBELET_PORT);
        assert!(!dir.kubelet_port_file().exists(), "the default port is not saved");

        let second = bind(&dir, None, api).unwrap();
        let port = second.local_addr().unwrap().port();
        assert_ne!(port, KUBELET_PORT);
        drop((default_socket, second));
        let again = bind(&dir, None, api).unwrap();
        assert_eq!(again.local_addr().unwrap().port(), port, "the next start reuses the port");
    }

    #[test]
    fn error_for_requested_port_in_use_names_flag() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        let error = bind(&dir, Some(address), address).unwrap_err().to_string();
        assert!(
            error.contains(&address.to_string()) && error.contains("--kubelet-listen"),
            "{error}"
        );
    }
}
