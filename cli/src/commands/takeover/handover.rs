//! Fills the data directory while k3s' service is stopped: the first server imports the cluster, and the others join it.

use std::fmt;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use kactor_cluster::join::JoinPreview;
use kactor_data_dir::DataDir;
use kactor_host::join::{self, JoinOptions, JoinTarget};
use kactor_json::Value;
use kactor_migration::import::{Import, ImportOptions};
use kactor_migration::inventory::Inventory;
use kactor_migration::k3s::{self, K3sSource};
use kactor_migration::k3s_config::{self, Translation};
use kactor_migration::plan::{Machine, Plan};
use kactor_migration::setting_files::{FileOrigin, SettingFiles};
use kactor_migration::settings::{ClusterSettings, NODE_NAME, is_cluster_wide};
use kactor_migration::source;
use kactor_model::json;
use kactor_protocol::Timestamp;
use kactor_runtime::env::Env;

use super::services::K3sService;
use super::{comparison, drop_in};
use crate::commands::import::protections::LossPolicy;
use crate::commands::import::{plan_text, rehearsal, settings_check};
use crate::commands::up::settings::join_options;
use crate::flags::UpArgs;
use crate::flags::takeover::TakeoverArgs;
use crate::progress::Progress;
use crate::prompt;

/// etcd's port for its members, and the API's.
const SERVER_PORTS: [u16; 2] = [2380, 6443];
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A Node's name is free once its kubelet has not renewed its Lease for 25 seconds.
const NAME_TIMEOUT: Duration = Duration::from_secs(60);
/// A kubelet reports its status every five minutes.
const HEARTBEAT_AGE_MAX: Duration = Duration::from_secs(1800);
const NEWER_WRITES: &str = "newer-writes";

/// Marks the error of a server with etcd that is not known to be the one that imports the cluster.
#[derive(Debug)]
pub struct MayNotImport;

impl fmt::Display for MayNotImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("this server cannot import the cluster")
    }
}

pub async fn import_or_join(
    env: &Env,
    args: &TakeoverArgs,
    dir: &DataDir,
    k3s: &K3sService,
) -> anyhow::Result<()> {
    match JoinTarget::parse(args.join.as_deref(), args.token.as_deref())? {
        Some(target) => join_cluster(env, args, dir, k3s, &target).await,
        None => import_cluster(env, args, dir, k3s).await,
    }
}

fn policy(args: &TakeoverArgs) -> LossPolicy<'_> {
    LossPolicy { accepted: &args.accept_loss, is_strict: true, keeps_rejected_settings: false }
}

fn ensure_own_containerd(settings: &ClusterSettings) -> anyhow::Result<()> {
    ensure!(
        settings.get("runtime").is_none(),
        "k3s does not use its own containerd here, so a takeover cannot stop its containers; move this machine \
         with `kactor import` or `kactor up --join`"
    );
    Ok(())
}

fn confirm(args: &TakeoverArgs, plan: &Plan) -> anyhow::Result<()> {
    policy(args).enforce(plan)?;
    println!("\nnext, k3s' containers on this machine are killed, and kactor starts them again");
    ensure!(args.yes || prompt::confirm("a takeover")?, "nothing was taken over");
    Ok(())
}

async fn import_cluster(
    env: &Env,
    args: &TakeoverArgs,
    dir: &DataDir,
    k3s: &K3sService,
) -> anyhow::Result<()> {
    let mut source = K3sSource::open(&args.k3s_dir, None)?;
    let (keys, mut line) = (source.tls_dir(), Progress::new(env));
    let mut on_progress =
        |it: source::Progress<'_>| line.show_throttled(&plan_text::progress_bar(it));
    let options = ImportOptions { dir, keys: Some(&keys), settings: ClusterSettings::default() };
    let reads_etcd = source.reads_etcd();
    let is_alone = source.is_only_etcd_member();
    let prepared = Import::prepare(env, &mut source, options, &mut on_progress).await;
    let mut import = if reads_etcd && !is_alone {
        prepared.and_then(ensure_may_import).context(MayNotImport)
    } else {
        prepared
    }?;
    let Import { settings, files, inventory, .. } = &mut import;
    ensure_own_containerd(settings)?;
    if reads_etcd {
        ensure_are_stopped(&other_servers(inventory))?;
    }
    if !policy(args).accepts(NEWER_WRITES) {
        let nodes = inventory.objects("", "nodes");
        ensure_is_recent(nodes.iter().map(|it| &it.1), env.wall())?;
    }
    let checked = settings_check::check(env, (settings, files), inventory, &policy(args))?;
    rehearsal::check_objects(env, inventory, &checked).await?;
    let plan = import.plan();
    print!("{}", plan_text::render(&plan));
    confirm(args, &plan)?;
    comparison::record(&mut import.inventory, import.files.protection_digests())?;
    // This dates the copy.
    drop_in::write(dir, &ClusterSettings::default())?;
    k3s.disable()?;
    import.write(env, dir, &mut on_progress).await
}

fn other_servers(inventory: &Inventory) -> Vec<&Machine> {
    inventory.machines().iter().filter(|it| it.is_server).collect()
}

fn ensure_may_import(import: Import) -> anyhow::Result<Import> {
    let own = import.settings.get(NODE_NAME).unwrap_or_default();
    ensure_is_first(own, &other_servers(&import.inventory))?;
    Ok(import)
}

/// Two servers that both import would make two clusters with the same objects. All servers have the same list of Nodes,
/// so choosing by name needs no agreement between them.
fn ensure_is_first(own: &str, others: &[&Machine]) -> anyhow::Result<()> {
    match others.iter().map(|it| it.node.as_str()).filter(|it| *it < own).min() {
        Some(first) => bail!(
            "only the server whose name comes first may import the cluster, so that it cannot split: run `kactor \
             takeover` on {first}, which prints the command for this machine; if {first} is gone, delete its Node"
        ),
        None => Ok(()),
    }
}

/// Rejects a store that is readable but stale: an etcd member that was down, or a directory that k3s no longer uses.
fn ensure_is_recent<'a>(
    nodes: impl Iterator<Item = &'a Value>,
    now: Timestamp,
) -> anyhow::Result<()> {
    let conditions = nodes.flat_map(|it| json::list(it, "status.conditions"));
    let newest = conditions.filter_map(|it| json::time(it, "lastHeartbeatTime")).max();
    ensure!(
        newest.is_some_and(|it| now.since(it) < HEARTBEAT_AGE_MAX),
        "this store has no recent heartbeat of any Node, so another server or directory may have newer data; check \
         --k3s-dir, and start k3s on all servers so that it catches up, or add --accept-loss {NEWER_WRITES}"
    );
    Ok(())
}

/// They would go on writing, and would start this machine's pods elsewhere.
fn ensure_are_stopped(servers: &[&Machine]) -> anyhow::Result<()> {
    let mut running = Vec::new();
    for server in servers {
        let address = server.address.with_context(|| {
            format!("the server {} has no address; if it is gone, delete its Node", server.node)
        })?;
        let answers = |port| {
            TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIMEOUT).is_ok()
        };
        if SERVER_PORTS.into_iter().any(answers) {
            running.push(server.node.as_str());
        }
    }
    ensure!(
        running.is_empty(),
        "a control plane still runs on {}; run `systemctl stop k3s` there first, which leaves its containers running",
        running.join(", ")
    );
    Ok(())
}

/// The flags of the printed command, and from k3s' files what those lack: credentials, mirrors and static pods.
fn machine_settings(
    args: &TakeoverArgs,
    origin: &FileOrigin,
    findings: &mut Inventory,
) -> anyhow::Result<ClusterSettings> {
    let mut settings = ClusterSettings::default();
    for argument in &args.flags {
        let flag = argument
            .strip_prefix("--")
            .with_context(|| format!("expected --NAME=VALUE, not {argument:?}"))?;
        let (name, value) = flag.split_once('=').unwrap_or((flag, "true"));
        settings.add(name, value);
    }
    let config = Path::new(k3s_config::DEFAULT_PATH);
    let configured = Translation::read(config)?.settings();
    configured
        .iter()
        .filter(|it| !is_cluster_wide(it.0))
        .for_each(|it| settings.set_default(it.0, it.1));
    k3s::add_default_files(origin, config, &mut settings, findings);
    ensure_own_containerd(&settings)?;
    if let Some(own) = k3s::kubelet_node_name(&args.k3s_dir) {
        settings.set_default(NODE_NAME, &own);
        let given = settings.get(NODE_NAME).unwrap_or_default();
        ensure!(given == own, "this command is for {given}, but this machine is the Node {own}");
    }
    Ok(settings)
}

async fn join_cluster(
    env: &Env,
    args: &TakeoverArgs,
    dir: &DataDir,
    k3s: &K3sService,
    target: &JoinTarget,
) -> anyhow::Result<()> {
    let origin = FileOrigin { k3s_dir: args.k3s_dir.clone(), ..FileOrigin::default() };
    let mut findings = Inventory::default();
    let mut settings = machine_settings(args, &origin, &mut findings)?;
    let files = SettingFiles::collect(&origin, dir, &mut settings, &mut findings);
    SettingFiles::report_differences(&origin, dir, &args.expect_file, &mut findings)?;
    settings_check::check(env, (&mut settings, &files), &mut findings, &policy(args))?;
    let plan = findings.plan("k3s on this machine", &settings);
    print!("{}", plan_text::render(&plan));
    confirm(args, &plan)?;
    let _lock = dir.lock_for_command("takeover")?;
    files.write()?;
    drop_in::write(dir, &settings)?;
    let up: UpArgs = drop_in::effective_args(dir)?;
    let options = join_options(&up, None)?;
    up.kubelet.node.node_ip.map(|it| it.check_assigned()).transpose()?;
    if wait_for_name(env, dir, target, &options).await?.is_some_and(|it| it.pod_encryption) {
        // Otherwise the first pods would start before the cluster's setting has arrived.
        settings.set("pod-encryption", "on");
        drop_in::write(dir, &settings)?;
    }
    k3s.disable()?;
    let identity = join::join(env, dir, target, &options).await?;
    println!("joined the cluster as a {} host", identity.role);
    Ok(())
}

/// An agent's kubelet has kept its certificate, and may have reported to kactor until a moment ago.
async fn wait_for_name(
    env: &Env,
    dir: &DataDir,
    target: &JoinTarget,
    options: &JoinOptions,
) -> anyhow::Result<Option<JoinPreview>> {
    let (deadline, mut progress) = (env.monotonic() + NAME_TIMEOUT, Progress::new(env));
    loop {
        match join::preview(env, dir, target, options).await {
            Err(error)
                if env.monotonic() < deadline
                    && format!("{error:#}").contains(join::NAME_OF_A_KUBELET) =>
            {
                progress.show("waiting until the stopped kubelet's name is free");
                env.sleep(Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_that_has_fallen_behind_is_not_imported() {
        let now: Timestamp = "2026-01-01T12:00:00Z".parse().unwrap();
        for (time, is_recent) in
            [("2026-01-01T11:54:00Z", true), ("2026-01-01T09:00:00Z", false), ("", false)]
        {
            let node =
                kactor_json::json!({"status": {"conditions": [{"lastHeartbeatTime": time}]}});
            assert_eq!(ensure_is_recent([&node].into_iter(), now).is_ok(), is_recent, "{time}");
        }
    }

    #[test]
    fn exactly_one_server_may_import() {
        let server = |name: &str| Machine {
            node: name.to_owned(),
            is_server: true,
            address: None,
            settings: ClusterSettings::default(),
        };
        let servers = ["b", "a", "c"].map(server);
        let may_import = servers.each_ref().map(|own| {
            let others: Vec<&Machine> = servers.iter().filter(|it| *it != own).collect();
            ensure_is_first(&own.node, &others).is_ok()
        });
        assert_eq!(may_import, [false, true, false]);
    }
}
