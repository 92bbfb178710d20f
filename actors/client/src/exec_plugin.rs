//! Runs the `exec` credential plugin of a user's kubeconfig. Reference: client-go plugin/pkg/client/auth/exec.
//!
//! Only commands use this, for a kubeconfig that their user named. The kubeconfigs of webhooks, which a server process
//! reads, may not have a plugin.

use std::collections::BTreeMap;
use std::io::{ErrorKind, IsTerminal};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_api::WebhookEndpoint;
use kactor_json::{Value, json};
use kactor_protocol::Timestamp;
use kactor_runtime::env::Env;
use tokio::io::AsyncReadExt;

use crate::{Credentials, endpoint_tls_config};

const V1: &str = "client.authentication.k8s.io/v1";
const V1_BETA1: &str = "client.authentication.k8s.io/v1beta1";
const CLUSTER_EXTENSION: &str = "client.authentication.k8s.io/exec";
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// After a failure, or a run that a 401 caused, a command that polls must not open one login page after another.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// By configuration. A command may create many clients, and the user should log in only once.
static PLUGINS: parking_lot::Mutex<BTreeMap<String, Arc<ExecPlugin>>> =
    parking_lot::Mutex::new(BTreeMap::new());

pub(super) struct ExecPlugin {
    /// The user's `exec` entry.
    config: Value,
    command: PathBuf,
    is_interactive: bool,
    /// The value of `KUBERNETES_EXEC_INFO`.
    request: String,
    endpoint: WebhookEndpoint,
    env: Env,
    /// Locked during a run, so that concurrent requests share it.
    last_run: tokio::sync::Mutex<Option<PluginRun>>,
}

struct PluginRun {
    result: Result<Credentials, String>,
    at: Timestamp,
    is_after_rejection: bool,
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

impl ExecPlugin {
    /// Checks the configuration without running the plugin. `cluster` is the cluster's entry in the kubeconfig `file`.
    pub fn new(
        config: Value,
        cluster: &Value,
        endpoint: &WebhookEndpoint,
        file: &Path,
    ) -> anyhow::Result<Arc<Self>> {
        let (version, command) = (text(&config["apiVersion"]), text(&config["command"]));
        ensure!([V1, V1_BETA1].contains(&version), "exec.apiVersion must be {V1} or {V1_BETA1}");
        ensure!(!command.is_empty(), "exec.command is required");
        let is_variable = |it: &Value| {
            !text(&it["name"]).is_empty() && (it["value"].is_string() || it["value"].is_null())
        };
        ensure!(
            items(&config["env"]).iter().all(is_variable),
            "each entry of exec.env needs a name and a string as its value"
        );
        ensure!(
            config["args"].is_null()
                || config["args"].as_array().is_some_and(|it| it.iter().all(Value::is_string)),
            "exec.args must be a list of strings"
        );
        let is_terminal = std::io::stdin().is_terminal();
        let is_interactive = match (text(&config["interactiveMode"]), version) {
            ("Never", _) => false,
            ("IfAvailable", _) | ("", V1_BETA1) => is_terminal,
            ("Always", _) if is_terminal => true,
            ("Always", _) => bail!("exec.interactiveMode is Always, but stdin is not a terminal"),
            _ => bail!("exec.interactiveMode must be Never, IfAvailable or Always"),
        };
        let mut request = json!({
            "apiVersion": version, "kind": "ExecCredential", "spec": { "interactive": is_interactive }
        });
        if config["provideClusterInfo"].as_bool() == Some(true) {
            request["spec"]["cluster"] = cluster_info(cluster, endpoint);
        }
        // A name without a slash is looked up in PATH.
        let directory = file.parent().filter(|_| command.contains('/'));
        let command = directory.unwrap_or(Path::new("")).join(command);
        let key = format!("{}\n{config}\n{cluster}", file.display());
        let create = || Self {
            config,
            command,
            is_interactive,
            request: request.to_string(),
            endpoint: endpoint.clone(),
            env: Env::host(),
            last_run: tokio::sync::Mutex::default(),
        };
        Ok(PLUGINS.lock().entry(key).or_insert_with(|| Arc::new(create())).clone())
    }

    /// Runs the plugin unless its last credentials are still valid. `rejected` are credentials that got status 401.
    pub async fn credentials(&self, rejected: Option<&Credentials>) -> anyhow::Result<Credentials> {
        let mut last_run = self.last_run.lock().await;
        let env = &self.env;
        let is_current = |run: &PluginRun| {
            let is_recent = env.wall().since(run.at) < RETRY_DELAY;
            let Ok(credentials) = &run.result else { return is_recent };
            let is_rejected = rejected.is_some_and(|it| it.is_same(credentials));
            credentials.expires.is_none_or(|it| env.wall() < it)
                && (!is_rejected || (is_recent && run.is_after_rejection))
        };
        let run = match last_run.take().filter(is_current) {
            Some(run) => run,
            None => {
                let result = self.run().await.map_err(|error| {
                    format!("the credential plugin {} failed: {error:#}", self.command.display())
                });
                PluginRun { result, at: env.wall(), is_after_rejection: rejected.is_some() }
            }
        };
        last_run.insert(run).result.clone().map_err(anyhow::Error::msg)
    }

    /// There is no timeout, because the plugin may wait for the user to log in.
    async fn run(&self) -> anyhow::Result<Credentials> {
        let mut command = tokio::process::Command::new(&self.command);
        for argument in items(&self.config["args"]) {
            command.arg(text(argument));
        }
        for variable in items(&self.config["env"]) {
            command.env(text(&variable["name"]), text(&variable["value"]));
        }
        command.env("KUBERNETES_EXEC_INFO", &self.request);
        command.stdin(if self.is_interactive { Stdio::inherit() } else { Stdio::null() });
        let mut child = match command.stdout(Stdio::piped()).kill_on_drop(true).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let hint = self.config["installHint"].as_str();
                bail!(
                    "it was not found. {}",
                    hint.unwrap_or("Install it, or correct exec.command.")
                )
            }
            child => child?,
        };
        let mut output = Vec::new();
        let mut stdout =
            child.stdout.take().context("it has no stdout")?.take(OUTPUT_BYTES_MAX + 1);
        stdout.read_to_end(&mut output).await?;
        ensure!(output.len() as u64 <= OUTPUT_BYTES_MAX, "it printed more than 1 MiB");
        let status = child.wait().await?;
        ensure!(status.success(), "{status}");
        self.parse_output(&output)
    }

    /// The errors never quote the output, which holds secrets.
    fn parse_output(&self, output: &[u8]) -> anyhow::Result<Credentials> {
        let response: Value = serde_json::from_slice(output).unwrap_or_default();
        let version = text(&self.config["apiVersion"]);
        ensure!(
            response["kind"] == "ExecCredential" && response["apiVersion"] == version,
            "it did not print an ExecCredential of the version {version} as JSON"
        );
        let field = |name: &str| response["status"][name].as_str().filter(|it| !it.is_empty());
        let token = field("token");
        let client_identity = match (field("clientCertificateData"), field("clientKeyData")) {
            (Some(certificate), Some(key)) => Some((certificate.to_owned(), key.to_owned())),
            (None, None) if token.is_some() => None,
            _ => bail!("it returned neither a token alone nor a client certificate with its key"),
        };
        ensure!(
            token.unwrap_or_default().bytes().all(|it| it.is_ascii_graphic()),
            "its token is not printable ASCII without spaces"
        );
        let expires = field("expirationTimestamp").map(str::parse::<Timestamp>).transpose();
        let endpoint = WebhookEndpoint { client_identity, ..self.endpoint.clone() };
        Ok(Credentials {
            authorization: token.map(|it| format!("Bearer {it}")),
            tls: Arc::new(endpoint_tls_config(&endpoint)?),
            expires: expires.map_err(|_| anyhow!("its expirationTimestamp is not in RFC 3339"))?,
        })
    }
}

fn cluster_info(cluster: &Value, endpoint: &WebhookEndpoint) -> Value {
    let extension = items(&cluster["extensions"]).iter().find(|it| it["name"] == CLUSTER_EXTENSION);
    let mut info = json!({});
    info["config"] = extension.map(|it| it["extension"].clone()).unwrap_or_default();
    for name in ["server", "tls-server-name", "insecure-skip-tls-verify", "disable-compression"] {
        if let Some(value) = cluster.get(name) {
            info[name] = value.clone();
        }
    }
    if !endpoint.ca_bundle.is_empty() {
        info["certificate-authority-data"] = STANDARD.encode(&endpoint.ca_bundle).into();
    }
    info
}
