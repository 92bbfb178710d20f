//! The node of a simulated host: the production agent and volume owner, with simulated pods and disks.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use kactor_agent::NodeConfig;
use kactor_agent::downward::NodeValues;
use kactor_agent::node_object::MachineInfo;
use kactor_agent::node_options::NodeOptions;
use kactor_agent::ports::{Duplex, KubeletConnector, SessionClient};
use kactor_agent::start::{NodeActors, NodeBackends, NodeSetup, start_node};
use kactor_agent::streams_actor::StreamRoutes;
use kactor_runtime::{ActorStartError, ActorSystem};
use kactor_sim_volumes::whole_cluster::VolumeModels;

use super::SimCluster;
use super::control::address_of;
use super::worker_spec::WorkerSpec;
use crate::container_runtime::SimContainerRuntime;
use crate::world::SimHost;

/// What outlives the kactor process.
pub(super) struct SimNode {
    name: String,
    spec: WorkerSpec,
    options: NodeOptions,
    pub runtime: SimContainerRuntime,
    backends: NodeBackends,
    volumes: VolumeModels,
    n_boots: AtomicU64,
}

/// A stub: nothing calls a simulated node's kubelet API.
struct NoKubeletApi;

impl KubeletConnector for NoKubeletApi {
    fn connect(&self) -> Box<dyn Duplex> {
        Box::new(tokio::io::duplex(1).0)
    }
}

impl SimNode {
    pub fn new(cluster: &SimCluster, host: &SimHost) -> Self {
        let (name, observer) = (host.name(), cluster.observer(host));
        let rng = cluster.world.rng(&format!("runtime {name}"));
        let runtime = SimContainerRuntime::new(
            (cluster.simulator_host.env(), host.env()),
            name,
            (rng, cluster.spec.container_behavior.clone()),
            Arc::new(move |event| observer.record(event)),
        );
        let index = cluster.n_nodes.replace(cluster.n_nodes.get() + 1);
        Self {
            name: name.to_owned(),
            spec: cluster.spec.workers.clone(),
            options: cluster.spec.workers.node_options(index),
            backends: node_dependencies(&runtime),
            runtime,
            volumes: cluster.volumes.clone(),
            n_boots: AtomicU64::new(1),
        }
    }

    pub fn start(
        &self,
        system: &ActorSystem,
        session: Arc<dyn SessionClient>,
        routes: StreamRoutes,
    ) -> Result<NodeActors, ActorStartError> {
        let (name, backends) = (&self.name, self.backends.clone());
        let config = node_config(name, &self.spec);
        let mut deps = backends.agent_dependencies(system.env(), session.clone(), config);
        Arc::make_mut(&mut deps.kubelet_config).node = self.options.clone();
        deps.volume_owner = Some(self.volumes.start_owner(system, session.clone())?);
        let machine_info = MachineInfo {
            boot_id: format!("boot-{name}-{}", self.n_boots.load(Ordering::Relaxed)),
            ..machine_info(name, &self.spec, &backends.driver.version())
        };
        let setup = NodeSetup {
            name_suffix: None,
            deps,
            machine_info: Arc::new(machine_info),
            network: backends.network,
            dialer: backends.dialer,
            kubelet: Arc::new(NoKubeletApi),
            session,
            routes,
        };
        start_node(system, setup)
    }

    pub fn stop_process(&self) {
        self.volumes.stop_process(&self.name);
    }

    pub fn lose_power(&self) {
        self.volumes.lose_power(&self.name);
        self.runtime.lose_power();
        self.n_boots.fetch_add(1, Ordering::Relaxed);
    }
}

fn node_dependencies(runtime: &SimContainerRuntime) -> NodeBackends {
    let hollow = runtime.hollow_dependencies();
    NodeBackends {
        driver: runtime.driver(),
        pod_network: hollow.clone(),
        volumes: hollow.clone(),
        host_network: None,
        services: hollow.clone(),
        prober: runtime.prober(),
        network: hollow.clone(),
        dialer: hollow,
        pull_records: Arc::default(),
        devices: None,
        start_limiter: None,
    }
}

fn node_config(name: &str, spec: &WorkerSpec) -> NodeConfig {
    NodeConfig {
        node_name: name.to_owned(),
        cluster_domain: "cluster.local".to_owned(),
        pod_logs_dir: "/var/log/pods".into(),
        host_resolver: Default::default(),
        node_values: NodeValues {
            node_name: name.to_owned(),
            host_addresses: vec![address_of(name).ip().to_string()],
            allocatable_cpu_milli: i64::from(spec.cpus()) * 1000,
            allocatable_memory_bytes: spec.memory_bytes() as i64,
            ..NodeValues::default()
        },
        memory_bytes: spec.memory_bytes(),
    }
}

fn machine_info(name: &str, spec: &WorkerSpec, runtime_version: &str) -> MachineInfo {
    MachineInfo {
        hostname: name.to_owned(),
        addresses: vec![address_of(name).ip().to_string()],
        cpus: spec.cpus(),
        memory_bytes: spec.memory_bytes(),
        swap_bytes: 0,
        disk_bytes: 64 << 30,
        machine_id: format!("machine-{name}"),
        boot_id: String::new(),
        kernel_version: "6.0-simulated".to_owned(),
        os_image: "Simulated".to_owned(),
        architecture: "amd64".to_owned(),
        runtime_version: runtime_version.to_owned(),
        kubelet_version: kactor_apiserver::version::GIT_VERSION.to_owned(),
        kubelet_port: 10250,
        serves_dns: false,
        tests_paths: false,
        eviction_memory_bytes: None,
        huge_pages: Default::default(),
        is_in_user_namespace: false,
    }
}
