//! Test hosts in one process, each with its own actors, transport and directory (list of known peers), and certificates
//! from one CA.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use kactor_protocol::certificates::RenewError;
use kactor_protocol::inspection::{InspectionQuery, InspectionReply};
use kactor_protocol::message::PeerRole;
use kactor_protocol::node::StreamData;
use kactor_protocol::store::Propose;
use kactor_protocol::{ActorAddress, ActorName, Deadline, HostId, Incarnation};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::watch;
use kactor_runtime::{ActorRef, ActorSystem, ChildSpec, LocalDelivery};
use kactor_transport::{
    CertificatesActor, ConnectionsActor, HostCertificateIssuer, HostDirectory, HostEntry,
    HostTransport, HostTransportConfig, InspectTarget, IssuedCertificate, PeerDiscoveryActor,
    PeerHints, PemCredentials, RenewalActor, RenewalConfig, TransportStartError,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, PublicKeyData,
};

use crate::echo_actor::{EchoActor, ReceivedMessages, WAIT_TIMEOUT};

/// Polls until a condition holds.
pub async fn wait_until(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waited = tokio::time::timeout(WAIT_TIMEOUT, async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    waited.await.unwrap_or_else(|_| panic!("timed out waiting until {description}"));
}

pub fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

/// A test CA. Each certificate expires later than the previous one, so that they can be distinguished.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    n_issued: AtomicU64,
}

impl Ca {
    pub fn new() -> Arc<Self> {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Arc::new(Self { issuer: Issuer::new(params, key), pem, n_issued: AtomicU64::new(0) })
    }

    pub fn pems(&self, name: &str) -> PemCredentials {
        self.pems_of(name, &KeyPair::generate().unwrap())
    }

    fn pems_of(&self, name: &str, key: &KeyPair) -> PemCredentials {
        let cert = self.params(name).signed_by(key, &self.issuer).unwrap().pem();
        PemCredentials { cert, key: key.serialize_pem(), ca: self.pem.clone() }
    }

    /// Issues a certificate that is past two thirds of its lifetime.
    fn old_pems_of(&self, name: &str, key: &KeyPair) -> PemCredentials {
        let mut params = self.params(name);
        params.not_before = rcgen::date_time_ymd(1975, 1, 1);
        params.not_after = params.not_before + Duration::from_secs(60 * 366 * 86_400);
        let cert = params.signed_by(key, &self.issuer).unwrap().pem();
        PemCredentials { cert, key: key.serialize_pem(), ca: self.pem.clone() }
    }

    fn params(&self, name: &str) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, format!("system:node:{name}"));
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let nth = self.n_issued.fetch_add(1, Ordering::SeqCst);
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(3000, 1, 1) + Duration::from_secs(nth);
        params
    }
}

impl HostCertificateIssuer for Ca {
    fn issue(&self, host: &HostId, request: &str) -> Result<IssuedCertificate, RenewError> {
        let mut csr = CertificateSigningRequestParams::from_pem(request)
            .map_err(|it| RenewError::Rejected { reason: it.to_string() })?;
        csr.params = self.params(host.as_str());
        let key_hash = hash(&csr.public_key.subject_public_key_info());
        let certificate = csr.signed_by(&self.issuer).unwrap().pem();
        Ok(IssuedCertificate { certificate, key_hash, ca: self.pem.clone() })
    }
}

fn hash(key: &[u8]) -> [u8; 32] {
    ring::digest::digest(&ring::digest::SHA256, key).as_ref().try_into().unwrap()
}

/// Observes what the host's echo actor received.
pub struct EchoObserver(watch::Receiver<ReceivedMessages>);

impl EchoObserver {
    pub fn borrow(&self) -> ReceivedMessages {
        self.0.borrow().clone()
    }

    pub async fn wait_until(
        &self,
        description: &str,
        condition: impl FnMut(&ReceivedMessages) -> bool,
    ) {
        let mut received = self.0.clone();
        let waited = tokio::time::timeout(WAIT_TIMEOUT, received.wait_for(condition)).await;
        assert!(waited.is_ok(), "timed out waiting until {description}");
    }
}

pub struct TestHost {
    pub name: HostId,
    pub transport: Arc<HostTransport>,
    pub directory: HostDirectory,
    pub received: EchoObserver,
    system: ActorSystem,
    echo: ActorRef<EchoActor>,
    ca: Arc<Ca>,
    key: KeyPair,
}

impl TestHost {
    pub async fn try_start(
        env: &Env,
        name: &str,
        pems: PemCredentials,
    ) -> Result<Arc<HostTransport>, TransportStartError> {
        let listen = "127.0.0.1:0".parse().unwrap();
        let config = HostTransportConfig {
            host: host(name),
            boot_id: Incarnation(1),
            pems,
            listen,
            proved_address: None,
        };
        HostTransport::start(env, config, HostDirectory::new()).await
    }

    pub async fn start(env: &Env, ca: &Arc<Ca>, name: &str) -> Self {
        let key = KeyPair::generate().unwrap();
        let host_transport = Self::try_start(env, name, ca.pems_of(name, &key)).await.unwrap();
        let (env, incarnation) = (env.clone(), Incarnation(1));
        let transport = host_transport.clone();
        let system = ActorSystem::with_transport(
            env,
            host(name),
            incarnation,
            LocalDelivery::Serialized,
            transport,
        );
        host_transport.attach(&system);
        let (received, receiver) = watch::channel(ReceivedMessages::default());
        let child = ChildSpec::new("echo", Executor::Control).with_mailbox_capacity(8_192);
        let echo = system.start(child, move || EchoActor {
            received: received.clone(),
            pending_replies: Vec::new(),
        });
        let echo = echo.unwrap();
        echo.accept_remote_tells::<StreamData>().accept_remote_asks::<Propose>();
        Self {
            name: host(name),
            directory: host_transport.directory().clone(),
            transport: host_transport,
            received: EchoObserver(receiver),
            system,
            echo,
            ca: ca.clone(),
            key,
        }
    }

    pub fn echo_at(&self, name: &str) -> ActorRef<EchoActor> {
        self.system.remote(ActorAddress {
            host: host(name),
            name: ActorName::new("echo").unwrap(),
            incarnation: Incarnation(0),
        })
    }

    pub fn deadline(&self, timeout: Duration) -> Deadline {
        self.system.deadline(timeout)
    }

    pub fn watch(&self, name: &str) {
        self.system.watch_peer(host(name), self.echo.recipient()).unwrap();
    }

    pub fn renew(&self) {
        let pems = self.ca.pems_of(self.name.as_str(), &self.key);
        self.transport.set_credentials(&pems).unwrap();
    }

    pub fn start_connections_actor(&self) {
        ConnectionsActor::start(&self.system, &self.transport).unwrap();
    }

    pub fn start_peer_discovery(&self) {
        PeerDiscoveryActor::start(&self.system, &self.transport, PeerHints::default()).unwrap();
    }

    pub async fn inspect_hosts(
        &self,
        target: InspectTarget,
        query: InspectionQuery,
    ) -> kactor_json::Value {
        self.transport.inspect_hosts(&self.system, target, query).await
    }

    /// Starts the actor that issues certificates.
    pub fn start_issuer(&self) {
        let issuer: Arc<dyn HostCertificateIssuer> = self.ca.clone();
        CertificatesActor::start(&self.system, &issuer, &self.directory).unwrap();
    }

    /// Installs a certificate that is due for renewal and starts the renewal actor, with a CSR for `key` or the host's
    /// own key. Returns the credentials that the actor saves.
    pub fn start_renewal(&self, key: Option<KeyPair>) -> watch::Receiver<Option<PemCredentials>> {
        self.transport
            .set_credentials(&self.ca.old_pems_of(self.name.as_str(), &self.key))
            .unwrap();
        let key = key.as_ref().unwrap_or(&self.key);
        let request = CertificateParams::default().serialize_request(key).unwrap().pem().unwrap();
        let (save, saved) = watch::channel(None);
        let config = RenewalConfig {
            transport: self.transport.clone(),
            key: self.key.serialize_pem(),
            csr: request,
            save: Arc::new(move |pems: &PemCredentials| {
                save.send_replace(Some(pems.clone()));
                Ok(())
            }),
            kubelet: None,
            is_outdated: false,
            check_clock: kactor_protocol::certificates::check_clock,
        };
        RenewalActor::start(&self.system, config).unwrap();
        saved
    }

    pub async fn actor_state(&self, actor: &str) -> kactor_json::Value {
        let actor = ActorName::new(actor).unwrap();
        let reply = self.system.query(InspectionQuery::Inspect { actor }).await;
        let InspectionReply::Inspect { report: actor_state } = reply else { panic!("{reply:?}") };
        serde_json::from_str(&actor_state.state.unwrap()).unwrap()
    }

    pub fn connected_hosts(&self) -> BTreeSet<HostId> {
        (**self.transport.connected_hosts().borrow()).clone()
    }

    /// Waits until both connections to the host (one for each priority) are up.
    pub async fn wait_connected(&self, name: &str) {
        let are_both_up = || {
            let status = self.transport.status();
            status.iter().filter(|it| it.host == host(name) && it.is_live).count() == 2
        };
        wait_until("both connections are up", async || are_both_up()).await;
    }

    pub async fn wait_for_error(&self, substring: &str) {
        let has_error = || {
            let status = self.transport.status();
            status
                .iter()
                .any(|it| it.last_error.as_ref().is_some_and(|it| it.message.contains(substring)))
        };
        wait_until(substring, async || has_error()).await;
    }
}

/// Builds the directory entry that peers have for this host.
pub fn entry(test_host: &TestHost, roles: &[PeerRole]) -> HostEntry {
    HostEntry {
        key_hash: Some(hash(&test_host.key.subject_public_key_info())),
        roles: roles.to_vec(),
        address: Some(test_host.transport.address()),
        dial: true,
    }
}

/// Fills the directory of `test_host` with that host itself and `others`.
pub fn set_peers(test_host: &TestHost, others: &[(&TestHost, &[PeerRole])]) {
    let mut hosts =
        BTreeMap::from([(test_host.name.clone(), entry(test_host, &[PeerRole::Control]))]);
    hosts.extend(others.iter().map(|(it, roles)| (it.name.clone(), entry(it, roles))));
    test_host.directory.set(hosts);
}

/// Starts two connected hosts with the given roles.
pub async fn connected_pair<const N: usize, const M: usize>(
    env: &Env,
    a_roles: [PeerRole; N],
    b_roles: [PeerRole; M],
) -> (TestHost, TestHost) {
    let ca = Ca::new();
    let (a, b) = (TestHost::start(env, &ca, "a").await, TestHost::start(env, &ca, "b").await);
    set_peers(&a, &[(&b, &b_roles)]);
    set_peers(&b, &[(&a, &a_roles)]);
    a.wait_connected("b").await;
    b.wait_connected("a").await;
    (a, b)
}
