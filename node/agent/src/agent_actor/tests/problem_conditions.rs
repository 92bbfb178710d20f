//! Tests that the Node reports the pods that it keeps failing to start or stop, and only those.

use std::net::IpAddr;
use std::path::Path;

use kactor_interfaces::{PodNetworkBackend, PodNetworkError, PortMapping};

use super::*;

/// Fails to detach pods while its flag is set.
struct BrokenNetwork(AtomicBool);

#[async_trait]
impl PodNetworkBackend for BrokenNetwork {
    async fn attach(
        &self,
        _: &str,
        _: &Path,
        _: &[PortMapping],
    ) -> Result<Vec<IpAddr>, PodNetworkError> {
        Ok(Vec::new())
    }

    async fn detach(&self, _: &str) -> Result<(), PodNetworkError> {
        match self.0.load(Ordering::Relaxed) {
            true => Err(PodNetworkError { message: "injected failure".to_owned() }),
            false => Ok(()),
        }
    }

    fn cluster_dns(&self) -> Option<IpAddr> {
        None
    }
}

/// Returns the message of each reported change of the condition, or nothing while it is false.
fn reported(node: &TestNode) -> Vec<Option<String>> {
    let writes = node.api.writes.lock();
    let conditions = writes.iter().map(|it| condition(&it.1["status"], "PodRuntimeProblem"));
    let message =
        |it: Value| (it["status"] == "True").then(|| it["message"].as_str().unwrap().to_owned());
    let mut changes: Vec<_> = conditions.filter(Value::is_object).map(message).collect();
    changes.dedup();
    changes
}

#[test]
fn lasting_failure_of_the_node_sets_the_condition_until_it_ends() {
    let problem = "pod d/p: failed to set up the pod network: injected failure";
    for (seconds, expected) in [(10, vec![None]), (90, vec![None, Some(problem.to_owned()), None])]
    {
        with_simulated_time(async |env, runtime| {
            let network = Arc::new(BrokenNetwork(AtomicBool::new(true)));
            let backends = NodeBackends {
                pod_network: network.clone(),
                ..NodeBackends::with_hollow_driver(runtime.clone())
            };
            let key_ref = json!({ "configMapKeyRef": { "name": "c", "key": "absent" } });
            let volume =
                json!({ "name": "v", "persistentVolumeClaim": { "claimName": "unbound" } });
            let mut pods = [
                pod("p", json!({}), json!({})),
                pod(
                    "missing-key",
                    json!({ "env": [{ "name": "A", "valueFrom": key_ref }] }),
                    json!({}),
                ),
                pod(
                    "unbound-claim",
                    json!({ "volumeMounts": [{ "name": "v", "mountPath": "/v" }] }),
                    json!({ "volumes": [volume] }),
                ),
            ];
            let node =
                TestNode::start_with_backends(&env, &runtime, KubeletConfig::default(), backends);
            let mut node = node.with_initial_pods(&pods).await;
            node.wait_for_phase("p", "Running").await;
            pods[0]["metadata"]["deletionTimestamp"] = json!(env.wall().to_string());
            node.send_pod(&pods[0]).await;
            env.sleep(Duration::from_secs(seconds)).await;
            network.0.store(false, Ordering::Relaxed);
            env.sleep(Duration::from_secs(200)).await;
            assert_eq!(reported(&node), expected, "a failure of {seconds} s");
            for name in ["missing-key", "unbound-claim"] {
                assert!(node.running_container(name).await.is_none(), "{name}");
            }
        });
    }
}
