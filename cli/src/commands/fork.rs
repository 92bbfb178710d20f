//! `kactor fork`: serves an isolated copy of a cluster in the foreground. The kubeconfig goes to stdout or a file, and
//! everything else to stderr.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, anyhow, bail, ensure};
use kactor_apiserver::kubeconfig::to_yaml;
use kactor_client::blocking::block_on;
use kactor_fork::{CONTEXT_NAME, Fork, SourceCluster, forbid_connections};
use kactor_runtime::env::{Env, HostRuntime};
use kactor_text::terminal::escape;

use super::snapshot::source;
use crate::flags::fork::ForkArgs;
use crate::kubeconfig_file;
use crate::signals::StopSignals;

pub fn run(args: &ForkArgs) -> anyhow::Result<ExitCode> {
    let runtime = HostRuntime::start();
    if let Some(file) = &args.write_kubeconfig {
        remove_earlier_kubeconfig(file)?;
    }
    let port = args.port.unwrap_or(0);
    let socket = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .with_context(|| format!("cannot listen on 127.0.0.1:{port}; choose another --port"))?;
    let source = read_source(runtime.env(), args)?;
    forbid_connections().context("failed to isolate the fork; it needs a kernel with seccomp")?;
    let served = runtime.block_on(serve(runtime.env(), source, socket, args));
    runtime.stop();
    served.context("failed to start the async runtime")?.map(|()| ExitCode::SUCCESS)
}

fn read_source(env: &Env, args: &ForkArgs) -> anyhow::Result<SourceCluster> {
    let ((snapshot, state), origin) = match &args.from_snapshot {
        Some(file) => {
            (source::read_local(file, args.age_identity.as_deref())?, file.display().to_string())
        }
        None => {
            let client = args.remote.client(args.data_dir.as_deref())?;
            let downloaded = source::download(&client).context("failed to copy the cluster")?;
            (downloaded, format!("the cluster at {}", client.address()))
        }
    };
    let source = block_on(SourceCluster::from_snapshot(env, &snapshot.header, &state))?;
    report(&format!("kactor {}: fork of {origin}", env!("CARGO_PKG_VERSION")));
    let (n_objects, n_pods, saved_at) = (source.n_objects(), source.n_pods(), source.saved_at);
    report_row(
        "copied",
        &format!("{n_objects} objects, including {n_pods} pods, as of {saved_at}"),
    );
    if !snapshot.header.is_current {
        report_row("note", "no leader confirmed this state, so the latest writes may be missing");
    }
    let nodes = source.nodes();
    match (nodes.iter().filter(|it| it.1).count(), nodes.iter().filter(|it| !it.1).count()) {
        (n_ready, 0) => report_row("nodes", &format!("{n_ready} hollow")),
        (n_ready, n_down) => report_row("nodes", &format!("{n_ready} hollow, {n_down} not ready")),
    }
    source.external_servers().iter().for_each(|it| report_row("skipped", &it.to_string()));
    Ok(source)
}

async fn serve(
    env: &Env,
    source: SourceCluster,
    socket: TcpListener,
    args: &ForkArgs,
) -> anyhow::Result<()> {
    let mut signals = StopSignals::install()?;
    let mut fork = Fork::start(env, &source, socket).await?;
    drop(source);
    if let Some(namespace) = &args.remote.namespace {
        fork.kubeconfig["contexts"][0]["context"]["namespace"] = namespace.as_str().into();
    }
    let kubeconfig = to_yaml(&fork.kubeconfig);
    report_row("API", &format!("https://{}", fork.address()));
    if let Some(file) = &args.write_kubeconfig {
        kubeconfig_file::write(file, &fork.kubeconfig)?;
        report_row("kubeconfig", &file.display().to_string());
    } else {
        let printed = std::io::stdout().write_all(kubeconfig.as_bytes());
        printed.context("failed to print the kubeconfig")?;
    }
    let seconds = env.monotonic().as_secs_f64();
    report(&format!("ready in {seconds:.2} s; Ctrl-C discards the fork"));
    let result = tokio::select! {
        biased;
        () = signals.recv() => Ok(()),
        reason = fork.wait_for_failure() => Err(anyhow!("fatal error: {reason}")),
    };
    fork.stop().await;
    // Another fork may have overwritten the file.
    let is_unchanged =
        |file: &&Path| std::fs::read_to_string(file).is_ok_and(|it| it == kubeconfig);
    if let Some(file) = args.write_kubeconfig.as_deref().filter(is_unchanged) {
        remove_file(file)?;
    }
    result
}

/// Removes the kubeconfig of an earlier, killed `kactor fork`, so that a script can wait for the new one to appear.
/// Fails if the file has any other content.
fn remove_earlier_kubeconfig(file: &Path) -> anyhow::Result<()> {
    let Ok(metadata) = std::fs::metadata(file) else { return Ok(()) };
    ensure!(metadata.is_file(), "--write-kubeconfig {} is not a regular file", file.display());
    if metadata.len() == 0 {
        return Ok(());
    }
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let config = kubeconfig_file::parse(file, &text).unwrap_or_default();
    let has_only_fork = |list: &str| {
        config[list].as_array().is_some_and(|it| it.len() == 1 && it[0]["name"] == CONTEXT_NAME)
    };
    if !["clusters", "contexts", "users"].into_iter().all(has_only_fork) {
        bail!(
            "{} exists and is not the kubeconfig of an earlier fork; pass a new file to --write-kubeconfig",
            file.display()
        );
    }
    remove_file(file)
}

fn remove_file(file: &Path) -> anyhow::Result<()> {
    std::fs::remove_file(file).with_context(|| format!("failed to remove {}", file.display()))
}

/// A closed stderr must not stop the fork.
fn report(line: &str) {
    let _ = writeln!(std::io::stderr(), "{}", escape(line));
}

fn report_row(name: &str, value: &str) {
    report(&format!("  {name:<11} {value}"));
}
