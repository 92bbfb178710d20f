//! What `docs/scripting.md` promises to programs: its script, error codes, IDs, short answers and exact undos.

use std::path::Path;
use std::process::Command;

use kactor_tests::harness::kubectl::{kubectl_binaries, newest_kubectl};
use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::{NodeRuntime, TestCluster, binary, skip};
use kactor_tests::tidy::root;
use serde_json::{Value, json};

use crate::control_hosts::wait_node_schedulable;
use crate::inspection::whatif_namespace::editor_kubeconfig;

/// The image `shop:broken` cannot be pulled, and `exit:N` exits with that code.
fn start_cluster() -> TestCluster {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    let programs = cluster.dir().join("programs.yaml");
    let text = "programs:
- {image: 'shop:broken', absent: true}
- {image: 'exit:0', ends: {after: 1s, code: 0}}
- {image: 'exit:1', ends: {after: 1s, code: 1}}";
    std::fs::write(&programs, text).unwrap();
    cluster.spawn_with(&["--hollow-programs", programs.to_str().unwrap()]);
    cluster.wait_ready();
    wait_node_schedulable(&cluster, cluster.node());
    cluster
}

fn run(cluster: &TestCluster, line: &str) -> ProcessOutput {
    cluster.kactor(&Vec::from_iter(line.split(' ')))
}

/// Returns the exit code and the one document on stdout.
#[track_caller]
fn ask(cluster: &TestCluster, line: &str) -> (i32, Value) {
    let output = run(cluster, &format!("{line} -o json"));
    let document = serde_json::from_str(&output.stdout);
    (output.code, document.unwrap_or_else(|_| panic!("{line}: {}", output.combined())))
}

#[test]
fn the_script_of_the_manual_previews_applies_waits_and_undoes() {
    if Command::new("jq").arg("--version").output().is_err() {
        return skip("there is no jq in PATH");
    }
    let cluster = start_cluster();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubectl = kubectl.with_namespace("shop");
    let kubeconfig = editor_kubeconfig(&kubectl);
    let page = std::fs::read_to_string(root().join("docs/scripting.md")).unwrap();
    let script = page.split_once("```bash\n").unwrap().1.split_once("```").unwrap().0;
    let script = kubectl.write_file("deploy.sh", script);
    let bin = cluster.dir().join("bin");
    std::fs::create_dir(&bin).unwrap();
    let link =
        |program: &Path, name: &str| std::os::unix::fs::symlink(program, bin.join(name)).unwrap();
    link(binary::kactor(), "kactor");
    link(&kubectl_binaries().pop().unwrap(), "kubectl");
    let deploy = |image: &str, cpu: &str, timeout: &str| {
        let container =
            json!({"name": "c", "image": image, "resources": {"requests": {"cpu": cpu}}});
        let template =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}});
        let spec = json!({"selector": {"matchLabels": {"app": "web"}}, "template": template});
        let manifest = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"}, "spec": spec});
        let mut command = Command::new("bash");
        command.args([
            &script,
            "shop",
            &kubectl.write_file("web.json", &manifest.to_string()),
            "deployment/web",
        ]);
        command.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
        command.env("HOME", cluster.dir().join("home")).envs([binary::NO_CONFIG_FILE]);
        process::run(command.env("KUBECONFIG", &kubeconfig).env("TIMEOUT", timeout), "")
    };
    for (image, cpu, timeout, code, expected) in [
        ("shop:1", "1m", "100s", 0, r#""verdict": "Healthy""#),
        ("shop:2", "100000", "100s", 2, "Insufficient cpu"),
        ("shop:broken", "1m", "1s", 1, r#""applied": true"#),
    ] {
        let output = deploy(image, cpu, timeout);
        let printed = output.combined();
        assert!(
            output.code == code && printed.contains(expected),
            "{image}: {}\n{printed}",
            output.code
        );
        assert_eq!(
            kubectl.field("deployment/web", ".spec.template.spec.containers[0].image"),
            "shop:1"
        );
    }
}

#[test]
fn answers_and_errors_can_be_read_by_a_program() {
    let cluster = start_cluster();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubectl = kubectl.with_namespace("default");
    kubectl.ok(&["create", "deployment", "web", "--image=shop:broken"]);
    let (code, answer) = ask(&cluster, "why deploy/web --wait --strict --brief");
    assert_eq!((code, &answer["Why"]["verdict"]), (1, &json!("Problem")), "{answer}");
    assert!(answer["Why"]["notes"].is_null() && answer["Why"]["now"].is_null(), "{answer}");
    for (line, expected) in [
        ("why deploy/absent", 0),
        ("why deploy/absent --strict", 1),
        ("why deploy/absent --wait --timeout 0", 1),
        ("why node/host-a --strict", 0),
        ("why nodes --wait", 0),
    ] {
        let (code, answer) = ask(&cluster, line);
        assert!(
            code == expected && answer["Why"]["verdict"].is_string(),
            "{line}: {code} {answer}"
        );
    }

    let (_, answer) = ask(&cluster, "why deploy/web");
    let note =
        answer["Why"]["notes"].as_array().unwrap().iter().find(|it| it["trace"] != 0).unwrap();
    for id in
        [note["trace_id"].as_str().unwrap(), &format!("{:020}", note["trace"].as_u64().unwrap())]
    {
        let (_, trace) = ask(&cluster, &format!("trace {id} --brief"));
        assert_eq!(trace["Trace"]["notes"][0]["trace"], note["trace"], "{trace}");
        assert_eq!(trace["Trace"]["records"], json!([]));
    }
    let (_, trace) = ask(&cluster, "trace deploy/web --brief");
    assert!(
        trace["TraceOf"]["rollout"]["finished"] == false && trace["TraceOf"]["records"].is_null()
    );

    kubectl.ok(&["create", "configmap", "settings", "--from-literal=a=1"]);
    let set = |value: &str| {
        kubectl.ok(&["patch", "cm/settings", "-p", &json!({"data": {"a": value}}).to_string()])
    };
    let plan =
        || ask(&cluster, "undo cm/settings --dry-run").1["plan"].as_str().unwrap().to_owned();
    set("2");
    let outdated = format!("undo cm/settings --plan {}", plan());
    set("3");
    for (line, exit_code, code) in [
        (outdated.as_str(), 1, "plan-changed"),
        ("why wibble/x", 1, "unknown-kind"),
        ("why --wibble", 2, "usage"),
        ("why -n absent", 1, "not-found"),
        ("inspect nobody", 1, "not-found"),
        ("undo", 1, "usage"),
    ] {
        let (actual, document) = ask(&cluster, line);
        assert_eq!((actual, &document["error"]["code"]), (exit_code, &json!(code)), "{document}");
    }
    assert_eq!(kubectl.field("cm/settings", ".data.a"), "3");
    let shown = run(&cluster, "undo cm/settings --dry-run").stdout;
    assert!(shown.contains(&format!("--plan {}", plan())), "{shown}");
    assert_eq!(ask(&cluster, &format!("undo cm/settings --plan {}", plan())).1["applied"], true);
    assert_eq!(kubectl.field("cm/settings", ".data.a"), "2");
}

#[test]
fn a_wait_ends_with_the_job() {
    let cluster = start_cluster();
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let kubectl = kubectl.with_namespace("default");
    let jobs = [("failed", 1, None), ("failed-gone", 1, Some(0)), ("done-gone", 0, Some(0))];
    for (name, code, ttl) in jobs {
        let container = json!({"name": "c", "image": format!("exit:{code}")});
        let template = json!({"spec": {"restartPolicy": "Never", "containers": [container]}});
        let spec = json!({"backoffLimit": 0, "ttlSecondsAfterFinished": ttl, "template": template});
        let job = json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": spec});
        kubectl.apply(&job.to_string());
    }
    for (name, code, _) in jobs {
        let output = run(&cluster, &format!("why job/{name} --wait --timeout 30"));
        let printed = output.combined();
        let result = if code == 0 { "has completed" } else { "backoff" };
        assert!(output.code == code && printed.contains(result), "{name}: {printed}");
        assert!(!printed.contains("not healthy after"), "{name}: {printed}");
    }
}

#[test]
fn an_error_keeps_its_text_and_exit_code() {
    let cluster = TestCluster::new_stopped(NodeRuntime::None);
    let (text, json) = (run(&cluster, "status"), run(&cluster, "status -o json"));
    assert_eq!((text.code, &text.stderr, text.stdout.as_str()), (json.code, &json.stderr, ""));
    let document: Value = serde_json::from_str(&json.stdout).unwrap();
    assert!(
        document["error"]["code"] == "not-running" && document["serves"] == false,
        "{document}"
    );
}
