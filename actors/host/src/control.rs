//! Creates, connects and starts everything that runs on a control host.
//!
//! The order is store → API → HTTP server; then, once the bootstrap objects are durable, the cache, controllers,
//! scheduler and node. All dependencies between components are passed here and nowhere else. Startup is fast because no
//! component waits for anything that it does not need: the HTTP server listens as soon as the API exists, and `/readyz`
//! returns 200 when the bootstrap objects are durable. Controllers start only after their RBAC roles exist, so that
//! their requests are not rejected and they need not back off.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context;
use kactor_api::{Api, ApiConfig, ApiOptions, Endpoint, ServiceRange};
use kactor_apiserver::{
    ApiServer, ApiServerConfig, ApiServerLimits, EgressClient, KubeletScraper, Listener,
};
use kactor_cluster::records::ClusterRecords;
use kactor_control::what_if::ControlPlaneObserver;
use kactor_control::{ApiEndpoints, bootstrap};
use kactor_controllers::root_ca::RootCaBundle;
use kactor_drivers::driver::Driver;
use kactor_history::{ChangeFeed, History};
use kactor_pki::CERTIFICATE_LIFETIME;
use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::{ActorSystem, watch};
use kactor_sessions::streams::SessionStreams;
use kactor_transport::HostTransport;

use self::admin_backend::ControlAdminBackend;
use self::ca_rotation::CaRotation;
use self::ca_rotation::fetch_handler::CaFetchHandler;
use self::ca_rotation::local::ControlCas;
use self::ipv6_listener::Ipv6Listener;
use self::join_handler::JoinHandler;
use self::key_proof::{KeyProof, LoadedKeys};
use self::manifest_sync::ManifestProblems;
use self::membership::LocalControlHost;
use self::post_bootstrap::PostBootstrap;
use self::quorum::QuorumProbe;
use self::serving::{listen, load_encryption_key, readiness_checks};
use crate::access::audit_log::AuditLog;
use crate::access::authentication::SERVICE_ACCOUNT_ISSUER;
use crate::backup::scheduler::SnapshotScheduler;
use crate::ca_sync::CaSync;
use crate::config::{HostConfig, config_summary};
use crate::dataplane::Dataplane;
use crate::file_monitor::FileMonitor;
use crate::network::{bind, cidrs, load_balancer_pool};
use crate::node::create_node_dependencies;
use crate::node::kubelet::{self, KubeletListener, KubeletServer};
use crate::rejoin::RejoinSignal;
use crate::replica::RunningStore;
use crate::runtime_kind::RuntimeKind;
use crate::shared_pki::SharedPki;
use crate::{host_facts, release};

pub use self::activity_sink::TraceEventSink;
pub use self::certificates::csr_signer_for;
pub use self::serving::AdminKubeconfigIssuer;

mod activity_sink;
mod admin_backend;
mod api_address;
mod ca_rotation;
mod certificates;
mod component_status;
mod diagnosis;
mod host_metrics;
mod hosts_status;
mod ingress_polls;
mod internal_client;
mod ipv6_listener;
mod join_handler;
mod key_proof;
mod key_rotation;
mod manifest_sync;
mod membership;
mod post_bootstrap;
mod quorum;
mod role_label;
pub mod scheduler_config;
mod serving;
mod shared_settings;

/// The running components of a control host.
pub struct ControlHost {
    pub system: ActorSystem,
    pub api_server: Arc<ApiServer>,
    pub listener: Arc<Listener>,
    /// The kubelet API server, if this host has a node.
    pub kubelet: Option<KubeletListener>,
    pub api: Api,
    /// Issues the administrator's kubeconfig.
    pub kubeconfig_issuer: AdminKubeconfigIssuer,
    /// The container runtime, if this host has a node.
    pub container_runtime: Option<Arc<dyn Driver>>,
    /// Fires when this host must restart to rejoin a cluster that has since been restored from a snapshot or recovered.
    pub rejoin: RejoinSignal,
    replica: RunningStore,
    connections: Arc<HostTransport>,
    dataplane: Dataplane,
    ipv6_listener: Arc<Ipv6Listener>,
    audit: Option<Arc<AuditLog>>,
    history: Option<Arc<History>>,
    /// Set if the components that start after bootstrap failed to start.
    startup_error: watch::Receiver<Option<String>>,
}

/// How long shutdown waits for the leadership transfer.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

impl ControlHost {
    /// Starts all components. The startup steps that fsync files run on the calling thread, before any request is
    /// served.
    pub async fn start(env: &Env, config: &HostConfig) -> anyhow::Result<Self> {
        let service_range: ServiceRange = config
            .service_cidr
            .parse()
            .with_context(|| format!("--service-cidr {}", config.service_cidr))?;
        let (pod_cidr, pod_cidr6) = cidrs::parse_pod_cidrs(&config.pod_cidr)?;
        let addresses = host_facts::addresses(config.preferred_ip());
        let kubelet_socket = match config.runtime {
            RuntimeKind::None => None,
            _ => Some(kubelet::bind(&config.dir, config.kubelet_listen, config.listen)?),
        };
        let socket = bind(config.listen)?;
        let local_address =
            socket.local_addr().context("failed to get the API's listen address")?;
        let is_new_cluster = !config.dir.pki().exists();
        let pki = kactor_apiserver::open_pki(env, &config.dir.pki())
            .await
            .context("failed to load the cluster's keys")?;
        let encryption_key = load_encryption_key(env, &config.dir)?;
        let loaded_keys = LoadedKeys::new(&config.dir, &pki, &encryption_key.secret)?;
        let pki = SharedPki::open(&config.dir, pki.with_lifetime(release::certificate_lifetime()))?;
        let local_host = LocalControlHost::open(env, config, &pki, local_address).await?;
        let system = local_host.system.clone();
        let joined = config.identity.as_ref().is_some_and(|it| it.joined);
        let change_feed = config.history.map(|_| Arc::new(ChangeFeed::default()));
        let apply_observer =
            change_feed.clone().map(|it| it as Arc<dyn kactor_store::ApplyObserver>);
        let replica = RunningStore::start(&system, &config.dir, joined, apply_observer).await?;
        let store = replica.store().clone();
        cidrs::check_stored(&config.service_cidr, &store)?;
        let records = ClusterRecords::new(store.clone(), replica.cluster().to_owned())
            .with_write_fence(replica.replica().write_fence());
        let quorum = QuorumProbe::start(&store, replica.members());
        let activity_sink = Arc::new(activity_sink::TraceEventSink::new(system.clone()));
        let audit = config.access.audit.as_ref().map(|it| AuditLog::start(env, it)).transpose()?;
        let audit = audit.map(Arc::new);
        let egress = EgressClient::new(env);
        let health = component_status::LeaderHealthCheck {
            system: system.clone(),
            store: store.clone(),
            members: replica.members(),
            connections: Arc::downgrade(&local_host.connections),
        };
        let streams = SessionStreams::new(system.clone());
        let node_streams = Arc::new(streams.clone());
        let options = ApiOptions {
            client_cas: Some(pki.current().client_cas()),
            keyring_key: Some(pki.current().keyring_key()),
            component_health: Some(Arc::new(health)),
            metrics_source: Some(Arc::new(KubeletScraper::new(&node_streams, env.clone()))),
            record_authors: config.history.is_some(),
            ..config.access.api_options()?
        };
        let store_bytes_max = options.store_bytes_max;
        let api = Api::with_options(
            store.clone(),
            env.clone(),
            ApiConfig {
                service_range,
                node_ports: 30000..=32767,
                encryption_keys: vec![encryption_key],
                token_keys: vec![pki.current().token_key_pkcs8()],
                issuer: SERVICE_ACCOUNT_ISSUER.to_owned(),
                audiences: vec![SERVICE_ACCOUNT_ISSUER.to_owned()],
                endpoint: Endpoint { address: addresses[0], port: config.listen.port() },
                activity: activity_sink,
                audit: match &audit {
                    Some(log) => log.clone(),
                    None => Arc::new(kactor_api::NullSink),
                },
                egress: Arc::new(egress.clone()),
            },
            options,
        )
        .context("failed to set up the API")?;
        let local_cas = Box::new(ControlCas { pki: pki.clone(), dir: config.dir.clone() });
        let ca_rotation = Arc::new(CaRotation {
            system: system.clone(),
            api: api.clone(),
            records: records.clone(),
            members: replica.members(),
            connections: local_host.connections.clone(),
            pki: pki.clone(),
            sync: CaSync::new(local_cas, &config.dir, &local_host.connections),
        });
        api.set_ca(pki.current().client_cas(), pki.current().keyring_keys());
        let host = (&config.dir, system.host());
        let key_proof = KeyProof::new(&api, &records, host, loaded_keys, is_new_cluster);

        let history = match config.history.zip(change_feed) {
            Some((limits, feed)) => {
                Some(History::start(&api, feed, config.dir.history(), replica.cluster(), limits))
            }
            None => {
                kactor_history::remove_files(&config.dir.history());
                None
            }
        };
        let dataplane = Dataplane::new(env, config);
        let node_dependencies = create_node_dependencies(env, config, &dataplane).await?;
        let container_runtime = node_dependencies.as_ref().map(|it| it.driver.clone());
        let manifest_problems = ManifestProblems::default();
        let ready = Arc::new(AtomicBool::new(false));
        let observer = ControlPlaneObserver::default();
        let snapshots = config.snapshots.as_ref().map(|it| {
            let host = config_summary(config);
            let key_proof = key_proof.clone();
            let check_keys = Box::new(move || key_proof.ensure_restorable());
            SnapshotScheduler::start(&store, &config.dir, replica.cluster(), host, it, check_keys)
        });
        let api_server = ApiServer::new(ApiServerConfig {
            api: api.clone(),
            env: env.clone(),
            node_streams,
            admin_backend: Arc::new(ControlAdminBackend {
                system: system.clone(),
                store: store.clone(),
                dir: config.dir.clone(),
                snapshots,
                config: config_summary(config),
                manifest_problems: manifest_problems.clone(),
                pki: pki.clone(),
                ready: ready.clone(),
                container_runtime: container_runtime.clone(),
                records: records.clone(),
                members: replica.members(),
                replica_id: replica.id(),
                store_bytes_max,
                connections: local_host.connections.clone(),
                rejoin_failure: local_host.rejoin_failure.clone(),
                quorum: quorum.clone(),
                observer: observer.clone(),
                dataplane: dataplane.clone(),
                api: api.clone(),
                history: history.clone(),
                files: FileMonitor::start(env, &config.dir),
                key_proof: key_proof.clone(),
                undecryptable: Default::default(),
            }),
            cluster_handler: Arc::new(JoinHandler {
                api: api.clone(),
                env: env.clone(),
                records: records.clone(),
                members: replica.members(),
                replica: replica.replica(),
                pki: pki.clone(),
                ca_rotation: ca_rotation.clone(),
                dir: config.dir.clone(),
                host: system.host().clone(),
                pod_cidr: config.pod_cidr.clone(),
                service_cidr: config.service_cidr.clone(),
                settings: config.saved.clone(),
            }),
            health_checks: readiness_checks(&records, &quorum, &ready),
            limits: ApiServerLimits::default(),
            advertised_address: SocketAddr::new(addresses[0], config.listen.port()).to_string(),
        });
        api_server.set_web_ui(Arc::new(kactor_ui::EmbeddedUi));
        egress.set_api_server(&api_server);
        let root_ca = share_cas_with_api(&pki, &api, &api_server);
        let issuer = local_host.certificate_issuer(config, &records, &pki)?;
        let handler = Arc::new(CaFetchHandler {
            env: env.clone(),
            api_server: api_server.clone(),
            pki: pki.clone(),
            directory: local_host.connections.directory().clone(),
            issuer: issuer.clone(),
        });
        let (listener, serving_cert, tls) =
            listen((env, socket), config, &pki, &addresses, service_range, handler)?;
        api_server.set_listener(&listener);
        let ipv6_listener = Ipv6Listener::new(env, local_address, &api_server, tls);
        let api_address = api_address::ApiAddress {
            api: api.clone(),
            records: records.clone(),
            node_name: config.node_name.clone(),
            serving_cert: serving_cert.clone(),
            ipv6_listener: ipv6_listener.clone(),
        };
        env.spawn(Executor::Control, api_address.run());
        env.spawn(Executor::Blocking, system.clone().repack_records_periodically());
        let rejoin =
            local_host.start_actors(config, &records, &replica, (&pki, &issuer, serving_cert))?;
        let kubeconfig_issuer =
            AdminKubeconfigIssuer::new(env, &pki, listener.address(), CERTIFICATE_LIFETIME);

        let kubelet_server = kubelet_socket
            .map(|it| {
                KubeletServer::new(
                    env,
                    &pki,
                    &config.node_name,
                    config.preferred_ip(),
                    &addresses,
                    it,
                )
            })
            .transpose()?;
        ca_rotation.start()?;
        let kubelet = kubelet_server.as_ref().map(|it| it.endpoint.clone());
        let endpoints = ApiEndpoints {
            records: records.clone(),
            connected_hosts: local_host.connections.connected_hosts(),
            host: system.host().clone(),
            local: api.config().endpoint,
        };
        let startup = PostBootstrap {
            dataplane: dataplane.clone(),
            system: system.clone(),
            api: api.clone(),
            config: config.clone(),
            manifest_problems,
            addresses,
            pod_cidr,
            pod_cidr6,
            service_range,
            root_ca,
            csr_signer: certificates::csr_signer(env, &pki),
            streams,
            endpoints,
            members: replica.members(),
            observer,
            node: node_dependencies.zip(kubelet_server),
        };
        let (startup_error_sender, startup_error) = watch::channel(None);
        env.spawn(Executor::Control, async move {
            bootstrap(&startup.api, &startup.endpoints).await;
            let run = async {
                key_proof.compare().await?;
                ready.store(true, Ordering::Release);
                if let Some(pool) = startup.config.load_balancer_pool.clone() {
                    let update = load_balancer_pool::store_in_cluster(startup.api.clone(), pool);
                    startup.api.env().spawn(Executor::Control, update);
                }
                startup.start()?;
                key_proof.maintain().await
            };
            if let Err(error) = run.await {
                startup_error_sender.send_replace(Some(format!("{error:#}")));
            }
            // Keep the channel open, so that `wait_for_failure` keeps waiting.
            startup_error_sender.closed().await;
        });
        let connections = local_host.connections;
        Ok(Self {
            system,
            api_server,
            listener,
            kubelet,
            api,
            kubeconfig_issuer,
            container_runtime,
            rejoin,
            replica,
            connections,
            dataplane,
            ipv6_listener,
            audit,
            history,
            startup_error,
        })
    }

    /// Completes when an administrator has rejected the log entry that this store could not apply, so that a restart
    /// can skip it.
    pub async fn wait_until_entry_rejected(&self) {
        self.replica.wait_until_entry_rejected().await;
    }

    /// Explains why writes and consistent reads are unavailable while no leader is known.
    pub fn no_leader_reason(&self) -> Option<String> {
        diagnosis::no_leader_reason(self.api.store(), &self.connections)
    }

    /// Completes with the reason when this host has a fatal error.
    pub async fn wait_for_failure(&self) -> String {
        let mut startup_error = self.startup_error.clone();
        let startup_error = async move {
            match startup_error.wait_for(Option::is_some).await {
                Ok(reason) => reason.clone().unwrap_or_default(),
                Err(_) => std::future::pending().await, // The executors are shutting down.
            }
        };
        tokio::select! {
            biased;
            reason = self.replica.wait_for_failure() => reason,
            reason = startup_error => reason,
            reason = self.system.wait_for_failure() => reason.to_string(),
        }
    }

    /// Transfers leadership, drains in-flight requests, then stops the actors, the store last. Pods keep running.
    pub async fn stop(self, grace: Duration) {
        self.api_server.drain();
        let env = self.system.env().clone();
        tokio::select! {
            biased;
            result = self.replica.transfer_leadership() => {
                if let Err(error) = result {
                    tracing::warn!(error = %ErrorChain(&error), "failed to transfer leadership; the other hosts will elect a leader after this one stops");
                }
            }
            () = env.sleep(LEADER_TRANSFER_TIMEOUT) => {}
        }
        let kubelet = async {
            if let Some(kubelet) = &self.kubelet {
                kubelet.drain(grace).await;
            }
        };
        let api =
            futures::future::join(self.listener.drain(grace), self.ipv6_listener.drain(grace));
        futures::join!(self.dataplane.drain(grace), api, kubelet);
        self.system.stop_all().await;
        if let Some(history) = &self.history {
            history.close();
        }
        if let Some(log) = &self.audit {
            log.flush(&env).await;
        }
        self.connections.close().await;
    }
}

/// Makes the API reload the cluster's CAs when they change. Returns the bundle that the root CA controller publishes.
fn share_cas_with_api(pki: &SharedPki, api: &Api, api_server: &Arc<ApiServer>) -> RootCaBundle {
    api_server.set_front_proxy_pki(&pki.current());
    let root_ca = RootCaBundle::from(pki.current().ca_pem());
    let (api, api_server, bundle) = (api.clone(), api_server.clone(), root_ca.clone());
    pki.on_change(move |pki| {
        api.set_ca(pki.client_cas(), pki.keyring_keys());
        api_server.set_front_proxy_pki(pki);
        bundle.set(pki.ca_pem());
        Ok(())
    });
    root_ca
}
