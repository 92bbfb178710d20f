//! Golden tests of `kactor repl`.
//!
//! Each script `tests/repl/NAME.repl` has its expected output in `NAME.out`. `UPDATE_EXPECT=1` updates the expected
//! output.

use std::path::{Path, PathBuf};

use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::rest::{RestConnection, RestRequest};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{ClientAccess, NodeRuntime, TestCluster, wait_until};
use serde_json::{Value, json};

use crate::inspection::normalize::normalize;

fn scripts_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/repl")
}

/// Sends one request as the admin.
pub fn send(cluster: &TestCluster, request: &RestRequest) -> Value {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut connection = RestConnection::open(&ClientAccess::admin(cluster)).await.unwrap();
        connection.send(request).await.unwrap().object()
    })
}

/// Waits for the objects that controllers create in the default namespace and that every Pod needs.
fn wait_for_default_objects(cluster: &TestCluster) {
    for (resource, name) in [("serviceaccounts", "default"), ("configmaps", "kube-root-ca.crt")] {
        let request = RestRequest::get(&format!("/api/v1/namespaces/default/{resource}"));
        wait_until(&format!("{resource}/{name} exists"), || {
            let list = send(cluster, &request);
            let mut items = list["items"].as_array().into_iter().flatten();
            if items.any(|it| it["metadata"]["name"] == name) {
                Ok(())
            } else {
                Err(list.to_string())
            }
        });
    }
}

const PODS: &str = "/api/v1/namespaces/default/pods";

fn pod(name: &str, extra_fields: &Value) -> Value {
    let mut spec = json!({"containers": [{"name": "c", "image": "c:1"}]});
    for (field, value) in extra_fields.as_object().unwrap() {
        spec[field] = value.clone();
    }
    json!({"metadata": {"name": name}, "spec": spec})
}

/// Creates a running Deployment, a Pod that is too large, and a Pod whose node selector matches no node.
fn prepare(cluster: &TestCluster) {
    let deployment = json!({
        "metadata": {"name": "web"},
        "spec": {
            "replicas": 1,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": "c:1"}]},
            },
        },
    });
    // A Pod created before the node is Ready would first fail to schedule for that reason.
    wait_until("the node is schedulable", || {
        let nodes = send(cluster, &RestRequest::get("/api/v1/nodes"));
        let node = &nodes["items"][0];
        let is_ready = |it: &Value| it["type"] == "Ready" && it["status"] == "True";
        let conditions = node["status"]["conditions"].as_array();
        match conditions.into_iter().flatten().any(is_ready) && node["spec"]["taints"].is_null() {
            true => Ok(()),
            false => Err(node.to_string()),
        }
    });
    // The Ingress controller creates its IngressClass asynchronously, and the scripts count objects by kind.
    wait_until("the default IngressClass exists", || {
        let classes = send(cluster, &RestRequest::get("/apis/networking.k8s.io/v1/ingressclasses"));
        match classes["items"][0].is_object() {
            true => Ok(()),
            false => Err(classes.to_string()),
        }
    });
    wait_for_default_objects(cluster);
    let deployments = "/apis/apps/v1/namespaces/default/deployments";
    send(cluster, &RestRequest::post(deployments, &deployment));
    let mut large = pod("large", &json!({}));
    large["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "9999"}});
    send(cluster, &RestRequest::post(PODS, &large));
    send(
        cluster,
        &RestRequest::post(PODS, &pod("selective", &json!({"nodeSelector": {"disk": "ssd"}}))),
    );
    wait_until("the Deployment is available", || {
        let object = send(cluster, &RestRequest::get(&format!("{deployments}/web")));
        match object["status"]["availableReplicas"].as_u64() {
            Some(1) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    for name in ["large", "selective"] {
        wait_until("the Pod is marked unschedulable", || {
            let object = send(cluster, &RestRequest::get(&format!("{PODS}/{name}")));
            match object["status"]["conditions"][0]["reason"].as_str() {
                Some("Unschedulable") => Ok(()),
                _ => Err(object["status"].to_string()),
            }
        });
    }
}

/// Returns the generated names, longest first, with their placeholders.
fn placeholders(cluster: &TestCluster) -> Vec<(String, String)> {
    let list = send(cluster, &RestRequest::get(&format!("{PODS}?labelSelector=app%3Dweb")));
    let pod = list["items"][0]["metadata"]["name"].as_str().unwrap().to_owned();
    let replica_set = pod.rsplit_once('-').unwrap().0.to_owned();
    let dir = cluster.dir().to_str().unwrap().to_owned();
    vec![
        (pod, "web-HASH-POD".to_owned()),
        (replica_set, "web-HASH".to_owned()),
        (dir, "DATA_ROOT".to_owned()),
        (format!("127.0.0.1:{}", cluster.port()), "ADDRESS".to_owned()),
    ]
}

/// Runs a script and returns each line with its output.
fn run_script(cluster: &TestCluster, script: &str, names: &[(String, String)]) -> String {
    let mut output = String::new();
    for line in script.lines() {
        if line.is_empty() || line.starts_with('#') {
            output.push_str(&format!("{line}\n"));
            continue;
        }
        let mut command_line = line.to_owned();
        for (name, placeholder) in names {
            command_line = command_line.replace(placeholder, name);
        }
        let mut command = cluster.command(&["repl", "--data-dir"]);
        let ProcessOutput { code, stdout, stderr } =
            process::run(command.arg(cluster.data_dir()), &format!("{command_line}\n"));
        output.push_str(&format!("> {line}\n{}{stderr}", sort_rows(&normalize(&stdout, names))));
        if code != 0 {
            output.push_str(&format!("exit code {code}\n"));
        }
    }
    normalize(&output, names)
}

/// Sorts table rows and drops Leases and write conflicts. These vary between runs: the order of concurrent trace
/// events, the largest kind, whether the node's Lease exists yet, and whether a controller has to retry a write.
fn sort_rows(output: &str) -> String {
    let is_stable =
        |it: &&str| !it.contains("leases.") && !it.contains("the object has been modified");
    let mut lines: Vec<&str> = output.lines().filter(is_stable).collect();
    let first_row =
        match lines.iter().position(|it| it.starts_with("AT ") || it.starts_with("KIND ")) {
            Some(header) => header + 1,
            None => lines.len(),
        };
    lines[first_row..].sort_unstable();
    lines.iter().map(|it| format!("{it}\n")).collect()
}

#[test]
fn repl_scripts_match_golden_output() {
    let cluster = TestCluster::start(NodeRuntime::Hollow);
    prepare(&cluster);
    let names = placeholders(&cluster);
    let why = cluster.kactor(&["why", "pod/large", "-v"]).stdout;
    let first = why.lines().skip_while(|it| !it.starts_with("AT ")).nth(1).unwrap_or_default();
    assert!(
        first.contains("create pods by kubernetes-admin"),
        "the first trace event is not the create:\n{why}"
    );
    let mut scripts: Vec<PathBuf> = std::fs::read_dir(scripts_dir())
        .unwrap()
        .map(|it| it.unwrap().path())
        .filter(|it| it.extension().is_some_and(|it| it == "repl"))
        .collect();
    scripts.sort();
    assert!(!scripts.is_empty(), "no script in {}", scripts_dir().display());
    let mut differing = String::new();
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    for script in scripts {
        let commands = std::fs::read_to_string(&script).unwrap();
        let mut output = run_script(&cluster, &commands, &names);
        let golden = script.with_extension("out");
        if std::env::var_os("UPDATE_EXPECT").is_some() {
            std::fs::write(&golden, &output).unwrap();
        }
        let expected = std::fs::read_to_string(&golden).unwrap_or_default();
        // Controllers may still be writing. The scripts only read, so they can be repeated.
        while output != expected && !timeout.is_expired() {
            timeout.pause();
            output = run_script(&cluster, &commands, &names);
        }
        if output != expected {
            differing.push_str(&difference(&golden, &expected, &output));
        }
    }
    assert!(differing.is_empty(), "{differing}UPDATE_EXPECT=1 accepts the current output");
}

/// Describes the first line that differs.
fn difference(golden: &Path, expected: &str, output: &str) -> String {
    let line_index = expected.lines().zip(output.lines()).take_while(|(a, b)| a == b).count();
    let line = |text: &str| text.lines().nth(line_index).unwrap_or("(nothing)").to_owned();
    format!(
        "{} line {}:\n- {}\n+ {}\n--- current output:\n{output}\n",
        golden.display(),
        line_index + 1,
        line(expected),
        line(output)
    )
}

#[test]
fn script_stops_at_first_error_with_its_exit_code() {
    let cluster = TestCluster::start(NodeRuntime::None);
    let mut command = cluster.command(&["repl", "--data-dir"]);
    let result = process::run(command.arg(cluster.data_dir()), "inspect nobody\ninspect store\n");
    assert_eq!(result.code, 1);
    assert!(result.combined().contains("nobody"), "{result:?}");
    assert!(!result.stdout.contains("revision"), "the script continued: {result:?}");
}
