//! Fills a node with real containers to measure the memory per pod, and churns them to check that kactor's memory and
//! CPU use stay flat. The churn results are compared with those of the kubelet with containerd.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, TestHosts, busybox};
use serde_json::{Value, json};

use crate::kubelet::KubeletCluster;
use crate::metric::{Goal, Metric, Unit, compare, table};
use crate::pods::{PODS, can_run_containers, pod, start_container_host};
use crate::{hosts, ready, scaled, setting, stub_kubelet, usage, wait_seconds};

/// The node's pod capacity.
const PODS_MAX: usize = 110;
/// Ten pods per second.
const CHURN_INTERVAL: Duration = Duration::from_millis(100);
const CHURN_MINUTES: usize = 10;
/// Events expire after an hour, and the control plane grows until then.
const LONG_CHURN_MINUTES: usize = 70;
/// kactor returns freed memory to the operating system every 30 seconds.
const SETTLE_SECONDS: usize = 35;

/// Measures what each further pod adds to the memory of all of kactor's processes, and to the kernel's.
pub async fn measure_full_node() -> Vec<Metric> {
    let Some(cluster) = start_container_host().await else { return Vec::new() };
    let mut node = ChurnedNode::connect(&ClientAccess::admin(&cluster)).await;
    let (n_pods, mut memory, mut kernel) = (scaled(PODS_MAX).max(2), Vec::new(), Vec::new());
    for n in [1, n_pods] {
        node.fill(n).await;
        wait_seconds(SETTLE_SECONDS).await;
        memory.push(usage::proportional_mb(&usage::processes_of(&cluster)));
        kernel.push(usage::machine_kernel_mb());
    }
    let [per_pod, kernel_per_pod] =
        [&memory, &kernel].map(|it| (it[1] - it[0]) / (n_pods - 1) as f64);
    vec![
        Metric::new("host with one pod: memory", memory[0], Unit::Megabytes),
        Metric::new(format!("host with {n_pods} pods: memory"), memory[1], Unit::Megabytes),
        Metric::new("memory per running pod", per_pod, Unit::Megabytes).goal(Goal::Value(0.8)),
        Metric::new("kernel memory per running pod", kernel_per_pod, Unit::Megabytes),
    ]
}

pub fn measure() -> Vec<Metric> {
    if !can_run_containers() {
        return Vec::new();
    }
    let kactor = with_worker("embedded", async |access, pids, hosts| {
        let all_pids = || hosts.all().iter().flat_map(|it| usage::processes_in(it.dir())).collect();
        churn(access, pids, all_pids).await
    });
    // Print kactor's results now, so that they are not lost if the kubelet's run fails.
    print!("{}", table(&kactor));
    let peer = KubeletCluster::run(async |it| {
        let pids = ClusterPids {
            system: "Kubernetes",
            node: it.daemon_pids(),
            control_plane: it.control_plane.pids(),
        };
        churn(&it.control_plane.access, &pids, || it.pids()).await
    });
    compare(kactor, &peer.unwrap_or_default())
}

/// Measures the control plane until its memory has stopped growing. A hollow worker makes the same requests as a real
/// one, and does not occupy the machine for the hour. That leaves enough CPU time to run Kubernetes meanwhile.
pub async fn measure_long() -> Vec<Metric> {
    let kactor = tokio::task::spawn_blocking(|| {
        let metrics = with_worker("hollow", async |access, pids, _| churn_long(access, pids).await);
        print!("{}", table(&metrics));
        metrics
    });
    let mut peer = Vec::new();
    if let Some(kubernetes) = stub_kubelet::start_cluster(1).await {
        let access = &kubernetes.access;
        let pids = ClusterPids {
            system: "Kubernetes",
            node: Vec::new(),
            control_plane: kubernetes.pids(),
        };
        peer = tokio::select! {
            metrics = churn_long(access, &pids) => metrics,
            never = stub_kubelet::start_pods(access) => never,
            never = stub_kubelet::stop_pods(access) => never,
        };
    }
    compare(kactor.await.unwrap(), &peer)
}

async fn churn_long(access: &ClientAccess, pids: &ClusterPids) -> Vec<Metric> {
    let (mut node, n_pods) = (ChurnedNode::connect(access).await, scaled(PODS_MAX));
    node.fill(n_pods).await;
    let n_minutes = setting("KACTOR_BENCH_CHURN_MINUTES", LONG_CHURN_MINUTES);
    let start = Instant::now();
    for minute in 1..=n_minutes {
        churn_window(&mut node, pids, minute).await;
    }
    let rate = (node.n_created - n_pods) as f64 / start.elapsed().as_secs_f64();
    let name = |what| format!("churn for {n_minutes} windows: {what}");
    let [peak, private] = [usage::peak_mb, usage::private_mb].map(|it| it(&pids.control_plane));
    vec![
        Metric::new(name("pods replaced"), rate, Unit::PerSecond),
        Metric::new(name("control plane's peak memory"), peak, Unit::Megabytes)
            .goal(Goal::Value(100.0)),
        Metric::new(name("control plane's private memory"), private, Unit::Megabytes),
    ]
}

/// Starts a control host and a separate worker for the pods. Like a kubelet, that process contains no control plane.
fn with_worker(
    node_runtime: &'static str,
    measure: impl AsyncFnOnce(&ClientAccess, &ClusterPids, &TestHosts) -> Vec<Metric> + Send,
) -> Vec<Metric> {
    hosts::run(2, async |hosts| {
        hosts.host(0).spawn_with(&["--node-taint", "control-plane=true:NoSchedule"]);
        hosts.host(0).wait_ready();
        hosts.host(1).set_runtime(node_runtime);
        hosts.join(1, "worker");
        let [control, worker] = hosts.all() else { unreachable!("there are two hosts") };
        if node_runtime != "hollow" {
            hosts::import_busybox(worker);
        }
        let access = ClientAccess::from_kubeconfig(&control.kubeconfig()).unwrap();
        let pids = ClusterPids {
            system: "kactor",
            node: vec![worker.pid()],
            control_plane: vec![control.pid()],
        };
        ready::wait_schedulable(&access, 1).await;
        measure(&access, &pids, hosts).await
    })
}

struct ClusterPids {
    system: &'static str,
    /// For kactor, the worker's `kactor up` process. For Kubernetes, the kubelet and containerd.
    node: Vec<u32>,
    control_plane: Vec<u32>,
}

/// Fills the node, replaces its pods for some minutes, and returns the metrics. `all_pids` lists the processes that
/// count toward the total memory: those in `pids`, and the container shims.
async fn churn(
    access: &ClientAccess,
    pids: &ClusterPids,
    all_pids: impl Fn() -> Vec<u32>,
) -> Vec<Metric> {
    let (mut node, n_pods) = (ChurnedNode::connect(access).await, scaled(PODS_MAX));
    let total_memory = async |node: &mut ChurnedNode, when: &str| {
        node.fill(n_pods).await;
        ready::wait_for(access, PODS, |it| it["items"][n_pods].is_null()).await;
        wait_seconds(SETTLE_SECONDS).await;
        let name = format!("{when} churn: total memory with {n_pods} pods");
        Metric::new(name, usage::proportional_mb(&all_pids()), Unit::Megabytes)
    };
    let mut metrics = vec![total_memory(&mut node, "before").await];
    let before = usage::machine_cpu_time();
    let n_minutes = setting("KACTOR_BENCH_CHURN_MINUTES", CHURN_MINUTES);
    for minute in 1..=n_minutes {
        let window = churn_window(&mut node, pids, minute).await;
        // The first window starts with all pods running, so even a slow node keeps up for a while.
        if [2, CHURN_MINUTES, n_minutes].contains(&minute) {
            metrics.extend(window);
        }
    }
    node.fill(n_pods).await;
    let per_pod = (usage::machine_cpu_time() - before) / (node.n_created - n_pods) as u32;
    metrics.push(Metric::duration("churn: machine's CPU time per replaced pod", per_pod));
    metrics.push(total_memory(&mut node, "after").await);
    metrics
}

async fn churn_window(node: &mut ChurnedNode, pids: &ClusterPids, number: usize) -> [Metric; 4] {
    let window = Duration::from_secs(scaled(60) as u64);
    let (before, n_before, start) = (usage::cpu_time(&pids.node), node.n_created, Instant::now());
    let mut ticks = tokio::time::interval_at((start + CHURN_INTERVAL).into(), CHURN_INTERVAL);
    // The oldest pod is only deleted once it is running, so a node that falls behind shows a lower rate.
    while start.elapsed() < window {
        ticks.tick().await;
        node.wait_running(0).await;
        node.remove_oldest().await;
        node.add().await;
    }
    let n_replaced = (node.n_created - n_before) as u32;
    let rate = f64::from(n_replaced) / start.elapsed().as_secs_f64();
    // Per pod, because the two systems may reach different rates.
    let cpu = (usage::cpu_time(&pids.node) - before) / n_replaced;
    let [memory, control_plane] =
        [&pids.node, &pids.control_plane].map(|it| usage::resident_mb(it));
    let private = usage::private_mb(&pids.control_plane);
    println!(
        "  {}, window {number}: {rate:.1} pods/s; node: {memory:.0} MB, {cpu:.1?} of CPU time per pod; \
         control plane: {control_plane:.0} MB, of which {private:.0} MB are private",
        pids.system
    );
    let name = |what| format!("churn, window {number} of {} s: {what}", window.as_secs());
    [
        Metric::new(name("pods replaced"), rate, Unit::PerSecond),
        Metric::new(name("node memory"), memory, Unit::Megabytes),
        Metric::duration(name("node CPU time per pod"), cpu),
        Metric::new(name("control plane memory"), control_plane, Unit::Megabytes),
    ]
}

struct ChurnedNode {
    connection: RestConnection,
    /// Oldest first.
    names: VecDeque<String>,
    n_created: usize,
}

impl ChurnedNode {
    async fn connect(access: &ClientAccess) -> Self {
        let connection = RestConnection::open(access).await.unwrap();
        Self { connection, names: VecDeque::new(), n_created: 0 }
    }

    /// Adds pods until `n_pods` are running.
    async fn fill(&mut self, n_pods: usize) {
        while self.names.len() < n_pods {
            self.add().await;
        }
        for nth in 0..n_pods {
            self.wait_running(nth).await;
        }
    }

    async fn add(&mut self) {
        let name = format!("c{}", self.n_created);
        let mut pod = pod(&name, busybox::IMAGE);
        // PID 1 ignores SIGTERM unless it installs a handler.
        pod["spec"]["containers"][0]["command"] =
            json!(["sh", "-c", "trap exit TERM; sleep 100000 & wait"]);
        self.send(RestRequest::post(PODS, &pod)).await;
        self.names.push_back(name);
        self.n_created += 1;
    }

    async fn remove_oldest(&mut self) {
        let name = self.names.pop_front().unwrap();
        self.send(RestRequest::delete(&format!("{PODS}/{name}"))).await;
    }

    async fn wait_running(&mut self, nth: usize) {
        let (path, start) = (format!("{PODS}/{}", self.names[nth]), Instant::now());
        loop {
            let pod = self.send(RestRequest::get(&path)).await;
            if pod["status"]["phase"] == "Running" {
                return;
            }
            assert!(start.elapsed() < Duration::from_secs(600), "{}", pod["status"]);
            // Faster polling would add CPU time to the slower system.
            tokio::time::sleep(CHURN_INTERVAL).await;
        }
    }

    async fn send(&mut self, request: RestRequest) -> Value {
        self.connection.send(&request).await.unwrap().object()
    }
}
