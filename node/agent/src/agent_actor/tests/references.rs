//! Tests when a node reads the objects that a pod references. Time is simulated.

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn secret_volume() -> Value {
    json!({ "volumes": [{ "name": "s", "secret": { "secretName": "s" } }] })
}

#[test]
fn change_to_pod_refreshes_volumes_and_bursts_are_coalesced() {
    with_simulated_time(async |env, runtime| {
        let mut pods = [pod("p", json!({}), secret_volume())];
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &pods).await;
        pods[0]["status"] = node.wait_for_phase("p", "Running").await;
        let api = node.api.clone();
        for (case, annotations, expected_reads) in [
            ("only the status changes", &[None][..], 0),
            ("one annotation", &[Some("a")], 1),
            ("changes during a refresh", &[Some("b"), Some("c"), Some("d")], 2),
        ] {
            api.n_secret_reads.store(0, Ordering::Relaxed);
            let delay = api.request_gate.write().await;
            for value in annotations {
                if let Some(value) = *value {
                    pods[0]["metadata"]["annotations"] = json!({ "now": value });
                }
                node.send_pod(&pods[0]).await;
                env.sleep(SECOND).await;
            }
            drop(delay);
            env.sleep(SECOND).await;
            assert_eq!(api.n_secret_reads.load(Ordering::Relaxed), expected_reads, "{case}");
        }
    });
}
