//! `kactor cluster edit`: changes the ports, mounts and nodes of a local cluster, which keeps its data.

use anyhow::{Context, ensure};
use kactor_local::spec::{ClusterPorts, ClusterSpec};
use kactor_local::{ClusterLock, ClusterStore, LocalCluster, NodeState, SpecChange, WhenMissing};

use super::startup;
use crate::flags::cluster::ClusterEditArgs;
use crate::prompt;

pub fn run(store: &ClusterStore, args: &ClusterEditArgs) -> anyhow::Result<()> {
    let name = &args.cluster.name;
    let mut lock = store.get(name)?.lock()?;
    let change = requested_change(lock.cluster(), args)?;
    let spec = change.apply(&lock.cluster().spec)?;
    lock.check_new_ports(&spec)?;
    let is_running = lock.cluster().is_running()?;
    ensure!(
        is_running || change.removed_nodes.is_empty(),
        "a node can leave only a running cluster; run `kactor cluster start {name}`"
    );
    change.removed_nodes.iter().try_for_each(|it| remove_node(&mut lock, *it, args))?;

    let before = lock.cluster().spec.clone();
    let must_restart = is_running && needs_restart(&before, &spec);
    lock.save(spec)?;
    if must_restart {
        eprintln!("restarting the cluster {name}");
        lock.stop()?;
    }
    if must_restart || is_running && change.n_added_nodes > 0 {
        startup::bring_up(&mut lock, args.timeout, WhenMissing::Warn)?;
        startup::refresh_context(lock.cluster())?;
        let is_added = |number: &u8| before.nodes.iter().all(|it| it.number != *number);
        for number in lock.cluster().spec.nodes.iter().map(|it| it.number).filter(is_added) {
            let node = lock.cluster().node(number);
            ensure!(node.state()? == NodeState::On, "node {} has failed to join", node.name());
        }
    }
    println!("changed cluster {name}{}", if is_running { "" } else { ", which is stopped" });
    startup::print_description(lock.cluster(), None);
    Ok(())
}

fn requested_change(cluster: &LocalCluster, args: &ClusterEditArgs) -> anyhow::Result<SpecChange> {
    let number_of = |name: &String| {
        let spec = cluster.spec.nodes.iter().find(|it| cluster.node(it.number).name() == *name);
        spec.map(|it| it.number)
            .with_context(|| format!("the cluster {} has no node {name:?}", cluster.name))
    };
    let mut removed_nodes =
        args.remove_node.iter().map(number_of).collect::<anyhow::Result<Vec<_>>>()?;
    removed_nodes.sort_unstable();
    removed_nodes.dedup();
    let [api, http, https] =
        [args.api_port, args.http_port, args.https_port].map(Option::unwrap_or_default);
    Ok(SpecChange {
        ports: ClusterPorts { api, http, https, registry: 0 },
        added_ports: args.port.clone(),
        removed_ports: args.remove_port.clone(),
        added_mounts: args.mount.clone(),
        removed_mounts: args.remove_mount.clone(),
        n_added_nodes: args.add_nodes.unwrap_or_default(),
        removed_nodes,
    })
}

/// The keeper binds the ports when it starts, and a node gets its mounts when it boots.
fn needs_restart(before: &ClusterSpec, after: &ClusterSpec) -> bool {
    before.ports != after.ports
        || before.published != after.published
        || before.mounts != after.mounts
}

fn remove_node(lock: &mut ClusterLock, number: u8, args: &ClusterEditArgs) -> anyhow::Result<()> {
    let (cluster, name) = (lock.cluster(), lock.cluster().node(number).name());
    if !args.yes {
        println!(
            "{name} will be deleted with its local volumes; `kactor volume move` can save those first"
        );
        ensure!(prompt::confirm(&format!("deleting {name}"))?, "{name} is not removed");
    }
    if cluster.node(number).is_member()? {
        let mut leave = cluster.node(1).exec_command();
        leave.args([
            "kactor",
            "leave",
            "--yes",
            "--host",
            &name,
            "--timeout",
            &args.timeout.to_string(),
        ]);
        // Its advice concerns a host that keeps its data.
        let status = leave.stdout(std::process::Stdio::null()).status()?;
        ensure!(status.success(), "{name} has failed to leave the cluster, and is kept");
    }
    lock.remove_node(number)
}
