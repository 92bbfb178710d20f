//! Backward compatibility with released versions: their commands, flags, environment variables, `-o json` fields, exit
//! codes, scenarios, REPL lines, routes, metrics and API resources all still work.
//!
//! Each list is a data file with a header line and one entry per line. Every entry is checked against the current
//! kactor, and all failures are reported together. Complete command lines are tested next to their parser
//! (`cli/src/flags.rs`).
//!
//! In scenario YAML, `hosts: 3+2` means three control hosts (c1, c2, c3) and two workers (w1, w2).

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use http::Method;
use kactor_protocol::inspection::{DeadLetterRow, InspectionReply, MailboxRow};
use kactor_protocol::{EnvelopeId, Timestamp, TraceId};
use kactor_simulations::scenario::Scenario;
use kactor_tests::harness::exposition::MetricsPage;
use kactor_tests::harness::process::{self, BackgroundProcess, ProcessOutput};
use kactor_tests::harness::rest::RestResponse;
use kactor_tests::harness::{
    ClientAccess, NodeRuntime, RestConnection, RestRequest, TestCluster, binary, wait_until,
};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

/// The UID of the unprivileged user `nobody`.
const NOBODY: u32 = 65534;

macro_rules! released {
    ($name:literal) => {
        released!("1328346", $name)
    };
    ($commit:literal, $name:literal) => {
        entries(include_str!(concat!("../../data/released/", $commit, "/", $name)))
    };
}

fn entries(list: &'static str) -> impl Iterator<Item = &'static str> {
    let (header, entries) = list.split_once('\n').unwrap();
    assert!(header.starts_with("# ") && !entries.is_empty(), "{header}");
    entries.lines()
}

#[track_caller]
fn assert_compatible(incompatible: &[String]) {
    assert!(
        incompatible.is_empty(),
        "{} incompatible changes:\n{}",
        incompatible.len(),
        incompatible.join("\n")
    );
}

/// Returns the flags that `kactor COMMAND --help` lists, ignoring those that only appear in examples and descriptions.
fn flags(cluster: &TestCluster, command: &[&str]) -> Result<BTreeSet<String>, String> {
    let result = process::run(&mut cluster.command(&[command, &["--help"]].concat()), "");
    if !result.is_ok() {
        return Err(format!("{}: {}", command.join(" "), result.combined()));
    }
    let mut flags = BTreeSet::new();
    for line in result.stdout.lines() {
        let line_flags = line.split_whitespace().take_while(|it| it.starts_with('-'));
        flags.extend(line_flags.map(|it| it.trim_end_matches(',').to_owned()));
    }
    Ok(flags)
}

#[test]
fn released_commands_and_flags_exist() {
    let cluster = TestCluster::new_stopped(NodeRuntime::None);
    let mut last_command_flags = (Vec::new(), flags(&cluster, &[]).unwrap());
    let mut incompatible = Vec::new();
    let later = released!("328a32d7", "flags.txt")
        .chain(released!("6c6b7c95", "flags.txt"))
        .chain(released!("5e4f1035", "flags.txt"))
        .chain(released!("dcec876d", "flags.txt"));
    for line in released!("flags.txt").chain(later) {
        let words: Vec<&str> = line.split(' ').collect();
        let (command, flag) = match words.split_last() {
            Some((flag, command)) if flag.starts_with('-') => (command, Some(*flag)),
            _ => (&words[..], None),
        };
        if last_command_flags.0 != command {
            let flags = flags(&cluster, command);
            last_command_flags = (
                command.to_vec(),
                flags.unwrap_or_else(|it| {
                    incompatible.push(it);
                    BTreeSet::new()
                }),
            );
        }
        if flag.is_some_and(|it| !last_command_flags.1.contains(it)) {
            incompatible.push(line.to_owned());
        }
    }
    assert_compatible(&incompatible);
}

#[test]
fn released_scenario_lines_parse() {
    let files = |_: &std::path::Path| {
        let web = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"}});
        Ok::<_, String>(web.to_string())
    };
    let check = |line: &&str| {
        let (field, value) = line.split_once(": ").unwrap();
        let yaml_value = json!(value);
        let text = match field {
            "hosts" => (*line).to_owned(),
            // A restore needs an earlier save.
            "faults" => format!("hosts: 3+2\nfaults: [save snapshot, {yaml_value}]"),
            "expect" => format!("hosts: 3+2\nexpect: [{yaml_value}]"),
            _ => format!("hosts: 3+2\n{line}"),
        };
        Scenario::parse(line, &text, &files).err().map(|it| it.to_string())
    };
    let mut incompatible: Vec<String> =
        released!("scenario-sentences.txt").filter_map(|it| check(&it)).collect();
    let built_in = released!("scenarios.txt").map(Scenario::built_in);
    incompatible.extend(built_in.filter_map(|it| Some(it.err()?.to_string())));
    assert_compatible(&incompatible);
}

#[test]
fn interrupted_sim_run_exits_with_130() {
    let cluster = TestCluster::new_stopped(NodeRuntime::None);
    std::fs::write(cluster.dir().join("idle.yaml"), "hosts: 1+0\n").unwrap();
    let args = ["sim", "run", "idle.yaml", "--seeds", "1..200", "-o", "json"];
    let mut command = cluster.command(&args);
    let mut runs = command.current_dir(cluster.dir()).stdout(Stdio::piped()).spawn().unwrap();
    let first = BufReader::new(runs.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    kill(Pid::from_raw(runs.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    assert_eq!(runs.wait().unwrap().code(), Some(130), "{first}");
}

/// A control host and a hollow worker, with one running Pod and a Deployment whose Pod is unschedulable.
struct TwoHosts {
    control: TestCluster,
    _up: BackgroundProcess,
    worker: TestCluster,
    access: ClientAccess,
    runtime: tokio::runtime::Runtime,
    /// The ID of the worker's token.
    token: String,
}

impl TwoHosts {
    fn start() -> Self {
        let control = TestCluster::new_stopped(NodeRuntime::Hollow);
        let listen = format!("127.0.0.1:{}", control.port());
        let mut up = control.command(&["up", "--runtime", "hollow", "--node-name", "host-a"]);
        up.args(["--listen", &listen]).arg("--data-dir").arg(control.data_dir());
        let up = BackgroundProcess::start(up.env("KUBECONFIG", control.kubeconfig()));
        let ready = control.kactor(&["status", "--wait"]);
        assert!(ready.is_ok(), "{}", ready.combined());
        let token = control.kactor(&["token", "create", "--role", "worker", "-o", "json"]);
        let token: Value = serde_json::from_str(&token.stdout).unwrap();
        // The field `line` holds the join command.
        let line = token["line"].as_str().unwrap();
        let join_args: Vec<&str> = line.strip_prefix("kactor up ").unwrap().split(' ').collect();
        let mut worker = TestCluster::new_stopped(NodeRuntime::Hollow).with_node_name("host-b");
        worker.set_env("KACTOR_LOG", "info");
        worker.spawn_with(&join_args);
        worker.wait_ready();
        // `status --wait` does not wait for the kubeconfig.
        let access = wait_until("kactor has merged into KUBECONFIG", || {
            ClientAccess::from_kubeconfig(&control.kubeconfig()).map_err(|it| it.to_string())
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let token = token["id"].as_str().unwrap().to_owned();
        let hosts = Self { control, _up: up, worker, access, runtime, token };
        hosts.prepare();
        hosts
    }

    fn prepare(&self) {
        let dir = self.control.dir();
        symlink(self.worker.data_dir(), dir.join("worker")).unwrap();
        // The released command lines use these names: `theirs` is a directory that kactor does not own, `kept.yaml` a
        // passing scenario and `missed.yaml` a failing one.
        std::fs::create_dir(dir.join("theirs")).unwrap();
        std::fs::write(dir.join("theirs/file"), "theirs").unwrap();
        std::fs::write(dir.join("kept.yaml"), "hosts: 1+0\n").unwrap();
        let failing_scenario = "hosts: 1+0\nexpect: [deployment/web is Available within 1s]\n";
        std::fs::write(dir.join("missed.yaml"), failing_scenario).unwrap();
        // A controller creates the ServiceAccount, and a Pod created before that is rejected.
        let account = RestRequest::get("/api/v1/namespaces/default/serviceaccounts/default");
        wait_until("the default ServiceAccount exists", || match self.send(&account) {
            response if response.is_ok() => Ok(()),
            response => Err(response.text()),
        });
        self.create_pod("web", "10m");
        let web = json!({"app": "web"});
        let template = json!({"metadata": {"labels": web}, "spec": spec("9999")});
        let deployment = json!({
            "metadata": {"name": "web"},
            "spec": {"selector": {"matchLabels": web}, "template": template},
        });
        let path = "/apis/apps/v1/namespaces/default/deployments";
        self.send(&RestRequest::post(path, &deployment)).object();
        wait_until("one Pod is ready and the other is unschedulable", || {
            let pods = self.send(&RestRequest::get("/api/v1/namespaces/default/pods")).object();
            let conditions = select(&pods, "items[].status.conditions[]").unwrap_or_default();
            let has = |name: &str, status: &str| {
                conditions.iter().any(|it| it["type"] == name && it["status"] == status)
            };
            match has("Ready", "True") && has("PodScheduled", "False") {
                true => Ok(()),
                false => Err(pods.to_string()),
            }
        });
    }

    fn create_pod(&self, name: &str, cpu: &str) {
        let mut spec = spec(cpu);
        spec["nodeSelector"] = json!({"kubernetes.io/hostname": "host-a"});
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        self.send(&RestRequest::post("/api/v1/namespaces/default/pods", &pod)).object();
    }

    fn send(&self, request: &RestRequest) -> RestResponse {
        let sent = async { RestConnection::open(&self.access).await?.send(request).await };
        self.runtime.block_on(sent).unwrap()
    }

    /// Builds `kactor LINE` to run in the directory where `data` is the control host's data directory.
    fn command(&self, line: &str) -> Command {
        let words =
            line.split_whitespace().map(|it| if it == "ID" { self.token.as_str() } else { it });
        let mut command = self.control.command(&words.collect::<Vec<&str>>());
        let socket = self.control.dir().join("docker.sock");
        command.env("DOCKER_HOST", format!("unix://{}", socket.display()));
        command.current_dir(self.control.dir());
        command
    }

    fn run(&self, line: &str) -> ProcessOutput {
        process::run(&mut self.command(line), "")
    }
}

fn spec(cpu: &str) -> Value {
    let amounts = json!({"cpu": cpu, "memory": "16Mi"});
    let probe = json!({"httpGet": {"path": "/", "port": 80}, "periodSeconds": 1});
    let container = json!({
        "name": "web",
        "image": "web:1",
        "readinessProbe": probe,
        "resources": {"requests": amounts, "limits": amounts},
    });
    json!({"containers": [container]})
}

#[test]
fn cluster_supports_released_interfaces() {
    let hosts = TwoHosts::start();
    let incompatible = [
        check_env_vars(&hosts),
        check_resources(&hosts),
        check_routes(&hosts),
        check_metrics(&hosts),
        check_json_fields(&hosts),
    ];
    let incompatible =
        incompatible.into_iter().chain([check_repl_lines(&hosts), check_exit_codes(&hosts)]);
    assert_compatible(&incompatible.flatten().collect::<Vec<_>>());
    let TwoHosts { mut worker, control, .. } = hosts;
    assert!(worker.stop_with(Signal::SIGTERM).success());
    assert!(control.kactor(&["down"]).is_ok());
}

fn check_env_vars(hosts: &TwoHosts) -> Vec<String> {
    let is_read = |name: &str| match name {
        "DOCKER_HOST" => hosts.run("doctor --data-dir data").stdout.contains("/docker.sock"),
        "HOME" => unprivileged_status(hosts).stderr.contains("/home/.local/share/kactor"),
        "KACTOR_LOG" => hosts.worker.stderr().contains(" INFO "),
        "KUBECONFIG" => hosts.control.kubeconfig().exists(),
        "POD_NAME" => {
            let mut server = hosts.command("demo-server --port 0");
            let mut server = BackgroundProcess::start(server.env("POD_NAME", "web-0"));
            server.wait_for("is listening on").starts_with("web-0 ")
        }
        other => panic!("no check exists for the variable {other}"),
    };
    released!("environment.txt").filter(|it| !is_read(it)).map(str::to_owned).collect()
}

/// Runs `kactor status` as an unprivileged user, whose data directory is under their home.
fn unprivileged_status(hosts: &TwoHosts) -> ProcessOutput {
    let mut command = hosts.command("status");
    if nix::unistd::geteuid().is_root() {
        let dir = hosts.control.dir();
        std::fs::set_permissions(dir, PermissionsExt::from_mode(0o755)).unwrap();
        // The build directory may not be readable by other users.
        let executable = dir.join("kactor");
        if std::fs::hard_link(binary::kactor(), &executable).is_err() {
            // If this process wrote the file, another test's child could inherit the descriptor and cause ETXTBSY.
            let mut copy = Command::new("cp");
            let copied = process::run(copy.arg("-p").arg(binary::kactor()).arg(&executable), "");
            assert!(copied.is_ok(), "{}", copied.combined());
        }
        command = Command::new(executable);
        command.arg("status").env("HOME", dir.join("home")).uid(NOBODY).gid(NOBODY);
        command.envs([binary::NO_CONFIG_FILE]);
    }
    process::run(command.current_dir("/"), "")
}

/// Returns the verbs and short names of each resource, from discovery.
fn served_resources(hosts: &TwoHosts) -> BTreeMap<String, BTreeSet<String>> {
    let mut served_resources = BTreeMap::new();
    let groups = hosts.send(&RestRequest::get("/apis")).object();
    let group = |it: &Value| {
        let version = it["preferredVersion"]["groupVersion"].as_str().unwrap();
        (format!("/apis/{version}"), format!(".{}", it["name"].as_str().unwrap()))
    };
    let groups = groups["groups"].as_array().unwrap().iter().map(group);
    for (path, suffix) in groups.chain([("/api/v1".to_owned(), String::new())]) {
        let list = hosts.send(&RestRequest::get(&path)).object();
        for it in list["resources"].as_array().unwrap() {
            let words = [&it["verbs"], &it["shortNames"]].into_iter().filter_map(Value::as_array);
            let words = words.flatten().map(|it| it.as_str().unwrap().to_owned());
            served_resources
                .insert(format!("{}{suffix}", it["name"].as_str().unwrap()), words.collect());
        }
    }
    served_resources
}

fn check_resources(hosts: &TwoHosts) -> Vec<String> {
    let served = served_resources(hosts);
    let is_served = |line: &&str| {
        let (name, words) = line.split_once(' ').unwrap_or((line, ""));
        let has = |it: &BTreeSet<String>| {
            words.split_terminator([' ', ',']).all(|word| it.contains(word))
        };
        served.get(name).is_some_and(has)
    };
    released!("resources.txt")
        .chain(released!("328a32d7", "resources.txt"))
        .chain(released!("6c6b7c95", "resources.txt"))
        .chain(released!("5e4f1035", "resources.txt"))
        .chain(released!("dcec876d", "resources.txt"))
        .filter(|it| !is_served(it))
        .map(str::to_owned)
        .collect()
}

fn check_routes(hosts: &TwoHosts) -> Vec<String> {
    let code = |method: &str, path: &str, body: &str| {
        let request =
            RestRequest::new(method.parse::<Method>().unwrap(), path, body.to_owned().into());
        if !path.contains("watch") {
            return hosts.send(&request).code.to_string();
        }
        let watch =
            async { RestConnection::open(&hosts.access).await?.watch(path).await.map(drop) };
        hosts.runtime.block_on(watch).map_or_else(|it| it.to_string(), |()| "200".to_owned())
    };
    let check = |line: &str| {
        let mut words = line.splitn(4, ' ');
        let mut word = || words.next().unwrap_or_default();
        let (expected, method, path, body) = (word(), word(), word(), word());
        let code = code(method, path, body);
        (code != expected).then(|| format!("{line}: {code}"))
    };
    released!("routes.txt").filter_map(check).collect()
}

fn check_metrics(hosts: &TwoHosts) -> Vec<String> {
    let mut pages: BTreeMap<&str, MetricsPage> = BTreeMap::new();
    let mut incompatible = Vec::new();
    // Hollow pods have no network; `tests/kubelet/real.rs` checks those metrics with real containers.
    for line in released!("metrics.txt").filter(|it| !it.contains(" container_network_")) {
        let mut words = line.split(' ');
        let (path, family) = (words.next().unwrap(), words.next().unwrap());
        let labels: Vec<&str> = words.flat_map(|it| it.split(',')).collect();
        let page = pages.entry(path).or_insert_with(|| {
            MetricsPage::parse(&hosts.send(&RestRequest::get(path)).text()).unwrap()
        });
        let samples = page.samples(family, &[]);
        if !samples.iter().any(|it| labels.iter().all(|label| it.labels.contains_key(*label))) {
            incompatible.push(line.to_owned());
        }
    }
    incompatible
}

/// Selects values by path: `a.b` for a field, `a[].b` for each list item, `a{}` for each map value.
fn select<'a>(root: &'a Value, path: &str) -> Result<Vec<&'a Value>, String> {
    let path = path.replace("[]", ".[]").replace("{}", ".{}");
    let mut selected = vec![root];
    for step in path.split('.').filter(|it| !it.is_empty()) {
        let mut next: Vec<&'a Value> = Vec::new();
        for it in selected.into_iter().filter(|it| !it.is_null()) {
            let missing = || format!("there is no {step} in {it}");
            match step {
                "[]" => next.extend(it.as_array().ok_or_else(missing)?),
                "{}" => next.extend(it.as_object().ok_or_else(missing)?.values()),
                name => next.push(it.get(name).ok_or_else(missing)?),
            }
        }
        selected = next;
    }
    Ok(selected)
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// Returns sample rows that a healthy cluster does not produce, serialized by the current kactor.
fn unhealthy_cluster_rows() -> [Value; 2] {
    let (text, trace, id) = (String::new, TraceId(1), EnvelopeId(1));
    let waiting = MailboxRow {
        message: text(),
        from: text(),
        trace,
        cause: id,
        envelope_id: id,
        queued_ms: 1,
    };
    let dead = DeadLetterRow {
        at: Timestamp(1),
        to: text(),
        from: text(),
        message: text(),
        trace,
        reason: text(),
    };
    let replies = [
        InspectionReply::Mailbox { messages: vec![waiting] },
        InspectionReply::Dead { dead_letters: vec![dead], total: 1 },
    ];
    replies.map(|it| serde_json::to_value(it).unwrap())
}

/// Runs `kactor tap`, which prints an actor's messages, while creating pods, so that the actor has messages to show.
fn run_tap(hosts: &TwoHosts, line: &str) -> ProcessOutput {
    std::thread::scope(|threads| {
        let mut command = hosts.command(line);
        let tap = threads.spawn(move || process::run(&mut command, ""));
        let mut n_pods = 0;
        wait_until("the tap shows the actor's messages", || {
            n_pods += 1;
            hosts.create_pod(&format!("more-{n_pods}"), "1m");
            if tap.is_finished() { Ok(()) } else { Err(format!("{n_pods} Pods were created")) }
        });
        tap.join().unwrap()
    })
}

fn check_json_fields(hosts: &TwoHosts) -> Vec<String> {
    let (mut last_command, mut output) = ("", Value::Null);
    let mut incompatible = Vec::new();
    for line in released!("json-fields.txt") {
        let (command, field) = line.split_once(": ").unwrap();
        let (path, types) = field.split_once(' ').unwrap();
        if last_command != command {
            let with_json = format!("{command} -o json");
            let result = match command.starts_with("tap ") {
                true => run_tap(hosts, &with_json),
                false => hosts.run(&with_json),
            };
            last_command = command;
            output = serde_json::from_str(&result.stdout).unwrap_or_else(|_| {
                incompatible.push(format!("{with_json}: {}", result.combined()));
                Value::Null
            });
        }
        let samples = unhealthy_cluster_rows();
        let values = match select(&output, path) {
            Ok(values) if values.is_empty() => {
                samples.iter().find_map(|it| select(it, path).ok()).unwrap_or_default()
            }
            Ok(values) => values,
            Err(error) => {
                incompatible.push(format!("{line}: {error}"));
                continue;
            }
        };
        let has_expected_type = |it: &&Value| types.split('|').any(|name| name == type_of(it));
        if values.is_empty() || !values.iter().all(has_expected_type) {
            incompatible.push(format!("{line}: {values:?}"));
        }
    }
    incompatible
}

fn check_repl_lines(hosts: &TwoHosts) -> Vec<String> {
    let check = |line: &str| {
        let result = process::run(&mut hosts.command("repl --data-dir data"), &format!("{line}\n"));
        (!result.is_ok()).then(|| format!("{line}: {}", result.combined()))
    };
    released!("repl.txt").filter_map(check).collect()
}

fn check_exit_codes(hosts: &TwoHosts) -> Vec<String> {
    let check = |line: &str| {
        let (code, words) = line.split_once(' ').unwrap_or((line, ""));
        let result = hosts.run(words);
        (result.code.to_string() != code).then(|| format!("{line}: {result:?}"))
    };
    // Accepting what was refused breaks nothing: `tap` no longer needs `--max`.
    released!("exit-codes.txt").filter(|it| *it != "2 tap scheduler").filter_map(check).collect()
}
