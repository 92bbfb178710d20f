//! A simulated worker: the production node agent connected to a control host over the simulated network, and simulated
//! pods (`SimContainerRuntime`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use kactor_agent::NodeConfig;
use kactor_agent::downward::NodeValues;
use kactor_agent::node_object::MachineInfo;
use kactor_agent::node_options::NodeOptions;
use kactor_agent::ports::{Duplex, KubeletConnector};
use kactor_agent::start::{NodeBackends, NodeSetup, start_node, start_session_client};
use kactor_agent::streams_actor::StreamRoutes;
use kactor_cluster::announce_actor::{ANNOUNCE, AnnounceActor, WorkerCallbacks};
use kactor_cluster::failure_reports_actor;
use kactor_cluster::hosts_actor::HostInfo;
use kactor_protocol::message::PeerRole;
use kactor_protocol::{HostId, Incarnation};
use kactor_runtime::env::Executor;
use kactor_runtime::watch;
use kactor_runtime::{ActorStartError, ActorSystem, ChildSpec, LocalDelivery};

use super::control::address_of;
use super::worker_spec::WorkerSpec;
use super::{SharedNetwork, SimCluster, SimInstruments};
use crate::container_runtime::SimContainerRuntime;
use crate::events::SimEvent;
use crate::observer::HostObserver;
use crate::world::SimHost;

/// A simulated worker. It persists across crashes.
pub struct SimWorkerHost {
    id: HostId,
    host: Rc<SimHost>,
    network: SharedNetwork,
    observer: HostObserver,
    instruments: SimInstruments,
    control_hosts: Vec<HostId>,
    spec: WorkerSpec,
    options: NodeOptions,
    /// The host's containers, which outlive the kactor process.
    runtime: SimContainerRuntime,
    dependencies: NodeBackends,
    n_starts: Cell<u64>,
    n_boots: Cell<u64>,
    /// The control hosts, as the running process knows them.
    known_hosts: RefCell<Option<watch::Receiver<Vec<HostId>>>>,
    system: RefCell<Option<ActorSystem>>,
}

/// A stub: nothing calls a simulated node's kubelet API.
struct NoKubeletApi;

impl KubeletConnector for NoKubeletApi {
    fn connect(&self) -> Box<dyn Duplex> {
        Box::new(tokio::io::duplex(1).0)
    }
}

impl SimWorkerHost {
    pub(super) fn new(cluster: &SimCluster, name: &str) -> Self {
        let host = cluster.world.host(name);
        let observer = cluster.observer(&host);
        let rng = cluster.world.rng(&format!("runtime {name}"));
        let runtime = SimContainerRuntime::new(
            (cluster.simulator_host.env(), host.env()),
            name,
            (rng, cluster.spec.container_behavior.clone()),
            Arc::new({
                let observer = observer.clone();
                move |event| observer.record(event)
            }),
        );
        Self {
            id: HostId::new(name).expect("simulated host names are valid"),
            dependencies: node_dependencies(&runtime),
            runtime,
            host,
            network: cluster.network(),
            observer,
            instruments: cluster.instruments.clone(),
            control_hosts: cluster.control_names(),
            spec: cluster.spec.workers.clone(),
            options: cluster.spec.workers.node_options(cluster.workers.borrow().len()),
            n_starts: Cell::new(0),
            n_boots: Cell::new(1),
            known_hosts: RefCell::default(),
            system: RefCell::default(),
        }
    }

    pub fn id(&self) -> &HostId {
        &self.id
    }

    pub fn name(&self) -> &str {
        self.id.as_str()
    }

    pub fn host(&self) -> &Rc<SimHost> {
        &self.host
    }

    pub fn is_up(&self) -> bool {
        self.system.borrow().is_some()
    }

    pub fn system(&self) -> Option<ActorSystem> {
        self.system.borrow().clone()
    }

    /// The container runtime.
    pub fn runtime(&self) -> &SimContainerRuntime {
        &self.runtime
    }

    pub(super) fn start(&self) {
        self.connect();
        self.start_node();
    }

    /// The first half of a start: the host connects to the cluster, but its node does not run yet.
    pub fn connect(&self) {
        self.n_starts.set(self.n_starts.get() + 1);
        let incarnation = Incarnation(self.n_starts.get());
        let transport = self.network.net.transport(&self.id);
        let transport = self.instruments.hooks.transport(self.id.as_str(), transport);
        let env = self.host.env().clone();
        let system = ActorSystem::with_transport(
            env,
            self.id.clone(),
            incarnation,
            LocalDelivery::ByValue,
            transport,
        );
        self.network.net.attach(&system, &[PeerRole::Worker]);
        self.network.set_live(&self.id, true);
        self.start_membership(&system).expect("a host's actors are started only once");
        self.observer.record(SimEvent::HostStarted);
        *self.system.borrow_mut() = Some(system);
    }

    /// The second half of a start, which on a slow machine comes much later.
    pub fn start_node(&self) {
        let system = self.system().expect("the host has connected");
        self.start_node_actors(&system).expect("a host's actors are started only once");
    }

    fn start_node_actors(&self, system: &ActorSystem) -> Result<(), ActorStartError> {
        let control_hosts = self.known_hosts.take().expect("a node starts once per process");
        let incarnation = Incarnation(self.n_starts.get());
        let session = start_session_client(system, incarnation, control_hosts)?;
        let dependencies = self.dependencies.clone();
        let config = node_config(self.name(), &self.spec);
        let mut deps = dependencies.agent_dependencies(system.env(), session.clone(), config);
        Arc::make_mut(&mut deps.kubelet_config).node = self.options.clone();
        let machine_info = MachineInfo {
            boot_id: format!("boot-{}-{}", self.name(), self.n_boots.get()),
            ..machine_info(self.name(), &self.spec, &dependencies.driver.version())
        };
        let setup = NodeSetup {
            name_suffix: None,
            deps,
            machine_info: Arc::new(machine_info),
            network: dependencies.network,
            dialer: dependencies.dialer,
            kubelet: Arc::new(NoKubeletApi),
            session,
            routes: StreamRoutes { system: system.clone(), local: None },
        };
        start_node(system, setup).map(drop)
    }

    fn start_membership(&self, system: &ActorSystem) -> Result<(), ActorStartError> {
        let (control_sender, control_hosts) = watch::channel(self.control_hosts.clone());
        self.known_hosts.replace(Some(control_hosts.clone()));
        let (address, started_at) = (address_of(self.name()), system.env().wall());
        let hooks = WorkerCallbacks {
            info: Arc::new(move || HostInfo {
                address,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                feature_level: kactor_state::FEATURE_LEVEL_MAX,
                started_at,
            }),
            control_hosts: Arc::new(move || control_hosts.borrow().clone()),
            on_hosts: Arc::new(move |hosts| {
                let names: Vec<HostId> = hosts.into_iter().map(|it| it.host).collect();
                control_sender.send_if_modified(|it| {
                    let is_new = *it != names;
                    *it = names;
                    is_new
                });
            }),
            on_membership: Arc::new(|_| {}),
            on_rejected: Arc::new(|_| {}),
        };
        failure_reports_actor::start_reporter(system, hooks.control_hosts.clone());
        let (actor_system, child) = (system.clone(), ChildSpec::new(ANNOUNCE, Executor::Control));
        system.start(child, move || AnnounceActor::new(actor_system.clone(), hooks.clone()))?;
        Ok(())
    }

    /// Simulates power loss, which also stops the pods.
    pub async fn crash(&self) {
        self.leave_network();
        self.network.powered_off.lock().insert(self.id.clone());
        self.host.crash().await;
        self.runtime.lose_power();
        self.n_boots.set(self.n_boots.get() + 1);
        self.observer.record(SimEvent::HostCrashed);
    }

    /// Simulates SIGKILL of kactor. The pods keep running.
    pub async fn kill(&self) {
        self.leave_network();
        self.host.kill().await;
    }

    fn leave_network(&self) {
        self.network.leave(&self.id);
        self.system.borrow_mut().take();
    }

    /// Restarts the host.
    pub fn restart(&self) {
        if !self.is_up() {
            self.start();
        }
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
        eviction_memory_bytes: None,
        huge_pages: Default::default(),
        is_in_user_namespace: false,
    }
}
