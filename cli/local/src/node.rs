//! A node's processes: its boot, the init process that runs `kactor up`, and commands that enter it.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use anyhow::Context;
use kactor_runtime::env::Env;
use nix::sched::{CloneFlags, unshare};
use rustix::process::{WaitOptions, wait};

use crate::cluster::LocalNode;
use crate::proxy::{self, LoopbackProxy};
use crate::restarts::Restarts;
use crate::step::Step;
use crate::{cgroups, network, node_root, process};

const PATH: &str = "/kactor/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// All that a node gets of the user's environment besides the proxy. `KUBECONFIG`, for one, could lead it into a
/// mounted folder.
const INHERITED: [&str; 2] = ["KACTOR_LOG", "TERM"];

fn own_namespaces() -> CloneFlags {
    CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC
        | CloneFlags::CLONE_NEWCGROUP
}

fn environment() -> Vec<(&'static str, OsString)> {
    let no_proxy = std::env::var("NO_PROXY").or(std::env::var("no_proxy")).unwrap_or_default();
    let no_proxy = format!("{},{no_proxy}", kactor_lan::CIDR);
    let fixed = [("PATH", PATH), ("HOME", "/root"), ("NO_PROXY", no_proxy.trim_end_matches(','))];
    let inherited = INHERITED.into_iter().filter_map(|it| Some((it, std::env::var_os(it)?)));
    let proxies = proxy::VARIABLES.into_iter().filter_map(|name| {
        let url = std::env::var(name).ok()?;
        Some((name, LoopbackProxy::parse(&url).map_or(url, |it| it.url_in_nodes).into()))
    });
    fixed
        .into_iter()
        .map(|(name, value)| (name, value.into()))
        .chain(inherited)
        .chain(proxies)
        .collect()
}

/// Starts the node's init process, and returns when that has its file system.
pub fn boot(node: LocalNode<'_>, has_scope: bool) -> anyhow::Result<()> {
    let cgroup = if has_scope { cgroups::own_scope() } else { cgroups::create_and_join(node)? };
    node.cluster.switch()?.enter(CloneFlags::CLONE_NEWNET)?;
    network::enter_new_node_namespace(node)?;
    unshare(CloneFlags::CLONE_NEWPID).context("failed to create a PID namespace")?;
    let mut init = Step::Init { node: node.number, cgroup }.command(&node.cluster.dir);
    init.env_clear().envs(environment()).stdin(Stdio::null());
    process::start_in_background(&mut init, &node.log()).map(drop)
}

/// Restarts kactor as a service manager would, and reaps orphans. The kernel kills the node when this process ends.
///
/// It is no task: it must collect every child of the node, and a runtime would cost each node a thread.
pub fn init_main(node: LocalNode<'_>, cgroup: Option<&str>) -> anyhow::Result<()> {
    let _lock = process::report_start(set_up(node, cgroup))?;
    let env = Env::host();
    let mut restarts = Restarts::new(env.monotonic());
    loop {
        let kactor = up_command(node).spawn().context("failed to run kactor")?.id();
        let status = loop {
            if let Some((pid, status)) = wait(WaitOptions::empty())?
                && u32::try_from(pid.as_raw_pid()) == Ok(kactor)
            {
                break status;
            }
        };
        let has_failed = status.exit_status().is_some_and(|it| it != 0);
        let delay = restarts.unless_boot_failed(env.monotonic(), has_failed);
        std::thread::sleep(delay.context("kactor has failed to start, so the node powers off")?);
    }
}

fn set_up(node: LocalNode<'_>, cgroup: Option<&str>) -> anyhow::Result<File> {
    rustix::process::setsid()?;
    rustix::process::umask(0o022.into());
    let lock = process::hold_lock(&node.init_lock())?;
    let cgroup_mounts = cgroup.map(cgroups::mounts).transpose()?.unwrap_or_default();
    unshare(own_namespaces()).context("failed to create the node's namespaces")?;
    rustix::system::sethostname(node.name().as_bytes())?;
    node_root::enter(node, &cgroup_mounts)?;
    Ok(lock)
}

fn up_command(node: LocalNode<'_>) -> Command {
    let mut command = Command::new("/kactor/bin/kactor");
    command.args(["up", "--node-name", &node.name(), "--kubeconfig", "/run/kubeconfig"]);
    let token = format!("/kactor/{}", node.token_name());
    if Path::new(&token).exists() {
        let first = format!("{}:6443", kactor_lan::address(1));
        command.args(["--join", &first, "--token-file", &token]);
    }
    command.args(&node.spec().up_flags).args(&node.cluster.spec.up_flags).stdout(io::stderr());
    command
}

pub fn exec(node: LocalNode<'_>, argv: &[String]) -> anyhow::Result<ExitCode> {
    let (name, (program, args)) = (node.name(), argv.split_first().context("no command is given")?);
    let init = node
        .init()?
        .with_context(|| format!("node {name} is off; run `kactor cluster bring-back {name}`"))?;
    init.enter(own_namespaces() | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWPID)?;
    let mut command = Command::new(program);
    command.args(args).env_clear().envs(environment()).current_dir("/");
    let status =
        command.status().with_context(|| format!("failed to run {program:?} in {name}"))?;
    let code = status.code().or(status.signal().map(|it| 128 + it));
    Ok(code.and_then(|it| u8::try_from(it).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}
