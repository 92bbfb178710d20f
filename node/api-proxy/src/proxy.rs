//! The proxy's listener: accepts connections up to a limit, connects each to a control host and counts them.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kactor_runtime::env::{Env, Executor, TaskHandle};
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{report, watch};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use crate::balancer::HostBalancer;
use crate::forward::forward_connection;

const PUMP: TaskSpec =
    TaskSpec::new("api-proxy", Executor::Node, "accepts connections for the control hosts");
/// Delay after a failed `accept`, for example when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The minimum per-address connection limit. One client address may otherwise use half of all connections.
const CONNECTIONS_PER_ADDRESS_MIN: u32 = 16;

/// The proxy's connection limit and timeout.
#[derive(Debug, Clone, Copy)]
pub struct ProxyLimits {
    /// Maximum number of concurrent connections. Further ones wait in the listen backlog.
    pub connections_max: u32,
    /// Connect timeout for one control host, after which the next is tried.
    pub connect_timeout: Duration,
}

impl Default for ProxyLimits {
    fn default() -> Self {
        Self { connections_max: 1024, connect_timeout: Duration::from_secs(1) }
    }
}

/// Connection counts for status and metrics.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProxyStats {
    pub open: u64,
    pub forwarded: u64,
    /// Connections closed because no control host was reachable or the client address had too many open.
    pub rejected: u64,
    /// Failed attempts to connect to a control host.
    pub connect_failures: u64,
}

#[derive(Default)]
struct ProxyCounters {
    forwarded: AtomicU64,
    rejected: AtomicU64,
    connect_failures: AtomicU64,
}

/// Accepts connections until it is closed or dropped. Established connections stay open afterward.
pub struct ApiProxy {
    inner: Arc<ProxyInner>,
    accept_task: TaskHandle,
    address: SocketAddr,
}

struct ProxyInner {
    env: Env,
    limits: ProxyLimits,
    targets: watch::Receiver<Vec<SocketAddr>>,
    balancer: Mutex<HostBalancer>,
    slots: Arc<Semaphore>,
    open_by_address: Mutex<BTreeMap<IpAddr, u32>>,
    counters: ProxyCounters,
}

impl ApiProxy {
    /// Starts the proxy. `targets` holds the API addresses of the live control hosts in order of preference; the caller
    /// keeps it up to date.
    ///
    /// # Errors
    /// Fails if the listener has no local address.
    pub fn start(
        env: &Env,
        listener: std::net::TcpListener,
        targets: watch::Receiver<Vec<SocketAddr>>,
        limits: ProxyLimits,
    ) -> std::io::Result<Self> {
        let address = listener.local_addr()?;
        listener.set_nonblocking(true)?;
        let slots = usize::try_from(limits.connections_max).unwrap_or(Semaphore::MAX_PERMITS);
        let inner = Arc::new(ProxyInner {
            env: env.clone(),
            limits,
            targets,
            balancer: Mutex::default(),
            slots: Arc::new(Semaphore::new(slots.min(Semaphore::MAX_PERMITS))),
            open_by_address: Mutex::default(),
            counters: ProxyCounters::default(),
        });
        // The socket must be registered on the executor that polls it.
        let (listener, proxy) = (LazyCell::new(|| TcpListener::from_std(listener)), inner.clone());
        let accept_task = env.start_pump(PUMP, async move || proxy.accept(&listener).await);
        Ok(Self { inner, accept_task, address })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    pub fn stats(&self) -> ProxyStats {
        let counters = &self.inner.counters;
        let free = u64::try_from(self.inner.slots.available_permits()).unwrap_or(u64::MAX);
        ProxyStats {
            open: u64::from(self.inner.limits.connections_max).saturating_sub(free),
            forwarded: counters.forwarded.load(Ordering::Relaxed),
            rejected: counters.rejected.load(Ordering::Relaxed),
            connect_failures: counters.connect_failures.load(Ordering::Relaxed),
        }
    }

    /// Stops accepting connections.
    pub fn close(&self) {
        self.accept_task.abort();
    }
}

impl Drop for ApiProxy {
    fn drop(&mut self) {
        self.close();
    }
}

impl ProxyInner {
    async fn accept(self: &Arc<Self>, listener: &std::io::Result<TcpListener>) {
        let listener = match listener {
            Ok(it) => it,
            Err(error) => {
                report::result(Err(format!("failed to register the listening socket: {error}")));
                return std::future::pending().await; // `status` reports only a running actor.
            }
        };
        report::waits_for("a connection");
        loop {
            // Acquire a slot before accepting, so that excess connections wait in the kernel's bounded backlog.
            let Ok(permit) = self.slots.clone().acquire_owned().await else { return };
            let (client, address) = match listener.accept().await {
                Ok((client, address)) => (client, address.ip()),
                Err(error) => {
                    report::failure(format_args!("failed to accept a connection: {error}"));
                    self.env.sleep(ACCEPT_RETRY_DELAY).await;
                    continue;
                }
            };
            report::success();
            report::show("freeSlotsAtLastAccept", self.slots.available_permits());
            if !self.try_add_connection(address) {
                self.counters.rejected.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(%address, "closing connection: too many open connections from this client address");
                report::error("a client has too many connections", address);
                continue;
            }
            let inner = self.clone();
            self.env.spawn(Executor::Node, async move {
                inner.serve(client).await;
                inner.remove_connection(address);
                drop(permit);
            });
        }
    }

    /// Counts a connection from `address`. Returns false if the address is at its limit.
    fn try_add_connection(&self, address: IpAddr) -> bool {
        let limit = (self.limits.connections_max / 2).max(CONNECTIONS_PER_ADDRESS_MIN);
        let mut open = self.open_by_address.lock();
        let n_open = open.entry(address).or_default();
        let is_below_limit = *n_open < limit;
        *n_open += u32::from(is_below_limit);
        is_below_limit
    }

    fn remove_connection(&self, address: IpAddr) {
        let mut open = self.open_by_address.lock();
        match open.get_mut(&address) {
            Some(n_open) if *n_open > 1 => *n_open -= 1,
            _ => {
                open.remove(&address);
            }
        }
    }

    async fn serve(&self, client: TcpStream) {
        let Some((host, target)) = self.connect().await else {
            self.counters.rejected.fetch_add(1, Ordering::Relaxed);
            tracing::debug!("closing connection: no control host is reachable");
            return;
        };
        self.counters.forwarded.fetch_add(1, Ordering::Relaxed);
        forward_connection(&self.env, client, host, target, self.targets.clone()).await;
    }

    /// Connects to the first reachable control host.
    async fn connect(&self) -> Option<(TcpStream, SocketAddr)> {
        let targets = self.targets.borrow().clone();
        let order = self.balancer().order(&targets, self.env.monotonic());
        for target in order {
            let connected = tokio::select! { biased;
                it = TcpStream::connect(target) => it.ok(),
                () = self.env.sleep(self.limits.connect_timeout) => None,
            };
            match connected {
                Some(host) => {
                    self.balancer().record_success(target);
                    return Some((host, target));
                }
                None => {
                    self.counters.connect_failures.fetch_add(1, Ordering::Relaxed);
                    self.balancer().record_failure(target, self.env.monotonic());
                }
            }
        }
        None
    }

    fn balancer(&self) -> parking_lot::MutexGuard<'_, HostBalancer> {
        self.balancer.lock()
    }
}
