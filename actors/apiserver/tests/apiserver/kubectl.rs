//! Runs the oldest and newest available stock kubectl against the API server.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use kactor_json::Value;
use kactor_pki::CertificateSubject;

use crate::fixture::TestServer;

/// Finds the oldest and newest binaries named like `kubectl.1.27` or `kubectl-v1.27.4`, in the directory `KUBECTLS` or
/// else next to the kubectl in PATH.
fn kubectls() -> Vec<PathBuf> {
    let dir = match std::env::var_os("KUBECTLS") {
        Some(dir) => PathBuf::from(dir),
        None => match kubectl_in_path() {
            Some(kubectl) => kubectl.canonicalize().unwrap().parent().unwrap().to_path_buf(),
            None => PathBuf::from("/nonexistent"),
        },
    };
    let minor = |path: &Path| -> Option<u32> {
        let name = path.file_name()?.to_str()?;
        let rest = name.strip_prefix("kubectl")?;
        let (_, after) = rest.split_once("1.")?;
        after.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok()
    };
    let mut versions: Vec<(u32, PathBuf)> = std::fs::read_dir(dir)
        .into_iter()
        .flatten()
        .filter_map(|it| it.ok().map(|it| it.path()))
        .filter_map(|it| minor(&it).map(|minor| (minor, it)))
        .collect();
    versions.sort();
    let binaries: Vec<PathBuf> = versions.into_iter().map(|(_, path)| path).collect();
    match binaries.as_slice() {
        [] => kubectl_in_path().into_iter().collect(),
        [one] => vec![one.clone()],
        [oldest, .., newest] => vec![oldest.clone(), newest.clone()],
    }
}

fn kubectl_in_path() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|it| it.join("kubectl")).find(|it| it.exists())
}

/// Runs the test with each kubectl, each against a new API server. Without any kubectl it reports a skip, or fails if
/// CI requires them. A quick run uses only the newest.
fn with_each_kubectl(test: impl Fn(&Kubectl)) {
    let binaries = kubectls();
    if binaries.is_empty() {
        return kactor_skip::skip("no kubectl found in the directory KUBECTLS or in PATH");
    }
    for binary in binaries.into_iter().rev().take(kactor_skip::quick_or_all(1, 2)) {
        let fixture = TestServer::new();
        let kubectl =
            Kubectl { config: fixture.kubeconfig(&CertificateSubject::admin()), binary, fixture };
        println!("with {}", kubectl.binary.display());
        kubectl.apply("apiVersion: v1\nkind: ServiceAccount\nmetadata: {name: default}\n");
        test(&kubectl);
    }
}

struct Kubectl {
    binary: PathBuf,
    config: PathBuf,
    fixture: TestServer,
}

struct KubectlOutput {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Kubectl {
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .arg("--kubeconfig")
            .arg(&self.config)
            .args(args)
            .env("HOME", self.fixture.dir.path())
            // kubectl is short-lived, so collecting its garbage only near a limit saves CPU time.
            .envs([("GOGC", "off"), ("GOMEMLIMIT", "256MiB")])
            .env_remove("KUBECONFIG")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    fn run(&self, args: &[&str]) -> KubectlOutput {
        self.run_with(args, "")
    }

    fn run_with(&self, args: &[&str], input: &str) -> KubectlOutput {
        let mut child = self.command(args).stdin(Stdio::piped()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        KubectlOutput {
            code: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs kubectl, asserts success and returns stdout.
    #[track_caller]
    fn ok(&self, args: &[&str]) -> String {
        self.ok_with(args, "")
    }

    #[track_caller]
    fn ok_with(&self, args: &[&str], input: &str) -> String {
        let result = self.run_with(args, input);
        assert_eq!(result.code, 0, "kubectl {args:?}\n{}\n{}", result.stdout, result.stderr);
        result.stdout
    }

    #[track_caller]
    fn apply(&self, manifest: &str) -> String {
        self.ok_with(&["apply", "-f", "-"], manifest)
    }

    fn json(&self, args: &[&str]) -> Value {
        let args: Vec<&str> = args.iter().copied().chain(["-o", "json"]).collect();
        serde_json::from_str(&self.ok(&args)).unwrap()
    }

    /// Starts kubectl in the background. It is killed when the result is dropped.
    fn start(&self, args: &[&str]) -> KubectlProcess {
        let mut child = self.command(args).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap());
        KubectlProcess { child, lines }
    }

    /// Creates a Running pod on a node. There is no agent here, so the status is set directly.
    fn create_running_pod(&self, name: &str) {
        self.apply(&format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  nodeName: n1\n  containers:\n  - {{name: app, image: demo}}\n"
        ));
        let path = format!("/api/v1/namespaces/default/pods/{name}/status");
        let mut pod = self.json(&["get", "pod", name]);
        pod["status"] = kactor_json::json!({"phase": "Running", "podIP": "10.0.0.7",
            "conditions": [{"type": "Ready", "status": "True"}],
            "containerStatuses": [{"name": "app", "image": "demo", "imageID": "x", "ready": true,
                "restartCount": 0, "state": {"running": {}}}]});
        self.ok_with(&["replace", "--raw", &path, "-f", "-"], &pod.to_string());
    }
}

struct KubectlProcess {
    child: Child,
    lines: BufReader<ChildStdout>,
}

impl KubectlProcess {
    /// Returns the next line that contains `text`. Panics if the process exits first.
    #[track_caller]
    fn wait_for_line(&mut self, text: &str) -> String {
        let mut seen = String::new();
        loop {
            let mut line = String::new();
            if self.lines.read_line(&mut line).unwrap() == 0 {
                let mut errors = String::new();
                let _ = self.child.stderr.take().unwrap().read_to_string(&mut errors);
                panic!("{text:?} never appeared; output so far:\n{seen}\n{errors}");
            }
            if line.contains(text) {
                return line;
            }
            seen.push_str(&line);
        }
    }
}

impl Drop for KubectlProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

const CONFIG_MAP: &str =
    "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: c, labels: {a: b}}\ndata: {x: '1'}\n";

#[test]
fn apply_get_and_delete_objects() {
    with_each_kubectl(|kubectl| {
        assert_eq!(kubectl.apply(CONFIG_MAP).trim(), "configmap/c created");
        assert_eq!(kubectl.apply(CONFIG_MAP).trim(), "configmap/c unchanged");
        assert_eq!(
            kubectl.apply(&CONFIG_MAP.replace("'1'", "'2'")).trim(),
            "configmap/c configured"
        );
        let server_side = kubectl
            .ok_with(&["apply", "--server-side", "-f", "-"], &CONFIG_MAP.replace("'1'", "'3'"));
        assert_eq!(server_side.trim(), "configmap/c serverside-applied");
        assert_eq!(kubectl.json(&["get", "configmap", "c"])["data"]["x"], "3");
        let table = kubectl.ok(&["get", "cm", "c", "-o", "wide"]);
        assert!(
            table.starts_with("NAME") && table.contains("DATA") && table.contains("AGE"),
            "{table}"
        );
        assert!(kubectl.ok(&["get", "cm", "c", "-o", "yaml"]).contains("x: \"3\""));
        assert_eq!(kubectl.ok(&["get", "cm", "-l", "a=b", "-o", "name"]).trim(), "configmap/c");
        let created = kubectl.ok(&["create", "configmap", "d", "--from-literal=y=1"]);
        assert_eq!(created.trim(), "configmap/d created");
        let duplicate = kubectl.run(&["create", "configmap", "d"]);
        assert_eq!(duplicate.code, 1);
        assert!(
            duplicate.stderr.contains("configmaps \"d\" already exists"),
            "{}",
            duplicate.stderr
        );
        assert_eq!(kubectl.ok(&["delete", "cm", "c"]).trim(), "configmap \"c\" deleted");
        let deleted = kubectl.run(&["get", "cm", "c"]);
        assert!(
            deleted.stderr.contains("(NotFound): configmaps \"c\" not found"),
            "{}",
            deleted.stderr
        );
    });
}

#[test]
fn merge_json_and_strategic_patches_apply() {
    with_each_kubectl(|kubectl| {
        kubectl.create_running_pod("web");
        for (kind, patch, path, expected) in [
            ("merge", r#"{"metadata":{"labels":{"m":"1"}}}"#, "/metadata/labels/m", "1"),
            (
                "json",
                r#"[{"op":"add","path":"/metadata/labels/j","value":"2"}]"#,
                "/metadata/labels/j",
                "2",
            ),
            (
                "strategic",
                r#"{"spec":{"containers":[{"name":"app","image":"demo:2"}]}}"#,
                "/spec/containers/0/image",
                "demo:2",
            ),
        ] {
            kubectl.ok(&["patch", "pod", "web", "--type", kind, "-p", patch]);
            let pod = kubectl.json(&["get", "pod", "web"]);
            assert_eq!(pod.pointer(path).and_then(Value::as_str), Some(expected), "{kind}");
        }
        let rejected = kubectl.run(&[
            "patch",
            "pod",
            "web",
            "--type",
            "merge",
            "-p",
            r#"{"spec":{"nodeName":"n2"}}"#,
        ]);
        assert!(rejected.stderr.contains("is invalid"), "{}", rejected.stderr);
    });
}

#[test]
fn watch_reports_changes() {
    with_each_kubectl(|kubectl| {
        kubectl.apply(CONFIG_MAP);
        let mut watch = kubectl.start(&["get", "configmaps", "-w", "--output-watch-events"]);
        watch.wait_for_line("ADDED");
        kubectl.ok(&["create", "configmap", "fresh"]);
        assert!(watch.wait_for_line("fresh").starts_with("ADDED"));
        kubectl.ok(&["label", "configmap", "fresh", "a=b"]);
        assert!(watch.wait_for_line("fresh").starts_with("MODIFIED"));
        kubectl.ok(&["delete", "configmap", "fresh"]);
        assert!(watch.wait_for_line("fresh").starts_with("DELETED"));
    });
}

#[test]
fn discovery_explain_and_version_work() {
    with_each_kubectl(|kubectl| {
        let resources = kubectl.ok(&["api-resources", "-o", "wide"]);
        for row in ["pods", "deployments", "configmaps", "clusterrolebindings"] {
            assert!(resources.lines().any(|it| it.starts_with(row)), "{row} not in\n{resources}");
        }
        assert!(kubectl.ok(&["api-versions"]).lines().any(|it| it == "apps/v1"));
        let explained = kubectl.ok(&["explain", "pod.spec.containers.image"]);
        assert!(explained.contains("FIELD: image"), "{explained}");
        let version: Value = serde_json::from_str(&kubectl.ok(&["version", "-o", "json"])).unwrap();
        assert_eq!(version["serverVersion"]["minor"], kactor_model::version::MINOR);
        assert_eq!(kubectl.ok(&["get", "--raw", "/readyz"]), "ok");
        assert!(
            kubectl
                .ok(&["get", "--raw", "/metrics"])
                .contains("apiserver_request_total{code=\"200\"")
        );
        let all = kubectl.ok(&["get", "all,nodes,cm,secrets,sa", "-A"]);
        assert!(all.contains("service/kubernetes"), "{all}");
    });
}

#[test]
fn authorizes_users_tokens_and_impersonation() {
    with_each_kubectl(|kubectl| {
        assert_eq!(kubectl.ok(&["auth", "can-i", "create", "pods"]).trim(), "yes");
        let nobody = kubectl.run(&["auth", "can-i", "create", "pods", "--as", "nobody"]);
        assert_eq!((nobody.code, nobody.stdout.trim()), (1, "no"));
        let rejected = kubectl.run(&["get", "pods", "--as", "nobody"]);
        assert!(
            rejected.stderr.contains(
                r#"pods is forbidden: User "nobody" cannot list resource "pods" in API group "" in the namespace "default""#
            ),
            "{}",
            rejected.stderr
        );
        let token = kubectl.ok(&["create", "token", "default"]);
        assert_eq!(token.trim().split('.').count(), 3, "{token}");
        let empty_kubeconfig = kubectl.fixture.dir.path().join("empty.kubeconfig");
        let server = format!("https://{}", kubectl.fixture.address);
        let ca = kubectl.fixture.dir.path().join("pki/ca.crt");
        std::fs::write(&empty_kubeconfig, "apiVersion: v1\nkind: Config\n").unwrap();
        let output = Command::new(&kubectl.binary)
            .args(["get", "pods", "--server", &server, "--token", token.trim()])
            .arg("--certificate-authority")
            .arg(&ca)
            .arg("--kubeconfig")
            .arg(&empty_kubeconfig)
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            stderr.contains(r#"User "system:serviceaccount:default:default" cannot list"#),
            "{stderr}"
        );
        let strict = kubectl.run_with(
            &["apply", "--validate=strict", "-f", "-"],
            &CONFIG_MAP.replace("\ndata:", "\nnonsense: 1\ndata:"),
        );
        assert_eq!(strict.code, 1);
        assert!(strict.stderr.contains("unknown field \"nonsense\""), "{}", strict.stderr);
    });
}

#[test]
fn logs_exec_attach_and_port_forward_reach_the_node() {
    with_each_kubectl(|kubectl| {
        kubectl.create_running_pod("web");
        assert_eq!(kubectl.ok(&["logs", "web"]), "line 0\nline 1\nline 2\n");
        assert_eq!(kubectl.ok(&["logs", "web", "--tail=1"]), "line 2\n");
        let previous = kubectl.run(&["logs", "web", "--previous"]);
        assert!(
            previous.stderr.contains("previous terminated container \"app\" not found"),
            "{}",
            previous.stderr
        );
        assert_eq!(kubectl.ok(&["exec", "web", "--", "echo", "a b"]), "echo a b\n");
        let long = "0123456789".repeat(20_000);
        assert_eq!(kubectl.ok_with(&["exec", "-i", "web", "--", "cat"], &long), long);
        let failed = kubectl.run(&["exec", "web", "--", "exit", "3"]);
        assert_eq!(failed.code, 3, "{}", failed.stderr);
        assert!(failed.stderr.contains("about to fail"), "{}", failed.stderr);
        assert!(kubectl.ok(&["attach", "web"]).contains("attached"));
        let mut forward = kubectl.start(&["port-forward", "pod/web", ":80"]);
        let line = forward.wait_for_line("Forwarding from 127.0.0.1:");
        let port = line.split("127.0.0.1:").nth(1).unwrap().split(' ').next().unwrap();
        for _ in 0..3 {
            let mut socket = std::net::TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
            socket.write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n").unwrap();
            let mut result = String::new();
            socket.read_to_string(&mut result).unwrap();
            assert!(result.ends_with("hello"), "{result}");
        }
    });
}
