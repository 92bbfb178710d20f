//! Creates and starts a local cluster, gives it a context, and tells the user how to reach it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use kactor_local::spec::{ClusterName, ClusterSpec};
use kactor_local::{
    ClusterLock, ClusterStore, LocalCluster, PodNetwork, SavedState, StartEvent, StartOptions,
    WhenMissing,
};
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;
use kactor_text::terminal::escape;

use crate::commands::doctor::NO_LIMITS;
use crate::flags::cluster::StartFlags;
use crate::kubeconfig_file::{self, MergeOutcome};
use crate::progress::Progress;
use crate::sudo;

/// What becomes of a new cluster that does not come up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFailure {
    /// The command can then simply be repeated.
    Delete,
    Keep,
}

pub struct StartedCluster {
    pub cluster: LocalCluster,
    pub context: MergeOutcome,
    network: PodNetwork,
    elapsed: Duration,
}

pub fn create(
    store: &ClusterStore,
    name: &ClusterName,
    spec: ClusterSpec,
    flags: &StartFlags,
    on_failure: OnFailure,
) -> anyhow::Result<StartedCluster> {
    check_kubeconfigs(flags)?;
    let started = start(&store.create(name, spec)?, flags, WhenMissing::Fail);
    finish_creation(store, name, started, on_failure)
}

pub(super) fn create_from(
    store: &ClusterStore,
    name: &ClusterName,
    spec: ClusterSpec,
    flags: &StartFlags,
    state: &SavedState,
) -> anyhow::Result<StartedCluster> {
    check_kubeconfigs(flags)?;
    let env = Env::host();
    let (started_at, cluster) = (env.monotonic(), store.create(name, spec)?);
    let filled = cluster.lock().and_then(|mut lock| {
        lock.reset(state)?;
        lock.finish_reset().map(|()| lock.cluster().clone())
    });
    let started = filled.and_then(|it| start(&it, flags, WhenMissing::Fail));
    let started = started.map(|it| StartedCluster { elapsed: env.monotonic() - started_at, ..it });
    finish_creation(store, name, started, OnFailure::Delete)
}

fn check_kubeconfigs(flags: &StartFlags) -> anyhow::Result<()> {
    requested_files(flags.kubeconfig.clone())?.iter().try_for_each(|it| kubeconfig_file::check(it))
}

fn finish_creation(
    store: &ClusterStore,
    name: &ClusterName,
    started: anyhow::Result<StartedCluster>,
    on_failure: OnFailure,
) -> anyhow::Result<StartedCluster> {
    if started.is_err()
        && on_failure == OnFailure::Delete
        && let Err(error) = store.get(name).and_then(|it| it.lock()?.delete())
    {
        kactor_logging::print_error(&error_chain(&error));
    }
    started.with_context(|| format!("failed to create the cluster {name}"))
}

pub fn start(
    cluster: &LocalCluster,
    flags: &StartFlags,
    when_missing: WhenMissing,
) -> anyhow::Result<StartedCluster> {
    let env = Env::host();
    let started_at = env.monotonic();
    let mut lock = cluster.lock()?;
    flags.kubeconfig.iter().try_for_each(|it| kubeconfig_file::check(it))?;
    let network = bring_up(&mut lock, flags.timeout, when_missing)?;
    let cluster = lock.cluster().clone();
    let files = match &flags.kubeconfig {
        Some(file) => vec![file.clone()],
        None => kubeconfig_file::usual_files(&cluster.files()?)?,
    };
    let context = set_context(&cluster, &files)?;
    Ok(StartedCluster { cluster, context, network, elapsed: env.monotonic() - started_at })
}

pub(super) fn bring_up(
    lock: &mut ClusterLock,
    timeout_seconds: u64,
    when_missing: WhenMissing,
) -> anyhow::Result<PodNetwork> {
    let mut progress = Progress::new(&Env::host());
    let options = StartOptions { timeout: Duration::from_secs(timeout_seconds), when_missing };
    lock.start(options, &mut |event| match event {
        StartEvent::WaitingFor(text) => progress.show_throttled(text),
        StartEvent::Warning(text) => {
            progress = Progress::new(&Env::host()); // The old one erases its line.
            warn(text);
        }
    })
}

pub fn warn(text: &str) {
    eprintln!("warning: {}", escape(text));
}

pub fn requested_files(file: Option<PathBuf>) -> anyhow::Result<Vec<PathBuf>> {
    file.map_or_else(kubeconfig_file::default_files, |it| Ok(vec![it]))
}

pub fn admin_kubeconfig(cluster: &LocalCluster) -> anyhow::Result<String> {
    std::fs::read_to_string(cluster.files()?.kubeconfig()).with_context(|| {
        format!("the cluster has no kubeconfig; run `kactor cluster start {}`", cluster.name)
    })
}

fn add_context(cluster: &LocalCluster, files: &[PathBuf]) -> anyhow::Result<MergeOutcome> {
    let dir = cluster.files()?;
    let admin = kubeconfig_file::parse(&dir.kubeconfig(), &admin_kubeconfig(cluster)?)?;
    kubeconfig_file::add_context(&dir, files, &admin)
}

/// Adds the cluster's context to one of the files, and makes it the current one.
pub fn set_context(cluster: &LocalCluster, files: &[PathBuf]) -> anyhow::Result<MergeOutcome> {
    let merged = add_context(cluster, files)?;
    kubeconfig_file::use_context(files, &merged).map(|()| merged)
}

/// Gives the context the API's present port, and leaves the current context alone.
pub(super) fn refresh_context(cluster: &LocalCluster) -> anyhow::Result<()> {
    add_context(cluster, &kubeconfig_file::usual_files(&cluster.files()?)?).map(drop)
}

impl StartedCluster {
    pub fn print(&self) -> anyhow::Result<()> {
        let state = if self.network == PodNetwork::Ready { "is ready" } else { "has started" };
        println!("cluster {} {state} ({:.1} s)", self.cluster.name, self.elapsed.as_secs_f64());
        print_description(&self.cluster, Some(&self.context));
        self.notes()?.iter().for_each(|it| print_line("note", it));
        Ok(())
    }

    pub fn notes(&self) -> anyhow::Result<Vec<String>> {
        let mut notes = Vec::new();
        if self.network == PodNetwork::WaitsForPlugin {
            notes
                .push("the nodes are NotReady until you install a network plugin (CNI)".to_owned());
        }
        if !self.cluster.node(1).has_cgroups()? {
            notes.push(NO_LIMITS.to_owned());
        }
        if sudo::is_foreign(&self.context.file) {
            let (kactor, name) = (sudo::kactor(), &self.cluster.name);
            let merge = format!("{kactor} cluster kubeconfig {name} --merge ~/.kube/config");
            notes.push(format!("to use kubectl without sudo, run `{merge}`"));
        }
        Ok(notes)
    }
}

pub(super) fn print_description(cluster: &LocalCluster, context: Option<&MergeOutcome>) {
    let ports = cluster.spec.ports;
    print_line("nodes", &Vec::from_iter(cluster.nodes().map(|it| it.name())).join(", "));
    if let Some(MergeOutcome { file, context, .. }) = context {
        print_line("kubeconfig", &format!("{} (context {context}, current)", file.display()));
    }
    print_line("API", &format!("https://127.0.0.1:{}", ports.api));
    print_line(
        "Ingress",
        &format!("http://NAME.localhost:{}, https://NAME.localhost:{}", ports.http, ports.https),
    );
    print_line("registry", &format!("localhost:{}", ports.registry));
    let owner = |node: Option<u8>| {
        node.map_or("the nodes'".to_owned(), |it| cluster.node(it).name() + "'s")
    };
    for port in &cluster.spec.published {
        print_line(
            "port",
            &format!(
                "127.0.0.1:{} leads to {} port {}",
                port.host,
                owner(port.only_node),
                port.node
            ),
        );
    }
    for mount in cluster.spec.mounts.iter().filter(|it| it.source.exists()) {
        let (source, target) = (mount.source.display(), mount.target.display());
        print_line("mount", &format!("{source} is {} {target}", owner(mount.only_node)));
    }
}

fn print_line(label: &str, text: &str) {
    println!("  {label:<10} {}", escape(text));
}
