//! Runs the pods of `corpus.yaml` under the embedded runtime and under containerd. Each pod runs `report.sh` to print a
//! report on its environment, and the two reports must be equal except for the differences that `normalize` explains.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use kactor_tests::harness::NodeRuntime;
use serde_json::{Value, json};

use super::images::Layer;
use super::node::{RuntimeNode, pod, pod_from, with_private_mounts};

const CORPUS: &str = include_str!("corpus.yaml");
const REPORT: &str = include_str!("report.sh");
const PASSWD: &str =
    "root:x:0:0::/root:/bin/sh\nweb:x:100:101::/srv:/bin/sh\n1001:x:2002:2002::/:/bin/sh\n";
const GROUP: &str = "root:x:0:\nwheel:x:10:root\nweb:x:101:\nlogs:x:200:web\n";
const BATCH_SIZE: usize = 20;

/// The sorted lines of each pod's report.
pub type Reports = BTreeMap<String, Vec<String>>;

#[test]
fn pods_see_the_same_environment_under_embedded_runtime_and_containerd() {
    let host_dir = tempfile::tempdir().unwrap();
    let host_dir = host_dir.path().to_str().unwrap();
    // Pods that mount /dev create termination-log in it. Create it up front, so that the result does not depend on pod
    // order.
    let setup = format!(
        "mkdir {host_dir}/below; mount -t tmpfs below {host_dir}/below; : >/dev/termination-log"
    );
    with_private_mounts(&setup, || {
        let cases: BTreeMap<String, Value> =
            serde_saphyr::from_str(&CORPUS.replace("HOST", host_dir)).unwrap();
        assert!(cases.len() >= 60);
        let Some(embedded) = RuntimeNode::start(NodeRuntime::Embedded) else { return };
        let actual = run(&embedded, &cases);
        let Some(containerd) = RuntimeNode::start(NodeRuntime::Cri) else { return };
        let expected = run(&containerd, &cases);
        let differences = compare(&expected, &actual);
        assert!(differences.is_empty(), "- containerd, + embedded\n{differences}");
        check_runtime_class_selects_handler(&containerd);
    });
}

fn import_images(node: &RuntimeNode) {
    let layer = Layer::empty()
        .file("bin/report", REPORT)
        .file("etc/passwd", PASSWD)
        .file("etc/group", GROUP)
        .dir("data", 0o750, 100)
        .file("data/seed", "seed")
        .link("dangling", "/not/there")
        .link("etc/localtime", "/usr/share/zoneinfo/UTC")
        .link("var/run", "../run")
        .finish();
    for (tag, config) in [
        ("root", json!({})),
        ("name", json!({ "User": "web" })),
        ("pair", json!({ "User": "web:200" })),
        ("number", json!({ "User": "5000:6000" })),
        ("volumes", json!({ "User": "100", "Volumes": { "/data": {}, "/absent/folder": {} } })),
    ] {
        node.import_layers(&format!("parity:{tag}"), config, vec![layer.clone()]);
    }
}

fn run(node: &RuntimeNode, cases: &BTreeMap<String, Value>) -> Reports {
    import_images(node);
    let pods: Vec<Value> =
        cases.iter().map(|(name, case)| reporting_pod(name, case.clone())).collect();
    // In batches, so that no single wait is long on a busy machine.
    for batch in pods.chunks(BATCH_SIZE) {
        node.create(batch);
        for (name, status) in node.wait_until_settled() {
            let phase = &status["phase"];
            assert!(phase == "Succeeded" || phase == "Running", "{name}: {status}");
        }
    }
    let mut reports = Reports::new();
    let logs = node.kubectl.ok(&["logs", "--selector=test", "--prefix", "--tail=-1"]);
    for line in logs.lines() {
        // [pod/NAME/main] TEXT
        let (prefix, text) = line.split_once("] ").unwrap();
        let name = prefix.split('/').nth(1).unwrap();
        reports.entry(name.to_owned()).or_default().push(text.to_owned());
    }
    for name in cases.keys().filter(|it| cases[*it]["longRunning"] == true) {
        let report = node.kubectl.ok(&["exec", "-i", name, "--", "report"]);
        reports.insert(name.clone(), report.lines().map(str::to_owned).collect());
    }
    for name in cases.keys() {
        let lines = reports.get_mut(name).unwrap();
        assert!(lines.iter().any(|it| it.trim() == "done"), "{name}: {lines:#?}");
        *lines = lines.iter().filter_map(|it| normalize(it.trim())).collect();
        lines.sort();
    }
    reports
}

fn reporting_pod(name: &str, mut case: Value) -> Value {
    let fields = case.as_object_mut().unwrap();
    fields.entry("image").or_insert(json!("parity:root"));
    let list = |it: Option<Value>| it.and_then(|it| it.as_array().cloned()).unwrap_or_default();
    let mut command = vec![json!("report")];
    command.extend(list(fields.remove("paths")));
    command
        .extend(list(fields.get("volumeMounts").cloned()).iter().map(|it| it["mountPath"].clone()));
    if !fields.contains_key("longRunning") {
        fields.insert("command".to_owned(), command.into());
    }
    pod_from(name, "exec sleep 100000", case)
}

/// Removes the lines and fields that differ between the two runtimes for a known reason.
pub fn normalize(line: &str) -> Option<String> {
    let words: Vec<&str> = line.split(' ').collect();
    match words.as_slice() {
        // Each cluster has its own Service range.
        ["env", variable] if variable.starts_with("KUBERNETES_") => None,
        // The test's containerd is configured never to lower `oom_score_adj`, because not every machine allows that.
        ["oom_score_adj", score] if score.parse::<i32>().unwrap() <= 0 => None,
        // Ignore the propagation: nothing is mounted below a root file system or a cgroup from outside, and runc
        // versions differ here.
        ["mount", "/", options, _propagation, kind] => Some(format!("mount / {options} {kind}")),
        // With cgroup v1, the runtimes build the directory that holds the controllers differently, and only runc joins
        // the hierarchies without a controller.
        ["mount", "/sys/fs/cgroup", _, _, kind, ..] if *kind != "cgroup2" => None,
        ["mount", "/sys/fs/cgroup/systemd" | "/sys/fs/cgroup/unified", ..] => None,
        ["mount", path, options, _, kind] if kind.starts_with("cgroup") => {
            Some(format!("mount {path} {} {kind}", &options[..2]))
        }
        // runc clears the other mount flags of a volume's file system when it makes the mount read-only. The embedded
        // runtime keeps them.
        ["mount", path, options, rest @ ..]
            if options.starts_with("ro,") && !path.starts_with("/proc/") =>
        {
            Some(format!("mount {path} ro {}", rest.join(" ")))
        }
        _ => Some(line.to_owned()),
    }
}

pub fn compare(expected: &Reports, actual: &Reports) -> String {
    // A difference usually shows in many pods, so each is listed once.
    let mut pods_by_line: BTreeMap<(&str, char), Vec<&str>> = BTreeMap::new();
    for (name, expected) in expected {
        for (sign, lines_here, lines_there) in
            [('-', expected, &actual[name]), ('+', &actual[name], expected)]
        {
            let count =
                |lines: &[String], line: &String| lines.iter().filter(|it| *it == line).count();
            for line in
                lines_here.iter().filter(|it| count(lines_here, it) > count(lines_there, it))
            {
                pods_by_line.entry((line, sign)).or_default().push(name);
            }
        }
    }
    let mut text = String::new();
    for ((line, sign), pods) in pods_by_line {
        writeln!(text, "{sign} {line}    ({} pods: {:?})", pods.len(), &pods[..pods.len().min(3)])
            .unwrap();
    }
    text
}

/// The test's containerd has a second handler, under which privileged containers do not get the host's devices.
fn check_runtime_class_selects_handler(node: &RuntimeNode) {
    let class = |name: &str| json!({ "apiVersion": "node.k8s.io/v1", "kind": "RuntimeClass", "metadata": { "name": name }, "handler": name });
    let privileged = |name: &str| {
        let fields =
            format!("{{securityContext: {{privileged: true}}, pod: {{runtimeClassName: {name}}}}}");
        pod(name, "ls /dev", &fields)
    };
    node.create(&[class("runc"), class("without-devices"), class("absent")]);
    node.create(&[privileged("runc"), privileged("without-devices")]);
    node.wait_until_settled();
    assert!(node.logs("runc").contains("kmsg"));
    let devices = node.logs("without-devices");
    assert!(devices.contains("null") && !devices.contains("kmsg"), "{devices}");
    node.create(&[privileged("absent")]);
    let events = ["get", "events", "--field-selector=involvedObject.name=absent"];
    node.kubectl.wait_for(&events, |it| it.contains("no runtime for \"absent\" is configured"));
}
