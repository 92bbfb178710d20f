//! Test hosts in one process, on loopback, with certificates from a test CA.
//!
//! An ask is a request that expects a reply, and a tell is a one-way message.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use kactor_protocol::HostId;
use kactor_protocol::frame::{Frame, FrameHeader, FrameKind};
use kactor_protocol::ids::{EnvelopeId, MessageTypeId, TraceId};
use kactor_quic::{
    AdmitError, CertifiedIdentity, ConnectionManager, ConnectionManagerConfig, Credentials,
    PeerConnectionStatus, PeerHandler, Priority, TransportRuntime,
};
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use rustls::RootCertStore;
use rustls::pki_types::PrivateKeyDer;
use tokio::sync::watch;

/// Longer than any test needs; reaching it means failure.
pub const TIMEOUT: Duration = Duration::from_secs(30);

pub fn host(name: &str) -> HostId {
    HostId::new(name).unwrap()
}

/// A cluster's certificate authority.
pub struct Ca {
    issuer: Issuer<'static, KeyPair>,
    roots: Arc<RootCertStore>,
}

impl Ca {
    pub fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).unwrap();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.der().clone()).unwrap();
        Self { issuer: Issuer::new(params, key), roots: Arc::new(roots) }
    }

    pub fn credentials(&self, host: &str) -> Credentials {
        self.credentials_of(&format!("system:node:{host}"), "system:nodes")
    }

    /// Returns credentials that are only valid between these years.
    pub fn credentials_between(&self, host: &str, (from, until): (i32, i32)) -> Credentials {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, format!("system:node:{host}"));
        params.not_before = rcgen::date_time_ymd(from, 1, 1);
        params.not_after = rcgen::date_time_ymd(until, 1, 1);
        self.issue(params, "system:nodes")
    }

    pub fn credentials_of(&self, name: &str, group: &str) -> Credentials {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        self.issue(params, group)
    }

    fn issue(&self, mut params: CertificateParams, group: &str) -> Credentials {
        let key = KeyPair::generate().unwrap();
        params.distinguished_name.push(DnType::OrganizationName, group);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        Credentials {
            chain: vec![certificate.der().clone()],
            key: PrivateKeyDer::try_from(key.serialize_der()).unwrap(),
            roots: self.roots.clone(),
        }
    }
}

/// The events that one host observed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerEvents {
    pub connected: Vec<HostId>,
    pub disconnected: Vec<HostId>,
    /// Bodies of tells, in order, as numbers.
    pub tells: Vec<u64>,
    pub keys: Vec<[u8; 32]>,
}

/// Records events and echoes each ask's body. An ask with the body `never` gets no reply.
pub struct RecordingHandler {
    events: watch::Sender<PeerEvents>,
    rejection: Mutex<Option<AdmitError>>,
}

impl RecordingHandler {
    pub fn new() -> Arc<Self> {
        Arc::new(Self {
            events: watch::channel(PeerEvents::default()).0,
            rejection: Mutex::default(),
        })
    }

    pub fn reject_all(&self, reason: AdmitError) {
        *self.rejection.lock() = Some(reason);
    }

    pub fn events(&self) -> PeerEvents {
        self.events.borrow().clone()
    }

    /// Waits until the recorded events satisfy `condition`.
    pub async fn wait_until(
        &self,
        what: &str,
        condition: impl FnMut(&PeerEvents) -> bool,
    ) -> PeerEvents {
        let mut events = self.events.subscribe();
        let waited = tokio::time::timeout(TIMEOUT, events.wait_for(condition)).await;
        match waited {
            Ok(events) => events.unwrap().clone(),
            Err(_) => panic!("timed out waiting until {what}"),
        }
    }
}

impl PeerHandler for RecordingHandler {
    fn admit(&self, _: &CertifiedIdentity) -> Result<(), AdmitError> {
        match &*self.rejection.lock() {
            Some(reason) => Err(reason.clone()),
            None => Ok(()),
        }
    }

    fn receive(&self, peer: &CertifiedIdentity, frame: Bytes) -> BoxFuture<'static, Option<Bytes>> {
        let frame = Frame::decode(frame).unwrap();
        if frame.header.kind == FrameKind::Tell {
            let number = u64::from_le_bytes(frame.body[..8].try_into().unwrap());
            self.events.send_modify(|it| {
                it.tells.push(number);
                if it.keys.last() != Some(&peer.key_hash) {
                    it.keys.push(peer.key_hash);
                }
            });
            return Box::pin(std::future::ready(None));
        }
        if frame.body == "never" {
            return Box::pin(std::future::pending());
        }
        let reply = Frame::reply_to(&frame.header, FrameKind::Reply, frame.body);
        Box::pin(std::future::ready(Some(reply)))
    }

    fn on_connected(&self, peer: &HostId) {
        self.events.send_modify(|it| it.connected.push(peer.clone()));
    }

    fn on_disconnected(&self, peer: &HostId, _: &str) {
        self.events.send_modify(|it| it.disconnected.push(peer.clone()));
    }
}

pub struct TestHost {
    pub manager: ConnectionManager,
    pub handler: Arc<RecordingHandler>,
    pub address: SocketAddr,
}

pub fn start_host(
    name: &str,
    boot_id: u64,
    credentials: Credentials,
    bind_address: &str,
) -> TestHost {
    start_host_on(Arc::new(quinn::TokioRuntime), name, boot_id, credentials, bind_address)
}

/// A runtime on which the five-second wait for a missing stream never ends, so that a host that relies on it hangs.
pub struct WithoutStreamTimeout(Instant);

#[expect(clippy::disallowed_methods, reason = "this takes the place of Env")]
impl WithoutStreamTimeout {
    pub fn runtime() -> Arc<dyn quinn::Runtime> {
        kactor_quic::quinn_runtime(Arc::new(Self(Instant::now())))
    }
}

impl TransportRuntime for WithoutStreamTimeout {
    fn spawn(&self, task: BoxFuture<'static, ()>) {
        quinn::Runtime::spawn(&quinn::TokioRuntime, task);
    }

    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn sleep_until(&self, deadline: Duration) -> BoxFuture<'static, ()> {
        match deadline.saturating_sub(self.now()) {
            delay if delay > Duration::from_secs(4) => Box::pin(std::future::pending()),
            delay => Box::pin(tokio::time::sleep(delay)),
        }
    }
}

pub fn start_host_on(
    runtime: Arc<dyn quinn::Runtime>,
    name: &str,
    boot_id: u64,
    credentials: Credentials,
    bind_address: &str,
) -> TestHost {
    let handler = RecordingHandler::new();
    let socket = UdpSocket::bind(bind_address).unwrap();
    let address = socket.local_addr().unwrap();
    let config =
        ConnectionManagerConfig { host: host(name), boot_id, credentials, socket, runtime };
    TestHost { manager: ConnectionManager::new(config, handler.clone()).unwrap(), handler, address }
}

pub fn new_host(name: &str, ca: &Ca) -> TestHost {
    start_host(name, 1, ca.credentials(name), "127.0.0.1:0")
}

impl TestHost {
    pub fn dial(&self, name: &str, address: SocketAddr) {
        self.manager.set_peers(&BTreeMap::from([(host(name), address)]));
    }

    pub async fn tell(&self, to: &str, priority: Priority, number: u64) {
        let frame = frame(FrameKind::Tell, number, &number.to_le_bytes());
        self.manager.tell(&host(to), priority, frame).await.unwrap();
    }

    /// Returns the reply's kind and body.
    pub async fn ask(
        &self,
        to: &str,
        priority: Priority,
        id: u64,
        body: &[u8],
    ) -> (FrameKind, Bytes) {
        let to = host(to);
        let pending = self.manager.ask(&to, priority, frame(FrameKind::Ask, id, body));
        let reply = tokio::time::timeout(TIMEOUT, pending).await.expect("the ask gets a reply");
        let reply = Frame::decode(reply.unwrap()).unwrap();
        assert_eq!(reply.header.cause, EnvelopeId(id));
        (reply.header.kind, reply.body)
    }

    /// Waits until both connections to the host are live, or both are down.
    pub async fn wait_for_live(&self, peer: &str, live: bool) {
        let condition = |status: &[PeerConnectionStatus]| {
            let mut to_peer = status.iter().filter(|it| it.host == host(peer)).peekable();
            to_peer.peek().is_some() && to_peer.all(|it| it.is_live == live)
        };
        self.wait_for_status(&format!("is_live is {live} for {peer}"), condition).await;
    }

    pub async fn wait_for_error(&self, substring: &str) {
        let condition = |status: &[PeerConnectionStatus]| {
            status.iter().flat_map(|it| &it.last_error).any(|it| it.message.contains(substring))
        };
        self.wait_for_status(&format!("an error contains {substring:?}"), condition).await;
    }

    pub async fn wait_for_error_kind(&self, kind: kactor_quic::LinkErrorKind) {
        let condition = |status: &[PeerConnectionStatus]| {
            status.iter().flat_map(|it| &it.last_error).any(|it| it.kind == kind)
        };
        self.wait_for_status(&format!("an error is {kind:?}"), condition).await;
    }

    pub async fn wait_for_status(
        &self,
        what: &str,
        condition: impl Fn(&[PeerConnectionStatus]) -> bool,
    ) {
        let waited = tokio::time::timeout(TIMEOUT, async {
            while !condition(&self.manager.status()) {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        assert!(
            waited.await.is_ok(),
            "timed out waiting until {what}: {:#?}",
            self.manager.status()
        );
    }
}

pub fn frame(kind: FrameKind, id: u64, body: &[u8]) -> Bytes {
    let header = FrameHeader {
        message: MessageTypeId(999),
        kind,
        id: EnvelopeId(id),
        trace: TraceId(1),
        cause: EnvelopeId::NONE,
        timeout_ms: 1000,
        to: None,
        from: None,
    };
    Frame { header, body: Bytes::copy_from_slice(body) }.encode().unwrap()
}
