//! `kactor up --demo` from a new user's view: its output, what it serves, what survives a restart, and that a purge
//! leaves nothing.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use kactor_tests::harness::process::{self, ProcessOutput};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{Kubectl, NodeRuntime, TestCluster, kubectl, page, skip, wait_until};
use nix::sys::signal::Signal;

/// Returns what `up` has printed since its last start.
fn last_output(cluster: &TestCluster) -> String {
    let stdout = cluster.stdout();
    stdout.rfind("kactor 0.").map_or_else(String::new, |start| stdout[start..].to_owned())
}

/// Waits for the end of the demo's output, which suggests three commands.
fn wait_demo_output(cluster: &TestCluster) -> String {
    wait_until("the demo's output", || {
        let text = last_output(cluster);
        match text.contains(" why deployment/hello") {
            true => Ok(text),
            false => Err(cluster.output()),
        }
    })
}

/// Returns the words after `keyword` on each line that starts with it.
fn lines_starting_with<'a>(text: &'a str, keyword: &str) -> Vec<Vec<&'a str>> {
    let words_by_line = text.lines().map(|it| it.split_whitespace().collect::<Vec<_>>());
    words_by_line.filter(|it| it.first() == Some(&keyword)).map(|it| it[1..].to_vec()).collect()
}

/// Returns the names of the pods that are reported as Running.
fn running_pods(text: &str) -> BTreeSet<String> {
    let rows = lines_starting_with(text, "pod");
    rows.iter().filter(|it| it[1] == "Running").map(|it| it[0].to_owned()).collect()
}

/// Repeats `fetch` until `n` different pods have responded with `hello from NAME`.
fn collect_responders(n: usize, mut fetch: impl FnMut() -> Option<String>) -> BTreeSet<String> {
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    let mut responders = BTreeSet::new();
    while responders.len() < n {
        let response = fetch().unwrap_or_default();
        if response.is_empty() {
            timeout.pause();
        }
        responders.extend(
            response.lines().filter_map(|it| it.strip_prefix("hello from ")).map(str::to_owned),
        );
        assert!(!timeout.is_expired(), "only {responders:?} responded");
    }
    responders
}

/// The resources that kactor may have created on this machine outside its data directory. Their names contain the
/// FNV-1a hash of the data directory's path, which is stable across releases.
struct HostResources {
    data_dir_hash: String,
    data_dir: PathBuf,
    links: Vec<PathBuf>,
}

impl HostResources {
    fn new(data_dir: &Path) -> Self {
        let path = data_dir.to_str().unwrap().bytes();
        let hash =
            path.fold(0x811c_9dc5_u32, |it, byte| (it ^ u32::from(byte)).wrapping_mul(0x0100_0193));
        let data_dir_hash = format!("{hash:08x}");
        let bridge = Path::new("/sys/class/net").join(format!("kb-{data_dir_hash}"));
        let ports = std::fs::read_dir(bridge.join("brif")).unwrap();
        let ports = ports.map(|it| Path::new("/sys/class/net").join(it.unwrap().file_name()));
        let links = ports.chain([bridge.clone()]).collect();
        Self { data_dir_hash, data_dir: data_dir.to_owned(), links }
    }

    /// Lists the resources that currently exist.
    fn existing(&self) -> Vec<String> {
        let mut existing: Vec<String> =
            self.links.iter().filter(|it| it.exists()).map(|it| it.display().to_string()).collect();
        let data = self.data_dir.to_str().unwrap();
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
        let is_ours = |it: &&str| it.contains(data) || it.contains(&self.data_dir_hash);
        existing.extend(mounts.lines().filter(is_ours).map(str::to_owned));
        for dir in [self.data_dir.clone(), Path::new("/run/kactor").join(&self.data_dir_hash)] {
            existing.extend(dir.exists().then(|| dir.display().to_string()));
        }
        existing.extend(self.cgroups());
        existing.extend(self.processes());
        if let Ok(tables) = Command::new("nft").args(["list", "tables"]).output() {
            let tables = String::from_utf8_lossy(&tables.stdout).into_owned();
            existing.extend(
                tables.lines().filter(|it| it.contains(&self.data_dir_hash)).map(str::to_owned),
            );
        }
        existing
    }

    fn cgroups(&self) -> Vec<String> {
        let name = format!("kactor-{}", self.data_dir_hash);
        let root = Path::new("/sys/fs/cgroup");
        let controllers = std::fs::read_dir(root).unwrap().map(|it| it.unwrap().path());
        let paths = controllers.chain([root.to_owned()]).map(|it| it.join(&name));
        paths.filter(|it| it.exists()).map(|it| it.display().to_string()).collect()
    }

    /// Lists shims and their containers, identified by command line or cgroup.
    fn processes(&self) -> Vec<String> {
        let entries = std::fs::read_dir("/proc").unwrap().filter_map(Result::ok);
        let cgroup = format!("kactor-{}", self.data_dir_hash);
        let is_ours = |path: &PathBuf| {
            let read = |name: &str| {
                let bytes = std::fs::read(path.join(name)).unwrap_or_default();
                String::from_utf8_lossy(&bytes).into_owned()
            };
            // A process that has exited names its removed cgroup until init reaps it.
            read("cgroup").lines().any(|it| it.contains(&cgroup) && !it.ends_with(" (deleted)"))
                || (read("cmdline").contains("shim")
                    && read("cmdline").contains(&self.data_dir_hash))
        };
        entries.map(|it| it.path()).filter(is_ours).map(|it| it.display().to_string()).collect()
    }
}

/// Uses one kubectl; other tests cover the different versions.
fn kubectl(cluster: &TestCluster) -> Option<Kubectl> {
    let binary = kubectl::kubectl_binaries().pop()?;
    Some(Kubectl::new(binary, cluster, &cluster.kubeconfig(), "default"))
}

fn pods(kubectl: &Kubectl) -> Vec<String> {
    let columns = "jsonpath={range .items[*]}{.metadata.name} {.status.startTime} \
        {.status.containerStatuses[0].state.running.startedAt} {.status.containerStatuses[0].restartCount}{\"\\n\"}{end}";
    let text = kubectl.ok(&["get", "pods", "-l", "app=hello", "-o", columns]);
    text.lines().map(str::to_owned).collect()
}

#[test]
fn demo_serves_from_three_pods_and_purge_leaves_nothing() {
    if !nix::unistd::geteuid().is_root() {
        return skip("containers need root");
    }
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Embedded);
    if kubectl::kubectl_binaries().is_empty() {
        return skip("there is no kubectl in the directory KUBECTLS, in KUBECTL or in PATH");
    }
    cluster.spawn_with(&["--demo"]);
    let text = wait_demo_output(&cluster);
    let names = running_pods(&text);
    assert_eq!(names.len(), 3, "{text}");
    assert_eq!(
        lines_starting_with(&text, "apply"),
        [["deployment/hello", "created"], ["service/hello", "created"]]
    );
    assert!(text.contains(cluster.kubeconfig().to_str().unwrap()), "{text}");

    // From the host, using the printed address.
    let url = lines_starting_with(&text, "service")[0][0].to_owned();
    let address = format!("{}:80", url.strip_prefix("http://").unwrap());
    assert_eq!(collect_responders(3, || page::body(&address)), names);
    // From a pod, by DNS name, using the client in the image.
    let kubectl = kubectl(&cluster).unwrap();
    for url in ["http://hello", "http://hello.default.svc.cluster.local"] {
        let args = ["exec", "deployment/hello", "--", "kactor", "demo-client", url, "--times", "5"];
        assert_eq!(collect_responders(3, || Some(kubectl.run(&args).stdout)), names, "{url}");
    }
    kubectl.wait_for(&["logs", "deployment/hello"], |it| it.contains("is listening on"));

    let before = pods(&kubectl);
    assert!(cluster.stop_with(Signal::SIGINT).success(), "{}", cluster.output());
    assert!(
        names.is_superset(&collect_responders(1, || page::body(&address))),
        "pods serve without kactor"
    );
    cluster.spawn();
    cluster.wait_ready();
    assert_eq!(pods(&kubectl), before, "the next `kactor up` adopts the pods");
    assert!(cluster.stop_with(Signal::SIGTERM).success(), "{}", cluster.output());
    cluster.spawn_with(&["--demo"]);
    let second_output = wait_demo_output(&cluster);
    assert_eq!(
        lines_starting_with(&second_output, "apply"),
        [["deployment/hello", "unchanged"], ["service/hello", "unchanged"]]
    );
    assert!(second_output.contains("already exists"), "{second_output}");
    assert_eq!(lines_starting_with(&second_output, "found"), [["3", "existing", "pods"]]);
    assert_eq!(pods(&kubectl), before);

    let resources = HostResources::new(&cluster.data_dir());
    assert!(
        resources.existing().len() > 3,
        "the resources exist before the purge: {:?}",
        resources.existing()
    );
    let purged = cluster.kactor(&["down", "--purge"]);
    assert!(purged.is_ok(), "{}", purged.combined());
    assert!(cluster.wait_exit().success(), "{}", cluster.output());
    assert_eq!(resources.existing(), Vec::<String>::new(), "{}", purged.combined());
    assert!(
        !cluster.kubeconfig().exists(),
        "kactor created the kubeconfig, so the purge removes it"
    );
    // The request itself may succeed, because some machines have a transparent proxy that responds for every address.
    let response = page::body(&address).unwrap_or_default();
    assert!(!response.contains("hello from"), "a demo pod still responds: {response}");
}

#[test]
fn demo_on_hollow_node_reports_simulated_pods() {
    let mut cluster = TestCluster::new_stopped(NodeRuntime::Hollow);
    cluster.spawn_with(&["--demo"]);
    let text = wait_demo_output(&cluster);
    assert_eq!(running_pods(&text).len(), 3, "{text}");
    assert!(text.contains("only simulated"), "{text}");
    assert!(!text.contains("curl"), "simulated pods serve nothing: {text}");
    cluster.stop_with(Signal::SIGTERM);
    // On a busy machine, an actor can exceed its grace period at shutdown.
    let stderr = cluster.stderr();
    let mut lines = stderr.lines();
    assert!(
        lines.all(|it| it.contains("did not stop in time")),
        "a clean start prints nothing to stderr: {stderr}"
    );
}

#[test]
fn demo_without_node_fails_before_creating_anything() {
    let cluster = TestCluster::new_stopped(NodeRuntime::None);
    let result = process::run(cluster.up_command().arg("--demo"), "");
    let ProcessOutput { code, stdout, stderr } = &result;
    assert!(*code != 0 && stdout.is_empty(), "{result:?}");
    assert!(stderr.contains("--demo") && stderr.contains("hollow"), "{stderr}");
    assert!(!cluster.data_dir().exists());
}
