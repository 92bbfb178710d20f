//! Tests fault injection: each fault starts and ends on time, and overlapping faults end independently.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use async_trait::async_trait;
use kactor_protocol::message::PeerRole;
use kactor_protocol::{HostId, Incarnation};
use kactor_runtime::{ActorSystem, LocalDelivery};
use kactor_simulations::faults::ActiveFaults;
use kactor_simulations::faults::inject_faults;
use kactor_simulations::{
    FaultInjectable, FaultPlan, FaultProfile, FaultTargets, NetworkConditions, SimContainerRuntime,
    SimEvent, SimHost, SimNetwork, SimWorld,
};

struct FakeCluster {
    world: Rc<SimWorld>,
    net: SimNetwork,
    hosts: BTreeMap<String, Rc<SimHost>>,
    log: RefCell<Vec<String>>,
}

impl FakeCluster {
    fn log(&self, message: impl std::fmt::Display) {
        let at = self.world.now().as_secs();
        self.log.borrow_mut().push(format!("{at} {message}"));
    }

    fn is_connected(&self, one: &str, other: &str) -> bool {
        self.net.is_connected(&HostId::new(one).unwrap(), &HostId::new(other).unwrap())
    }
}

#[async_trait(?Send)]
impl FaultInjectable for FakeCluster {
    fn net(&self) -> &SimNetwork {
        &self.net
    }

    fn baseline_network_conditions(&self) -> NetworkConditions {
        NetworkConditions::LAN
    }

    fn host_names(&self) -> Vec<String> {
        self.hosts.keys().cloned().collect()
    }

    fn leader(&self) -> Option<String> {
        Some("b".to_owned())
    }

    fn host(&self, name: &str) -> Option<Rc<SimHost>> {
        self.hosts.get(name).cloned()
    }

    fn runtime(&self, _: &str) -> Option<SimContainerRuntime> {
        None
    }

    async fn kill_process(&self, host: &str) {
        self.log(format_args!("kill {host}"));
    }

    async fn lose_power(&self, host: &str) {
        self.log(format_args!("lose power {host}"));
    }

    fn save_snapshot(&self) {
        self.log("save");
    }

    async fn restore_snapshot(&self, host: &str) {
        self.log(format_args!("restore {host}"));
    }

    async fn roll_back(&self, host: &str) {
        self.log(format_args!("rolled back {host}"));
    }

    fn is_control_host(&self, _: &str) -> bool {
        true
    }

    fn begin_shutdown(&self, host: &str) {
        self.log(format_args!("shut down {host}"));
    }

    fn has_shut_down(&self, _: &str) -> bool {
        true
    }

    fn change_leader(&self) {
        self.log("change leader");
    }

    fn set_active_faults(&self, _: ActiveFaults) {}

    async fn restart(&self, host: &str) {
        self.log(format_args!("restart {host}"));
    }

    fn record_event(&self, event: SimEvent) {
        self.log(event);
    }
}

const HORIZON: Duration = Duration::from_secs(60);

fn run<T>(plan: FaultPlan, observe: impl AsyncFn(Rc<FakeCluster>) -> T) -> (Rc<FakeCluster>, T) {
    SimWorld::run(1, |world| async move {
        let net = SimNetwork::new(world.host("network").env().clone());
        let mut hosts = BTreeMap::new();
        let mut systems = Vec::new();
        for name in ["a", "b", "c"] {
            let (host, id) = (world.host(name), HostId::new(name).unwrap());
            let (env, transport) = (host.env().clone(), net.transport(&id));
            let incarnation = Incarnation(1);
            let system = ActorSystem::with_transport(
                env,
                id,
                incarnation,
                LocalDelivery::ByValue,
                transport,
            );
            net.attach(&system, &[PeerRole::Control]);
            systems.push(system);
            hosts.insert(name.to_owned(), host);
        }
        let cluster = Rc::new(FakeCluster { world, net, hosts, log: RefCell::default() });
        let observed = observe(cluster.clone());
        let ((), observed) =
            futures::join!(inject_faults(&plan, HORIZON, &cluster.world, &*cluster), observed);
        (cluster, observed)
    })
}

fn plan(faults: &[&str]) -> FaultPlan {
    FaultPlan::new(faults.iter().map(|it| it.parse().unwrap()).collect())
}

#[test]
fn host_held_down_by_two_faults_restarts_after_both() {
    let plan = plan(&[
        "at 10s kill a for 10s",
        "at 15s crash a for 20s",
        "at 40s kill a for 5s",
        "at 41s kill a for 2s",
    ]);
    assert_eq!(plan.ends_at(), Duration::from_secs(45));
    let (cluster, ()) = run(plan, async |_| ());
    let log = cluster.log.borrow();
    let actions: Vec<_> = log.iter().filter(|it| !it.contains("fault")).collect();
    assert_eq!(
        actions,
        ["10 kill a", "15 lose power a", "35 restart a", "40 kill a", "45 restart a"]
    );
    assert_eq!(log[0], "10 fault: kill a");
    assert_eq!(log.iter().filter(|it| it.contains("fault ended")).count(), 4);
}

#[test]
fn leader_is_resolved_at_start_and_permanent_fault_never_ends() {
    let (cluster, ()) = run(plan(&["at 10s crash leader", "at 20s kill c for 1s"]), async |_| ());
    let log = cluster.log.borrow();
    let expected =
        ["10 fault: crash leader (b)", "10 lose power b", "20 fault: kill c", "20 kill c"];
    assert_eq!(log[..4], expected);
    assert_eq!(log[4..], ["21 restart c", "21 fault ended: kill c"]);
}

#[test]
fn overlapping_partitions_end_independently() {
    let plan = plan(&[
        "at 10s partition a|b,c for 20s",
        "at 20s cut a -> b for 30s",
        "at 60s isolate c for 20s",
    ]);
    let sample_times = [9, 18, 29, 40, 60, 70, 90];
    let (_, seen) = run(plan, async |it: Rc<FakeCluster>| {
        let mut seen = Vec::new();
        for at in sample_times {
            it.world.sleep(Duration::from_secs(at) - it.world.now()).await;
            seen.push((
                it.is_connected("a", "b"),
                it.is_connected("a", "c"),
                it.is_connected("b", "c"),
            ));
        }
        seen
    });
    let expected = [
        (true, true, true),
        (false, false, true),
        (false, false, true),
        (false, true, true),
        (true, true, true),
        (true, false, false),
        (true, true, true),
    ];
    assert_eq!(seen, expected);
}

#[test]
fn clocks_and_disks_recover_after_faults() {
    // `fill disk of a but 7 bytes` leaves 7 bytes free on host `a`.
    let plan = plan(&[
        "at 10s jump clock of a by 5s for 10s",
        "at 10s fill disk of a but 7 bytes for 10s",
        "at 30s drift clock of a by 100000 ppm for 10s",
    ]);
    use kactor_runtime::env::Disk;
    let (_, seen) = run(plan, async |it: Rc<FakeCluster>| {
        let mut seen = Vec::new();
        for at in [5, 15, 25, 50] {
            it.world.sleep(Duration::from_secs(at) - it.world.now()).await;
            let (a, b) = (it.host("a").unwrap(), it.host("b").unwrap());
            let free = a.disk().free_bytes(std::path::Path::new("/")).unwrap();
            seen.push((a.env().wall().0 - b.env().wall().0, free == 7));
        }
        seen
    });
    assert_eq!(seen, [(0, false), (5000, true), (0, false), (1000, false)]);
}

#[test]
fn generated_plan_leaves_everything_healed() {
    let names = |names: &[&str]| names.iter().map(|it| (*it).to_owned()).collect();
    let targets = FaultTargets {
        control_hosts: names(&["a", "b"]),
        workers: names(&["c"]),
        has_control_nodes: false,
    };
    let mut n_restarted = 0;
    for seed in 0..20 {
        let period = (Duration::from_secs(5), Duration::from_secs(120));
        let plan = FaultPlan::generate(seed, FaultProfile::All, &targets, period);
        let end = plan.ends_at();
        let (cluster, is_healed) = run(plan, async |it: Rc<FakeCluster>| {
            it.world.sleep(end + Duration::from_secs(20)).await;
            let hosts = [("a", "b"), ("a", "c"), ("b", "c")];
            hosts
                .iter()
                .all(|(one, other)| it.is_connected(one, other) && it.is_connected(other, one))
        });
        assert!(is_healed, "seed {seed}");
        let log = cluster.log.borrow();
        let count = |text: &str| log.iter().filter(|it| it.contains(text)).count();
        assert_ne!(count(" fault: "), 0, "seed {seed}");
        assert_eq!(count(" fault: "), count("fault ended"), "seed {seed}");
        for host in ["a", "b", "c"] {
            let is_action_on_host =
                |it: &&String| !it.contains(" fault") && it.ends_with(&format!(" {host}"));
            let last = log.iter().rfind(is_action_on_host);
            assert!(last.is_none_or(|it| it.contains(" restart ")), "seed {seed}: {last:?}");
            n_restarted += usize::from(last.is_some());
        }
    }
    assert_ne!(n_restarted, 0, "no plan stopped a host");
}
