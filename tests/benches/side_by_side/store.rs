//! Compares kactor's store, without its API server, with etcd: 64 concurrent puts through a follower of three members.
//!
//! Both get the same requests from the same client: etcd's gRPC `Put` on one plaintext HTTP/2 connection. The replicas
//! use the production journal, checkpoints and QUIC. They run in this process, each on its own threads, so this
//! measures the checkout and not `KACTOR_BIN`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kactor_protocol::message::PeerRole;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::{HostId, Incarnation};
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::state_db::FileStateDb;
use kactor_replica::{
    BootstrapMode, MessageTransport, Replica, ReplicaConfig, raft_actor, store_actor,
};
use kactor_runtime::env::{Executor, HostRuntime};
use kactor_runtime::{ActorSystem, LocalDelivery};
use kactor_store::Store;
use kactor_tests::harness::etcd::VALUE_BYTES;
use kactor_transport::{
    HostDirectory, HostEntry, HostTransport, HostTransportConfig, PemCredentials,
};
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair,
};
use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};

const WRITERS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(30);
/// A compression flag and the message's length.
const GRPC_HEADER_BYTES: usize = 5;

/// Returns the puts per second of kactor's store.
pub async fn measure() -> f64 {
    let members = start_members().await;
    let follower = &members[1];
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = serve_puts(listener, follower.system.clone(), follower.replica.store().clone());
    follower.runtime.env().spawn(Executor::Http(0), server);
    let rate = measure_puts(&address).await;
    for member in &members {
        member.replica.shutdown().await;
        member.transport.close().await;
    }
    rate
}

/// Returns the puts per second that the gRPC server at `address` acknowledges.
pub async fn measure_puts(address: &str) -> f64 {
    let stream = TcpStream::connect(address).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let handshake =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (sender, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    let (start, duration) = (Instant::now(), crate::load_duration());
    let writers = (0..WRITERS).map(|writer| {
        let (mut sender, url) = (sender.clone(), format!("http://{address}/etcdserverpb.KV/Put"));
        tokio::spawn(async move {
            let mut n_puts = 0_u32;
            while start.elapsed() < duration {
                let body = encode_put(&format!("//bench/{writer}/{n_puts}"));
                let request = Request::post(&url).header("content-type", "application/grpc");
                let response = sender.send_request(request.body(Full::new(body)).unwrap()).await;
                let (head, body) = response.unwrap().into_parts();
                let body = body.collect().await.unwrap();
                let trailers = body.trailers().unwrap_or(&head.headers);
                assert_eq!(trailers["grpc-status"], "0", "{trailers:?}");
                n_puts += 1;
            }
            n_puts
        })
    });
    let n_puts: u32 = futures::future::try_join_all(writers).await.unwrap().iter().sum();
    f64::from(n_puts) / start.elapsed().as_secs_f64()
}

/// Encodes a `PutRequest`. The length of the key (field 1) takes one byte, and that of the value (field 2) takes two.
fn encode_put(key: &str) -> Bytes {
    let value_header = [0x12, (VALUE_BYTES % 128) as u8 | 0x80, (VALUE_BYTES / 128) as u8];
    let message =
        [&[0x0a, key.len() as u8], key.as_bytes(), &value_header, &[b'v'; VALUE_BYTES]].concat();
    [&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat().into()
}

fn decode_put(request: &Bytes) -> Write {
    let key_start = GRPC_HEADER_BYTES + 2;
    let key_end = key_start + usize::from(request[key_start - 1]);
    let key = Key::parse(str::from_utf8(&request[key_start..key_end]).unwrap()).unwrap();
    let body = request.slice(key_end + 3..);
    let value = StoreValue { storage_version: 1, flags: 0, uid: "u".into(), body };
    Write::Put { key, precondition: Precondition::None, value, expires_at: None }
}

/// Serves one connection. A put is acknowledged once it is durable on a quorum and applied on this replica.
async fn serve_puts(listener: std::net::TcpListener, system: ActorSystem, store: Store) {
    listener.set_nonblocking(true).unwrap();
    let (stream, _) = TcpListener::from_std(listener).unwrap().accept().await.unwrap();
    stream.set_nodelay(true).unwrap();
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        let (store, deadline) = (store.clone(), system.deadline(TIMEOUT));
        async move {
            let write = decode_put(&request.collect().await.unwrap().to_bytes());
            store.propose(Propose::single_write(write), deadline).await.unwrap();
            let mut trailers = HeaderMap::new();
            trailers.insert("grpc-status", 0.into());
            let body = Full::new(Bytes::from_static(&[0; GRPC_HEADER_BYTES]));
            Ok::<_, Infallible>(Response::new(body.with_trailers(async { Some(Ok(trailers)) })))
        }
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    let _ = server.serve_connection(TokioIo::new(stream), service).await; // The client reports failures.
}

struct Member {
    replica: Arc<Replica>,
    system: ActorSystem,
    transport: Arc<HostTransport>,
    runtime: HostRuntime,
    _dir: TempDir,
}

/// Starts three voters, of which the first is the leader.
async fn start_members() -> [Member; 3] {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(
        params,
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
    )
    .unwrap();
    let members = [
        start_member(1, BootstrapMode::NewCluster, &ca).await,
        start_member(2, BootstrapMode::Joining, &ca).await,
        start_member(3, BootstrapMode::Joining, &ca).await,
    ];
    let hosts = BTreeMap::from(members.each_ref().map(|Member { transport, .. }| {
        let (roles, address) = (vec![PeerRole::Replica, PeerRole::Control], transport.address());
        let entry = HostEntry { key_hash: None, roles, address: Some(address), dial: true };
        (transport.host().clone(), entry)
    }));
    members.iter().for_each(|it| it.transport.directory().set(hosts.clone()));
    let leader = &members[0].replica;
    let mut leadership = leader.store().leadership();
    while leadership.current().local_epoch.is_none() {
        leadership.changed().await;
    }
    for member in &members[1..] {
        leader.members().add_learner(member.replica.id(), member.transport.host()).await.unwrap();
    }
    leader.members().set_voters(members.iter().map(|it| it.replica.id()).collect()).await.unwrap();
    // Wait until all have caught up.
    for member in &members {
        member.replica.store().read_index(member.system.deadline(TIMEOUT)).await.unwrap();
    }
    members
}

async fn start_member(
    id: u64,
    bootstrap: BootstrapMode,
    ca: &CertifiedIssuer<'_, KeyPair>,
) -> Member {
    let (runtime, dir) = (HostRuntime::start(), TempDir::new().unwrap());
    let (env, host, boot_id) =
        (runtime.env(), HostId::new(format!("m{id}")).unwrap(), Incarnation(1));
    let (pems, listen) = (issue_credentials(&host, ca), "127.0.0.1:0".parse().unwrap());
    let config =
        HostTransportConfig { host: host.clone(), boot_id, pems, listen, proved_address: None };
    let transport = HostTransport::start(env, config, HostDirectory::new()).await.unwrap();
    let identity = ReplicaIdentity { cluster: "bench".into(), replica: id };
    let config = ReplicaConfig::new(identity, dir.path().to_owned());
    let config = ReplicaConfig { host: host.to_string(), bootstrap, ..config };
    let delivery = LocalDelivery::ByValue;
    let system =
        ActorSystem::with_transport(env.clone(), host, boot_id, delivery, transport.clone());
    transport.attach(&system);
    let state_db = Box::new(FileStateDb::open(&dir.path().join("applied")).unwrap());
    let messages = Arc::new(MessageTransport::new(system.clone()));
    let replica = Arc::new(Replica::start(env.clone(), config, state_db, messages).await.unwrap());
    raft_actor::start(&system, &replica).unwrap();
    store_actor::start(&system, &replica).unwrap();
    Member { replica, system, transport, runtime, _dir: dir }
}

fn issue_credentials(host: &HostId, ca: &CertifiedIssuer<'_, KeyPair>) -> PemCredentials {
    let (key, mut params) = (
        KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        CertificateParams::default(),
    );
    params.distinguished_name.push(DnType::CommonName, format!("system:node:{host}"));
    params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let cert = params.signed_by(&key, ca).unwrap().pem();
    PemCredentials { cert, key: key.serialize_pem(), ca: ca.pem() }
}
