//! Tests of the simulated container runtime: behavior rules, timing, and the state after a crash.
//!
//! In the rules, `absent` means that no registry has the image, `ends` makes a container exit, `startup` and `unready`
//! are how long its startup and readiness probes fail after the start, and `ill` is a period in which all its probes
//! fail.

#![allow(clippy::unwrap_used, reason = "tests report failures by panicking")]

use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kactor_driver_suite::{BUSYBOX_IMAGE, CASES, CaseOutcome, DriverFixture};
use kactor_drivers::Driver;
use kactor_drivers::error::DriverError;
use kactor_drivers::event::DriverEvent;
use kactor_drivers::image::RegistryAuth;
use kactor_drivers::spec::{ContainerId, ContainerSpec, SandboxId, SandboxSpec};
use kactor_drivers::status::{ContainerState, ExitReason, SandboxState};
use kactor_json::json;
use kactor_pod::probes::ProbeOutcome;
use kactor_pod::spec::Container;
use kactor_simulations::{BehaviorRules, SimContainerRuntime, SimHost, SimWorld};
use parking_lot::Mutex;

const SECOND: Duration = Duration::from_secs(1);

struct Fixture {
    world: Rc<SimWorld>,
    host: Rc<SimHost>,
    runtime: SimContainerRuntime,
    driver: Arc<dyn Driver>,
    events: Arc<Mutex<Vec<String>>>,
}

fn run<T, F>(seed: u64, rules: kactor_json::Value, scenario: impl FnOnce(Rc<Fixture>) -> F) -> T
where
    F: Future<Output = T>,
{
    SimWorld::run(seed, |world| async move {
        let simulator_host = world.host("simulator");
        let host = world.host("w1");
        let behaviors: BehaviorRules = kactor_json::from_value(rules).unwrap();
        let events = Arc::new(Mutex::new(Vec::new()));
        let on_event = {
            let (events, env) = (events.clone(), simulator_host.env().clone());
            Arc::new(move |event| {
                let at = env.monotonic().as_millis();
                events.lock().push(format!("{at} {event}"));
            })
        };
        let config = (world.rng("runtime w1"), behaviors);
        let runtime =
            SimContainerRuntime::new((simulator_host.env(), host.env()), "w1", config, on_event);
        use kactor_agent::ports::NetworkWatchSink;
        runtime.hollow_dependencies().configure("10.1.2.0/24").unwrap();
        let driver = runtime.driver();
        scenario(Rc::new(Fixture { world, host, runtime, driver, events })).await
    })
}

impl Fixture {
    fn id(&self, pod: &str, attempt: u32) -> ContainerId {
        ContainerId { sandbox: SandboxId(pod.to_owned()), name: "a".to_owned(), attempt }
    }

    async fn create_sandbox(&self, pod: &str) {
        self.driver.create_sandbox(&SandboxSpec::new(pod, "default", pod)).await.unwrap();
    }

    async fn start_container(
        &self,
        pod: &str,
        image: &str,
        attempt: u32,
    ) -> Result<(), DriverError> {
        while self.driver.pull_image(image, &RegistryAuth::Anonymous).await.is_err() {}
        let id = self.id(pod, attempt);
        let log = format!("/log/{pod}-{attempt}");
        self.driver.create_container(&ContainerSpec::new(id.clone(), image, log)).await?;
        self.driver.start_container(&id).await
    }

    async fn state(&self, pod: &str, attempt: u32) -> ContainerState {
        let sandbox = self.driver.sandbox(&SandboxId(pod.to_owned())).await.unwrap();
        let id = self.id(pod, attempt);
        sandbox.containers.into_iter().find(|it| *it.id() == id).unwrap().state
    }

    async fn exit(&self, pod: &str, attempt: u32) -> (i32, ExitReason) {
        match self.state(pod, attempt).await {
            ContainerState::Exited { exit_code, reason, .. } => (exit_code, reason),
            other => panic!("{other:?}"),
        }
    }

    async fn timed<T>(&self, work: impl Future<Output = T>) -> (T, Duration) {
        let started_at = self.world.now();
        let output = work.await;
        (output, self.world.now() - started_at)
    }
}

#[test]
fn pulls_have_configured_duration_and_failures() {
    let rules = json!([
        {"image": "flaky", "pull": "3s..5s", "pull-failures": 2},
        {"image": "missing", "absent": true},
    ]);
    run(1, rules, |it| async move {
        let pull = |image: &'static str| it.driver.pull_image(image, &RegistryAuth::Anonymous);
        for _ in 0..2 {
            let (pulled, elapsed) = it.timed(pull("flaky")).await;
            assert!(matches!(pulled, Err(DriverError::Pull { .. })), "{pulled:?}");
            assert!((3 * SECOND..=5 * SECOND).contains(&elapsed), "{elapsed:?}");
        }
        assert!(it.driver.image("flaky").await.unwrap().is_none());
        pull("flaky").await.unwrap();
        assert!(it.driver.image("flaky").await.unwrap().is_some());
        assert!(pull("missing").await.is_err() && pull("other").await.is_ok());
        it.runtime.fail_pulls(1);
        assert!(pull("other").await.is_err() && pull("other").await.is_ok());
        it.create_sandbox("p").await;
        let spec = ContainerSpec::new(it.id("p", 0), "missing", "/log/x");
        let created = it.driver.create_container(&spec).await;
        assert!(matches!(created, Err(DriverError::ImageNotFound { .. })), "{created:?}");
    });
}

#[test]
fn containers_follow_start_exit_and_oom_rules() {
    let rules = json!([
        {"image": "job", "start": "2s", "ends": {"after": "10s", "code": 3}},
        {"image": "oom", "ends": {"after": "1s", "out-of-memory": true, "times": 1}},
        {"image": "broken", "start-failures": 1},
    ]);
    run(2, rules, |it| async move {
        it.create_sandbox("p").await;
        let mut events = it.driver.events();
        let (started, elapsed) = it.timed(it.start_container("p", "job", 0)).await;
        started.unwrap();
        assert_eq!(elapsed, 2 * SECOND);
        assert!(matches!(it.state("p", 0).await, ContainerState::Running { .. }));
        assert_eq!(events.next().await, Some(DriverEvent::ContainerStarted(it.id("p", 0))));
        let (event, elapsed) = it.timed(events.next()).await;
        assert_eq!(event, Some(DriverEvent::ContainerExited(it.id("p", 0))));
        assert_eq!(elapsed, 10 * SECOND);
        assert_eq!(it.exit("p", 0).await, (3, ExitReason::Error));

        for (attempt, exits) in [(0, true), (1, false)] {
            if attempt == 0 {
                it.create_sandbox("q").await;
            }
            it.start_container("q", "oom", attempt).await.unwrap();
            it.world.sleep(60 * SECOND).await;
            if exits {
                assert_eq!(it.exit("q", attempt).await, (137, ExitReason::OomKilled));
            } else {
                assert!(matches!(it.state("q", attempt).await, ContainerState::Running { .. }));
            }
        }

        it.create_sandbox("r").await;
        let failed = it.start_container("r", "broken", 0).await;
        assert!(matches!(failed, Err(DriverError::Start { .. })), "{failed:?}");
        assert_eq!(it.exit("r", 0).await.1, ExitReason::StartFailed);
        it.start_container("r", "broken", 1).await.unwrap();
    });
}

#[test]
fn container_ignoring_sigterm_is_killed_after_grace_period() {
    let rules = json!([
        {"image": "ignores-sigterm", "stop": "never"},
        {"image": "slow", "stop": {"after": "5s"}},
    ]);
    run(3, rules, |it| async move {
        for (image, grace, expected_seconds, code) in [
            ("ignores-sigterm", 30, 30, 137),
            ("slow", 30, 5, 143),
            ("slow", 2, 2, 137),
            ("good", 30, 0, 143),
        ] {
            let pod = format!("{image}-{grace}");
            it.create_sandbox(&pod).await;
            it.start_container(&pod, image, 0).await.unwrap();
            let id = it.id(&pod, 0);
            let (stopped, elapsed) = it.timed(it.driver.stop_container(&id, grace * SECOND)).await;
            stopped.unwrap();
            assert_eq!(
                (elapsed, it.exit(&pod, 0).await.0),
                (expected_seconds * SECOND, code),
                "{pod}"
            );
        }
        // A second stop with a shorter grace period shortens the first.
        it.create_sandbox("x").await;
        it.start_container("x", "ignores-sigterm", 0).await.unwrap();
        let id = it.id("x", 0);
        let long_stop = it.driver.stop_container(&id, 60 * SECOND);
        let short_stop = async {
            it.world.sleep(SECOND).await;
            it.driver.stop_container(&id, Duration::ZERO).await
        };
        let (both, elapsed) = it.timed(futures::future::join(long_stop, short_stop)).await;
        assert!(both.0.is_ok() && both.1.is_ok());
        assert_eq!(elapsed, SECOND);
    });
}

#[test]
fn containers_survive_kactor_crash_but_not_power_loss() {
    let rules = json!([{"image": "job", "ends": {"after": "1m"}}]);
    run(4, rules, |it| async move {
        for (pod, image) in [("job", "job"), ("web", "web")] {
            it.create_sandbox(pod).await;
            it.start_container(pod, image, 0).await.unwrap();
        }
        it.host.crash().await;
        it.world.sleep(120 * SECOND).await;
        let new_driver = it.runtime.driver();
        assert_eq!(new_driver.list().await.unwrap().len(), 2);
        assert_eq!(it.exit("job", 0).await, (0, ExitReason::Completed));
        assert!(matches!(it.state("web", 0).await, ContainerState::Running { .. }));
        {
            let events = it.events.lock();
            let exited: Vec<_> = events.iter().filter(|it| it.contains(" exited on ")).collect();
            assert_eq!(exited, ["60000 a of pod default/job (job) exited on w1, attempt 0"]);
        }
        it.runtime.lose_power();
        assert_eq!(it.exit("web", 0).await, (255, ExitReason::Unknown));
        let sandboxes = new_driver.list().await.unwrap();
        assert_eq!(sandboxes.iter().filter(|it| it.state == SandboxState::Lost).count(), 2);
        assert!(new_driver.image("web").await.unwrap().is_some(), "images persist on disk");
        assert_eq!(it.events.lock().len(), 2 + 2 + 2, "{:?}", it.events);
    });
}

#[test]
fn start_and_stop_complete_after_caller_is_dropped() {
    let rules = json!([{"image": "slow", "start": "5s", "stop": {"after": "5s"}}]);
    run(5, rules, |it| async move {
        it.create_sandbox("p").await;
        let start = Box::pin(it.start_container("p", "slow", 0));
        futures::future::select(start, Box::pin(it.world.sleep(SECOND))).await;
        it.world.sleep(10 * SECOND).await;
        assert!(matches!(it.state("p", 0).await, ContainerState::Running { .. }));
        let id = it.id("p", 0);
        let stop = it.driver.stop_container(&id, 30 * SECOND);
        futures::future::select(stop, Box::pin(it.world.sleep(SECOND))).await;
        it.world.sleep(10 * SECOND).await;
        assert_eq!(it.exit("p", 0).await.0, 143);
    });
}

#[test]
fn probe_results_follow_behavior_rules() {
    let rules = json!([{
        "image": "web", "startup": "5s", "unready": "10s", "ill": {"after": "60s", "for": "30s"},
    }]);
    run(6, rules, |it| async move {
        it.create_sandbox("p").await;
        let probe = |path: &str| json!({"httpGet": {"path": path, "port": 80}});
        let container: Container = kactor_json::from_value(json!({
            "name": "a", "startupProbe": probe("/up"), "livenessProbe": probe("/live"),
            "readinessProbe": probe("/ready"),
        }))
        .unwrap();
        let prober = it.runtime.prober();
        let id = it.id("p", 0);
        let run_probes = async || {
            let probes =
                [&container.startup_probe, &container.liveness_probe, &container.readiness_probe];
            let mut results = Vec::new();
            for probe in probes {
                let outcome = prober.probe(&id, &container, probe.as_ref().unwrap(), None).await;
                results.push(outcome == ProbeOutcome::Success);
            }
            results
        };
        assert_eq!(run_probes().await, [false, false, false], "the container is not running");
        it.start_container("p", "web", 0).await.unwrap();
        let mut results = Vec::new();
        for at in [1, 6, 11, 61, 89, 91] {
            it.world.sleep(at * SECOND - it.world.now()).await;
            results.push(run_probes().await);
        }
        let [yes, no] = [true, false];
        assert_eq!(
            results,
            [
                [no, yes, no],
                [yes, yes, no],
                [yes, yes, yes],
                [no, no, no],
                [no, no, no],
                [yes, yes, yes]
            ]
        );
        it.runtime.fail_probes(5 * SECOND);
        assert_eq!(run_probes().await, [no, no, no]);
        it.world.sleep(5 * SECOND).await;
        assert_eq!(run_probes().await, [yes, yes, yes]);
    });
}

#[test]
fn kill_one_returns_killed_container() {
    run(7, json!([]), |it| async move {
        assert_eq!(it.runtime.kill_one(3, false), None);
        for pod in ["p", "q"] {
            it.create_sandbox(pod).await;
            it.start_container(pod, "web", 0).await.unwrap();
        }
        assert_eq!(it.runtime.kill_one(3, true), Some(it.id("q", 0)));
        assert_eq!(it.exit("q", 0).await, (137, ExitReason::OomKilled));
        assert_eq!(it.runtime.n_running(), 1);
    });
}

#[test]
fn same_seed_produces_same_events() {
    let rules = json!([{
        "pull": "1s..9s", "pull-failure-percent": 30, "start": "0s..2s", "ends": {"after": "1s..30s"},
    }]);
    let run_seed = |seed| {
        run(seed, rules.clone(), |it| async move {
            for pod in ["p", "q", "r"] {
                it.create_sandbox(pod).await;
                it.start_container(pod, pod, 0).await.unwrap();
            }
            it.world.sleep(60 * SECOND).await;
            it.events.lock().clone()
        })
    };
    assert_eq!(run_seed(1), run_seed(1));
    assert_ne!(run_seed(1), run_seed(2));
    assert_eq!(run_seed(1).len(), 9, "{:?}", run_seed(1));
}

/// The cases of the container runtime conformance suite that pass without real processes.
const SUPPORTED_CASES: [&str; 4] =
    ["repeated requests", "exit event", "image not present", "image in use"];

#[test]
fn driver_passes_supported_suite_cases() {
    run(8, json!([{"image": BUSYBOX_IMAGE, "pull": "1s"}]), |it| async move {
        it.driver.pull_image(BUSYBOX_IMAGE, &RegistryAuth::Anonymous).await.unwrap();
        let names = CASES.iter().map(|it| it.name).filter(|it| !SUPPORTED_CASES.contains(it));
        let restarted = it.driver.clone();
        let fixture = DriverFixture {
            driver: it.driver.clone(),
            env: it.host.env().clone(),
            dir: "/suite".into(),
            restart: Box::new(move || {
                let driver = restarted.clone();
                Box::pin(async { driver })
            }),
            leftovers: Box::new(|_| Vec::new()),
            skipped: names.map(|it| (it, "simulated: runs no processes")).collect(),
        };
        let report = kactor_driver_suite::run(&fixture).await;
        let n_ok = report.results.iter().filter(|(_, it)| *it == CaseOutcome::Ok).count();
        assert_eq!((report.failure_count(), n_ok), (0, SUPPORTED_CASES.len()), "{report}");
    });
}
