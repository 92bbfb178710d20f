//! The API's listener on the node's IPv6 address. It is open only while the API has an IPv6 load balancer address, so
//! that a dual-stack cluster does not expose its API on IPv6 unless an administrator asks for it.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use kactor_apiserver::tls::ClientCertChecker;
use kactor_apiserver::{ApiServer, Listener};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor, open_files};
use parking_lot::{Mutex, MutexGuard};

/// How long in-flight requests may take to finish when the address is no longer needed.
const CLOSE_GRACE: Duration = Duration::from_secs(5);

/// The TLS configuration of the API's main listener. It is updated when the cluster's CAs change.
pub(super) type ApiTls = (Arc<rustls::ServerConfig>, ClientCertChecker);

pub(super) struct Ipv6Listener {
    env: Env,
    /// The address of the API's main listener.
    main_address: SocketAddr,
    api_server: Arc<ApiServer>,
    tls: ApiTls,
    state: Mutex<ListenerState>,
}

#[derive(Default)]
struct ListenerState {
    open: Option<Listener>,
    has_failed: bool,
    is_shutting_down: bool,
}

impl Ipv6Listener {
    pub fn new(
        env: &Env,
        main_address: SocketAddr,
        api_server: &Arc<ApiServer>,
        tls: ApiTls,
    ) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            main_address,
            api_server: api_server.clone(),
            tls,
            state: Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, ListenerState> {
        self.state.lock()
    }

    /// Listens on `address`; `None` closes the listener. Call it periodically, so that a failure is retried.
    pub fn set_address(&self, address: Option<IpAddr>) {
        let mut state = self.state();
        // If `--listen` is a loopback address, the API must not be reachable from other hosts.
        let may_open = self.main_address.is_ipv4() && !self.main_address.ip().is_loopback();
        let address = address.filter(|_| may_open && !state.is_shutting_down);
        if let Some(unused) = state.open.take_if(|it| Some(it.address().ip()) != address) {
            self.env.spawn(Executor::Http(0), async move { unused.drain(CLOSE_GRACE).await });
        }
        let Some(address) = address.filter(|_| state.open.is_none()) else { return };
        let address = SocketAddr::new(address, self.main_address.port());
        let result = self.listen(address);
        match &result {
            Ok(_) => {
                tracing::info!(%address, "the API is listening on its IPv6 load balancer address")
            }
            Err(_) if state.has_failed => {}
            Err(error) => {
                tracing::warn!(%address, error = %ErrorChain(&**error), "failed to serve the API on IPv6; will retry");
            }
        }
        (state.has_failed, state.open) = (result.is_err(), result.ok());
    }

    fn listen(&self, address: SocketAddr) -> anyhow::Result<Listener> {
        let socket = TcpListener::bind(address).context("failed to bind the address")?;
        let tls = self.tls.clone();
        // Use a quarter of the main listener's limit, because that listener may already use most file descriptors.
        let connections_max = open_files::connections_max().div_ceil(4);
        Ok(Listener::serve_on(&self.env, socket, tls, self.api_server.clone(), connections_max)?)
    }

    /// Stops accepting permanently, and waits up to `grace` for the requests in flight.
    pub async fn drain(&self, grace: Duration) {
        self.state().is_shutting_down = true;
        let open = self.state().open.take();
        if let Some(listener) = open {
            listener.drain(grace).await;
        }
    }
}
