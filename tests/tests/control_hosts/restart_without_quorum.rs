//! A control host that restarts without a quorum does not serve its last checkpoint, or the permissions in it.

use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, TestCluster, wait_until};
use serde_json::{Value, json};

use super::{block_on, start_three_hosts, status};

const ACCOUNTS: &str = "/api/v1/namespaces/default/serviceaccounts";
const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// Repeats the request until it gets one of `codes`, and returns the code and the body.
#[track_caller]
fn send_until(access: &ClientAccess, request: &RestRequest, codes: &[u16]) -> (u16, Value) {
    wait_until(&format!("the response is one of {codes:?}"), || {
        match block_on(async { RestConnection::open(access).await?.send(request).await }) {
            Ok(reply) if codes.contains(&reply.code) => Ok((reply.code, reply.json())),
            other => Err(format!("{:?}", other.map(|it| it.text()))),
        }
    })
}

fn create(admin: &ClientAccess, path: &str, object: &Value) -> Value {
    send_until(admin, &RestRequest::post(path, object), &[201, 409]).1
}

/// Writes more than it takes to start a checkpoint, and waits for one on `host`.
fn force_checkpoint(host: &TestCluster) {
    let (admin, data) = (ClientAccess::admin(host), json!({"a": "x".repeat(900_000)}));
    for nth in 0..11 {
        create(
            &admin,
            CONFIG_MAPS,
            &json!({"metadata": {"name": format!("filler-{nth}")}, "data": data}),
        );
    }
    wait_until("the host has written a checkpoint", || {
        let output = host.kactor(&["raft", "-o", "json"]);
        let report: Value = serde_json::from_str(&output.stdout).map_err(|_| output.combined())?;
        match report.pointer("/checkpoint/index").is_some_and(Value::is_u64) {
            true => Ok(()),
            false => Err(report.to_string()),
        }
    });
}

#[test]
fn deleted_object_and_revoked_token_stay_gone() {
    let [mut a, mut b, mut c] = start_three_hosts();
    let admin = ClientAccess::admin(&c);
    create(&admin, ACCOUNTS, &json!({"metadata": {"name": "former"}}));
    create(&admin, CONFIG_MAPS, &json!({"metadata": {"name": "gone"}}));
    let binding = json!({
        "metadata": {"name": "former"},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "name": "former", "namespace": "default"}],
    });
    create(&admin, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", &binding);
    let issued = create(&admin, &format!("{ACCOUNTS}/former/token"), &json!({"spec": {}}));
    let token = issued["status"]["token"].as_str().unwrap();
    let former = ClientAccess::with_token(&c.kubeconfig(), token).unwrap();
    let local_read = RestRequest::get(&format!("{CONFIG_MAPS}/gone?resourceVersion=0"));
    send_until(&former, &local_read, &[200]);
    force_checkpoint(&c);
    for path in [format!("{ACCOUNTS}/former"), format!("{CONFIG_MAPS}/gone")] {
        send_until(&admin, &RestRequest::delete(&path), &[200, 404]);
    }
    let answers =
        || [&admin, &former].map(|it| send_until(it, &local_read, &[200, 401, 404, 503]).0);
    assert_eq!(answers(), [404, 401]);

    for host in [&mut c, &mut a, &mut b] {
        host.kill();
    }
    let count_ready_lines = |host: &TestCluster| host.stdout().matches("\n  ready ").count();
    let n_ready_lines = count_ready_lines(&c);
    c.spawn();
    assert_eq!(answers(), [503, 503]);
    assert_eq!(wait_until("`kactor status` answers", || status(&c))["serves"], false);
    assert_eq!(count_ready_lines(&c), n_ready_lines, "{}", c.stdout());

    a.spawn();
    c.wait_ready();
    assert_eq!(answers(), [404, 401]);
}
