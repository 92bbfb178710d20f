//! A simulated host's connections and certificate, as the production actors see them.
//!
//! A certificate is only the text of its validity period, and the network does not check it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kactor_cluster::host::{KeyHash, KnownHost};
use kactor_cluster::hosts_actor::HostInfo;
use kactor_cluster::role_actor::{LocalRole, RunningRole};
use kactor_control::directory_entries;
use kactor_protocol::certificates::RenewError;
use kactor_protocol::roles::AssignRole;
use kactor_protocol::{HostId, Timestamp};
use kactor_runtime::env::Env;
use kactor_runtime::{ActorStartError, ActorSystem};
use kactor_transport::{
    CertificatesActor, HostCertificateIssuer, HostDirectory, HostLinks, IssuedCertificate,
    PeerConnectionStatus, PemCredentials, Priority, RenewalActor, RenewalConfig,
    TransportStartError, Validity,
};
use parking_lot::Mutex;

use super::control::address_of;
use super::{SharedNetwork, SimCluster};

/// It persists across crashes, as the saved certificate and list of hosts do.
pub(super) struct SimLinks {
    host: HostId,
    env: Env,
    network: SharedNetwork,
    directory: HostDirectory,
    pub certificate_lifetime: Duration,
    /// The highest feature level that the host's version of kactor supports.
    feature_level: AtomicU32,
    /// The role that the host has saved, until it restarts in it.
    assignment: Mutex<Option<AssignRole>>,
}

impl SimLinks {
    pub fn new(cluster: &SimCluster, host: &HostId, env: &Env) -> Arc<Self> {
        let links = Arc::new(Self {
            host: host.clone(),
            env: env.clone(),
            network: cluster.network(),
            directory: HostDirectory::new(),
            certificate_lifetime: cluster.spec.certificate_lifetime,
            feature_level: AtomicU32::new(cluster.spec.feature_level_of(host.as_str())),
            assignment: Mutex::default(),
        });
        links.install(links.new_validity());
        links
    }

    pub fn set_hosts(&self, hosts: &[KnownHost]) {
        self.directory.set(directory_entries(hosts.iter(), &self.host));
    }

    /// The control hosts in the saved list, other than this one.
    pub fn other_control_hosts(&self) -> Vec<HostId> {
        let entries = self.directory.snapshot().into_iter();
        entries.filter(|(_, it)| it.dial).map(|(host, _)| host).collect()
    }

    pub fn local_role(self: &Arc<Self>, running: RunningRole) -> LocalRole {
        let links = self.clone();
        let save = Arc::new(move |assignment| {
            *links.assignment.lock() = Some(assignment);
            Ok(())
        });
        LocalRole { running, worker_unsupported: None, save }
    }

    pub fn take_assignment(&self) -> Option<AssignRole> {
        self.assignment.lock().take()
    }

    pub fn feature_level(&self) -> u32 {
        self.feature_level.load(Ordering::Relaxed)
    }

    /// Takes effect at the next start.
    pub fn upgrade(&self) {
        self.feature_level.store(kactor_state::FEATURE_LEVEL_MAX, Ordering::Relaxed);
    }

    /// Returns what a process that starts now says about itself.
    pub fn host_info(&self) -> Arc<dyn Fn() -> HostInfo + Send + Sync> {
        let (address, started_at) = (address_of(self.host.as_str()), self.env.wall());
        let feature_level = self.feature_level();
        let version = env!("CARGO_PKG_VERSION");
        Arc::new(move || HostInfo { address, version: version.into(), feature_level, started_at })
    }

    /// A control host issues its own certificate at each start, and those of others on request.
    pub fn start_issuer(self: &Arc<Self>, system: &ActorSystem) -> Result<(), ActorStartError> {
        self.install(self.new_validity());
        let issuer: Arc<dyn HostCertificateIssuer> = self.clone();
        CertificatesActor::start(system, &issuer, &self.directory).map(drop)
    }

    pub fn start_renewal(self: &Arc<Self>, system: &ActorSystem) -> Result<(), ActorStartError> {
        let config = RenewalConfig {
            transport: self.clone(),
            key: String::new(),
            csr: String::new(),
            save: Arc::new(|_| Ok(())),
            kubelet: None,
            is_outdated: false,
            check_clock: |_| Ok(()),
        };
        RenewalActor::start(system, config).map(drop)
    }

    fn new_validity(&self) -> Validity {
        let now = self.env.wall();
        (now, now.plus(self.certificate_lifetime))
    }

    fn install(&self, validity: Validity) {
        self.network.certificates.lock().insert(self.host.clone(), validity);
    }

    fn is_connected(&self, peer: &HostId) -> bool {
        self.network.net.is_connected(&self.host, peer)
    }
}

impl HostCertificateIssuer for SimLinks {
    fn issue(&self, host: &HostId, _: &str) -> Result<IssuedCertificate, RenewError> {
        let (from, until) = self.new_validity();
        Ok(IssuedCertificate {
            certificate: format!("{} {}", from.0, until.0),
            key_hash: KeyHash::of(host.as_str().as_bytes()).0,
            ca: String::new(),
        })
    }
}

impl HostLinks for SimLinks {
    fn host(&self) -> &HostId {
        &self.host
    }

    fn directory(&self) -> &HostDirectory {
        &self.directory
    }

    fn status(&self) -> Vec<PeerConnectionStatus> {
        let status = |host: HostId| {
            let is_live = self.is_connected(&host);
            let certificate = self.network.certificates.lock().get(&host).copied();
            PeerConnectionStatus {
                priority: Priority::Latency,
                address: Some(address_of(host.as_str())),
                host,
                is_live,
                round_trip: None,
                certificate_expiry: certificate.filter(|_| is_live).map(|it| it.1),
                last_error: (!is_live).then(|| kactor_transport::LinkError::other("timed out")),
                sent_frames: 0,
                sent_bytes: 0,
                received_frames: 0,
                received_bytes: 0,
                received_datagrams: 0,
                pending: 0,
            }
        };
        self.directory.snapshot().into_keys().map(status).collect()
    }

    fn connected(&self) -> Arc<BTreeSet<HostId>> {
        Arc::new(self.directory.snapshot().into_keys().filter(|it| self.is_connected(it)).collect())
    }

    fn certificate_validity(&self) -> Validity {
        self.network.certificates.lock()[&self.host]
    }

    fn check_credentials(&self, pems: &PemCredentials) -> Result<Validity, TransportStartError> {
        let time = |text: &str| Timestamp(text.parse().expect("`issue` wrote a number"));
        let (from, until) = pems.cert.split_once(' ').expect("`issue` wrote two times");
        Ok((time(from), time(until)))
    }

    fn set_credentials(&self, pems: &PemCredentials) -> Result<(), TransportStartError> {
        self.check_credentials(pems).map(|it| self.install(it))
    }
}
