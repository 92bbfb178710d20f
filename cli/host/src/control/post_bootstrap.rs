//! Starts the controllers, scheduler, ingress and node, once the cluster's default objects are stored.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::Context;
use kactor_access::admission_files::AdmissionFiles;
use kactor_agent::start::NodeBackends;
use kactor_agent::start_limiter::PodStartLimiter;
use kactor_api::{Api, ServiceRange};
use kactor_control::ingress_polls;
use kactor_control::what_if::ControlPlaneObserver;
use kactor_control::{
    ApiEndpoints, ControlPlane, ControlPlaneSettings, Failover, HostNetwork, HostTasks, QuorumProbe,
};
use kactor_controllers::certificate_requests::SignFn;
use kactor_controllers::cluster_dns::ClusterDnsController;
use kactor_controllers::cronjob::HostTimeZone;
use kactor_controllers::node_ipam::CidrRange;
use kactor_controllers::root_ca::RootCaBundle;
use kactor_dataplane::Dataplane;
use kactor_ingress::IngressWorkers;
use kactor_keys::certificates::host_membership;
use kactor_kubelet::Kubelet;
use kactor_local_session::{LocalControlPlane, UnconnectedNode};
use kactor_runtime::ActorSystem;
use kactor_sessions::internal_calls::InternalCalls;
use kactor_sessions::streams::SessionStreams;
use kactor_store::MembershipControl;
use kactor_volume_ops::backups::{BackupStartup, SettingsPublisher};
use kactor_volume_ops::leader::{self, ClusterConnector};

use super::{encryption_setting, scheduler_config};
use crate::config::HostConfig;
use crate::host_facts::advertised_address;
use crate::network::ingress_addresses;
use crate::node::kubelet::KubeletServer;
use crate::node::offline;
use crate::node::startup::{NodeKind, NodeStartContext, start_local_node};

/// The inputs for the components that start once the bootstrap objects (default namespaces, RBAC roles and so on) are
/// durable.
pub(super) struct PostBootstrap {
    pub system: ActorSystem,
    pub api: Api,
    pub config: HostConfig,
    pub directory: kactor_transport::HostDirectory,
    pub ingress_problems: kactor_ingress::IngressProblems,
    pub admission_files: AdmissionFiles,
    pub addresses: Vec<IpAddr>,
    pub pod_cidr: CidrRange,
    pub pod_cidr6: Option<CidrRange>,
    pub service_range: ServiceRange,
    pub root_ca: RootCaBundle,
    pub csr_signer: SignFn,
    pub streams: SessionStreams,
    pub endpoints: ApiEndpoints,
    pub network: Arc<dyn HostNetwork>,
    pub members: Arc<dyn MembershipControl>,
    pub quorum: QuorumProbe,
    pub observer: ControlPlaneObserver,
    pub dataplane: Dataplane,
    pub backups: SettingsPublisher,
    /// The node's components and its kubelet API server.
    pub node: Option<(NodeBackends, KubeletServer)>,
    /// The node, if it was started before the control plane.
    pub early_node: Option<UnconnectedNode<Kubelet>>,
}

impl PostBootstrap {
    /// Starts the node now if its pods must not wait for a quorum.
    pub fn start_node_early(&mut self) -> anyhow::Result<()> {
        if let Some((backends, server)) =
            self.node.as_ref().filter(|_| offline::scope(&self.config).is_some())
        {
            let started = start_local_node(&self.node_context(server), backends.clone());
            self.early_node = Some(started.context("failed to start the node")?);
        }
        Ok(())
    }

    pub fn backup_startup(&self) -> BackupStartup<'_> {
        let selection = self.backups.settings.last_known().volumes.selection;
        BackupStartup { dir: &self.config.dir, node_name: &self.config.node_name, selection }
    }

    fn node_context(&self, server: &KubeletServer) -> NodeStartContext<'_> {
        NodeStartContext {
            system: &self.system,
            config: &self.config,
            directory: &self.directory,
            addresses: &self.addresses,
            kubelet: server.endpoint.address(),
            kind: NodeKind::Primary,
        }
    }

    pub fn start(mut self) -> anyhow::Result<()> {
        let control_plane = ControlPlane {
            system: self.system.clone(),
            api: self.api.clone(),
            members: self.members.clone(),
            streams: self.streams.clone(),
            endpoints: self.endpoints.clone(),
            settings: self.settings()?,
            observer: self.observer.clone(),
        };
        self.start_configuration_tasks(&control_plane);
        let failover = Failover {
            grace_period: self.config.node_grace_period,
            network: Some(self.network.clone()),
        };
        let sessions = control_plane
            .start_selected(failover, &self.config.controllers)
            .context("failed to start the controllers")?;
        encryption_setting::start(
            &self.config,
            self.endpoints.records.clone(),
            sessions.policies.clone(),
        );
        let workers =
            self.start_ingress().transpose().context("failed to start the ingress controller")?;
        let ingress_polls = ingress_polls::handler(self.api.store().clone(), workers);
        let backups = kactor_volume_ops::backups::handler(&self.api, self.backups.settings.clone());
        let calls = InternalCalls { backups, ingress_polls };
        let _ = sessions.internal_calls.set(calls); // The control plane starts only once.
        let quorum = self.quorum.clone();
        let _ = sessions.has_quorum.set(Box::new(move || quorum.failure().is_none()));
        let (store, nodes) = (self.api.store().clone(), Arc::new(self.streams.clone()));
        let hosts = Arc::new(ClusterConnector::new(self.system.clone(), store, nodes));
        leader::start(&self.system, self.api.clone(), self.endpoints.records.cluster(), hosts)
            .context("failed to start the leader of local volumes")?;
        let Some((node_dependencies, kubelet_server)) = self.node.take() else { return Ok(()) };
        let early_node = self.early_node.take();
        let node = self.node_context(&kubelet_server);
        let control = LocalControlPlane { sessions: &sessions, streams: &self.streams };
        let kubelet = early_node
            .map_or_else(|| start_local_node(&node, node_dependencies), Ok)
            .and_then(|it| it.connect(&self.config.node_name, &control))
            .context("failed to start the node")?;
        let start_limiter = PodStartLimiter::default();
        for index in 2..=self.config.n_nodes {
            let config = self.config.for_extra_node(index);
            sessions.node_cache.omit_summaries_for(&config.node_name);
            let extra_node = NodeStartContext { config: &config, kind: NodeKind::Extra, ..node };
            let node_dependencies = NodeBackends {
                start_limiter: Some(start_limiter.clone()),
                ..config.hollow_backends(self.system.env())
            };
            start_local_node(&extra_node, node_dependencies)
                .and_then(|it| it.connect(&config.node_name, &control))
                .with_context(|| format!("failed to start node {}", config.node_name))?;
        }
        let records = self.endpoints.records.clone();
        let is_host_key = move |name: &str, key_hash: &[u8; 32]| {
            host_membership((&records.hosts(), &records.unreadable_hosts()), name, key_hash)
                == kactor_apiserver::HostMembership::Member
        };
        kubelet_server.serve(self.system.env(), kubelet, Box::new(is_host_key))
    }

    /// Starts the tasks that write this host's role, identity Lease, settings and manifests to the cluster.
    fn start_configuration_tasks(&self, control_plane: &ControlPlane) {
        let manifests = self.config.manifests_dir.clone().map(|it| Arc::new(it) as _);
        let admission = self.admission_files.clone();
        let tasks = HostTasks {
            has_node: self.node.is_some(),
            manifests,
            settings: self.config.settings.clone(),
            admission_fingerprint: Arc::new(move || admission.fingerprint()),
            load_balancer_pool: self.config.load_balancer_pool.clone(),
            disabled: self.config.disabled,
        };
        tasks.start(control_plane);
    }

    /// Returns `None` if the ingress controller is disabled.
    fn start_ingress(&self) -> Option<Result<IngressWorkers, kactor_runtime::ActorStartError>> {
        let cache = self.observer.cache()?;
        let (listen, endpoints, own_endpoints) =
            (self.config.listen, self.endpoints.clone(), self.endpoints.clone());
        // Use the address in the host record, as the leader does; otherwise this host and the leader would overwrite
        // each other's Ingress status forever.
        let address = Arc::new(move || {
            let record = own_endpoints.records.host(&own_endpoints.host);
            record.map_or_else(|| advertised_address(listen, None), |it| it.address).ip()
        });
        let other_addresses = Arc::new(move || -> Vec<IpAddr> {
            endpoints.endpoints().into_iter().skip(1).map(|it| it.address).collect()
        });
        let Some(ingress_listen) = ingress_addresses::ingress_listen(&self.config) else {
            let classes = self.config.ingress_classes.clone();
            kactor_ingress::withdraw_address(
                self.api.clone(),
                cache,
                classes,
                address,
                other_addresses,
            );
            return None;
        };
        let records = self.endpoints.records.clone();
        let control_hosts = Arc::new(move || {
            let hosts = records.hosts();
            let control_hosts = hosts.iter().filter(|it| it.1.is_control() && !it.1.leaving);
            control_hosts.map(|it| it.0.to_string()).collect()
        });
        Some(kactor_ingress::start(kactor_ingress::IngressConfig {
            system: self.system.clone(),
            acme: self.config.acme.clone(),
            adopted_classes: self.config.ingress_classes.clone(),
            cluster_domain: self.config.saved.cluster_domain.clone(),
            api: self.api.clone(),
            cache,
            listen: ingress_listen,
            node_ports: self.config.node_ports.clone(),
            address,
            peer_addresses: other_addresses,
            control_hosts,
            proxy: self.dataplane.proxy(),
            problems: self.ingress_problems.clone(),
        }))
    }

    fn scheduler_config(&self) -> anyhow::Result<kactor_scheduler::SchedulerConfiguration> {
        let Some(file) = &self.config.scheduler_config_file else { return Ok(Default::default()) };
        let configuration = scheduler_config::read(file)?;
        if !configuration.notes.is_empty() {
            tracing::warn!("{}: {}", file.display(), configuration.notes.join("; "));
        }
        Ok(configuration)
    }

    /// The cluster settings for the controllers and the scheduler.
    fn settings(&self) -> anyhow::Result<ControlPlaneSettings> {
        Ok(ControlPlaneSettings {
            pod_cidr: self.pod_cidr,
            pod_cidr6: self.pod_cidr6,
            root_ca: self.root_ca.clone(),
            cluster_dns: ClusterDnsController { address: self.service_range.dns() },
            sign: Some(self.csr_signer.clone()),
            host_time_zone: host_time_zone(),
            scheduler: self.scheduler_config()?,
            #[cfg(debug_assertions)]
            before_reconcile: crate::test_hooks::panic_hook()?,
            #[cfg(not(debug_assertions))]
            before_reconcile: None,
        })
    }
}

/// As in kube-controller-manager, an invalid setting means UTC.
fn host_time_zone() -> HostTimeZone {
    let variable = std::env::var("TZ").ok();
    HostTimeZone::detect(variable.as_deref(), |path| std::fs::read(path)).unwrap_or_else(|error| {
        tracing::warn!(
            setting = error.setting,
            "failed to load the host's time zone, so CronJobs without timeZone use UTC; correct TZ or /etc/localtime"
        );
        HostTimeZone::default()
    })
}
