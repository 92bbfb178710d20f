//! `kactor up`: this host, in front, with an account of what it does.

use std::convert::Infallible;
use std::io::{IsTerminal, Write};
use std::net::SocketAddr;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use futures::future::{Either, select};
use kactor_cluster::host::HostRole;
use kactor_ingress::Ports;
use kactor_runtime::env::{Env, Lane, Machine};
use kactor_store::Store;
use serde_json::Value;

use crate::args::{Part, Runtime, UpArgs};
use crate::compose::{Cluster, Plan};
use crate::data_dir::{DataDir, Holder};
use crate::demo::Demo;
use crate::join::{self, Invitation, Wishes};
use crate::kept::Kept;
use crate::kubeconfig_file::{self, Merged};
use crate::pod_encryption;
use crate::pod_network::{self, PodNetwork};
use crate::scheduler_config;
use crate::shutdown::end_pods_with_machine;
use crate::{care, manifests};
use crate::{compose, load_balancer_pool, machine_facts, networks, node_start, print, rejoin};

mod access;
mod worker;

/// How long requests in flight may take at the end.
const DRAIN: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// A cluster that has no leader by now needs somebody's help.
const WAITS_LONG: Duration = Duration::from_secs(10);

pub fn run(args: &UpArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    dir.check_whole()?;
    rejoin::take_place(&dir)?;
    let kept = told_of_peers(Kept::read(&dir)?, args)?;
    let invitation = Invitation::of(args)?;
    join::check(&dir, kept.as_ref(), invitation.as_ref())?;
    let wishes = wishes(args, kept.as_ref())?;
    check_families(args, kept.as_ref())?;
    check(args, &dir, &wishes, kept.as_ref())?;
    if let Some(pool) = &args.load_balancer_pool {
        let (pods, services) = cluster_networks(args, kept.as_ref());
        load_balancer_pool::check(pool, &pods, &services)?;
    }
    // Before the lock: a directory that is refused is not touched.
    crate::replica::check(&Env::machine(), &dir)?;
    let (pid, listen) = (std::process::id(), wishes.listen);
    let holder = Holder { pid, listen, node: wishes.node.clone() };
    if dir.holder()?.is_none() {
        check_port(listen)?; // One that is held by this directory's kactor is told of by the lock.
    }
    let lock = dir.lock(&holder)?;
    dir.check_whole()?;
    if kept.as_ref().is_some_and(|it| it.joined) {
        join::conclude(&dir)?;
    }
    if let Some(kept) = kept.as_ref().filter(|_| !args.peer.is_empty()) {
        kept.write(&dir)?; // Until the others are found, no start needs to be told again.
    }
    let machine = Machine::start();
    let env = machine.env().clone();
    env.spawn(Lane::Blocking, crate::heap::keep_trimmed(env.clone()));
    let started = async {
        let kept = match invitation {
            Some(invitation) if worker::is_to_join(&dir, kept.as_ref(), env.wall()) => {
                let kept = let_in(&env, &dir, &invitation, &wishes).await?;
                check_networks(args, &dir, wishes.runtime, Some(&kept)).context(
                    "this host was let in, but the cluster's networks, which cannot be changed, do not fit it",
                )?;
                Some(kept)
            }
            _ => kept,
        };
        let is_worker = kept.as_ref().is_some_and(|it| it.role == HostRole::Worker);
        let plan = plan(dir, args, wishes, kept);
        if is_worker {
            worker::serve(&env, &plan, args).await.map(Ended::For)
        } else {
            serve(&env, &plan, args).await
        }
    };
    let ended = machine.block_on(started).context("the main event loop")??;
    machine.stop();
    drop(lock);
    match ended {
        Ended::For(code) => Ok(code),
        Ended::ToBeginAnew => rejoin::begin_anew(),
    }
}

/// Why this process is done.
enum Ended {
    For(ExitCode),
    /// It starts again: in a new place of its cluster, or past an entry of the log that was rejected.
    ToBeginAnew,
}

/// Takes the operator's word for where another host is now.
fn told_of_peers(kept: Option<Kept>, args: &UpArgs) -> anyhow::Result<Option<Kept>> {
    if args.peer.is_empty() {
        return Ok(kept);
    }
    let Some(kept) = kept.filter(Kept::has_others) else {
        bail!(
            "--peer says where another host of this one's cluster is now, and this data directory knows of no other; to join a \
             cluster take --join and --token (`kactor token create` on a control host prints both)"
        );
    };
    let peers = args.peer.iter().map(|it| join::resolve("--peer", it));
    Ok(Some(Kept { peers: peers.collect::<anyhow::Result<_>>()?, ..kept }))
}

/// What this host is, by its flags and by what it was before.
fn wishes(args: &UpArgs, kept: Option<&Kept>) -> anyhow::Result<Wishes> {
    let node = match (&args.node_name, kept) {
        (Some(named), Some(kept)) if *named != kept.node => bail!(
            "this data directory is that of host {}, whose name belongs to its key; leave --node-name out, or name another --data-dir",
            kept.node
        ),
        (_, Some(kept)) => kept.node.clone(),
        (Some(named), None) => named.clone(),
        (None, None) => machine_facts::hostname(),
    };
    // A host of several has its flags in its directory: others know it by them.
    let before = kept.filter(|it| it.remembers());
    let listen = args.listen.or(before.map(|it| it.listen));
    let runtime = args.runtime.or(before.map(|it| it.runtime));
    let runtime = runtime.unwrap_or(Runtime::Embedded);
    let no_worker = compose::worker::refusal(runtime, args.hollow_nodes).map(str::to_owned);
    Ok(Wishes { node, listen: listen.unwrap_or(UpArgs::LISTEN), runtime, no_worker })
}

/// Of pods and of services: one matter of all hosts of a cluster.
fn cluster_networks(args: &UpArgs, kept: Option<&Kept>) -> (String, String) {
    let kept_on = kept.filter(|it| it.joined || it.was_one_of_several || it.is_dual_stack());
    let pods = kept_on.map_or(&args.pod_cidr, |it| &it.pod_cidr);
    let services = kept_on.map_or(&args.service_cidr, |it| &it.service_cidr);
    (pods.clone(), services.clone())
}

/// A cluster has the families that it was made with: nobody may change the ranges that nodes have.
fn check_families(args: &UpArgs, kept: Option<&Kept>) -> anyhow::Result<()> {
    let Some(kept) = kept else { return Ok(()) };
    for (flag, asked, usual, has) in [
        ("--pod-cidr", &args.pod_cidr, UpArgs::POD_CIDR, &kept.pod_cidr),
        ("--service-cidr", &args.service_cidr, UpArgs::SERVICE_CIDR, &kept.service_cidr),
    ] {
        if kept.is_dual_stack() && asked != usual && asked != has {
            bail!(
                "{flag} {asked}: this dual-stack cluster was made with {has}, and its nodes and services have addresses of that; leave the flag out, or make a new cluster (another --data-dir, or `kactor down --purge`, which deletes this one)"
            );
        }
        if !kept.is_dual_stack() && asked.contains(':') {
            bail!(
                "{flag} {asked}: this cluster was made with IPv4 alone, and its nodes cannot get a second range; leave IPv6 out, or make a new cluster (another --data-dir, or `kactor down --purge`, which deletes this one)"
            );
        }
    }
    Ok(())
}

fn plan(dir: DataDir, args: &UpArgs, wishes: Wishes, kept: Option<Kept>) -> Plan {
    let (pod_cidr, service_cidr) = cluster_networks(args, kept.as_ref());
    Plan {
        dir,
        listen: wishes.listen,
        kubelet_listen: args.kubelet_listen,
        kubelet_dir: args.kubelet_dir.clone(),
        node_name: wishes.node,
        runtime: wishes.runtime,
        cri_endpoint: args.cri_endpoint.clone(),
        network: args.network,
        pod_encryption: args.pod_encryption,
        n_nodes: args.hollow_nodes,
        pod_cidr,
        service_cidr,
        load_balancer_pool: args.load_balancer_pool.clone(),
        ingress: (!args.disable.contains(&Part::Ingress))
            .then_some(Ports { http: args.ingress_http_port, https: args.ingress_https_port }),
        access: args.access.clone(),
        scheduler: args.scheduler_config.clone(),
        care: Arc::new(args.care.read().expect("what is wrong was refused")),
        manifests: args.pod_manifest_path.clone(),
        kept,
    }
}

/// Joins, and tells so.
async fn let_in(
    env: &Env,
    dir: &DataDir,
    invitation: &Invitation,
    wishes: &Wishes,
) -> anyhow::Result<Kept> {
    let kept = join::join(env, dir, invitation, wishes).await?;
    say(&format!("joined the cluster of {} as a {} host", invitation.host, kept.role));
    Ok(kept)
}

/// What cannot be, before anything is made: each refusal says what, why and what to do.
fn check(args: &UpArgs, dir: &DataDir, wishes: &Wishes, kept: Option<&Kept>) -> anyhow::Result<()> {
    check_node_name(&wishes.node)?;
    // A host that is there already keeps its name and its control plane; its log says why the node does not register.
    if wishes.runtime != Runtime::None && !dir.cluster_name().exists() {
        check_node_label(&wishes.node)?;
    }
    let makes_containers = match wishes.runtime {
        Runtime::Embedded => Some("embedded"),
        Runtime::Docker => Some("docker"),
        Runtime::Cri => Some("cri"),
        Runtime::Hollow | Runtime::None => None,
    };
    if let Some(runtime) = makes_containers.filter(|_| !nix::unistd::geteuid().is_root()) {
        bail!(
            "--runtime {runtime} makes containers and needs root; run as root, or with --runtime hollow or none"
        );
    }
    if makes_containers.is_some()
        && let Some(why) = crate::doctor::refusal()
    {
        bail!("{why}");
    }
    if args.demo && wishes.runtime == Runtime::None {
        bail!(
            "--demo runs pods and --runtime none has no node for them; take --runtime embedded (needs root) or hollow"
        );
    }
    if args.hollow_nodes > 1 && wishes.runtime != Runtime::Hollow {
        bail!(
            "--hollow-nodes {} wants --runtime hollow: a host has one node that runs containers",
            args.hollow_nodes
        );
    }
    if let Some(endpoint) = args.cri_endpoint.as_ref().filter(|_| wishes.runtime != Runtime::Cri) {
        bail!("--cri-endpoint {endpoint} wants --runtime cri: others have no such socket");
    }
    if let Some(file) = &args.kubeconfig {
        kubeconfig_file::check(file)?;
    }
    args.access.check()?;
    if let Some(file) = &args.scheduler_config {
        scheduler_config::read(file)?;
    }
    care::check(&args.care, wishes.runtime)?;
    if let Some(folder) = &args.pod_manifest_path {
        manifests::check(folder)?;
    }
    check_networks(args, dir, wishes.runtime, kept)?;
    if wishes.runtime == Runtime::Docker {
        crate::client::block_on(async {
            Ok(kactor_docker::Engine::connect(&crate::node_parts::docker_socket()?).await?)
        })
        .context("--runtime docker")?;
    }
    if wishes.runtime == Runtime::Cri {
        let socket = crate::node_parts::cri_socket(dir, args.cri_endpoint.as_deref())?;
        crate::client::block_on(async {
            Ok(kactor_cri::Runtime::connect(&socket, &Env::machine()).await?)
        })
        .context("--runtime cri")?;
    }
    Ok(())
}

fn check_networks(
    args: &UpArgs,
    dir: &DataDir,
    runtime: Runtime,
    kept: Option<&Kept>,
) -> anyhow::Result<()> {
    let (pods, services) = match kept.filter(|it| it.is_dual_stack()) {
        Some(kept) => (&kept.pod_cidr, &kept.service_cidr),
        None => (&args.pod_cidr, &args.service_cidr),
    };
    let host_networks = match runtime {
        Runtime::Hollow | Runtime::None => Vec::new(), // Their pods have no packets.
        _ => networks::of_host(&crate::node_parts::instance(dir)),
    };
    let network = pod_network::check(dir, args.network, runtime)?;
    pod_encryption::check(dir, args.pod_encryption, network)?;
    let host_networks = match network {
        PodNetwork::Own => host_networks,
        // Plugins have links of their own in the pods' network.
        PodNetwork::Cni => networks::outside(pods, host_networks),
    };
    networks::check(pods, services, &host_networks)
}

/// Before anything is made; whoever takes the port in between is found again when the gateway listens.
fn check_port(listen: SocketAddr) -> anyhow::Result<()> {
    use std::io::ErrorKind;
    let why = match std::net::TcpListener::bind(listen) {
        Ok(_) => return Ok(()),
        Err(error) => error,
    };
    let port = listen.port();
    match why.kind() {
        ErrorKind::AddrInUse => bail!(
            "{listen} is in use by another program (`ss -ltnp sport = :{port}` names it); stop that, or choose another with --listen IP:PORT"
        ),
        ErrorKind::AddrNotAvailable => bail!(
            "{} is no address of this host (`ip address` lists them); choose another with --listen IP:PORT",
            listen.ip()
        ),
        ErrorKind::PermissionDenied => bail!(
            "listening on {listen} needs root: ports below 1024 do; choose another with --listen IP:PORT"
        ),
        _ => bail!("cannot listen on {listen}: {why}; choose another with --listen IP:PORT"),
    }
}

fn check_node_name(name: &str) -> anyhow::Result<()> {
    let problems = kactor_objects::names::dns1123_subdomain(name);
    match problems.first() {
        Some(problem) => bail!("--node-name {name:?}: {problem}"),
        None => Ok(()),
    }
}

/// A node bears its name as a label too, and labels are shorter than names.
fn check_node_label(name: &str) -> anyhow::Result<()> {
    let problems = kactor_objects::names::label_value(name);
    match problems.first() {
        Some(problem) => bail!(
            "a node cannot be called {name:?}, which has {} characters: its label kubernetes.io/hostname {problem}; choose a shorter name with --node-name",
            name.len()
        ),
        None => Ok(()),
    }
}

fn say(text: &str) {
    let mut out = std::io::stdout();
    // A closed pipe is no reason to stop a cluster.
    let _ = writeln!(out, "{text}");
    let _ = out.flush();
}

fn say_stopping(ends_pods: bool) {
    say(&format!("stopping: requests in flight end{}", if ends_pods { "" } else { ", pods stay" }));
}

async fn serve(env: &Env, plan: &Plan, args: &UpArgs) -> anyhow::Result<Ended> {
    // Installed first: a signal while starting ends it as cleanly as later.
    let mut ends = Ends::install()?;
    let account = Account { env, begun: env.monotonic() };
    say(&format!(
        "kactor {}: node {} on {}",
        env!("CARGO_PKG_VERSION"),
        plan.node_name,
        plan.listen
    ));
    account.line("data", &plan.dir.root().display().to_string());
    let cluster = Cluster::start(env, plan).await?;
    let address = cluster.listener.address();
    account.line("API", &format!("https://{address} ({})", account.since()));
    let runs_containers = !matches!(plan.runtime, Runtime::Hollow | Runtime::None);
    if address.ip().is_loopback() && runs_containers {
        account.line(
            "note",
            &format!(
                "pods cannot reach the API, which listens on {} alone; leave --listen out, or give it an address of this host",
                address.ip()
            ),
        );
    }
    if let Some(kubelet) = &cluster.kubelet {
        account.line("kubelet", &format!("https://{}", kubelet.address()));
    }
    let access = cluster.access.issue()?;
    let merged = kubeconfig(&plan.dir, args, &access)?;
    account.line("kubeconfig", &words_of(&merged));
    if let Some(text) = pod_encryption::said(env, plan) {
        account.line("network", &text);
    }
    if let Some(text) = pod_network::missing(env, plan) {
        account.line("network", text);
    }
    match pods_from_before(cluster.api.store()) {
        0 => {}
        1 => account.line("found", "1 pod from before"),
        n => account.line("found", &format!("{n} pods from before")),
    }
    let mut ends_pods = false;
    let code = tokio::select! {
        biased;
        () = ends.next() => {
            ends_pods = end_pods_with_machine(&cluster.system, plan, say).await;
            Ended::For(ExitCode::SUCCESS)
        }
        why = cluster.moved.told() => {
            eprintln!("kactor: {why}");
            Ended::ToBeginAnew
        }
        () = cluster.freed() => {
            eprintln!("kactor: the entry that the store stopped before was rejected: this host begins anew and passes it over");
            Ended::ToBeginAnew
        }
        why = cluster.failed() => {
            eprintln!("kactor: this host cannot go on: {why}");
            Ended::For(ExitCode::FAILURE)
        }
        never = access::keep(env, &plan.dir, &cluster.access, &access) => match never {},
        never = account.give(&cluster, plan, args, &merged) => match never {},
    };
    say_stopping(ends_pods);
    cluster.stop(DRAIN).await;
    Ok(code)
}

/// How many pods the store knows; what became of them the node finds out next.
fn pods_from_before(store: &Store) -> u64 {
    let page = store.range("//pods/", None, 1, None);
    page.map_or(0, |it| it.items.len() as u64 + it.remaining)
}

/// Writes the administrator's kubeconfig into the data directory, and merges it where the user wants it.
fn kubeconfig(dir: &DataDir, args: &UpArgs, ours: &Value) -> anyhow::Result<Merged> {
    kubeconfig_file::write(&dir.kubeconfig(), ours)?;
    if let Some(file) = &args.kubeconfig {
        return kubeconfig_file::add(dir, std::slice::from_ref(file), ours);
    }
    let merged =
        kubeconfig_file::default_files().and_then(|files| kubeconfig_file::add(dir, &files, ours));
    merged.or_else(|error| {
        // The cluster serves without it, and the user's file is theirs to mend.
        eprintln!("kactor: the kubeconfig was not merged: {}", print::chain(&error));
        let context = ours["current-context"].as_str().unwrap_or_default().to_owned();
        Ok(Merged { file: dir.kubeconfig(), context, is_current: true })
    })
}

fn words_of(merged: &Merged) -> String {
    let current = if merged.is_current { ", current" } else { ", not current" };
    format!("{} (context {}{current})", merged.file.display(), merged.context)
}

/// What `up` tells while it works.
struct Account<'a> {
    env: &'a Env,
    begun: Duration,
}

impl Account<'_> {
    fn line(&self, what: &str, text: &str) {
        say(&format!("  {what:<10} {text}"));
    }

    fn since(&self) -> String {
        format!("{:.2} s", (self.env.monotonic() - self.begun).as_secs_f64())
    }

    /// Tells what becomes of the cluster, and what it waits for when that takes long.
    async fn give(
        &self,
        cluster: &Cluster,
        plan: &Plan,
        args: &UpArgs,
        merged: &Merged,
    ) -> Infallible {
        let progress = pin!(self.tell_progress(cluster, plan, args, merged));
        let waits = pin!(async {
            self.env.sleep(WAITS_LONG).await;
            if let Some(why) = cluster.waits_for() {
                self.line("waits", &why);
            }
            std::future::pending().await
        });
        match select(progress, waits).await {
            Either::Left((never, _)) | Either::Right((never, _)) => never,
        }
    }

    /// To the end of what begins; then there is nothing more to tell.
    async fn tell_progress(
        &self,
        cluster: &Cluster,
        plan: &Plan,
        args: &UpArgs,
        merged: &Merged,
    ) -> Infallible {
        ready(self.env, cluster, plan).await;
        self.line("ready", &format!("{} ({})", ready_words(plan), self.since()));
        if let (true, Some(driver)) = (args.demo, cluster.driver.clone()) {
            let scratch = plan.dir.root().join("scratch");
            let demo = Demo {
                env: self.env,
                api: &cluster.api,
                driver,
                scratch: &scratch,
                begun: self.begun,
                say: &say,
            };
            match demo.run().await {
                Ok(address) => self.try_next(plan, args, merged, &address),
                // The cluster is well without it.
                Err(error) => eprintln!("kactor: the demo: {}", print::chain(&error)),
            }
        }
        if std::io::stdout().is_terminal() {
            say("Ctrl-C stops kactor; pods stay. Look inside with `kactor repl`.");
        }
        std::future::pending().await
    }

    fn try_next(&self, plan: &Plan, args: &UpArgs, merged: &Merged, address: &str) {
        let (kubectl, kactor) = (kubectl_words(args, merged), kactor_words(args));
        let pretends = plan.runtime == Runtime::Hollow;
        self.line("service", &format!("http://{address} (in pods: http://hello)"));
        if pretends {
            self.line("", "nothing answers there: pods pretend to run (--runtime hollow)");
        }
        let second = match pretends {
            true => format!("{kubectl} logs deployment/hello"),
            false => format!("curl http://{address}"),
        };
        say("Try next, in another terminal:");
        say(&format!("  {kubectl} get pods -o wide"));
        say(&format!("  {second}"));
        say(&format!("  {} why deployment/hello{}", kactor.0, kactor.1));
    }
}

/// kubectl as it finds this cluster.
fn kubectl_words(args: &UpArgs, merged: &Merged) -> String {
    let mut words = "kubectl".to_owned();
    let is_default = args.kubeconfig.is_none()
        && kubeconfig_file::default_files().is_ok_and(|it| it.contains(&merged.file));
    if !is_default {
        words.push_str(&format!(" --kubeconfig {}", merged.file.display()));
    }
    if !merged.is_current {
        words.push_str(&format!(" --context {}", merged.context));
    }
    words
}

/// kactor as this user started it, and what it needs to find this data directory.
fn kactor_words(args: &UpArgs) -> (String, String) {
    let program = std::env::args().next().unwrap_or_else(|| "kactor".to_owned());
    let dir = args.data_dir.as_ref().map(|it| format!(" --data-dir {}", it.display()));
    (program, dir.unwrap_or_default())
}

fn ready_words(plan: &Plan) -> String {
    match plan.runtime {
        Runtime::None => "the control plane serves; no node runs here".to_owned(),
        _ => format!("node {} is Ready", plan.node_name),
    }
}

/// Resolves when the node is Ready, or at once when there is none.
async fn ready(env: &Env, cluster: &Cluster, plan: &Plan) {
    if plan.runtime == Runtime::None {
        return;
    }
    let Ok(key) = kactor_protocol::store::Key::new("", "nodes", "", &plan.node_name) else {
        return;
    };
    while !node_start::is_registered(&cluster.system).await {
        env.sleep(LOOK_EVERY).await;
    }
    loop {
        let node = cluster.api.store().get(&key);
        if node.is_some_and(|it| node_start::says_ready(&it.value.body)) {
            return;
        }
        env.sleep(LOOK_EVERY).await;
    }
}

/// SIGINT and SIGTERM.
pub struct Ends {
    interrupt: tokio::signal::unix::Signal,
    terminate: tokio::signal::unix::Signal,
}

impl Ends {
    pub fn install() -> anyhow::Result<Self> {
        use tokio::signal::unix::{SignalKind, signal};
        Ok(Self {
            interrupt: signal(SignalKind::interrupt()).context("listening for SIGINT")?,
            terminate: signal(SignalKind::terminate()).context("listening for SIGTERM")?,
        })
    }

    pub async fn next(&mut self) {
        tokio::select! {
            biased;
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::replacing::begin_alone;

    fn up_args(words: &[&str]) -> UpArgs {
        let words = ["kactor", "up"].iter().chain(words);
        match Cli::parse_from(words).command {
            Command::Up(args) => args,
            _ => unreachable!("the words say up"),
        }
    }

    #[test]
    fn a_host_name_that_is_too_long_for_a_node_is_refused_with_the_reason() {
        let name = "h".repeat(64);
        assert!(check_node_name(&name).is_ok(), "as a host of the control plane it is fine");
        let said = check_node_label(&name).unwrap_err().to_string();
        assert!(said.contains("64 characters") && said.contains("--node-name"), "{said}");
        assert!(check_node_label(&name[1..]).is_ok());
    }

    #[test]
    fn a_host_that_was_one_of_several_has_its_flags_after_a_recovery_and_may_be_given_others() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        let kept = Kept {
            pod_cidr: "10.42.0.0/16".to_owned(),
            service_cidr: "10.43.0.0/16".to_owned(),
            ..Kept::of_member("c")
        };
        kept.write(&dir).unwrap();
        begin_alone(&dir).unwrap();
        begin_alone(&dir).unwrap(); // A second recovery forgets as little.
        let kept = Kept::read(&dir).unwrap();
        assert!(kept.as_ref().is_some_and(|it| !it.joined), "it begins the cluster");
        let again = |words: &[&str]| {
            let args = up_args(words);
            let wishes = wishes(&args, kept.as_ref()).unwrap();
            plan(dir.clone(), &args, wishes, kept.clone())
        };
        let it = again(&[]);
        assert_eq!((it.listen, it.runtime), ("127.0.0.1:7443".parse().unwrap(), Runtime::None));
        assert_eq!((&*it.pod_cidr, &*it.service_cidr), ("10.42.0.0/16", "10.43.0.0/16"));
        let it = again(&["--runtime", "hollow"]);
        assert_eq!((it.listen.port(), it.runtime), (7443, Runtime::Hollow));
    }
}
