//! Starts a copy of a cluster: an in-memory store, new keys, the API, controllers, the scheduler and hollow nodes.
//!
//! Such a copy is called a fork. It never starts the components that could affect the real cluster: a Raft replica,
//! connections to other hosts, the ingress proxy, scheduled snapshots or a telemetry exporter.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use kactor_api::{Api, ApiConfig, ApiOptions, EncryptionKey};
use kactor_apiserver::KubeletScraper;
use kactor_apiserver::activity_sink::TraceEventSink;
use kactor_cluster::records::ClusterRecords;
use kactor_control::what_if::ControlPlaneObserver;
use kactor_control::{ApiEndpoints, ControlPlane, ControlPlaneSettings, csr_signer_for};
use kactor_controllers::cluster_dns::ClusterDnsController;
use kactor_local_session::LocalControlPlane;
use kactor_model::meta;
use kactor_pki::Pki;
use kactor_protocol::{HostId, Incarnation, ReplicaId};
use kactor_runtime::env::Env;
use kactor_runtime::{ActorSystem, LocalDelivery, watch};
use kactor_sessions::streams::SessionStreams;
use kactor_store::{MembershipControl, MembershipError, MembershipState, Store};

use crate::copied_pods::CopiedPods;
use crate::nodes::{create_node, start_hollow_node};
use crate::source::{PKI_DIR, SourceCluster, is_ready, with_memory_disk};

/// The name of the copy's only host.
pub(crate) const HOST_NAME: &str = "fork";
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(300);
const SCHEDULER_BACKOFF: Duration = Duration::from_millis(50);

pub(crate) struct ClusterCopy {
    pub system: ActorSystem,
    pub api: Api,
    pub pki: Arc<Pki>,
    pub streams: Arc<SessionStreams>,
    pub observer: ControlPlaneObserver,
}

impl ClusterCopy {
    /// Starts a hollow node for each Ready node other than `lost_node`.
    pub async fn start(
        env: &Env,
        source: &SourceCluster,
        lost_node: Option<&str>,
    ) -> anyhow::Result<Self> {
        let (env, host) = (with_memory_disk(env), HostId::new(HOST_NAME)?);
        let system =
            ActorSystem::new(env.clone(), host.clone(), Incarnation(1), LocalDelivery::ByValue);
        let pki = kactor_apiserver::open_pki(&env, Path::new(PKI_DIR))
            .await
            .context("failed to create keys")?;
        let pki = Arc::new(pki);
        let store = Store::in_memory(env.clone());
        source.copy_to(&store, pki.ca_pem()).await?;
        let config = ApiConfig {
            activity: Arc::new(TraceEventSink::new(system.clone())),
            ..source.api_config(&pki, EncryptionKey::generate(&env, 1))
        };
        let streams = Arc::new(SessionStreams::new(system.clone()));
        let mut options =
            ApiOptions { client_cas: Some(pki.client_cas()), ..ApiOptions::default() };
        // In a simulated host loss, autoscalers must not react to the usage of hollow nodes.
        if lost_node.is_none() {
            options.metrics_source = Some(Arc::new(KubeletScraper::new(&streams, env.clone())));
        }
        let api = Api::with_options(store.clone(), env.clone(), config, options)?;
        let bootstrapped = api.bootstrap(system.deadline(BOOTSTRAP_TIMEOUT)).await;
        bootstrapped
            .map_err(|it| anyhow!("failed to update the cluster's bootstrap objects: {it}"))?;
        let mut nodes = source.list("//nodes/");
        for nth in 1..=source.n_new_nodes {
            nodes.push(create_node(&api, nth).await?);
        }

        let observer = ControlPlaneObserver::default();
        let signing_pki = pki.clone();
        let mut control_plane = ControlPlane {
            system: system.clone(),
            api: api.clone(),
            members: Arc::new(SingleMember(host.clone())),
            streams: SessionStreams::clone(&streams),
            endpoints: ApiEndpoints {
                records: ClusterRecords::new(store, HOST_NAME.to_owned()),
                connected_hosts: watch::channel(Arc::default()).1,
                host,
                local: api.config().endpoint,
            },
            settings: ControlPlaneSettings {
                pod_cidr: source.pod_cidrs.0,
                pod_cidr6: source.pod_cidrs.1,
                root_ca: pki.ca_pem().into(),
                cluster_dns: ClusterDnsController { address: source.service_range.dns() },
                before_reconcile: None,
                sign: Some(csr_signer_for(&env, Box::new(move || signing_pki.clone()))),
                host_time_zone: kactor_controllers::cronjob::HostTimeZone::default(),
                scheduler: Default::default(),
            },
            observer: observer.clone(),
        };
        // Only a simulated host loss measures how long things take.
        let skips_delays = lost_node.is_none();
        if skips_delays {
            let back_off = &mut control_plane.settings.scheduler.back_off;
            (back_off.min, back_off.max) = (SCHEDULER_BACKOFF, SCHEDULER_BACKOFF);
        }
        let sessions = control_plane.start().context("failed to start the controllers")?;
        let control = LocalControlPlane { sessions: &sessions, streams: &streams };
        let mut pods = CopiedPods::by_node(source);
        for node in nodes {
            let name = meta::name(&node);
            if is_ready(&node) && Some(name) != lost_node {
                let pods = pods.remove(name).unwrap_or_default();
                start_hollow_node(
                    &system,
                    &control,
                    &node,
                    pods,
                    skips_delays,
                    source.programs.as_ref(),
                )
                .with_context(|| format!("failed to start node {name}"))?;
            }
        }
        Ok(Self { system, api, pki, streams, observer })
    }
}

/// A fork's Raft membership: always this one host.
struct SingleMember(HostId);

fn reject_membership_change() -> Result<(), MembershipError> {
    Err(MembershipError::Rejected { reason: "a fork has no other hosts".to_owned() })
}

#[async_trait::async_trait]
impl MembershipControl for SingleMember {
    fn state(&self) -> MembershipState {
        MembershipState {
            voters: vec![BTreeSet::from([ReplicaId(1)])],
            hosts: BTreeMap::from([(ReplicaId(1), self.0.clone())]),
            is_committed: true,
            ..MembershipState::default()
        }
    }

    async fn add_learner(&self, _: ReplicaId, _: &HostId) -> Result<(), MembershipError> {
        reject_membership_change()
    }

    async fn set_voters(&self, _: BTreeSet<ReplicaId>) -> Result<(), MembershipError> {
        reject_membership_change()
    }

    async fn remove_learner(&self, _: ReplicaId) -> Result<(), MembershipError> {
        reject_membership_change()
    }

    async fn transfer_leader(&self, _: ReplicaId) -> Result<(), MembershipError> {
        reject_membership_change()
    }
}
