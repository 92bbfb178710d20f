//! `kactor chaos`, with this test binary as the operator. `tests/operators/run` tests it with kube-rs and kopf.

#![expect(clippy::unwrap_used, reason = "these are tests")]

use std::path::Path;
use std::process::Command;

use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest, binary, process};
use serde_json::{Value, json};

const TEST_NAME: &str = "chaos::finds_and_replays_a_duplicate_and_passes_the_corrected_operator";
/// Makes the test act as the operator. The value is the field with which it names its ConfigMap.
const NAME_FIELD: &str = "CHAOS_OPERATOR_NAME_FIELD";
/// Makes the operator also update its ConfigMap once, and ignore an error.
const UPDATES: &str = "CHAOS_OPERATOR_UPDATES";

/// Takes a Lease. Then retries a create until the object exists, which is a bug if its name is generated.
async fn operate(name_field: &str) {
    let kubeconfig = std::env::var("KUBECONFIG").unwrap();
    let access = ClientAccess::from_kubeconfig(Path::new(&kubeconfig)).unwrap();
    let connect = async || RestConnection::open(&access).await.unwrap();
    let leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases";
    let lease = json!({"metadata": {"name": "leader"}, "spec": {"holderIdentity": "old"}});
    if connect().await.send(&RestRequest::post(leases, &lease)).await.unwrap().code == 409 {
        let get = RestRequest::get(&format!("{leases}/leader"));
        let lease = connect().await.send(&get).await.unwrap().json();
        assert_eq!(lease["spec"]["holderIdentity"], "");
    }
    let path = "/api/v1/namespaces/default/configmaps";
    let create = RestRequest::post(path, &json!({"metadata": {name_field: "child"}}));
    while ![201, 409].contains(&connect().await.send(&create).await.unwrap().code) {}
    if std::env::var(UPDATES).is_ok() {
        let path = format!("{path}/child");
        let mut child = connect().await.send(&RestRequest::get(&path)).await.unwrap().json();
        child["data"] = json!({"a": "b"});
        connect().await.send(&RestRequest::put(&path, &child)).await.unwrap();
    }
    let _watch = connect().await.watch(&format!("{path}?watch=1")).await;
    std::future::pending::<()>().await;
}

#[test]
fn finds_and_replays_a_duplicate_and_passes_the_corrected_operator() {
    if let Ok(name_field) = std::env::var(NAME_FIELD) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        return runtime.block_on(operate(&name_field));
    }
    let dir = tempfile::tempdir().unwrap();
    let temp = dir.path().join("temp");
    std::fs::create_dir(&temp).unwrap();
    let manifest = "{apiVersion: v1, kind: ConfigMap, metadata: {name: parent}}";
    std::fs::write(dir.path().join("a.yaml"), manifest).unwrap();
    let chaos = |flags: &str, operator: &[&str]| {
        let mut command = Command::new(binary::kactor());
        let flags = flags.split(' ').map(|it| it.replace('+', " "));
        command.args(["chaos", "-o", "json"]).args(flags).arg("--").args(operator);
        command.current_dir(dir.path()).env("TMPDIR", &temp);
        command.env(binary::NO_CONFIG_FILE.0, binary::NO_CONFIG_FILE.1);
        let output = process::run(&mut command, "");
        assert_eq!(std::fs::read_dir(&temp).unwrap().count(), 0, "{}", output.combined());
        (output.code, serde_json::from_str::<Value>(&output.stdout).unwrap())
    };
    let this = std::env::current_exe().unwrap();
    let variables = ["generateName", "name"].map(|it| format!("{NAME_FIELD}={it}"));
    let [buggy, corrected] = variables
        .each_ref()
        .map(|it| ["env", it.as_str(), this.to_str().unwrap(), "--exact", TEST_NAME]);

    let (code, output) =
        chaos("-f a.yaml --faults timeout --settle 1s --timeout 2s --jobs 5", &buggy);
    let failure = &output["report"]["failure"];
    assert_eq!((code, &failure["findings"][0]["kind"]), (1, &json!("duplicated")), "{output}");
    assert_eq!(failure["faults"][0]["target"], "create configmaps/default/child*", "{output}");
    let (code, output) =
        chaos(&format!("--jobs 5 --replay {}", output["replayFile"].as_str().unwrap()), &buggy);
    assert_eq!(code, 1, "{output}");

    let updates = format!("{UPDATES}=1");
    let careless = [&["env", updates.as_str()][..], &corrected[..]].concat();
    let (code, output) =
        chaos("-f a.yaml --faults conflict --settle 1s --timeout 2s --jobs 5", &careless);
    assert!(code == 1 && output.to_string().contains("409 Conflict"), "{output}");

    let (code, output) = chaos("-f a.yaml --seeds 1..3 --settle 1s", &corrected);
    assert_eq!((code, &output["report"]["passedRuns"]), (0, &json!(3)), "{output}");

    let (code, output) = chaos("-f a.yaml --seeds 1..1 --settle 1s --faults pod", &corrected);
    assert!(code == 2 && output["noVerdict"].to_string().contains("no fault"), "{output}");

    let expect = "--expect never+fewer+than+1+ready+of+configmap/parent";
    let (code, output) = chaos(&format!("-f a.yaml --settle 1s --timeout 1s {expect}"), &corrected);
    assert!(code == 1 && output.to_string().contains("never matched 1 ready"), "{output}");

    for (operator, expected) in [
        (&["sh", "-c", "echo broken; exit 3"][..], "operator: broken"),
        (&["env", "KUBECONFIG=other", "true"], "refusing to run"),
    ] {
        let (code, output) = chaos("-f a.yaml --jobs 1", operator);
        assert!(code == 2 && output["noVerdict"].to_string().contains(expected), "{output}");
    }
}
