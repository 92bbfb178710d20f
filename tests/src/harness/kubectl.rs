//! Runs unmodified kubectl binaries, the oldest and newest available, as a user would.
//!
//! [`Kubectl::set_up`], [`Kubectl::field`] and [`Kubectl::wait_for`] prepare and observe a test, so they send simple
//! REST requests without starting kubectl, unless `KACTOR_CLUSTER_FULL=1` is set. All other methods always run kubectl.

mod direct;
mod json_path;

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use self::direct::DirectClient;
use super::cluster::TestCluster;
use super::hosts::TestHost;
use super::process::{self, BackgroundProcess, ProcessOutput};
use super::skip::{quick_or_all, skip};
use super::terminal::Terminal;
use super::wait::wait_until;

/// Makes Go's GC run only near a memory limit, which saves CPU time in the short-lived kubectl processes.
pub const LAZY_GC: [(&str, &str); 2] = [("GOGC", "off"), ("GOMEMLIMIT", "256MiB")];

/// Returns the kubectl binaries to test with. In order of preference: the oldest and newest in the directory `KUBECTLS`
/// (named like `kubectl.1.27` or `kubectl-v1.33.1`), `KUBECTL`, the versioned binaries next to the kubectl on PATH, or
/// that kubectl itself.
pub fn kubectl_binaries() -> Vec<PathBuf> {
    if let Some(dir) = std::env::var_os("KUBECTLS") {
        return oldest_and_newest(Path::new(&dir));
    }
    if let Some(binary) = std::env::var_os("KUBECTL") {
        return vec![binary.into()];
    }
    let Some(on_path_binary) = on_path().and_then(|it| it.canonicalize().ok()) else {
        return Vec::new();
    };
    let siblings = on_path_binary.parent().map(oldest_and_newest).unwrap_or_default();
    if siblings.is_empty() { vec![on_path_binary] } else { siblings }
}

/// Returns the oldest and newest kubectl in a directory, or one if there is only one.
fn oldest_and_newest(dir: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(dir).into_iter().flatten().filter_map(Result::ok);
    let mut versioned: Vec<(u32, PathBuf)> =
        files.filter_map(|it| Some((minor_version(&it.path())?, it.path()))).collect();
    versioned.sort();
    let mut paths: Vec<PathBuf> = versioned.into_iter().map(|(_, path)| path).collect();
    if paths.len() > 2 {
        paths.drain(1..paths.len() - 1);
    }
    paths
}

/// Returns the minor version: 27 for `kubectl.1.27` and `kubectl-v1.27.4`.
fn minor_version(path: &Path) -> Option<u32> {
    let rest = path.file_name()?.to_str()?.strip_prefix("kubectl")?;
    let (_, after) = rest.split_once("1.")?;
    after.chars().take_while(char::is_ascii_digit).collect::<String>().parse().ok()
}

fn on_path() -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path).map(|it| it.join("kubectl")).find(|it| it.exists())
}

/// Runs the test once per kubectl, each in its own namespace of the same cluster. A quick run divides the tests
/// between the versions instead, by their names.
#[track_caller]
pub fn with_each_kubectl(cluster: &TestCluster, mut test: impl FnMut(&Kubectl)) {
    let binaries = kubectl_binaries();
    if binaries.is_empty() {
        return skip("there is no kubectl in the directory KUBECTLS, in KUBECTL or in PATH");
    }
    let chosen = std::thread::current().name().map_or(0, str::len) % binaries.len();
    let binaries = quick_or_all(vec![binaries[chosen].clone()], binaries);
    for (index, binary) in binaries.into_iter().enumerate() {
        println!("with {}", binary.display());
        test(&in_namespace(cluster, binary, &format!("test-{index}")));
    }
}

/// Returns the newest kubectl in a new namespace, for tests that do not depend on its version. If there is none,
/// reports a skip and returns `None`.
#[track_caller]
pub fn newest_kubectl(cluster: &TestCluster) -> Option<Kubectl> {
    let binary = kubectl_binaries().pop();
    if binary.is_none() {
        skip("there is no kubectl in the directory KUBECTLS, in KUBECTL or in PATH");
    }
    binary.map(|it| in_namespace(cluster, it, "test"))
}

#[track_caller]
fn in_namespace(cluster: &TestCluster, binary: PathBuf, namespace: &str) -> Kubectl {
    let admin = Kubectl::new(binary, cluster, &cluster.kubeconfig(), "default");
    admin.set_up(&format!("apiVersion: v1\nkind: Namespace\nmetadata: {{name: {namespace}}}\n"));
    let kubectl = admin.with_namespace(namespace);
    kubectl
        .wait_for(&["get", "serviceaccount", "default", "-o", "name"], |it| it.contains("default"));
    kubectl
}

/// One kubectl with one kubeconfig and one namespace.
pub struct Kubectl {
    binary: PathBuf,
    kubeconfig: PathBuf,
    dir: PathBuf,
    pub namespace: String,
}

impl Kubectl {
    /// Uses the credentials of a kubeconfig file, in the given namespace.
    pub fn new(binary: PathBuf, cluster: &TestCluster, kubeconfig: &Path, namespace: &str) -> Self {
        let text = std::fs::read_to_string(kubeconfig).expect("the kubeconfig exists");
        let config: Value = serde_saphyr::from_str(&text).expect("a kubeconfig is YAML");
        Self::with_config(binary, cluster.dir(), config, namespace)
    }

    /// Uses the admin credentials of a host.
    pub fn for_host(binary: PathBuf, host: &TestHost, namespace: &str) -> Self {
        let text = std::fs::read_to_string(host.kubeconfig()).expect("the kubeconfig exists");
        let config: Value = serde_saphyr::from_str(&text).expect("a kubeconfig is YAML");
        Self::with_config(binary, host.dir(), config, namespace)
    }

    /// Returns the same client for another API server of the cluster.
    pub fn with_server(&self, server: &str) -> Self {
        let mut config = self.read_config();
        config["clusters"][0]["cluster"]["server"] = format!("https://{server}").into();
        let dir = self.dir.join(server.replace(':', "-"));
        std::fs::create_dir_all(&dir).expect("failed to create the directory");
        Self::with_config(self.binary.clone(), &dir, config, &self.namespace)
    }

    fn with_config(binary: PathBuf, dir: &Path, mut config: Value, namespace: &str) -> Self {
        config["contexts"][0]["context"]["namespace"] = namespace.into();
        let user = config["contexts"][0]["context"]["user"].as_str().unwrap_or("user").to_owned();
        let version = binary.file_name().map(|it| it.to_string_lossy().into_owned());
        let name = format!("{}-{user}-{namespace}", version.unwrap_or_default());
        let kubeconfig = dir.join(format!("{name}.json"));
        // Replace the file atomically: a kubectl process of another client for the same server may be reading it.
        let file = tempfile::NamedTempFile::new_in(dir).expect("failed to create a temporary file");
        std::fs::write(file.path(), config.to_string()).expect("the kubeconfig can be written");
        file.persist(&kubeconfig).expect("the kubeconfig can be replaced");
        Self { binary, kubeconfig, dir: dir.to_owned(), namespace: namespace.to_owned() }
    }

    fn read_config(&self) -> Value {
        let text = std::fs::read(&self.kubeconfig).expect("the kubeconfig exists");
        serde_json::from_slice(&text).expect("the kubeconfig was written as JSON")
    }

    /// Returns the same client for another namespace.
    pub fn with_namespace(&self, namespace: &str) -> Self {
        Self::with_config(self.binary.clone(), &self.dir, self.read_config(), namespace)
    }

    /// Returns a client for another user, authenticated by a bearer token.
    pub fn with_token(&self, user: &str, token: &str) -> Self {
        let mut config = self.read_config();
        config["users"] = json!([{"name": user, "user": {"token": token}}]);
        config["contexts"][0]["context"]["user"] = user.into();
        Self::with_config(self.binary.clone(), &self.dir, config, &self.namespace)
    }

    /// Writes a file next to the kubeconfig and returns its path.
    pub fn write_file(&self, name: &str, content: &str) -> String {
        let path = self.dir.join(format!("{}-{name}", self.namespace));
        std::fs::write(&path, content).expect("the file can be written");
        path.to_str().expect("temporary paths are UTF-8").to_owned()
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .args(args)
            .env("HOME", self.dir.join("home"))
            .envs(LAZY_GC)
            .env("KUBECONFIG", &self.kubeconfig)
            .env("KUBECACHEDIR", self.kubeconfig.with_extension("cache"));
        command
    }

    #[track_caller]
    pub fn run(&self, args: &[&str]) -> ProcessOutput {
        self.run_with_stdin(args, "")
    }

    /// Runs with `input` on stdin.
    #[track_caller]
    pub fn run_with_stdin(&self, args: &[&str], input: &str) -> ProcessOutput {
        process::run(&mut self.command(args), input)
    }

    /// Runs with an extra environment variable, asserts success and returns stdout.
    #[track_caller]
    pub fn ok_with_env(&self, (name, value): (&str, &str), args: &[&str]) -> String {
        let result = process::run(self.command(args).env(name, value), "");
        assert!(result.is_ok(), "{name}={value} kubectl {}\n{}", args.join(" "), result.combined());
        result.stdout
    }

    /// Runs, asserts success and returns stdout.
    #[track_caller]
    pub fn ok(&self, args: &[&str]) -> String {
        self.ok_with_stdin(args, "")
    }

    #[track_caller]
    pub fn ok_with_stdin(&self, args: &[&str], input: &str) -> String {
        let result = self.run_with_stdin(args, input);
        let ProcessOutput { code, stdout, stderr } = &result;
        assert_eq!(*code, 0, "kubectl {}\n{stdout}\n{stderr}", args.join(" "));
        result.stdout
    }

    /// Runs, asserts failure and returns stderr.
    #[track_caller]
    pub fn fails(&self, args: &[&str]) -> String {
        self.fails_with_stdin(args, "")
    }

    #[track_caller]
    pub fn fails_with_stdin(&self, args: &[&str], input: &str) -> String {
        let result = self.run_with_stdin(args, input);
        assert_ne!(
            result.code,
            0,
            "kubectl {} unexpectedly succeeded\n{}",
            args.join(" "),
            result.combined()
        );
        result.stderr
    }

    /// Runs `kubectl apply -f -`.
    #[track_caller]
    pub fn apply(&self, manifest: &str) -> String {
        self.ok_with_stdin(&["apply", "-f", "-"], manifest)
    }

    /// Like `apply`, for a test that needs the objects but is not about how they are applied.
    #[track_caller]
    pub fn set_up(&self, manifest: &str) {
        if self.direct_client().create(manifest).is_none() {
            self.apply(manifest);
        }
    }

    fn direct_client(&self) -> DirectClient<'_> {
        DirectClient::new(&self.kubeconfig, &self.namespace)
    }

    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        let args: Vec<&str> = args.iter().copied().chain(["-o", "json"]).collect();
        serde_json::from_str(&self.ok(&args)).expect("kubectl prints JSON")
    }

    /// Returns a field of an object, as printed by `-o jsonpath`.
    #[track_caller]
    pub fn field(&self, object: &str, path: &str) -> String {
        let args = ["get", object, "-o", &format!("jsonpath={{{path}}}")];
        match self.direct_client().get(&args) {
            Some(Ok(output)) => output,
            _ => self.ok(&args),
        }
    }

    /// Retries until the command succeeds and its output satisfies `condition`; returns that output.
    #[track_caller]
    pub fn wait_for(&self, args: &[&str], condition: impl Fn(&str) -> bool) -> String {
        let mut client = self.direct_client();
        wait_until(&format!("kubectl {}", args.join(" ")), || {
            if let Some(output) = client.get(args) {
                return output.and_then(|it| if condition(&it) { Ok(it) } else { Err(it) });
            }
            let result = self.run(args);
            match result.is_ok() && condition(&result.stdout) {
                true => Ok(result.stdout),
                false => Err(result.combined()),
            }
        })
    }

    /// Retries until the command fails with an error that contains `message`.
    #[track_caller]
    pub fn wait_for_failure(&self, args: &[&str], message: &str) {
        wait_until(&format!("kubectl {} fails with {message:?}", args.join(" ")), || {
            let result = self.run(args);
            match !result.is_ok() && result.stderr.contains(message) {
                true => Ok(()),
                false => Err(result.combined()),
            }
        });
    }

    /// Starts the command in the background. It is killed on drop.
    #[track_caller]
    pub fn start(&self, args: &[&str]) -> BackgroundProcess {
        BackgroundProcess::start(&mut self.command(args))
    }

    /// Starts the command on an 80x24 terminal. It is killed on drop.
    #[track_caller]
    pub fn on_terminal(&self, args: &[&str]) -> Terminal {
        Terminal::start(&mut self.command(args), 24, 80)
    }

    /// Runs with binary stdin and returns the binary stdout.
    #[track_caller]
    pub fn run_bytes(&self, args: &[&str], input: &[u8]) -> Vec<u8> {
        let result = process::run_bytes(&mut self.command(args), input);
        assert_eq!(result.code, 0, "kubectl {}\n{}", args.join(" "), result.stderr);
        result.stdout
    }
}
