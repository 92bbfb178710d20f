//! `kactor cluster`: local clusters, and their entries in the user's kubeconfig.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use kactor_json::{Value, json};
use kactor_local::spec::{ClusterName, ClusterPorts, ClusterSpec};
use kactor_local::{ClusterLock, ClusterStore, LocalCluster, LocalNode, NodeState};
use kactor_runtime::env::Env;
use kactor_text::format::error_chain;
use kactor_text::terminal::escape;

use crate::flags::OutputFormat;
use crate::flags::cluster::{ClusterCommand, ClusterCreateArgs, ClusterStartArgs, NodeArg};
use crate::progress::Progress;
use crate::{kubeconfig_file, print, sudo};

pub fn run(command: &ClusterCommand) -> anyhow::Result<ExitCode> {
    let store = ClusterStore::of_this_user()?;
    let change_node = |arg: &NodeArg, done: &str, change: NodeChange| {
        let (cluster, number) = store.get_node(&arg.node)?;
        change(&cluster.lock()?, cluster.node(number))?;
        println!("{done} {}", cluster.node(number).name());
        anyhow::Ok(())
    };
    match command {
        ClusterCommand::Create(args) => drop(create(&store, &args.start, requested_spec(args))?),
        ClusterCommand::Start(args) => start(&store.get(&args.cluster.name)?, args)?,
        ClusterCommand::List { output } => list(&store, *output)?,
        ClusterCommand::Stop(arg) => {
            store.get(&arg.name)?.lock()?.stop()?;
            println!("stopped cluster {}", arg.name);
        }
        ClusterCommand::Delete(arg) => delete(&store, &arg.name)?,
        ClusterCommand::Logs(arg) => print_logs(&store.get(&arg.name)?)?,
        ClusterCommand::Kubeconfig { cluster, merge } => {
            super::kubeconfig::print_or_merge(
                &store.get(&cluster.name)?.files()?,
                merge.as_deref(),
            )?;
        }
        ClusterCommand::PowerOff(arg) => {
            change_node(arg, "powered off", |it, node| it.power_off(node))?
        }
        ClusterCommand::CutOff(arg) => change_node(arg, "cut off", |it, node| it.cut_off(node))?,
        ClusterCommand::BringBack(arg) => {
            change_node(arg, "brought back", |it, node| it.bring_back(node))?
        }
        ClusterCommand::Exec { node, command } => {
            let (cluster, number) = store.get_node(&node.node)?;
            return Err(cluster.node(number).exec_command().args(command).exec().into());
        }
    }
    Ok(ExitCode::SUCCESS)
}

type NodeChange = fn(&ClusterLock<'_>, LocalNode<'_>) -> anyhow::Result<()>;

fn requested_spec(args: &ClusterCreateArgs) -> ClusterSpec {
    let [api, http, https, registry] =
        [args.api_port, args.http_port, args.https_port, args.registry_port]
            .map(Option::unwrap_or_default);
    ClusterSpec {
        ports: ClusterPorts { api, http, https, registry },
        published: args.port.clone(),
        mounts: args.mount.clone(),
        cached_registries: args.cache_registry.clone(),
        up_flags: args.up_flags.clone(),
        ..ClusterSpec::new(args.nodes)
    }
}

/// A cluster that does not come up is removed again, so that the command can simply be repeated.
pub fn create(
    store: &ClusterStore,
    args: &ClusterStartArgs,
    spec: ClusterSpec,
) -> anyhow::Result<LocalCluster> {
    kubeconfig_files(args)?.iter().try_for_each(|it| kubeconfig_file::check(it))?;
    let cluster = store.create(&args.cluster.name, spec)?;
    if let Err(error) = start(&cluster, args) {
        if let Err(error) = cluster.lock().and_then(ClusterLock::delete) {
            kactor_logging::print_error(&error_chain(&error));
        }
        return Err(error.context(format!("failed to create the cluster {}", cluster.name)));
    }
    Ok(cluster)
}

fn kubeconfig_files(args: &ClusterStartArgs) -> anyhow::Result<Vec<std::path::PathBuf>> {
    args.kubeconfig.clone().map_or_else(kubeconfig_file::default_files, |it| Ok(vec![it]))
}

pub fn start(cluster: &LocalCluster, args: &ClusterStartArgs) -> anyhow::Result<()> {
    let env = Env::host();
    let (started_at, mut progress) = (env.monotonic(), Progress::new(&env));
    let lock = cluster.lock()?;
    args.kubeconfig.iter().try_for_each(|it| kubeconfig_file::check(it))?;
    lock.start(Duration::from_secs(args.timeout), &mut |it| progress.show_throttled(it))?;
    drop(progress);
    let dir = cluster.files()?;
    let files = match &args.kubeconfig {
        Some(file) => vec![file.clone()],
        None => kubeconfig_file::usual_files(&dir)?,
    };
    let admin =
        kubeconfig_file::parse(&dir.kubeconfig(), &std::fs::read_to_string(dir.kubeconfig())?)?;
    let merged = kubeconfig_file::add_context(&dir, &files, &admin)?;
    kubeconfig_file::use_context(&files, &merged)?;

    let (name, ports) = (&cluster.name, cluster.spec.ports);
    println!("cluster {name} is ready ({:.1} s)", (env.monotonic() - started_at).as_secs_f64());
    let line = |label: &str, text: String| println!("  {label:<10} {text}");
    line("nodes", Vec::from_iter(cluster.nodes().map(|it| it.name())).join(", "));
    line("kubeconfig", format!("{} (context {}, current)", merged.file.display(), merged.context));
    line("API", format!("https://127.0.0.1:{}", ports.api));
    line(
        "Ingress",
        format!("http://NAME.localhost:{}, https://NAME.localhost:{}", ports.http, ports.https),
    );
    line("registry", format!("localhost:{}", ports.registry));
    for port in &cluster.spec.published {
        line("port", format!("127.0.0.1:{} leads to the nodes' port {}", port.host, port.node));
    }
    if !cluster.node(1).has_cgroups()? {
        line("note", super::doctor::NO_LIMITS.to_owned());
    }
    if sudo::is_foreign(&merged.file) {
        let merge = format!("{} cluster kubeconfig {name} --merge ~/.kube/config", sudo::kactor());
        line("note", format!("to use kubectl without sudo, run `{merge}`"));
    }
    Ok(())
}

/// As in kind, a missing cluster is no error, so that a script can always clean up.
fn delete(store: &ClusterStore, name: &ClusterName) -> anyhow::Result<()> {
    let Some(cluster) = store.find(name)? else {
        println!("there is no local cluster {name}");
        return Ok(());
    };
    let lock = cluster.lock()?;
    // The output's reader may be gone, which must not interrupt the removal.
    let messages = kubeconfig_file::remove_contexts(&cluster.files()?);
    lock.delete()?;
    messages.iter().for_each(|it| println!("{it}"));
    println!("deleted cluster {name}");
    Ok(())
}

fn list(store: &ClusterStore, output: OutputFormat) -> anyhow::Result<()> {
    let (mut rows, mut documents) = (Vec::new(), Vec::new());
    let report = |it: &anyhow::Error| kactor_logging::print_error(&error_chain(it));
    for cluster in store.list().into_iter().filter_map(|it| it.inspect_err(report).ok()) {
        let states = cluster.nodes().map(|it| Ok((it.name(), it.state()?)));
        let states = states.collect::<anyhow::Result<Vec<_>>>()?;
        let ports = cluster.spec.ports;
        let mut row = vec![cluster.name.to_string(), describe_nodes(&states)];
        row.extend([ports.api, ports.http, ports.https, ports.registry].map(|it| it.to_string()));
        rows.push(row);
        let nodes =
            states.iter().map(|(name, state)| json!({ "name": name, "state": state.as_str() }));
        documents.push(json!({
            "name": cluster.name.to_string(),
            "nodes": Value::Array(nodes.collect()),
            "ports": kactor_json::to_value(ports)?,
            "published": kactor_json::to_value(&cluster.spec.published)?,
        }));
    }
    match output {
        OutputFormat::Json => print::json(&Value::Array(documents)),
        OutputFormat::Text if rows.is_empty() => {
            println!("there are no local clusters; `kactor cluster create` creates one");
        }
        OutputFormat::Text => {
            print!(
                "{}",
                print::table(&["NAME", "NODES", "API", "HTTP", "HTTPS", "REGISTRY"], &rows)
            );
        }
    }
    Ok(())
}

fn describe_nodes(states: &[(String, NodeState)]) -> String {
    let describe = |(name, state): &(String, NodeState)| match state {
        NodeState::On => name.clone(),
        _ => format!("{name} ({})", state.as_str()),
    };
    Vec::from_iter(states.iter().map(describe)).join(", ")
}

fn print_logs(cluster: &LocalCluster) -> anyhow::Result<()> {
    let print = |name: &str, log: &Path| {
        for line in BufReader::new(std::fs::File::open(log)?).split(b'\n') {
            println!("{name}: {}", escape(&String::from_utf8_lossy(&line?)));
        }
        std::io::Result::Ok(())
    };
    let logs = cluster.nodes().map(|it| (it.name(), it.log()));
    for (name, log) in
        logs.chain([("network".to_owned(), cluster.keeper_log())]).filter(|it| it.1.exists())
    {
        print(&name, &log).with_context(|| format!("failed to read {}", log.display()))?;
    }
    Ok(())
}
