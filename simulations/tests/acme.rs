//! The production ingress controller and ACME actor, against a CA that fails.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use http::Method;
use kactor_json::{Value, json};
use kactor_protocol::ActorName;
use kactor_protocol::inspection::InspectionQuery;
use kactor_protocol::work::{QueueItemState, WorkQuery};
use kactor_runtime::ActorSystem;
use kactor_simulations::ca::{CaEndpoint, CaFault, CaFlavor, SimCa};
use kactor_simulations::scenario::{self, RunConfig, Scenario};
use kactor_simulations::{Consensus, SimCluster, SimClusterSpec, SimInstruments, SimWorld};
use parking_lot::Mutex;

use crate::full_cluster::request_leader;

/// A certificate is renewed after 40 minutes.
const LIFETIME: Duration = Duration::from_secs(3600);
const SERVER_ERROR: CaFault =
    CaFault::Problem { status: 500, kind: "serverInternal", retry_after_seconds: 60 };

struct AcmeCluster {
    cluster: Rc<SimCluster>,
    ca: Arc<SimCa>,
}

/// Returns the trace.
fn run(
    seed: u64,
    n_control: usize,
    flavor: CaFlavor,
    test: impl AsyncFnOnce(AcmeCluster),
) -> String {
    SimWorld::run(seed, |world| async move {
        test(AcmeCluster::start(world.clone(), n_control, flavor).await).await;
        world.trace().to_string()
    })
}

fn ingress(name: &str, hosts: &[&str]) -> Value {
    let rules: Vec<Value> = hosts.iter().map(|it| json!({"host": *it})).collect();
    json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"name": name, "annotations": {"kactor.dev/acme": "true"}},
        "spec": {"ingressClassName": "kactor", "tls": [{"secretName": name}], "rules": rules},
    })
}

fn actor() -> ActorName {
    ActorName::new("acme").unwrap()
}

impl AcmeCluster {
    fn start(
        world: Rc<SimWorld>,
        n_control: usize,
        flavor: CaFlavor,
    ) -> LocalBoxFuture<'static, Self> {
        Box::pin(async move {
            let ca = SimCa::new(&world, flavor, LIFETIME);
            let spec =
                SimClusterSpec { consensus: Consensus::Model, ..SimClusterSpec::new(n_control, 0) };
            let instruments = SimInstruments { ca: Some(ca.clone()), ..SimInstruments::default() };
            Self { cluster: SimCluster::start_with(world, &spec, instruments).await.unwrap(), ca }
        })
    }

    async fn request(&self, method: Method, path: &str, body: Option<&Value>) {
        let response = request_leader(&self.cluster, method, path, body).await;
        assert!(response.is_success(), "{response:?}");
    }

    async fn ask(&self, namespace: &str, name: &str, hosts: &[&str]) {
        let body = json!({"metadata": {"name": namespace}});
        request_leader(&self.cluster, Method::POST, "/api/v1/namespaces", Some(&body)).await;
        let path = format!("/apis/networking.k8s.io/v1/namespaces/{namespace}/ingresses");
        self.request(Method::POST, &path, Some(&ingress(name, hosts))).await;
    }

    fn system(&self) -> ActorSystem {
        self.cluster.leader().unwrap().system().unwrap()
    }

    async fn inspect(&self) -> String {
        format!("{:?}", self.system().query(InspectionQuery::Inspect { actor: actor() }).await)
    }

    async fn sleep(&self, seconds: u64) {
        self.cluster.world.sleep(Duration::from_secs(seconds)).await;
    }

    /// Waits until the tenants have this many Secrets.
    async fn expect_secrets(&self, expected: usize, seconds: u64) {
        let count = || {
            let page =
                self.cluster.leader()?.store()?.range("//secrets/", None, 1000, None).ok()?;
            Some(page.items.iter().filter(|it| it.key.namespace() != "kube-system").count())
        };
        for _ in 0..seconds {
            self.sleep(1).await;
            if count() == Some(expected) {
                return;
            }
        }
        panic!("{:?} of {expected} Secrets: {}", count(), self.inspect().await);
    }

    /// Returns the numbers of accounts, orders and certificates.
    fn counts(&self) -> [usize; 3] {
        let counts = self.ca.counts();
        [counts.n_accounts, counts.n_orders, counts.n_certificates]
    }

    fn failures(&self, ingress: &str) -> String {
        let mut events = self.cluster.leader().unwrap().objects("", "events");
        events.retain(|it| {
            it["involvedObject"]["name"] == ingress && it["reason"] == "CertificateFailed"
        });
        events.iter().map(|it| it["message"].to_string()).collect()
    }
}

#[test]
fn passing_fault_at_any_step_costs_no_order_and_retry_after_is_obeyed() {
    run(1, 1, CaFlavor::Boulder, async |test| {
        let env = test.system().env().clone();
        let (mut seen, mut not_before) = (BTreeSet::new(), BTreeMap::new());
        let too_early = Arc::new(Mutex::new(Vec::new()));
        let violations = too_early.clone();
        // Each name gets its own fault, once at every endpoint.
        test.ca.inject(move |endpoint, name| {
            let index: usize = name.strip_suffix(".test")?.parse().unwrap();
            if not_before.get(&index).is_some_and(|it| env.monotonic() < *it) {
                violations.lock().push((endpoint, index));
            }
            let fault = seen.insert((endpoint, index)).then_some(CaFault::PASSING[index])?;
            if let CaFault::Problem { retry_after_seconds, .. } = fault {
                not_before
                    .insert(index, env.monotonic() + Duration::from_secs(retry_after_seconds));
            }
            Some(fault)
        });
        let n_faults = CaFault::PASSING.len();
        for index in 0..n_faults {
            test.ask(&format!("tenant{index}"), "web", &[&format!("{index}.test")]).await;
        }
        // The slowest order obeys a minute's delay at six endpoints, and is polled in between.
        test.expect_secrets(n_faults, 500).await;
        assert_eq!(test.counts(), [1, n_faults, n_faults]);
        assert_eq!(*too_early.lock(), []);
    });
}

#[test]
fn names_that_hang_or_panic_fail_by_themselves() {
    for flavor in [CaFlavor::StepCa, CaFlavor::Boulder] {
        run(2, 1, flavor, async |test| {
            test.ca.inject(|endpoint, name| match (endpoint, name) {
                (CaEndpoint::Challenge, "silent.test") | (CaEndpoint::NewOrder, "mute.test") => {
                    Some(CaFault::Silence)
                }
                (CaEndpoint::Finalize, "proxy.test") => Some(CaFault::WebPage(503)),
                (CaEndpoint::Order, "panic.test") => {
                    std::panic::resume_unwind(Box::new("injected"))
                }
                _ => None,
            });
            test.ask("shop", "walled", &[&format!("a{}", SimCa::UNREACHABLE_DOMAIN)]).await;
            for name in ["silent", "mute", "proxy", "panic"] {
                test.ask("shop", name, &[&format!("{name}.test")]).await;
            }
            test.sleep(10).await;
            test.ask("shop", "good", &["good.test"]).await;
            test.expect_secrets(1, 15).await;
            test.sleep(70).await;
            assert!(test.failures("walled").contains("the name does not answer"));
            assert_eq!(test.failures("good"), "");
            assert_eq!(test.system().failing_actors()[0].actor, actor());
            let state = test.inspect().await;
            assert!(state.contains("shop/silent") && !state.contains("PRIVATE"), "{state}");
            let work =
                test.system().query_work(WorkQuery::Queue { actor: actor(), limit: 9 }).await;
            let item = |name| work.queues[0].items.iter().find(|it| it.key.name() == name).unwrap();
            let (good, bad) = (item("good"), item("walled"));
            assert_eq!((good.state, good.age_ms, good.retries), (QueueItemState::Timer, 0, 0));
            assert!(bad.last_error.as_ref().unwrap().contains("does not answer"), "{bad:?}");
            assert!(bad.age_ms > 70_000 && bad.retries > 0, "{bad:?}");
            let work =
                test.system().query_work(WorkQuery::Decisions { key: bad.key.to_string() }).await;
            assert!(work.decisions.last().unwrap().decision.result.contains("does not answer"));
            test.sleep(1000).await;
            for name in ["silent", "proxy", "panic"] {
                let failures = test.failures(name);
                assert!(
                    failures.contains("no new certificate before"),
                    "the order must end: {failures}"
                );
            }
        });
    }
}

#[test]
fn secrets_with_the_same_or_overlapping_names_each_get_a_certificate() {
    run(3, 1, CaFlavor::Boulder, async |test| {
        test.ask("shop", "a", &["shop.test"]).await;
        test.ask("shop", "b", &["shop.test"]).await;
        test.ask("shop", "c", &["shop.test", "www.shop.test"]).await;
        test.expect_secrets(3, 30).await;
        assert_eq!(test.counts(), [1, 3, 3]);
        assert_eq!(["a", "b", "c"].map(|it| test.failures(it)), ["", "", ""]);
    });
}

#[test]
fn issued_certificate_outlasts_an_outage_that_status_reports_and_is_renewed() {
    run(4, 1, CaFlavor::Boulder, async |test| {
        let mut is_down = false;
        test.ca.inject(move |endpoint, _| {
            is_down |= endpoint == CaEndpoint::Certificate;
            is_down.then_some(SERVER_ERROR)
        });
        test.ask("shop", "web", &["shop.test"]).await;
        test.sleep(1200).await;
        assert!(test.system().failing_actors()[0].to_string().contains("serverInternal"));
        test.ca.inject(|_, _| None);
        test.expect_secrets(1, 900).await;
        test.sleep(1).await;
        assert_eq!((test.counts(), test.system().failing_actors()), ([1, 1, 1], vec![]));

        test.ca.deactivate_accounts();
        test.sleep(2500 - test.cluster.world.now().as_secs()).await;
        assert_eq!(test.counts(), [2, 2, 2]);
    });
}

#[test]
fn outage_ends_when_the_ca_refuses_the_only_name() {
    run(7, 1, CaFlavor::Boulder, async |test| {
        test.ask("shop", "web", &["shop.test"]).await;
        for (kind, n_failing) in [("userActionRequired", 1), ("rejectedIdentifier", 0)] {
            test.ca.inject(move |endpoint, _| {
                let fault = CaFault::Problem { status: 403, kind, retry_after_seconds: 1 };
                (endpoint == CaEndpoint::NewOrder).then_some(fault)
            });
            test.sleep(120).await;
            assert_eq!(test.system().failing_actors().len(), n_failing, "{kind}");
        }
        assert!(test.inspect().await.contains(r#"lastSuccess\":\""#));
    });
}

#[test]
fn panic_during_each_request_costs_neither_the_order_nor_the_single_use_binding() {
    for (flavor, n_orders) in [(CaFlavor::Boulder, 1), (CaFlavor::StepCa, 2)] {
        run(5, 1, flavor, async |test| {
            let (system, mut seen) = (test.system(), BTreeSet::new());
            test.ca.inject(move |endpoint, _| {
                if seen.insert(endpoint) {
                    system.inject_panic(&actor());
                }
                None
            });
            test.ask("shop", "web", &["shop.test"]).await;
            test.expect_secrets(1, 200).await;
            // Only a CA that reuses orders can return one whose URL never arrived.
            assert_eq!(test.counts(), [1, n_orders, 1]);
            assert!(test.inspect().await.contains("restarts: 9"));
        });
    }
}

#[test]
fn state_survives_a_failed_write_and_starts_anew_when_deleted() {
    const STATE: &str = "/api/v1/namespaces/kube-system/secrets/kactor-acme";
    run(6, 1, CaFlavor::Boulder, async |test| {
        test.ask("shop", "a", &["a.test"]).await;
        test.cluster.wait_until("the CA has the order", || test.counts()[1] == 1).await.unwrap();
        let mut state = request_leader(&test.cluster, Method::GET, STATE, None).await.body;
        state["metadata"]["labels"] = json!({"causes": "a-conflict"});
        test.request(Method::PUT, STATE, Some(&state)).await;
        test.ca.inject(|endpoint, _| (endpoint == CaEndpoint::NewOrder).then_some(SERVER_ERROR));
        test.expect_secrets(1, 20).await;

        test.ca.inject(|_, _| None);
        test.request(Method::DELETE, STATE, None).await;
        test.ask("shop", "b", &["b.test"]).await;
        test.expect_secrets(2, 20).await;
        assert_eq!(test.counts(), [2, 2, 2]);
    });
}

fn run_with_random_faults(seed: u64) -> String {
    let flavor = [CaFlavor::Boulder, CaFlavor::StepCa][seed as usize % 2];
    run(seed, 3, flavor, async |test| {
        let (cluster, rng) = (&test.cluster, test.cluster.world.rng("test"));
        test.ca.inject_randomly(cluster.world.rng("faults"), 10);
        for (name, host) in [("a", "a.test"), ("b", "a.test"), ("c", "c.test")] {
            test.ask("shop", name, &[host]).await;
        }
        for _ in 0..4 {
            cluster.world.sleep(Duration::from_millis(rng.below(4000))).await;
            let leader = cluster.leader().unwrap();
            leader.crash().await;
            cluster
                .wait_until("there is a new leader", || cluster.leader().is_some())
                .await
                .unwrap();
            leader.restart().await;
        }
        test.expect_secrets(3, 1800).await;
        test.sleep(10).await;
        assert!(matches!(test.counts(), [1, _, 3]), "seed {seed}: {:?}", test.counts());
        let secrets = request_leader(cluster, Method::GET, "/api/v1/secrets", None).await;
        cluster.world.trace_event(secrets.body);
    })
}

#[test]
fn random_faults_and_lost_leaders_waste_no_certificate_and_replay_exactly() {
    assert!(run_with_random_faults(1) == run_with_random_faults(1), "the traces differ");
    let n_seeds = if std::env::var("KACTOR_SWEEP").is_ok_and(|it| it == "full") { 100 } else { 2 };
    for seed in 2..=n_seeds {
        run_with_random_faults(seed);
    }
}

#[test]
fn scenario_that_asks_for_a_certificate_gets_a_ca() {
    let text = json!({"hosts": "1+1", "lasts": "30s", "objects": [ingress("web", &["shop.test"])]});
    let scenario =
        Scenario::parse("acme.yaml", &text.to_string(), &|_| Err(String::new())).unwrap();
    let report = scenario::run(&RunConfig::new(scenario, 1));
    assert_eq!(report.failures, []);
    assert!(report.trace.to_string().contains("ca gets Certificate"));
}
