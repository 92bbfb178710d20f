//! Generated operations have the same outcome on kactor as on kube-apiserver with its controller manager and scheduler.
//!
//! Needs `kube-apiserver` and `etcd` on PATH. `tests/README.md` explains the method.

mod busy;
mod facts;
mod generator;
mod kinds;
mod mirror;
mod operation;
mod requests;
mod seed_run;
mod stub_node;

use std::cell::RefCell;

use futures::{StreamExt, stream};
use kactor_tests::harness::kubernetes::Kubernetes;
use kactor_tests::harness::{ClientAccess, NodeRuntime, RestConnection, TestCluster, skip};

use self::mirror::Mirror;
use super::seeds::{SlowSteps, seeds};

/// With more, Kubernetes' Events fall far behind on a busy machine.
const SEEDS_AT_ONCE: usize = 20;
/// Those that are on in the version that kactor implements.
const FEATURE_GATES: &str =
    "--feature-gates=DeploymentReplicaSetTerminatingReplicas=true,MaxUnavailableStatefulSet=true";

/// One of the two control planes.
struct Side {
    access: ClientAccess,
    mirror: Mirror,
}

#[tokio::test]
async fn operations_settle_as_on_kubernetes() {
    let Some(mut kubernetes) = Kubernetes::start_installed(&[FEATURE_GATES]).await.unwrap() else {
        return skip("kube-apiserver is not on PATH; run tests/setup.sh");
    };
    kubernetes.start_controller_manager_with(&[FEATURE_GATES]).unwrap();
    kubernetes.start_scheduler().unwrap();
    let mut kactor = TestCluster::new_stopped(NodeRuntime::None);
    kactor.spawn_with(&["--controllers=*,-node-lifecycle"]);
    kactor.wait_ready();
    let sides = [ClientAccess::admin(&kactor), kubernetes.access.clone()]
        .map(|access| Side { access, mirror: Mirror::default() });
    for side in &sides {
        let mut connection = RestConnection::open(&side.access).await.unwrap();
        side.mirror.prepare(&mut connection).await;
        for request in stub_node::registration() {
            connection.send(&request).await.unwrap().object();
        }
    }

    let slow_steps = RefCell::new(SlowSteps::default());
    let run = async |seed| {
        let result = seed_run::run(&sides, seed, &slow_steps).await;
        match &result {
            Ok(()) => println!("seed {seed} agrees"),
            Err(report) => println!("seed {seed} differs:\n{report}"),
        }
        result.is_err().then_some(seed)
    };
    let runs = stream::iter(seeds(1..=5)).map(run).buffer_unordered(SEEDS_AT_ONCE);
    let failed: Vec<u64> = tokio::select! {
        biased;
        () = sides[0].mirror.follow(&sides[0].access) => unreachable!(),
        () = sides[1].mirror.follow(&sides[1].access) => unreachable!(),
        failed = runs.filter_map(std::future::ready).collect() => failed,
    };
    slow_steps.borrow().print();
    assert!(failed.is_empty(), "these seeds differ; KACTOR_PARITY_SEEDS runs one: {failed:?}");
}
