//! Runs generated pods on kactor's node and on a real kubelet of the same cluster, through the same steps.
//!
//! After a step, each pod must reach the state that the plan expects. Then the two must agree, apart from the listed
//! differences, in their status, the reasons of their Events, their cgroups, and what their processes were given.

use std::cell::RefCell;
use std::time::Duration;

use futures::{StreamExt, future, stream};
use kactor_tests::harness::wait::PollTimeout;
use kactor_tests::harness::{ClientAccess, Kubectl, TestHosts, busybox};

use super::differences::unexplained;
use super::seeds::{SlowSteps, seeds};
use crate::other_nodes::kubelet_node::{self, KubeletNode};
use plan::{Plan, SECOND_IMAGE, Step};
use twin::{Observation, Side, Twin};

mod facts;
mod manifest;
mod plan;
mod processes;
mod twin;

const SEEDS_AT_ONCE: usize = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long two pods that have both reached the expected state may still differ. Events and cgroups follow the status.
const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn generated_pods_behave_as_on_the_kubelet() {
    let Some(binary) = KubeletNode::require_programs() else { return };
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).set_runtime("embedded");
    hosts.host(0).start();
    let [control, machine] = hosts.all() else { unreachable!("there are two hosts") };
    let kubectl = Kubectl::for_host(binary, control, "default");
    kubectl.wait_for(&["get", "-n", "kube-system", "configmap", "kube-root-ca.crt"], |_| true);
    let _node = KubeletNode::join(control, machine, |dir| {
        // It has another default command, so that its ID differs.
        let second = busybox::tarball_with_command(control.dir(), SECOND_IMAGE, &["true"]);
        std::fs::copy(second, dir.join("second.tar")).unwrap();
        for tarball in ["busybox.tar", "second.tar"].map(|it| dir.join(it)) {
            let imported = control.kactor(&["image", "import", tarball.to_str().unwrap()]);
            assert!(imported.is_ok(), "{}", imported.combined());
        }
    });
    let sides = [
        Side { namespace: "kactor", node: control.name() },
        Side { namespace: "kubelet", node: kubelet_node::NODE },
    ];
    for Side { namespace, node } in sides {
        kubectl.ok(&["create", "namespace", namespace]);
        kubectl.wait_for(&["get", "-n", namespace, "serviceaccount", "default"], |_| true);
        let ready = r#"jsonpath={.status.conditions[?(@.type=="Ready")].status}{.spec.taints}"#;
        kubectl.wait_for(&["get", "node", node, "-o", ready], |it| it == "True");
    }

    let access = ClientAccess::from_kubeconfig(&control.kubeconfig()).unwrap();
    let (seeds, slow_steps) = (seeds(1..=4), RefCell::default());
    let runs = stream::iter(&seeds).map(|it| run_seed(*it, sides, &access, &slow_steps));
    let failures = runs.buffer_unordered(SEEDS_AT_ONCE).filter_map(|it| future::ready(it.err()));
    let failures = failures.inspect(|it| eprintln!("{it}\n")).count();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let n_failures = runtime.block_on(failures);
    slow_steps.borrow().print();
    assert_eq!(n_failures, 0, "of {} seeds; KACTOR_PARITY_SEEDS=N repeats one", seeds.len());
}

async fn run_seed(
    seed: u64,
    sides: [Side<'_>; 2],
    access: &ClientAccess,
    slow_steps: &RefCell<SlowSteps>,
) -> Result<(), String> {
    let plan = Plan::generate(seed);
    let [mut ours, mut theirs] = sides.map(|it| Twin::new(it, &plan, access));
    let mut result = Ok(());
    for (index, step) in plan.steps.iter().enumerate() {
        let (kactor, kubelet) = future::join(ours.run(step), theirs.run(step)).await;
        let compared = match (kactor, kubelet) {
            (Ok(kactor), Ok(kubelet)) => {
                slow_steps.borrow_mut().record(seed, step.action.kind(), kactor, kubelet);
                wait_until_equal(&mut ours, &mut theirs, step).await
            }
            (kactor, kubelet) => Err(format!("kactor: {kactor:?}\nthe kubelet: {kubelet:?}")),
        };
        if let Err(difference) = compared {
            let actions: Vec<_> = plan.steps[..=index].iter().map(|it| &it.action).collect();
            let pod = manifest::pod(&plan, "NODE");
            result = Err(format!("seed {seed}, after {actions:?}:\n{difference}\nthe pod: {pod}"));
            break;
        }
    }
    future::join(ours.remove(), theirs.remove()).await;
    result
}

async fn wait_until_equal(
    ours: &mut Twin<'_>,
    theirs: &mut Twin<'_>,
    step: &Step,
) -> Result<(), String> {
    let timeout = PollTimeout::new(AGREEMENT_TIMEOUT);
    loop {
        let differences = match (ours.observe(step).await, theirs.observe(step).await) {
            (Ok(ours), Ok(theirs)) => compare(ours, theirs),
            (Err(error), _) => vec![format!("kactor has left the expected state: {error}")],
            (_, Err(error)) => vec![format!("the kubelet has left the expected state: {error}")],
        };
        if differences.is_empty() {
            return Ok(());
        }
        if timeout.is_expired() {
            return Err(differences.join("\n"));
        }
        tokio::time::sleep(POLL_INTERVAL * 2).await;
    }
}

fn compare(ours: Observation, theirs: Observation) -> Vec<String> {
    let mut differences = unexplained(&ours.facts, &theirs.facts);
    if let (Some(ours), Some(theirs)) = (ours.events, theirs.events) {
        differences.extend(unexplained(&ours, &theirs));
    }
    differences
}
