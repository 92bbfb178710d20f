//! Tests when a node probes a container, and what it reports. Time is simulated.

use kactor_drivers::ContainerId;
use kactor_interfaces::{HttpHookError, Prober};
use kactor_pod::probes::ProbeOutcome;
use kactor_pod::spec::{Container, HttpGetAction, Probe};

use super::*;

/// A program whose probes pass while the flag is set.
#[derive(Default)]
pub(super) struct Program(pub AtomicBool);

#[async_trait]
impl Prober for Program {
    async fn probe(
        &self,
        _: &ContainerId,
        _: &Container,
        _: &Probe,
        _: Option<&str>,
    ) -> ProbeOutcome {
        match self.0.load(Ordering::Relaxed) {
            true => ProbeOutcome::Success,
            false => ProbeOutcome::Failure("connection refused".to_owned()),
        }
    }

    async fn run_http_hook(
        &self,
        _: &Container,
        _: &HttpGetAction,
        _: Option<&str>,
    ) -> Result<(), HttpHookError> {
        Ok(())
    }
}

pub(super) async fn start_program(
    env: &Env,
    runtime: &Arc<HollowDriver>,
    pods: &[Value],
) -> (TestNode, Arc<Program>) {
    let program = Arc::new(Program::default());
    let backends = NodeBackends {
        prober: program.clone(),
        ..NodeBackends::with_hollow_driver(runtime.clone())
    };
    let node = TestNode::start_with_backends(env, runtime, KubeletConfig::default(), backends);
    (node.with_initial_pods(pods).await, program)
}

fn is_ready(node: &TestNode) -> bool {
    let writes = node.api.writes.lock();
    let mut statuses = writes.iter().rev().map(|it| &it.1["status"]["containerStatuses"][0]);
    statuses.find(|it| it.is_object()).is_some_and(|it| it["ready"] == true)
}

#[test]
fn program_that_serves_at_once_is_ready_at_once_without_a_warning() {
    with_simulated_time(async |env, runtime| {
        let probe = json!({ "tcpSocket": { "port": 80 } });
        let probes =
            json!({ "startupProbe": probe, "livenessProbe": probe, "readinessProbe": probe });
        let (node, program) = start_program(&env, &runtime, &[pod("p", probes, json!({}))]).await;
        env.sleep(Duration::from_millis(300)).await;
        assert!(!is_ready(&node));
        program.0.store(true, Ordering::Relaxed);
        env.sleep(Duration::from_millis(300)).await;
        assert!(is_ready(&node));
        assert!(!node.api.writes.lock().iter().any(|it| it.1["type"] == "Warning"));
    });
}

#[test]
fn unready_container_is_probed_again_within_a_minute() {
    with_simulated_time(async |env, runtime| {
        let probe =
            json!({ "tcpSocket": { "port": 80 }, "periodSeconds": 300, "failureThreshold": 1 });
        let pod = pod("p", json!({ "readinessProbe": probe }), json!({}));
        let (node, program) = start_program(&env, &runtime, &[pod]).await;
        for (serves, seconds) in [(true, 1), (false, 310), (true, 61)] {
            program.0.store(serves, Ordering::Relaxed);
            env.sleep(Duration::from_secs(seconds)).await;
            assert_eq!(is_ready(&node), serves, "after {seconds} s");
        }
    });
}
