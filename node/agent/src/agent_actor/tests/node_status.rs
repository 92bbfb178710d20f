//! Tests that the last status that the API server receives is the node's current one.

use super::*;

#[test]
fn slow_status_write_does_not_overwrite_newer_status() {
    with_hollow_runtime(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        let api = node.api.clone();
        let reported = || -> Vec<Value> {
            let writes = api.writes.lock();
            let ready =
                writes.iter().map(|it| condition(&it.1["status"], "Ready")["status"].clone());
            ready.filter(Value::is_string).collect()
        };
        let (unready, ready) = (json!("False"), json!("True"));
        node.wait_until("a ready node", async || (reported().last() == Some(&ready)).then_some(()))
            .await;
        let block_requests = api.request_gate.write().await;
        for cidr in ["invalid", "10.9.8.0/24"] {
            let node_object =
                json!({ "metadata": { "name": "n", "uid": "n" }, "spec": { "podCIDR": cidr } });
            node.send_watch_batch(NodeWatchKind::Nodes, BatchKind::Continue, &[node_object]).await;
        }
        let n_before = reported().len();
        drop(block_requests);
        node.wait_until("two more status reports", async || {
            (reported().len() >= n_before + 2).then_some(())
        })
        .await;
        assert_eq!(reported()[n_before..n_before + 2], [unready, ready]);
    });
}

#[test]
fn status_is_sent_again_after_each_list_of_nodes() {
    with_hollow_runtime(async |env, runtime| {
        let mut node = TestNode::start(&env, &runtime, KubeletConfig::default(), &[]).await;
        let api = node.api.clone();
        let n_reports = || {
            let writes = api.writes.lock();
            writes.iter().filter(|it| it.1["status"]["nodeInfo"].is_object()).count()
        };
        // The reports of the node's start can account for the first rounds only.
        for _ in 0..5 {
            let n_before = n_reports();
            node.send_watch_batch(NodeWatchKind::Nodes, BatchKind::Relist, &[]).await;
            node.send_watch_batch(NodeWatchKind::Nodes, BatchKind::Complete, &[]).await;
            node.wait_until("a status report", async || (n_reports() > n_before).then_some(()))
                .await;
        }
    });
}
