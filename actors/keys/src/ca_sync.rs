//! Keeps this host's copy of the cluster's CAs current, by fetching it from the control hosts.
//!
//! The fetch uses TLS on the API port, because a host that missed a rotation can no longer open a peer connection. Both
//! ends must hold the host key that is registered for their names, so a CA's key is not enough to fetch or forge the
//! CAs. A host fetches the CAs when it is notified that its copy is outdated, while it has no peer connection to a
//! control host, and once after it connects to a control host.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::future::join_all;
use kactor_client::ApiClient;
use kactor_data_dir::DataDir;
use kactor_data_dir::ca_file::CaFile;
use kactor_json::json;
use kactor_protocol::HostId;
use kactor_protocol::certificates::{CaSyncStatus, RenewedCertificate};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::watch;
use kactor_transport::HostTransport;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const TASK: TaskSpec = TaskSpec::new(
    "cluster-ca/fetch",
    Executor::Control,
    "fetches the cluster's CAs from control hosts",
)
.with_backoff(Duration::ZERO, RETRY_INTERVAL)
.quiet();

pub const FETCH_PATH: &str = "/kactor/v1/ca-set";
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const DISCONNECTED_INTERVAL: Duration = Duration::from_secs(5);
/// How often connected control hosts are polled, in case a notification was lost.
const CONNECTED_INTERVAL: Duration = Duration::from_secs(300);

/// The body of a fetch. The response is a `CaUpdate`, or `null` if the server has no newer version.
#[derive(Serialize, Deserialize)]
pub struct CaRequest {
    pub host: HostId,
    pub version: u64,
    /// A worker's CSRs, for the host and then for its kubelet.
    pub csrs: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub struct CaUpdate {
    pub file: CaFile,
    /// One for each CSR.
    pub certificates: Vec<RenewedCertificate>,
}

/// The part of a control host or a worker that saves and uses the CAs.
pub trait LocalCas: Send + Sync {
    /// The version number of the saved CA set, and the CAs that this host trusts, in PEM.
    fn saved(&self) -> (u64, String);

    /// The version that all components use, or an error that explains why they do not use the saved version.
    fn applied_version(&self) -> anyhow::Result<u64>;

    fn csrs(&self) -> Vec<String>;

    /// Saves and uses the update, unless it is outdated.
    fn install(&self, update: CaUpdate) -> anyhow::Result<()>;
}

pub struct CaSync {
    local: Box<dyn LocalCas>,
    dir: DataDir,
    connections: Arc<HostTransport>,
    /// The highest version that this host has seen.
    wanted_version: watch::Sender<u64>,
    last_error: Mutex<Option<String>>,
}

/// A control host rejected this host's certificate.
#[derive(Debug)]
struct CertificateRevoked(String);

impl std::fmt::Display for CertificateRevoked {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for CertificateRevoked {}

impl CaSync {
    pub fn new(
        local: Box<dyn LocalCas>,
        dir: &DataDir,
        connections: &Arc<HostTransport>,
    ) -> Arc<Self> {
        Arc::new(Self {
            local,
            dir: dir.clone(),
            connections: connections.clone(),
            wanted_version: watch::Sender::new(0),
            last_error: Mutex::default(),
        })
    }

    /// Starts to fetch `version` if this host has an older one.
    pub fn request(&self, version: u64) {
        self.wanted_version.send_if_modified(|it| {
            let is_newer = version > *it;
            *it = version.max(*it);
            is_newer
        });
    }

    pub fn status(&self) -> CaSyncStatus {
        let last_error = self.last_error.lock().clone();
        match self.local.applied_version() {
            Ok(version) => CaSyncStatus { version, last_error },
            Err(error) => CaSyncStatus { version: 0, last_error: Some(format!("{error:#}")) },
        }
    }

    fn is_behind(&self) -> bool {
        let wanted = *self.wanted_version.borrow();
        wanted > self.local.saved().0
    }

    pub fn start(self: &Arc<Self>, env: &Env) {
        let (sync, clock) = (self.clone(), env.clone());
        env.start_task(TASK, move || CaFetcher {
            wanted: sync.wanted_version.subscribe(),
            connected_hosts: sync.connections.connected_hosts(),
            polled_hosts: Arc::default(),
            full_poll_at: Duration::ZERO,
            has_warned: false,
            sync: sync.clone(),
            env: clock.clone(),
        });
    }

    /// Returns the name and key hash of each other control host, with each address at which to try it.
    fn control_hosts(&self) -> Vec<(HostId, SocketAddr, [u8; 32])> {
        let statuses = self.connections.status();
        let entries = self.connections.directory().snapshot().into_iter();
        let mut sources = Vec::new();
        for (host, entry) in entries.filter(|it| it.1.dial) {
            let Some(key_hash) = entry.key_hash else { continue };
            // Peer discovery may have found the host at an address other than the recorded one.
            let status = statuses.iter().find(|it| it.host == host);
            let mut addresses =
                BTreeSet::from_iter(status.and_then(|it| it.address).or(entry.address));
            // It cannot confirm an address while this host lacks the new CA.
            if !statuses.iter().any(|it| it.is_live) {
                addresses.extend(self.connections.hinted_addresses());
            }
            sources.extend(addresses.into_iter().map(|it| (host.clone(), it, key_hash)));
        }
        sources
    }

    async fn fetch(&self, address: SocketAddr, key_hash: [u8; 32]) -> anyhow::Result<()> {
        let (version, trusted) = self.local.saved();
        let client = ApiClient::for_control_host(&self.dir, &trusted, address, key_hash)?;
        let client = client.with_timeout(FETCH_TIMEOUT);
        let host = self.connections.host().clone();
        let request = json!(CaRequest { host, version, csrs: self.local.csrs() });
        let response = client.post(FETCH_PATH, &request).await?;
        if response.code == 401 {
            return Err(CertificateRevoked(response.message()).into());
        }
        let update: Option<CaUpdate> =
            kactor_json::from_value(response.json()?).context("invalid response")?;
        update.map_or(Ok(()), |it| self.local.install(it))
    }
}

struct CaFetcher {
    env: Env,
    sync: Arc<CaSync>,
    wanted: watch::Receiver<u64>,
    connected_hosts: watch::Receiver<Arc<BTreeSet<HostId>>>,
    /// These hosts are not asked again before `full_poll_at`, if they stay connected.
    polled_hosts: Arc<BTreeSet<HostId>>,
    full_poll_at: Duration,
    has_warned: bool,
}

impl Task for CaFetcher {
    async fn activate(&mut self) -> TaskResult {
        let (sync, now) = (&self.sync, self.env.monotonic());
        let connected = self.connected_hosts.borrow_and_update().clone();
        if sync.is_behind() || now >= self.full_poll_at {
            (self.polled_hosts, self.full_poll_at) = (Arc::default(), now + CONNECTED_INTERVAL);
        }
        let mut sources = sync.control_hosts();
        sources
            .retain(|(host, ..)| !(self.polled_hosts.contains(host) && connected.contains(host)));
        let fetches: Vec<_> = sources.iter().map(|it| sync.fetch(it.1, it.2)).collect();
        let mut errors = Vec::new();
        for ((host, ..), result) in sources.iter().zip(join_all(fetches).await) {
            let Err(error) = result else { continue };
            if error.is::<CertificateRevoked>() && !std::mem::replace(&mut self.has_warned, true) {
                tracing::error!(%host, "failed to fetch the cluster's CAs: {error}");
            }
            errors.push(format!("{host}: {error:#}"));
        }
        let errors = Some(errors.join("; ")).filter(|it| !it.is_empty());
        sync.last_error.lock().clone_from(&errors);
        self.polled_hosts = connected;
        // A control host that is down is no failure while this host has the newest CAs.
        if !sync.is_behind() {
            return Ok(Next::After(RETRY_INTERVAL + DISCONNECTED_INTERVAL));
        }
        let cause = errors.as_deref().unwrap_or("no control host has the new version");
        Err(TaskError::new(format!("failed to fetch the cluster's CAs: {cause}"))
            .retry_after(RETRY_INTERVAL))
    }

    fn state(&self) -> kactor_json::Value {
        let (saved, wanted) = (self.sync.local.saved().0, *self.wanted.borrow());
        let errors = self.sync.last_error.lock().clone();
        json!({ "savedVersion": saved, "wantedVersion": wanted, "fetchErrors": errors })
    }

    async fn changed(&mut self) {
        let Self { env, wanted, connected_hosts, .. } = self;
        // Connections may change many times a second in a large cluster.
        let reconnected = async {
            env.sleep(RETRY_INTERVAL).await;
            connected_hosts.next_change().await;
        };
        tokio::select! {
            biased;
            () = wanted.next_change() => {}
            () = reconnected => {}
        }
    }
}
