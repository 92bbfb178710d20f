//! The `Api` handle and its configuration. `Api::with_options` assembles the parts, none of which depends on `Api`.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use kactor_pki::ClientCas;
use kactor_runtime::env::Env;
use kactor_store::{MembershipControl, Store, StoredObject};
use parking_lot::Mutex;

use crate::activity::{ActivitySink, NullSink};
use crate::admission::deps::AdmissionDeps;
use crate::admission::settings::AdmissionSettings;
use crate::allocate::ServiceAllocator;
use crate::audit::{AuditSink, Auditor};
use crate::authentication::{AuthenticationConfig, Authenticator, TokenWebhook};
use crate::authorize::authorizer::RequestAuthorizer;
use crate::authorize::chain::AuthorizerChain;
use crate::body_layout::{PODS_PREFIX, pod_node_name};
use crate::component_status::source::ComponentHealth;
use crate::conversion::Converter;
use crate::egress::{Egress, EgressContext};
use crate::encrypt::EncryptionKey;
use crate::flow_control::{FlowControlCache, FlowControlConfig};
use crate::keyring::{KeyTrust, Keyring, KeyringError};
use crate::kinds::KindCache;
use crate::quota_locks::QuotaLocks;
use crate::representation::ObjectCodec;
use crate::resource_metrics::metrics_kinds;
use crate::resource_metrics::source::MetricsSource;
use crate::service_account::ServiceAccountTokens;
use crate::service_range::ServiceRange;
use crate::shared_events::SharedEvents;
use crate::store_reader::StoreReader;
use crate::token::{TokenError, TokenKeys};
use crate::token_trust::TokenTrust;
use crate::webhooks::{AdmissionConfigCache, StaticManifests};

/// The required configuration. The API reads nothing from files or the environment.
#[derive(Clone)]
pub struct ApiConfig {
    pub service_range: ServiceRange,
    pub node_ports: RangeInclusive<u16>,
    /// The first key encrypts; all keys decrypt. These and `token_keys` apply until the first rotation.
    pub encryption_keys: Vec<EncryptionKey>,
    /// PKCS #8 documents of P-256 keys; the first signs, all verify.
    pub token_keys: Vec<Vec<u8>>,
    /// The `iss` claim of issued tokens.
    pub issuer: String,
    /// The audiences that the API accepts.
    pub audiences: Vec<String>,
    /// The address that the API listens on, which is the endpoint of the `kubernetes` Service.
    pub endpoint: Endpoint,
    pub activity: Arc<dyn ActivitySink>,
    pub audit: Arc<dyn AuditSink>,
    /// The client for calls to external servers, such as admission webhooks.
    pub egress: Arc<dyn Egress>,
}

/// The optional configuration.
#[derive(Default)]
pub struct ApiOptions {
    /// Writes that would grow the stored objects beyond this size are rejected.
    pub store_bytes_max: Option<u64>,
    /// Encrypts rotated keys in the store; the same on all hosts. Without it, keys cannot be rotated.
    pub keyring_key: Option<[u8; 32]>,
    /// The trusted OIDC issuers and the anonymous paths.
    pub authentication: Option<AuthenticationConfig>,
    /// Earlier issuers and imported keys of service account tokens.
    pub token_trust: TokenTrust,
    /// Reviews the tokens that no other authenticator accepts.
    pub token_webhook: Option<TokenWebhook>,
    /// Replaces the default Node and RBAC authorizers.
    pub authorization: Option<AuthorizerChain>,
    /// The optional admission plugins, and the defaults of Pod Security.
    pub admission: Arc<AdmissionSettings>,
    /// The CAs that the bootstrap publishes for extension API servers.
    pub client_cas: Option<ClientCas>,
    /// The source of scheduler and controller health for ComponentStatuses.
    pub component_health: Option<Arc<dyn ComponentHealth>>,
    /// The source of metrics.k8s.io. Without it, that group is not served.
    pub metrics_source: Option<Arc<dyn MetricsSource>>,
    /// Ports that the hosts need, which no Service may get as a node port.
    pub reserved_ports: Vec<u16>,
    /// Whether Raft proposals record the user who made the write, for `kactor history` (`author.rs`).
    pub record_authors: bool,
    /// The store's replicas. Without it, this is assumed to be the only one.
    pub members: Option<Arc<dyn MembershipControl>>,
    /// Whether this stands in for a lone kube-apiserver. There is no StorageClass `local` then, and the API does
    /// not count for PodDisruptionBudgets and ResourceQuotas, whose status the tests write themselves.
    pub is_envtest: bool,
}

/// An address and port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Endpoint {
    pub address: IpAddr,
    pub port: u16,
}

/// An invalid API configuration.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    #[error(transparent)]
    Keys(#[from] KeyringError),
}

/// The Kubernetes API over a store. It is cheap to clone.
#[derive(Clone)]
pub struct Api {
    inner: Arc<ApiInner>,
}

struct ApiInner {
    store: Store,
    env: Env,
    config: ApiConfig,
    store_bytes_max: Option<u64>,
    record_authors: bool,
    members: Option<Arc<dyn MembershipControl>>,
    client_cas: Mutex<Option<ClientCas>>,
    client: EgressContext,
    kinds: Arc<KindCache>,
    codec: Arc<ObjectCodec>,
    converter: Arc<Converter>,
    tokens: Arc<ServiceAccountTokens>,
    authenticator: Authenticator,
    authorizer: Arc<RequestAuthorizer>,
    admission_deps: AdmissionDeps,
    admission_config: AdmissionConfigCache,
    auditor: Auditor,
    flow_control: FlowControlCache,
    quota_locks: QuotaLocks,
    shared_events: SharedEvents,
    component_health: Option<Arc<dyn ComponentHealth>>,
    metrics_source: Option<Arc<dyn MetricsSource>>,
}

impl Api {
    /// Creates an API with the default options.
    pub fn new(store: Store, env: Env, config: ApiConfig) -> Result<Self, ApiError> {
        Self::with_options(store, env, config, ApiOptions::default())
    }

    pub fn with_options(
        store: Store,
        env: Env,
        config: ApiConfig,
        options: ApiOptions,
    ) -> Result<Self, ApiError> {
        let keyring = Keyring::new(
            StoreReader::new(store.clone()),
            &config.encryption_keys,
            &config.token_keys,
            options.keyring_key,
        )?;
        let codec = Arc::new(ObjectCodec::new(env.clone(), keyring));
        Ok(Self::assemble(store, env, config, options, codec, None))
    }

    /// Returns an API over a private in-memory copy of the store. Unlike a dry run, a write to this sandbox is visible
    /// to its next request. The sandbox runs the same authorization and admission, but writes no audit or activity
    /// records. It calls the admission webhooks that existed when the copy was made, always as a dry run. It calls only
    /// the original API's conversion webhooks, and never an extension API server.
    pub fn sandbox(&self) -> Self {
        let (activity, audit) = (Arc::new(NullSink), Arc::new(NullSink));
        let config = ApiConfig { activity, audit, ..self.config().clone() };
        let options = ApiOptions {
            store_bytes_max: self.store_bytes_max(),
            admission: self.admission_deps().settings.clone(),
            ..Default::default()
        };
        let store = self.store().detached_copy();
        let codec = Arc::new(self.inner.codec.with_own_cache());
        Self::assemble(store, self.env().clone(), config, options, codec, Some(self))
    }

    /// For a sandbox, `original` is the API that it copies.
    fn assemble(
        store: Store,
        env: Env,
        config: ApiConfig,
        options: ApiOptions,
        codec: Arc<ObjectCodec>,
        original: Option<&Self>,
    ) -> Self {
        let reader = StoreReader::new(store.clone());
        let client = EgressContext { env: env.clone(), egress: config.egress.clone() };
        let kinds = Arc::new(match original {
            Some(original) => original.inner.kinds.for_sandbox(reader.clone()),
            None => KindCache::new(reader.clone()),
        });
        if options.metrics_source.is_some() {
            kinds.add_fallback_kinds(metrics_kinds());
        }
        let cluster_kinds = original.map(|it| it.inner.kinds.clone());
        let converter = Arc::new(Converter::new(client.clone(), cluster_kinds));
        let tokens = Arc::new(ServiceAccountTokens {
            store: reader.clone(),
            env: env.clone(),
            codec: codec.clone(),
            issuer: config.issuer.clone(),
            audiences: config.audiences.clone(),
            trust: original.map_or(options.token_trust, |it| it.inner.tokens.trust.clone()),
            first_key: config.token_keys.first().cloned().unwrap_or_default(),
        });
        let authenticator = Authenticator {
            store: reader.clone(),
            codec: codec.clone(),
            client: client.clone(),
            service_accounts: tokens.clone(),
            config: options.authentication,
            webhook: options.token_webhook,
        };
        let authorizer = Arc::new(match original {
            Some(original) => original.authorizer().with_store(reader.clone()),
            None => RequestAuthorizer::new(reader.clone(), client.clone(), options.authorization),
        });
        let admission_config = AdmissionConfigCache::new(reader.clone());
        if let Some(original) = original {
            admission_config.copy_static_manifests(original.admission_config());
            admission_config.freeze_webhooks();
        }
        let admission_deps = AdmissionDeps {
            is_sandbox: original.is_some(),
            is_envtest: options.is_envtest,
            settings: options.admission,
            store: reader.clone(),
            env: env.clone(),
            kinds: kinds.clone(),
            codec: codec.clone(),
            converter: converter.clone(),
            authorizer: authorizer.clone(),
            tokens: tokens.clone(),
            client: client.clone(),
            allocator: ServiceAllocator {
                store: reader.clone(),
                env: env.clone(),
                service_range: config.service_range,
                node_ports: config.node_ports.clone(),
                reserved_ports: original.map_or(options.reserved_ports, |it| {
                    it.inner.admission_deps.allocator.reserved_ports.clone()
                }),
            },
        };
        store.set_index_fn(PODS_PREFIX, Arc::new(pod_node_name));
        let inner = ApiInner {
            auditor: Auditor::new(env.clone(), config.audit.clone()),
            admission_config,
            flow_control: FlowControlCache::new(reader),
            quota_locks: QuotaLocks::new(),
            shared_events: SharedEvents::default(),
            store_bytes_max: options.store_bytes_max,
            record_authors: options.record_authors,
            members: options.members,
            client_cas: Mutex::new(options.client_cas),
            metrics_source: options.metrics_source,
            component_health: options.component_health,
            store,
            env,
            config,
            client,
            kinds,
            codec,
            converter,
            tokens,
            authenticator,
            authorizer,
            admission_deps,
        };
        Self { inner: Arc::new(inner) }
    }

    pub fn store(&self) -> &Store {
        &self.inner.store
    }

    pub fn env(&self) -> &Env {
        &self.inner.env
    }

    pub fn config(&self) -> &ApiConfig {
        &self.inner.config
    }

    /// Returns the current keys for service account tokens.
    pub fn tokens(&self) -> Result<Arc<TokenKeys>, TokenError> {
        self.inner.tokens.keys()
    }

    /// The keys that verify service account tokens, as a JSON Web Key Set.
    pub fn token_key_set(&self) -> Result<kactor_json::Value, TokenError> {
        self.inner.tokens.key_set()
    }

    /// The algorithms of those keys.
    pub fn token_algorithms(&self) -> Vec<&'static str> {
        self.inner.tokens.algorithms()
    }

    pub fn token_trust(&self) -> &TokenTrust {
        &self.inner.tokens.trust
    }

    pub fn admission_settings(&self) -> &AdmissionSettings {
        &self.admission_deps().settings
    }

    /// Replaces one admission plugin's webhooks or policies from files. They apply to the next request.
    pub fn set_static_manifests(&self, manifests: StaticManifests) {
        self.admission_config().set_static_manifests(manifests);
    }

    /// Restricts the use of the configured keys, which are trusted at first.
    pub fn set_key_trust(&self, trust: KeyTrust) {
        self.keyring().set_trust(trust);
    }

    pub(crate) fn keyring(&self) -> &Keyring {
        self.inner.codec.keyring()
    }

    /// Returns a stored object's decrypted bytes for the controllers' cache, or `None` if the encryption key is
    /// missing.
    pub fn decrypt_stored(&self, stored: &StoredObject) -> Option<Bytes> {
        self.codec().plaintext(stored).ok()
    }

    /// Returns the current API Priority and Fairness configuration.
    pub fn flow_control(&self) -> Arc<FlowControlConfig> {
        self.inner.flow_control.current()
    }

    pub(crate) fn component_health(&self) -> Option<&Arc<dyn ComponentHealth>> {
        self.inner.component_health.as_ref()
    }

    pub(crate) fn store_bytes_max(&self) -> Option<u64> {
        self.inner.store_bytes_max
    }

    pub(crate) fn members(&self) -> Option<&Arc<dyn MembershipControl>> {
        self.inner.members.as_ref()
    }

    pub(crate) fn records_authors(&self) -> bool {
        self.inner.record_authors
    }

    pub(crate) fn is_envtest(&self) -> bool {
        self.inner.admission_deps.is_envtest
    }

    pub(crate) fn client_cas(&self) -> Option<ClientCas> {
        self.inner.client_cas.lock().clone()
    }

    /// Replaces `ApiOptions::client_cas` and `ApiOptions::keyring_key` after the cluster's CA has changed. The first of
    /// `keyring_keys` encrypts, and all decrypt.
    pub fn set_ca(&self, client_cas: ClientCas, keyring_keys: Vec<[u8; 32]>) {
        *self.inner.client_cas.lock() = Some(client_cas);
        self.keyring().set_wrapping_keys(keyring_keys);
    }

    pub(crate) fn metrics_source(&self) -> Option<&Arc<dyn MetricsSource>> {
        self.inner.metrics_source.as_ref()
    }

    pub(crate) fn client(&self) -> &EgressContext {
        &self.inner.client
    }

    pub(crate) fn kind_cache(&self) -> &KindCache {
        &self.inner.kinds
    }

    pub(crate) fn codec(&self) -> &ObjectCodec {
        &self.inner.codec
    }

    pub(crate) fn shared_events(&self) -> &SharedEvents {
        &self.inner.shared_events
    }

    pub(crate) fn converter(&self) -> &Converter {
        &self.inner.converter
    }

    pub(crate) fn service_account_tokens(&self) -> &ServiceAccountTokens {
        &self.inner.tokens
    }

    pub(crate) fn authenticator(&self) -> &Authenticator {
        &self.inner.authenticator
    }

    pub(crate) fn authorizer(&self) -> &RequestAuthorizer {
        &self.inner.authorizer
    }

    pub(crate) fn admission_deps(&self) -> &AdmissionDeps {
        &self.inner.admission_deps
    }

    pub(crate) fn admission_config(&self) -> &AdmissionConfigCache {
        &self.inner.admission_config
    }

    pub(crate) fn auditor(&self) -> &Auditor {
        &self.inner.auditor
    }

    pub(crate) fn quota_locks(&self) -> &QuotaLocks {
        &self.inner.quota_locks
    }
}
