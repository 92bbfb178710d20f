//! What the API needs in order to serve: its certificate, the encryption key for Secrets, health checks and the admin
//! kubeconfig.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use anyhow::Context;
use kactor_api::{EncryptionKey, ServiceRange};
use kactor_apiserver::rotation::{self, IssueServingCertFn, ServingCertError};
use kactor_apiserver::tls::{self, ServingCertificate};
use kactor_apiserver::{ApiServer, CheckScope, HealthCheck, HealthError, Listener};
use kactor_cluster::host::Hosts;
use kactor_cluster::records::ClusterRecords;
use kactor_control::QuorumProbe;
use kactor_data_dir::copies::ProtectedFile;
use kactor_data_dir::integrity::{CLUSTER_KEY_REMEDY, SECRETS_KEY_BYTES};
use kactor_data_dir::shared_pki::SharedPki;
use kactor_data_dir::stored_file::write_private;
use kactor_data_dir::tls_san::TlsSan;
use kactor_data_dir::{DataDir, HOST_KEY};
use kactor_json::Value;
use kactor_keys::ca_rotation::fetch_handler::CaFetchHandler;
use kactor_pki::{CertificateSubject, ServingNames};
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, open_files};
use parking_lot::Mutex;

use super::ipv6_listener::ApiTls;
use crate::config::HostConfig;
use crate::host_facts;

/// Loads the key that encrypts Secrets at rest, or creates it for a new cluster. `integrity::repair_stopped` has
/// refused an existing cluster without it.
pub(super) fn load_encryption_key(env: &Env, dir: &DataDir) -> anyhow::Result<EncryptionKey> {
    let path = ProtectedFile::SecretsKey.path(dir);
    if !path.exists() {
        write_private(&path, &EncryptionKey::generate(env, 1).secret)?;
    }
    let content =
        std::fs::read(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let secret = content.first_chunk::<SECRETS_KEY_BYTES>();
    let secret =
        secret.with_context(|| format!("{} is truncated; {CLUSTER_KEY_REMEDY}", path.display()))?;
    Ok(EncryptionKey { id: 1, secret: *secret })
}

/// Why this host cannot accept writes or serve consistent reads. Anonymous clients may see the text.
pub(super) fn store_unready_reason(
    records: &ClusterRecords,
    quorum: &QuorumProbe,
) -> Option<HealthError> {
    if records.split_brain().is_fenced() {
        return Some(HealthError::SplitBrain);
    }
    if records.store().leadership().current().leader.is_none() {
        return Some(HealthError::NoLeader);
    }
    quorum.failure().map(|_| HealthError::NoQuorum)
}

pub(super) fn readiness_checks(
    records: &ClusterRecords,
    quorum: &QuorumProbe,
    ready: &Arc<AtomicBool>,
) -> Vec<HealthCheck> {
    let (records, quorum, ready) = (records.clone(), quorum.clone(), ready.clone());
    let store_ready = move || store_unready_reason(&records, &quorum).map_or(Ok(()), Err);
    let bootstrapped = move || match ready.load(Ordering::Acquire) {
        true => Ok(()),
        false => Err(HealthError::Bootstrapping),
    };
    vec![
        HealthCheck {
            name: "store".to_owned(),
            scope: CheckScope::ReadinessOnly,
            probe: Arc::new(store_ready),
        },
        HealthCheck {
            name: "bootstrap".to_owned(),
            scope: CheckScope::ReadinessOnly,
            probe: Arc::new(bootstrapped),
        },
    ]
}

/// Maximum number of other hosts' addresses in the certificate; each one makes every handshake larger.
const HOST_SANS_MAX: usize = 256;

/// The API's serving certificate. It includes the other hosts' addresses, because workers proxy their clients'
/// connections to this host.
#[derive(Clone)]
pub(super) struct ApiServingCert {
    host_addresses: Arc<Mutex<BTreeSet<IpAddr>>>,
    load_balancer_addresses: Arc<Mutex<BTreeSet<IpAddr>>>,
    /// Keeps an older certificate from replacing a newer one.
    reissue_lock: Arc<Mutex<()>>,
    serving: Arc<ServingCertificate>,
    issue: IssueServingCertFn,
    api_server: Weak<ApiServer>,
}

impl ApiServingCert {
    fn new(
        env: &Env,
        pki: &SharedPki,
        names: ServingNames,
        extra_dns_names: Vec<String>,
        api_server: &Arc<ApiServer>,
    ) -> Result<Self, ServingCertError> {
        let host_addresses = Arc::<Mutex<BTreeSet<IpAddr>>>::default();
        let (issuer_env, issuer, addresses) = (env.clone(), pki.clone(), host_addresses.clone());
        let load_balancer_addresses = Arc::<Mutex<BTreeSet<IpAddr>>>::default();
        let lb_addresses = load_balancer_addresses.clone();
        let issue: IssueServingCertFn = Arc::new(move || {
            let mut names = names.clone();
            names.addresses.extend(&*addresses.lock());
            names.addresses.extend(&*lb_addresses.lock());
            issuer.current().issue_serving_with_names(issuer_env.wall(), &names, &extra_dns_names)
        });
        let first = issue()?;
        let serving = Arc::new(ServingCertificate::new(&first)?);
        rotation::spawn_renewal(env, serving.clone(), &first, issue.clone());
        Ok(Self {
            host_addresses,
            load_balancer_addresses,
            reissue_lock: Arc::default(),
            serving,
            issue,
            api_server: Arc::downgrade(api_server),
        })
    }

    /// Makes API discovery and OIDC discovery advertise this host's current address.
    pub fn advertise(&self, address: SocketAddr) {
        if let Some(api_server) = self.api_server.upgrade().filter(|_| !address.ip().is_loopback())
        {
            api_server.advertise(address.to_string());
        }
    }

    /// Reissues the certificate if the set of host addresses has changed.
    pub fn update_hosts(&self, hosts: &Hosts) {
        let (workers, control): (Vec<_>, Vec<_>) = hosts.values().partition(|it| !it.is_control());
        let addresses = control.into_iter().chain(workers).map(|it| it.address.ip());
        self.reissue_if_changed(&self.host_addresses, addresses.take(HOST_SANS_MAX).collect());
    }

    /// Reissues the certificate if the API's load balancer addresses have changed.
    pub fn set_load_balancer_addresses(&self, addresses: BTreeSet<IpAddr>) {
        self.reissue_if_changed(&self.load_balancer_addresses, addresses);
    }

    fn reissue_if_changed(&self, current: &Mutex<BTreeSet<IpAddr>>, addresses: BTreeSet<IpAddr>) {
        let _guard = self.reissue_lock.lock();
        {
            let mut current = current.lock();
            if *current == addresses {
                return;
            }
            *current = addresses;
        }
        let result = (self.issue)().map_err(ServingCertError::from);
        let result = result.and_then(|it| Ok(self.serving.set(&it)?));
        if let Err(error) = result {
            tracing::warn!(error = %ErrorChain(&error), "failed to reissue the API certificate with the addresses of all hosts");
        }
    }
}

pub(super) fn listen(
    (env, socket): (&Env, TcpListener),
    config: &HostConfig,
    pki: &SharedPki,
    addresses: &[IpAddr],
    services: ServiceRange,
    handler: Arc<CaFetchHandler>,
) -> anyhow::Result<(Arc<Listener>, ApiServingCert, ApiTls)> {
    let mut san_addresses = vec![IpAddr::from(Ipv4Addr::LOCALHOST), services.first().into()];
    san_addresses.extend(addresses);
    // Earlier releases advertised this address instead of the default route's, and kubeconfigs may still use it.
    if socket.local_addr().is_ok_and(|it| it.ip().is_unspecified()) {
        san_addresses
            .extend(host_facts::interface_addresses().next().filter(|it| !addresses.contains(it)));
    }
    san_addresses.extend(&config.kubelet_config.node.external_ips);
    san_addresses.extend(config.node_ip.into_iter().flat_map(|it| it.addresses()));
    let mut dns_names = Vec::new();
    for san in &config.saved.tls_sans {
        match san {
            TlsSan::Ip(address) => san_addresses.push(*address),
            TlsSan::Dns(name) => dns_names.push(name.clone()),
        }
    }
    let serving_names = ServingNames {
        host: host_facts::hostname(),
        cluster_domain: config.saved.cluster_domain.clone(),
        addresses: san_addresses,
    };
    let serving_cert =
        ApiServingCert::new(env, pki, serving_names, dns_names, &handler.api_server)?;
    let tls = tls::server_with_rotation(&serving_cert.serving, &pki.current().api_client_ca_pem())?;
    let host_key = std::fs::read_to_string(config.dir.host_dir().join(HOST_KEY))
        .context("failed to read the host key")?;
    serving_cert
        .serving
        .set_host_key(&pki.current().issue_host_key_serving(env.wall(), &host_key)?)?;
    let (issuer_env, clients, cert) = (env.clone(), tls.1.clone(), serving_cert.clone());
    pki.on_change(move |pki| {
        clients.set_ca(&pki.api_client_ca_pem())?;
        cert.serving.set_host_key(&pki.issue_host_key_serving(issuer_env.wall(), &host_key)?)?;
        let _guard = cert.reissue_lock.lock();
        Ok(cert.serving.set(&(cert.issue)()?)?)
    });
    let connections_max = open_files::connections_max();
    let listener = Listener::serve_on(env, socket, tls.clone(), handler, connections_max);
    Ok((Arc::new(listener.context("failed to serve the API")?), serving_cert, tls))
}

/// Issues admin kubeconfigs for this host.
#[derive(Clone)]
pub struct AdminKubeconfigIssuer {
    env: Env,
    pki: SharedPki,
    /// The lifetime of each client certificate.
    lifetime: Duration,
    listen: SocketAddr,
}

impl AdminKubeconfigIssuer {
    pub fn new(env: &Env, pki: &SharedPki, listen: SocketAddr, lifetime: Duration) -> Self {
        Self { env: env.clone(), pki: pki.clone(), lifetime, listen }
    }

    /// The CAs that issued this cluster's earlier kubeconfigs, in PEM.
    pub fn earlier_cas(&self) -> Vec<String> {
        self.pki.ca_set().predecessors().map(str::to_owned).collect()
    }

    /// Completes when `ca` is not, or no longer, the CA that issues certificates.
    pub async fn wait_until_replaced(&self, ca: &str) {
        let mut changes = self.pki.subscribe();
        while self.pki.ca_set().signing == ca && changes.changed().await.is_ok() {}
    }

    /// Returns an admin kubeconfig with a newly issued client certificate. It trusts only the issuing CA, so that a
    /// copy need not be replaced again when the old CA is revoked.
    pub fn issue(&self) -> anyhow::Result<Value> {
        let pki = self.pki.current();
        let admin = pki.issue_client_with_lifetime(
            self.env.wall(),
            &CertificateSubject::admin(),
            self.lifetime,
        );
        let admin = admin.context("failed to issue the admin certificate")?;
        let mut server = self.listen;
        if server.ip().is_unspecified() {
            server.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        let name = match self.listen.port() {
            6443 => "kactor".to_owned(),
            port => format!("kactor-{port}"),
        };
        let server = format!("https://{server}");
        Ok(kactor_apiserver::kubeconfig::build(&name, &server, &pki.ca_set().signing, &admin))
    }
}
