//! Each controller does nothing, in the scenario `controllers`, and an oracle of its own must say so.
//!
//! A whole cluster is dear, so all controllers that don't wait for each other's work are idle in the same run.

use std::collections::BTreeSet;
use std::panic::resume_unwind;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kactor_controllers::start::BeforePass;
use kactor_protocol::insight::{Insight, InsightReply};
use kactor_protocol::store::Key;
use kactor_simulations::scenario::{Scenario, Setup, run};
use kactor_simulations::{Seams, SimCluster, Spec, World};

use Turn::{Early, Late};

/// In which run a controller is idle.
#[derive(Clone, Copy, PartialEq)]
enum Turn {
    /// It gives a `Late` one its work in the scenario, or gets its own from one.
    Early,
    Late,
}

/// The name of its row behind `controller/`; its `Controller::NAME`; its run; the oracle that must tell.
///
/// Where several have one `NAME`, the resource of the keys that it works on stands behind that.
type Row = (&'static str, &'static str, Turn, &'static str);

#[rustfmt::skip]
const CONTROLLERS: &[Row] = &[
    ("api-services", "apiservice-controller", Late, "api-services-judged"),
    ("attach-detach", "attachdetach-controller", Late, "attachments-follow-pods"),
    ("certificate-requests", "certificate-controller", Late, "certificates-issued"),
    ("cluster-dns", "cluster-dns-controller", Late, "cluster-dns-published"),
    ("clusterrole-aggregation", "clusterrole-aggregation-controller", Late, "roles-aggregated"),
    ("cronjob", "cronjob-controller", Late, "cron-times-come"),
    ("daemonset", "daemon-set-controller", Late, "daemon-sets-have-pods"),
    ("definitions", "customresourcedefinition-controller", Early, "definitions-established"),
    ("deployment", "deployment-controller", Early, "deployments-have-sets"),
    ("device-taint-eviction", "device-taint-eviction-controller", Late, "tainted-devices-left"),
    ("disruption", "disruption-controller", Late, "budgets-count-pods"),
    ("endpoint-mirroring", "endpointslicemirroring-controller", Late, "endpoints-mirrored"),
    ("endpoints", "endpoint-controller", Late, "endpoints-name-ready-pods"),
    ("endpointslice", "endpointslice-controller", Late, "services-name-ready-pods"),
    ("ephemeral-volume", "ephemeral-volume-controller", Early, "ephemeral-volumes-claimed"),
    ("flow-schemas", "flowschema-controller", Late, "flow-schemas-judged"),
    ("folder-provisioner", "folder-provisioner", Late, "folders-provisioned"),
    ("garbage-collector", "generic-garbage-collector", Late, "owners-honoured"),
    ("horizontal-pod-autoscaler", "horizontal-pod-autoscaler", Late, "autoscaled-in-bounds"),
    ("job", "job-controller", Early, "jobs-run"),
    ("load-balancer", "service-controller", Late, "load-balancers-have-addresses"),
    ("namespace", "namespace-controller", Late, "namespaces-emptied"),
    ("node-eviction", "node-controller namespaces", Early, "lost-nodes-evict"),
    ("node-ipam", "node-controller podcidrs", Late, "nodes-have-ranges"),
    ("node-lifecycle", "node-controller nodes", Late, "lost-nodes-marked"),
    ("persistent-volume-binder", "persistent-volume-binder", Early, "claims-bound"),
    ("pod-gc", "pod-garbage-collector", Late, "stray-pods-collected"),
    ("pv-protection", "pv-protection-controller", Late, "unused-volumes-go"),
    ("pvc-protection", "pvc-protection-controller", Late, "unused-claims-go"),
    ("replicaset", "replicaset-controller", Early, "replica-sets-have-pods"),
    ("replication-controller", "replication-controller", Late, "replication-controllers-have-pods"),
    ("resource-claim", "resource-claim-controller", Early, "device-claims-follow-pods"),
    ("resource-quota", "resourcequota-controller", Late, "quotas-kept"),
    ("root-ca", "root-ca-cert-publisher", Late, "namespaces-have-authority"),
    ("service-account", "service-account-controller", Late, "namespaces-have-accounts"),
    ("statefulset", "statefulset-controller", Late, "stateful-sets-have-pods"),
    ("taint-eviction", "node-controller pods", Late, "tainted-nodes-left"),
    ("token-secrets", "token-secrets-controller", Late, "tokens-follow-accounts"),
    ("ttl-after-finished", "ttl-after-finished-controller", Late, "finished-jobs-go"),
    ("vac-protection", "volumeattributesclass-protection-controller", Late, "unused-attributes-classes-go"),
];

/// The scenario's first object. Until then all work, or the cluster would not come up.
const FIRST: &str = "//namespaces//shop";
/// Enough for a node to be missed, and for what is undone then to be told.
const CONVERGE_MAX: Duration = Duration::from_secs(100);

struct Idle {
    names: Vec<&'static str>,
    has_begun: Arc<AtomicBool>,
}

impl Seams for Idle {
    fn before_pass(&self, _: &str) -> Option<BeforePass> {
        let (names, has_begun) = (self.names.clone(), self.has_begun.clone());
        Some(Arc::new(move |name: &'static str, key: &Key| {
            has_begun.fetch_or(key.as_str() == FIRST, Ordering::Relaxed);
            let is_it =
                |it: &&str| *it == name || it.split_once(' ') == Some((name, key.resource()));
            if has_begun.load(Ordering::Relaxed) && names.iter().any(is_it) {
                resume_unwind(Box::new("it is idle")); // A panic that prints nothing.
            }
        }))
    }
}

/// The oracles of these rows must tell, and those of all other rows must not.
fn blames(idle: &[&Row]) -> Result<(), String> {
    let mut scenario = Scenario::ready("controllers").unwrap();
    scenario.expect.clear(); // They would be waited for in vain.
    let names = idle.iter().map(|it| it.1).collect();
    let seams = Rc::new(Idle { names, has_begun: Arc::default() });
    let report = run(&Setup { seams, converge_max: CONVERGE_MAX, ..Setup::new(scenario, 1) });
    let wrong = CONTROLLERS.iter().filter_map(|row @ (name, _, _, oracle)| {
        match (idle.contains(&row), report.oracles.get(oracle)) {
            (_, None) => Some(format!("{name}: there is no oracle {oracle}")),
            (true, Some(true)) => Some(format!("{name} did nothing, and {oracle} does not tell")),
            (false, Some(false)) => Some(format!("{name} worked, and {oracle} blames it")),
            _ => None,
        }
    });
    let wrong: Vec<String> = wrong.collect();
    let told: Vec<String> = report.failures.iter().map(ToString::to_string).collect();
    if wrong.is_empty() { Ok(()) } else { Err([wrong, told].concat().join("\n")) }
}

/// With `KACTOR_SWEEP=full` each is idle alone, too.
#[test]
fn a_controller_that_does_nothing_is_named_by_its_own_oracle() {
    let together = |turn| CONTROLLERS.iter().filter(|it| it.2 == turn).collect();
    let mut runs: Vec<Vec<&Row>> = vec![together(Early), together(Late)];
    if std::env::var("KACTOR_SWEEP").is_ok_and(|it| it == "full") {
        runs.extend(CONTROLLERS.iter().map(|it| vec![it]));
    }
    let wrong: Vec<String> = runs.iter().filter_map(|it| blames(it).err()).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}

#[test]
fn every_controller_that_a_host_starts_has_a_row_and_an_oracle_of_its_own() {
    let started: BTreeSet<String> = World::run(1, |world| async move {
        let cluster = SimCluster::start(world, &Spec::new(1, 0)).await.unwrap();
        let question = Insight::Actors { prefix: "controller/".to_owned(), limit: 1000 };
        let system = cluster.leader().and_then(|it| it.system()).unwrap();
        let InsightReply::Actors { actors } = system.insight(question).await else {
            panic!("the host does not list its actors");
        };
        actors.iter().map(|it| it.address.name.as_str().replace("controller/", "")).collect()
    });
    let rows: BTreeSet<String> = CONTROLLERS.iter().map(|it| it.0.to_owned()).collect();
    let odd: Vec<&String> = started.symmetric_difference(&rows).collect();
    assert!(odd.is_empty(), "{odd:?}: see \"A new controller\" in simulations/README.md");
    let oracles: BTreeSet<&str> = CONTROLLERS.iter().map(|it| it.3).collect();
    assert_eq!(oracles.len(), CONTROLLERS.len(), "two controllers share an oracle");
}
