//! The output of `kactor up`: startup progress, the demo, and the commands to try next.

use std::convert::Infallible;
use std::io::IsTerminal;
use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_host::config::HostConfig;
use kactor_host::control::ControlHost;
use kactor_host::node::startup;
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;

use crate::commands::demo::Demo;
use crate::flags::UpArgs;
use crate::kubeconfig_file::{self, MergeOutcome};
use crate::sudo;

/// How often the node's readiness is checked during startup.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// If there is still no leader after this long, the reason is printed.
const NO_LEADER_WARNING_DELAY: Duration = Duration::from_secs(10);

pub(super) fn print_line(text: &str) {
    kactor_logging::print_progress(text);
}

pub(super) fn print_stopping(terminated_pods: bool) {
    print_line(&format!(
        "stopping: draining in-flight requests{}",
        if terminated_pods { "" } else { "; pods keep running" }
    ));
}

/// Prints the progress lines of `up`.
pub(super) struct StartupReporter<'a> {
    pub(super) env: &'a Env,
    pub(super) started_at: Duration,
}

impl StartupReporter<'_> {
    pub(super) fn line(&self, label: &str, text: &str) {
        print_line(&format!("  {label:<10} {text}"));
    }

    pub(super) fn elapsed(&self) -> String {
        format!("{:.2} s", (self.env.monotonic() - self.started_at).as_secs_f64())
    }

    /// Reports progress, and why there is no leader if that takes long.
    pub(super) async fn run(
        &self,
        host: &ControlHost,
        config: &HostConfig,
        args: &UpArgs,
        merged: &MergeOutcome,
    ) -> Infallible {
        let progress = pin!(self.report_progress(host, config, args, merged));
        let no_leader_warning = pin!(async {
            self.env.sleep(NO_LEADER_WARNING_DELAY).await;
            if let Some(reason) = host.no_leader_reason() {
                self.line("waiting", &reason);
            }
            std::future::pending().await
        });
        match select(progress, no_leader_warning).await {
            Either::Left((never, _)) | Either::Right((never, _)) => never,
        }
    }

    /// Reports until startup is complete, then waits forever.
    async fn report_progress(
        &self,
        host: &ControlHost,
        config: &HostConfig,
        args: &UpArgs,
        merged: &MergeOutcome,
    ) -> Infallible {
        self.report_existing_pods(host, config).await;
        wait_until_ready(self.env, host, config).await;
        self.line("ready", &format!("{} ({})", ready_message(config), self.elapsed()));
        if let (true, Some(runtime)) = (args.demo, host.container_runtime.clone()) {
            let scratch_dir = config.dir.root().join("scratch");
            let demo = Demo {
                env: self.env,
                api: &host.api,
                runtime,
                scratch_dir: &scratch_dir,
                started_at: self.started_at,
                print_line: &print_line,
            };
            match demo.run().await {
                Ok(address) => self.print_next_steps(config, args, merged, &address),
                // Not fatal: the cluster works without the demo.
                Err(error) => kactor_logging::print_error(&format!(
                    "the demo failed: {}",
                    error_chain(&error)
                )),
            }
        }
        if std::io::stdout().is_terminal() {
            print_line(
                "Ctrl-C stops kactor; pods keep running. Inspect the cluster with `kactor repl`.",
            );
        }
        std::future::pending().await
    }

    /// Prints the number of pods in the store. The node checks their actual state later.
    async fn report_existing_pods(&self, host: &ControlHost, config: &HostConfig) {
        let store = host.api.store();
        // The store may still be replaying its log. Without a leader, the local count is the best available. A host
        // without a node does not wait for the count.
        if config.runtime != RuntimeKind::None {
            let _ = store.read_index(host.system.deadline(NO_LEADER_WARNING_DELAY)).await;
        }
        let page = store.range("//pods/", None, 1, None);
        match page.map_or(0, |it| it.items.len() as u64 + it.remaining) {
            0 => {}
            1 => self.line("found", "1 existing pod"),
            n => self.line("found", &format!("{n} existing pods")),
        }
    }

    fn print_next_steps(
        &self,
        config: &HostConfig,
        args: &UpArgs,
        merged: &MergeOutcome,
        address: &str,
    ) {
        let kubectl = kubectl_command(args, merged);
        let (kactor_binary, data_dir_flag) = kactor_command(args);
        let is_hollow = config.runtime == RuntimeKind::Hollow;
        self.line("service", &format!("http://{address} (in pods: http://hello)"));
        if is_hollow {
            self.line(
                "",
                "nothing responds at that address: pods are only simulated (--runtime hollow)",
            );
        }
        let second_command = match is_hollow {
            true => format!("{kubectl} logs deployment/hello"),
            false => format!("curl http://{address}"),
        };
        print_line("Try next, in another terminal:");
        if sudo::is_foreign(&merged.file) {
            print_line(&format!(
                "  {kactor_binary} kubeconfig --merge ~/.kube/config{data_dir_flag}"
            ));
        }
        print_line(&format!("  {kubectl} get pods -o wide"));
        print_line(&format!("  {second_command}"));
        print_line(&format!("  {} why deployment/hello{}", kactor_binary, data_dir_flag));
    }
}

/// Returns the kubectl command with the flags that select this cluster.
fn kubectl_command(args: &UpArgs, merged: &MergeOutcome) -> String {
    let mut command = "kubectl".to_owned();
    if sudo::is_foreign(&merged.file) {
        return format!("{command} --context {}", merged.context); // The user's own file may have a current context.
    }
    let is_default = args.kubeconfig.is_none()
        && kubeconfig_file::default_files().is_ok_and(|it| it.contains(&merged.file));
    if !is_default {
        command.push_str(&format!(" --kubeconfig {}", merged.file.display()));
    }
    if !merged.is_current {
        command.push_str(&format!(" --context {}", merged.context));
    }
    command
}

/// Returns the kactor command as the user invoked it, and the flag that selects this data directory.
fn kactor_command(args: &UpArgs) -> (String, String) {
    let dir = args.data_dir.as_ref().map(|it| format!(" --data-dir {}", it.display()));
    (sudo::kactor(), dir.unwrap_or_default())
}

fn ready_message(config: &HostConfig) -> String {
    match config.runtime {
        RuntimeKind::None => "the control plane is serving; no node runs on this host".to_owned(),
        _ => format!("node {} is Ready", config.node_name),
    }
}

/// Waits until the API serves objects and the node, if this host has one, is Ready.
async fn wait_until_ready(env: &Env, host: &ControlHost, config: &HostConfig) {
    while !host.api.store().has_caught_up() {
        env.sleep(POLL_INTERVAL).await;
    }
    if config.runtime == RuntimeKind::None {
        return;
    }
    let Ok(key) = kactor_protocol::store::Key::new("", "nodes", "", &config.node_name) else {
        return;
    };
    while !startup::is_registered(&host.system).await {
        env.sleep(POLL_INTERVAL).await;
    }
    loop {
        let node = host.api.store().get(&key);
        if node.is_some_and(|it| startup::is_node_ready(&it.value.body)) {
            return;
        }
        env.sleep(POLL_INTERVAL).await;
    }
}
