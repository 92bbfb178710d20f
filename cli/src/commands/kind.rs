//! kactor under the name `kind`, as `kactor cluster link-kind` installs it.
//!
//! Scripts rely on kind's conventions: stdout has only results, messages go to stderr, and every failure exits with 1.

use std::io::{ErrorKind, Write};
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context, ensure};
use clap::Parser;
use kactor_local::spec::{ClusterName, Naming};
use kactor_local::{ClusterStore, LocalCluster};
use kactor_text::format::error_chain;

use super::cluster::{self, OnFailure};
use crate::flags::cluster::{StartFlags, TIMEOUT_SECONDS};
use crate::flags::kind::{
    CreateArgs, CreateCommand, DeleteCommand, ExportCommand, GetCommand, KindCli, KindCommand,
    KubeconfigSource, LoadCommand, LoadTarget, NameArg, command_first,
};
use crate::kubeconfig_file::MergeOutcome;
use crate::{kind_config, logging};

mod load;
mod logs;

/// The release of kind whose commands these are. Tools compare it with the one that they need.
const KIND_VERSION: &str = "0.33.0";
const DEFAULT_NAME: &str = "kind";

/// Tools that download kind add its version or its platform to the name, as in `kind-v0.33.0`.
fn is_kind_program(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name.split('-').next() == Some(cluster::KIND_PROGRAM)
}

/// Returns `None` if the binary runs under another name.
pub fn main() -> Option<ExitCode> {
    std::env::args_os().next().filter(|it| is_kind_program(Path::new(it)))?;
    let cli = match KindCli::try_parse_from(command_first(std::env::args_os())) {
        Ok(cli) => cli,
        Err(error) => {
            let _ = error.print(); // The reader may be gone.
            return Some(ExitCode::from(u8::from(error.use_stderr())));
        }
    };
    logging::log_to_stderr("warn");
    let report = |error| {
        eprintln!("ERROR: {}", error_chain(&error));
        ExitCode::FAILURE
    };
    Some(run(&cli).map_or_else(report, |()| ExitCode::SUCCESS))
}

fn run(cli: &KindCli) -> anyhow::Result<()> {
    if cli.quiet {
        rustix::stdio::dup2_stderr(std::fs::File::options().write(true).open("/dev/null")?)?;
    }
    let Some(command) = &cli.command else {
        ensure!(cli.version, "no command is given; `kind --help` lists them");
        return print_lines([format!("kind version {KIND_VERSION}")]);
    };
    let store = ClusterStore::of_this_user;
    match command {
        KindCommand::Version => print_lines([version(cli)]),
        KindCommand::Create(CreateCommand::Cluster(args)) => create(&store()?, args),
        KindCommand::Delete(command) => delete(&store()?, command),
        KindCommand::Get(command) => get(&store()?, command),
        KindCommand::Export(ExportCommand::Kubeconfig { source, kubeconfig }) => {
            let cluster = kubeconfig_source(&store()?, source)?;
            let files = cluster::requested_files(kubeconfig.file())?;
            report_context(&cluster, &cluster::set_context(&cluster, &files)?);
            Ok(())
        }
        KindCommand::Export(ExportCommand::Logs { cluster, dir }) => {
            let cluster = existing(&store()?, cluster)?;
            let dir = dir.clone().map_or_else(logs::create_temporary_dir, Ok)?;
            eprintln!("Exporting logs for cluster \"{}\" to:", cluster.name);
            print_lines([dir.display().to_string()])?;
            logs::export(&cluster, &dir)
        }
        KindCommand::Load { target: LoadTarget { cluster, nodes }, command } => {
            let cluster = existing(&store()?, cluster)?;
            match command {
                LoadCommand::DockerImage { images } => load::from_docker(&cluster, nodes, images),
                LoadCommand::ImageArchive { files } => load::from_archives(&cluster, nodes, files),
            }
        }
    }
}

fn version(cli: &KindCli) -> String {
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    match cli.quiet {
        true => KIND_VERSION.to_owned(),
        false => {
            format!("kind v{KIND_VERSION} kactor{} linux/{architecture}", env!("CARGO_PKG_VERSION"))
        }
    }
}

/// `in_file` is the name in a configuration file, which the flag and the variable override.
fn choose_name(arg: &NameArg, in_file: Option<ClusterName>) -> anyhow::Result<ClusterName> {
    let given = arg.name.clone().or_else(|| std::env::var("KIND_CLUSTER_NAME").ok());
    match (given.filter(|it| !it.is_empty()), in_file) {
        (Some(name), _) => name.parse().with_context(|| format!("invalid cluster name {name:?}")),
        (None, Some(name)) => Ok(name),
        (None, None) => DEFAULT_NAME.parse(),
    }
}

fn existing(store: &ClusterStore, arg: &NameArg) -> anyhow::Result<LocalCluster> {
    let name = choose_name(arg, None)?;
    store.find(&name)?.with_context(|| format!("no nodes found for cluster \"{name}\""))
}

/// Leaves out those of `kactor cluster create`, so that a script's `delete clusters --all` spares them.
fn kind_clusters(store: &ClusterStore) -> Vec<LocalCluster> {
    let report = |error: &anyhow::Error| cluster::warn(&format!("{error:#}"));
    let clusters = store.list().into_iter().filter_map(|it| it.inspect_err(report).ok());
    clusters.filter(|it| it.spec.naming == Naming::Kind).collect()
}

fn create(store: &ClusterStore, args: &CreateArgs) -> anyhow::Result<()> {
    let file = args.config.as_deref().filter(|it| !it.is_empty()).map(Path::new);
    let image = args.image.as_deref().filter(|it| !it.is_empty());
    let config =
        kind_config::read(file, Naming::Kind, image).context("failed to create cluster")?;
    let name = choose_name(&args.cluster, config.name)?;
    ensure!(
        store.find(&name)?.is_none(),
        "failed to create cluster: node(s) already exist for a cluster with the name \"{name}\""
    );
    config.warnings.iter().for_each(|it| cluster::warn(it));
    eprintln!("Creating cluster \"{name}\" ...");
    let timeout = args.wait.as_secs().max(TIMEOUT_SECONDS);
    let flags = StartFlags { kubeconfig: args.kubeconfig.file(), timeout };
    let on_failure = if args.retain == Some(true) { OnFailure::Keep } else { OnFailure::Delete };
    let started = cluster::create(store, &name, config.spec, &flags, on_failure)?;
    kactor_local::add_standard_class(&started.cluster)
        .context("failed to create the StorageClass standard")?;
    started.notes()?.iter().for_each(|it| eprintln!("note: {it}"));
    report_context(&started.cluster, &started.context);
    Ok(())
}

fn report_context(cluster: &LocalCluster, merged: &MergeOutcome) {
    let (usual, context) = (cluster.context_name(), &merged.context);
    if usual != *context {
        cluster::warn(&format!(
            "the context {usual} belongs to another cluster, and is left unchanged"
        ));
    }
    eprintln!("Set kubectl context to \"{context}\"");
}

/// The context leaves every file that has it, so `--kubeconfig` is not needed.
fn delete(store: &ClusterStore, command: &DeleteCommand) -> anyhow::Result<()> {
    let names = match command {
        DeleteCommand::Cluster { cluster, .. } => vec![choose_name(cluster, None)?],
        DeleteCommand::Clusters { all: true, .. } => {
            kind_clusters(store).into_iter().map(|it| it.name).collect()
        }
        DeleteCommand::Clusters { names, .. } => {
            names.iter().map(|it| it.parse()).collect::<anyhow::Result<_>>()?
        }
    };
    for name in names {
        eprintln!("Deleting cluster \"{name}\" ...");
        let Some(cluster) = store.find_to_stop(&name)? else { continue };
        let messages = cluster::delete(&cluster)
            .with_context(|| format!("failed to delete cluster \"{name}\""))?;
        messages.iter().for_each(|it| eprintln!("{it}"));
    }
    Ok(())
}

fn get(store: &ClusterStore, command: &GetCommand) -> anyhow::Result<()> {
    let node_names = |cluster: &LocalCluster| Vec::from_iter(cluster.nodes().map(|it| it.name()));
    let (lines, if_empty): (Vec<String>, String) = match command {
        GetCommand::Clusters => (
            kind_clusters(store).iter().map(|it| it.name.to_string()).collect(),
            "No kind clusters found.".to_owned(),
        ),
        GetCommand::Nodes { all_clusters: true, .. } => (
            kind_clusters(store).iter().flat_map(node_names).collect(),
            "No kind nodes for any cluster.".to_owned(),
        ),
        GetCommand::Nodes { cluster, .. } => {
            let name = choose_name(cluster, None)?;
            let nodes = store.find(&name)?.iter().flat_map(node_names).collect();
            (nodes, format!("No kind nodes found for cluster \"{name}\"."))
        }
        GetCommand::Kubeconfig(source) => {
            let cluster = kubeconfig_source(store, source)?;
            return print_lines([cluster::admin_kubeconfig(&cluster)?]);
        }
    };
    if lines.is_empty() {
        eprintln!("{if_empty}");
    }
    print_lines(lines)
}

fn kubeconfig_source(
    store: &ClusterStore,
    source: &KubeconfigSource,
) -> anyhow::Result<LocalCluster> {
    ensure!(
        source.internal != Some(true),
        "--internal is not supported: each cluster has a network of its own, which no other cluster or container is in"
    );
    existing(store, &source.cluster)
}

/// A reader such as `grep -q` may leave early. SIGPIPE stays ignored, because `load` writes to nodes that can fail.
fn print_lines(lines: impl IntoIterator<Item = String>) -> anyhow::Result<()> {
    let text = String::from_iter(lines.into_iter().map(|it| it + "\n"));
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
        result => Ok(result?),
    }
}
