//! The `kube-apiserver` and `etcd` that controller-runtime's envtest starts: the API alone, on a store in memory.
//!
//! This is not a host. It has no data directory, Raft log or node, so kube-apiserver's flags never reach a real cluster.

use std::net::{IpAddr, SocketAddr, TcpListener};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use kactor_access::AccessConfig;
use kactor_access::admission_files::AdmissionFiles;
use kactor_access::audit_log::AuditLog;
use kactor_api::{
    AdmissionSettings, Api, ApiConfig, ApiOptions, AuthenticationConfig, AuthorizerChain,
    EncryptionKey, Endpoint, KeyIdForm, NullSink, ServiceRange, TokenTrust,
};
use kactor_apiserver::{
    ApiServer, ApiServerConfig, ApiServerLimits, CheckScope, EgressClient, HealthCheck, KubeletTls,
    Listener, NodeRouter, tls,
};
use kactor_controllers::selection::ControllerSelection;
use kactor_controllers::start::{ControllersConfig, start_cache, start_selected};
use kactor_host::host_facts;
use kactor_pki::{ClientCas, Pki, PrivateKey, TlsIdentity, TokenPublicKey};
use kactor_protocol::{HostId, Incarnation};
use kactor_runtime::env::{Env, open_files};
use kactor_runtime::{ActorSystem, LocalDelivery};
use kactor_sessions::streams::SessionStreams;
use kactor_store::{CompactionPolicy, start_maintenance};

use self::admin::NoHost;
use self::saved_store::SavedStore;

mod admin;
pub mod etcd;
pub mod parent;
mod saved_store;

const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// kube-apiserver stores Secrets in plaintext. A public key is no weaker, and still decrypts them after a restart.
const SECRETS_KEY: EncryptionKey = EncryptionKey { id: 1, secret: [0; 32] };

/// What kube-apiserver's flags and the files that they name say.
pub struct EnvtestConfig {
    pub listen: SocketAddr,
    pub advertise_address: Option<IpAddr>,
    pub serving: TlsIdentity,
    /// Without it, no client certificate is valid.
    pub client_ca_pem: Option<String>,
    pub token_signing_key: PrivateKey,
    pub token_keys: Vec<TokenPublicKey>,
    pub service_range: ServiceRange,
    pub node_ports: RangeInclusive<u16>,
    /// It has at least one issuer of service account tokens.
    pub access: AccessConfig,
    /// These two come from flags, and apply unless `access` names a file.
    pub authentication: Option<AuthenticationConfig>,
    pub authorization: AuthorizerChain,
    pub disabled_plugins: Vec<String>,
    pub seats: u32,
    /// The data directory of the `etcd` that `--etcd-servers` names.
    pub etcd_dir: PathBuf,
}

pub struct EnvtestServer {
    system: ActorSystem,
    listener: Arc<Listener>,
    store: SavedStore,
    audit: Option<Arc<AuditLog>>,
}

impl EnvtestServer {
    /// Returns once the default objects exist and requests are served.
    pub async fn start(env: &Env, config: EnvtestConfig) -> anyhow::Result<Self> {
        // envtest sleeps 100 ms after a refused health check. With the socket bound, its check waits for the answer.
        let socket = TcpListener::bind(config.listen)
            .with_context(|| format!("failed to listen on {}", config.listen))?;
        let address = socket.local_addr()?;
        let (store, access) = (SavedStore::open(env, &config.etcd_dir)?, &config.access);
        // This CA only issues the client certificates for aggregated API servers and kubelets.
        let ca_key = PrivateKey::generate("the CA")?;
        let ca_pem = Pki::first_ca_certificate(env.wall(), &ca_key)?;
        let pki = Arc::new(Pki::new(ca_pem, ca_key, config.token_signing_key)?);
        let client_ca = config.client_ca_pem.unwrap_or_else(|| pki.ca_pem().to_owned());
        let tls = tls::server(&config.serving, &client_ca)?;

        let audit = access.audit.as_ref().map(|it| AuditLog::start(env, it)).transpose()?;
        let (audit, egress, tokens) = (audit.map(Arc::new), EgressClient::new(env), &access.tokens);
        let (issuer, earlier_issuers) =
            tokens.issuers.split_first().context("--service-account-issuer is required")?;
        let advertised =
            config.advertise_address.unwrap_or_else(|| host_facts::addresses(address.ip())[0]);
        let api_config = ApiConfig {
            service_range: config.service_range,
            node_ports: config.node_ports,
            encryption_keys: vec![SECRETS_KEY],
            token_keys: vec![pki.token_key_pkcs8()],
            issuer: issuer.clone(),
            audiences: tokens.configured_audiences().to_vec(),
            endpoint: Endpoint { address: advertised, port: address.port() },
            activity: Arc::new(NullSink),
            audit: match &audit {
                Some(log) => log.clone(),
                None => Arc::new(NullSink),
            },
            egress: Arc::new(egress.clone()),
        };
        let from_files = access.api_options()?;
        let mut admission = AdmissionSettings::clone(&from_files.admission);
        for name in &config.disabled_plugins {
            admission.disable(name).context("--disable-admission-plugins")?;
        }
        let options = ApiOptions {
            admission: Arc::new(admission),
            authentication: from_files.authentication.or(config.authentication),
            authorization: from_files.authorization.or(Some(config.authorization)),
            client_cas: Some(ClientCas { client_ca: client_ca.clone(), ..pki.client_cas() }),
            token_trust: TokenTrust {
                earlier_issuers: earlier_issuers.to_vec(),
                imported_keys: config.token_keys,
                key_id_form: KeyIdForm::Kubernetes,
                jwks_uri: tokens.jwks_uri.clone(),
                ..TokenTrust::default()
            },
            is_envtest: true,
            ..from_files
        };
        let api = Api::with_options(store.store().clone(), env.clone(), api_config, options)
            .context(
                "failed to set up the API; --service-account-signing-key-file must be P-256",
            )?;
        AdmissionFiles::start(&api, access.admission_config.as_deref())?;

        let host = HostId::new("envtest")?;
        let system = ActorSystem::new(env.clone(), host, Incarnation(1), LocalDelivery::ByValue);
        let (streams, kubelet_pki) = (Arc::new(SessionStreams::new(system.clone())), pki.clone());
        let kubelet_tls = KubeletTls {
            pki: Box::new(move || kubelet_pki.clone()),
            serving_cas: access.kubelet_serving_cas()?,
        };
        let node_router = Arc::new(NodeRouter::new(env, streams, kubelet_tls));
        let admin = Arc::new(NoHost { system: system.clone(), ca_pem: client_ca });
        let api_server = ApiServer::new(ApiServerConfig {
            api: api.clone(),
            env: env.clone(),
            node_streams: node_router.clone(),
            admin_backend: admin.clone(),
            cluster_handler: admin,
            // Scripts that wait for a control plane ask for `/readyz/etcd`.
            health_checks: vec![HealthCheck {
                name: "etcd".to_owned(),
                scope: CheckScope::Always,
                probe: Arc::new(|| Ok(())),
            }],
            limits: ApiServerLimits { seats: config.seats, ..ApiServerLimits::default() },
            advertised_address: SocketAddr::new(advertised, address.port()).to_string(),
        });
        api_server.set_front_proxy_pki(&pki);
        egress.set_api_server(&api_server);
        node_router.set_api_server(&api_server);

        let bootstrapped = api.bootstrap(system.deadline(BOOTSTRAP_TIMEOUT)).await;
        bootstrapped.map_err(|it| anyhow!("failed to create the default objects: {it}"))?;
        let (cache, selection) = (start_cache(&system, &api), ControllerSelection::api_only());
        start_selected(&system, &api, &cache, &ControllersConfig::default(), &selection)?;
        start_maintenance(api.store().clone(), CompactionPolicy::default());
        store.mark_unsaved()?;
        let listener =
            Listener::serve_on(env, socket, tls, api_server.clone(), open_files::connections_max());
        let listener = Arc::new(listener.context("failed to serve the API")?);
        api_server.set_listener(&listener);
        Ok(Self { system, listener, store, audit })
    }

    pub fn address(&self) -> SocketAddr {
        self.listener.address()
    }

    /// Completes with the reason when the server has a fatal error.
    pub async fn wait_for_failure(&self) -> String {
        self.system.wait_for_failure().await
    }

    /// Refuses further writes and saves the objects. The process must exit afterwards, which closes the connections.
    pub async fn stop(&self) -> anyhow::Result<()> {
        let saved = self.store.close();
        if let Some(log) = &self.audit {
            log.flush(self.system.env()).await;
        }
        saved
    }
}

/// Reads the file that a flag names.
pub fn read_file(flag: &str, file: &Path) -> anyhow::Result<String> {
    kactor_text::text_file::read(file).map_err(|error| anyhow!("--{flag}: {error}"))
}
