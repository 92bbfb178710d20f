//! `kactor up`: runs this host in the foreground and reports its startup progress.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use futures::FutureExt;
use kactor_client::blocking::block_on;
use kactor_cluster::host::HostRole;
use kactor_cluster::join::JoinPreview;
use kactor_data_dir::host_identity::HostIdentity;
use kactor_data_dir::identity::given_keys;
use kactor_data_dir::runtime_kind::RuntimeKind;
use kactor_data_dir::{DataDir, LockHolder, integrity, quarantine, reserved_space};
use kactor_host::join::{self, JoinOptions, JoinTarget};
use kactor_host::network::pod_encryption::{self, PodEncryption};
use kactor_host::network::pod_network::{self, needs_network};
use kactor_host::network::{free_port, nat};
use kactor_host::upgrade::installer::UpgradeRestart;
use kactor_host::{data_disk, rejoin, replica, role_change};
use kactor_logging::otlp;
use kactor_runtime::env::{Env, HostRuntime};
use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;

use self::checks::{check_ports, preflight};
use self::cluster_checks::{check_against_cluster, check_before_join};
use self::demo_choice::DemoChoice;
use self::report::{POLL_INTERVAL, print_line};
use self::settings::{host_config, join_options, with_peers};
use crate::command_line::address_flags::AddressFlags;
use crate::flags::UpArgs;
use crate::signals::StopSignals;
use crate::{heap, upgrade_trial};

mod admin_renewal;
pub(super) mod checks;
mod cluster_checks;
mod control;
mod demo_choice;
mod earlier_membership;
mod effective_settings;
mod kubeconfig_access;
mod report;
mod service;
pub(super) mod settings;
mod worker;

/// How long in-flight requests may take to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the children of the previous kactor process to release the data directory's lock.
const INHERITED_LOCK_TIMEOUT: Duration = Duration::from_secs(10);

pub fn run(args: &UpArgs) -> anyhow::Result<ExitCode> {
    let dir = DataDir::find(args.data_dir.as_deref())?;
    if service::should_take_over(args, &dir)? {
        return service::join(args);
    }
    match demo_choice::choose(args, &dir) {
        DemoChoice::AsRequested => run_this_host(args, dir, RunUntil::Stopped),
        DemoChoice::Local(cluster) => demo_choice::attend(&cluster, args),
        DemoChoice::Simulated { reason } => {
            let reason = kactor_text::format::error_chain(&reason);
            print_line("The demo's pods are only simulated: no container runs.");
            print_line(&format!("Real pods are not possible here: {reason}"));
            run_this_host(
                &UpArgs { runtime: Some(RuntimeKind::Hollow), ..args.clone() },
                dir,
                RunUntil::Stopped,
            )
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RunUntil {
    /// The join is saved. The host does not start.
    Joined,
    Stopped,
}

fn run_this_host(args: &UpArgs, dir: DataDir, until: RunUntil) -> anyhow::Result<ExitCode> {
    data_disk::check_mounted(&dir)?;
    wait_for_inherited_lock(&dir);
    dir.check_not_interrupted()?;
    if role_change::complete_pending(&dir)? {
        return rejoin::restart_process();
    }
    let check_env = Env::host();
    integrity::repair_stopped(&check_env, &dir, args.join.is_some() && args.token.is_some())?;
    rejoin::complete_pending(&dir)?;
    let identity = with_peers(HostIdentity::read(&dir)?, args)?;
    let join_target = JoinTarget::parse(args.join.as_deref(), args.token.as_deref())?;
    anyhow::ensure!(
        join_target.is_none() || !dir.has_given_keys(),
        "{} has keys for a new cluster, but a host that joins gets the keys of its cluster; remove that directory",
        dir.pki().display()
    );
    join::check_can_start(&dir, identity.as_ref(), join_target.as_ref())?;
    let mut options = join_options(args, identity.as_ref())?;
    options.nat = nat::resolve(&check_env, &dir, args.nat);
    let previous_port = identity.as_ref().map(|it| it.listen.port());
    let reserved_port =
        (options.listen.port() == 0).then(|| free_port::reserve(options.listen, previous_port));
    let reserved_port = reserved_port.transpose()?;
    options.listen = reserved_port.as_ref().map_or(options.listen, |it| it.address);
    preflight(args, &dir, &options)?;
    // Check before taking the lock, so that a rejected directory is left unchanged.
    replica::check(&check_env, &dir)?;
    let (pid, listen) = (std::process::id(), options.listen);
    let holder = LockHolder { pid, listen, node: options.node.clone() };
    // If the kactor process of this directory holds the ports, taking the lock reports that instead.
    if dir.lock_holder()?.is_none() {
        check_ports(args, &dir, &options)?;
    }
    let must_join = worker::must_join(&dir, identity.as_ref(), check_env.wall());
    let is_control_host = identity.as_ref().is_some_and(|it| it.role == HostRole::Control);
    if is_control_host && !must_join && join_target.as_ref().is_some_and(|it| !it.was_used(&dir)) {
        print_line(
            "the token is not used, because this control host has already joined; if the cluster has removed it, \
             run `kactor down && kactor recover --join-again` first",
        );
    }
    let mut join_target =
        join_target.filter(|it| must_join || worker::has_new_token(&dir, identity.as_ref(), it));
    let mut preview = None;
    if let Some(target) = &join_target {
        match block_on(join::preview(&check_env, &dir, target, &options)) {
            Ok(it) => preview = it,
            Err(error) if must_join => return Err(error),
            Err(error) => {
                worker::log_failed_rejoin(&error);
                join_target = None;
            }
        }
    }
    check_before_join(args, &dir, &options, preview.as_ref())?;
    if join_target.is_none() {
        check_against_cluster(args, &dir, &options, identity.as_ref())?;
    }
    let inherits_encryption =
        identity.is_none() && preview.as_ref().is_some_and(|it| it.pod_encryption);
    let encryption = args.pod_encryption.or(inherits_encryption.then_some(PodEncryption::On));
    if inherits_encryption {
        let network = pod_network::validate(&dir, args.network, options.runtime)?;
        pod_encryption::validate(&dir, encryption, network)?;
    }
    if options.nat == nat::Nat::Off && preview.as_ref().is_some_and(|it| it.behind_nat) {
        print_line(
            "this host is behind NAT, so it joins as a worker, and its pods need 8473/udp of the control hosts; to \
             keep LoadBalancer Services away from it, add --nat outbound --pod-encryption on, and give a \
             control host the second flag",
        );
    }
    reserved_space::release_if_disk_is_full(&check_env, &dir);
    let lock = dir.lock(&holder)?;
    dir.check_not_interrupted()?;
    data_disk::remember(&dir);
    if preview.as_ref().is_some_and(|it| it.is_new_member) {
        earlier_membership::remove_leftovers(&dir)?;
    }
    AddressFlags::save(&dir, args)?;
    if dir.has_given_keys() {
        for finding in given_keys::install(&check_env, &dir)? {
            let line = format!("{}: {}", finding.subject, finding.message);
            print_line(&kactor_text::terminal::escape(&line));
        }
    }
    if identity.as_ref().is_some_and(|it| it.joined) {
        join::remove_marker(&dir)?;
    }
    if let Some(identity) =
        identity.as_ref().filter(|_| !args.peer.is_empty() || args.unsets("peer"))
    {
        identity.write(&dir)?; // Save the peers, so that later starts do not need --peer again.
    }
    let runtime = HostRuntime::start();
    let env = runtime.env().clone();
    reserved_space::reserve_when_possible(env.clone(), dir.clone());
    if let Some(endpoint) = args.monitoring.otlp_endpoint.clone() {
        otlp::start(&env, endpoint, args.monitoring.trace_sample_ratio, &options.node)?;
    }
    let is_first_join = join_target.is_some() && identity.is_none();
    let run_host = async {
        // Once the join is saved, a start needs no flags, and must not run without the encryption that was asked for.
        if let Some(JoinPreview { pod_cidr: pods, service_cidr: services, .. }) = &preview
            && encryption == Some(PodEncryption::On)
            && needs_network(options.runtime)
        {
            pod_encryption::apply(&env, &dir, encryption, options.nat, pods, services).await?;
        }
        let identity = match &join_target {
            Some(target) if must_join => Some(join_cluster(&env, &dir, target, &options).await?),
            Some(target) => {
                worker::rejoin_with_new_token(&env, &dir, target, &options).await?.or(identity)
            }
            None => identity,
        };
        if until == RunUntil::Joined {
            return anyhow::Ok(ExitAction::Exit(ExitCode::SUCCESS));
        }
        if is_first_join && dir.imported_config().is_file() {
            print_line("restarting with the settings of the imported cluster");
            return anyhow::Ok(ExitAction::Restart);
        }
        if join_target.is_some() {
            // An older control host reveals the role and the CIDRs only in the join response.
            check_against_cluster(args, &dir, &options, identity.as_ref())
                .context("this host joined the cluster but cannot start")?;
        }
        let is_worker = identity.as_ref().is_some_and(|it| it.role == HostRole::Worker);
        let env = Env { quarantine: quarantine::open(&env, &dir), ..env.clone() };
        let mut config = host_config(dir, args, options, identity);
        config.acme = args.acme.to_settings()?;
        config.scripted_backends = settings::scripted_backends(args)?;
        effective_settings::apply(&env, &mut config, args)?;
        let action = if is_worker {
            worker::serve(&env, &config, args).await?
        } else {
            control::serve(&env, &config, args).await?
        };
        if !matches!(action, ExitAction::Exit(code) if code != ExitCode::SUCCESS) {
            env.quarantine.close();
        }
        anyhow::Ok(action)
    };
    let run_host = Box::pin(run_host);
    let run_and_trim = async {
        tokio::select! {
            biased;
            action = run_host => action,
            never = heap::release_free_memory(&env) => match never {},
        }
    };
    let action = runtime.block_on(run_and_trim).context("failed to start the async runtime")??;
    runtime.stop();
    drop(lock);
    match action {
        ExitAction::Exit(code) => Ok(upgrade_trial::exit_code(code)),
        ExitAction::Upgrade(reason) => upgrade_trial::restart(reason),
        ExitAction::Restart => rejoin::restart_process(),
    }
}

/// Waits while the data directory is still locked although the kactor process in the lock file has exited. A child that
/// it had just forked shares the lock and the sockets until the child calls exec. Errors are reported later, when the
/// lock is taken.
fn wait_for_inherited_lock(dir: &DataDir) {
    let has_ended = |holder: LockHolder| {
        // A kactor that restarts itself keeps its PID.
        holder.pid == std::process::id()
            || i32::try_from(holder.pid)
                .is_ok_and(|it| kill(Pid::from_raw(it), None) == Err(Errno::ESRCH))
    };
    let mut waited = Duration::ZERO;
    while waited < INHERITED_LOCK_TIMEOUT && dir.lock_holder().ok().flatten().is_some_and(has_ended)
    {
        std::thread::sleep(POLL_INTERVAL);
        waited += POLL_INTERVAL;
    }
}

/// What the process does after the host has stopped.
enum ExitAction {
    Exit(ExitCode),
    /// Restart to rejoin the cluster, to take another role, to read the settings of an imported cluster, or to skip a
    /// Raft log entry that failed to apply and that an administrator has rejected.
    Restart,
    Upgrade(UpgradeRestart),
}

impl ExitAction {
    /// A stop signal that arrived while the host was stopping for an upgrade would be lost in the exec.
    fn unless_stopped(self, signals: &mut StopSignals) -> Self {
        match self {
            Self::Upgrade(_) if signals.recv().now_or_never().is_some() => {
                Self::Exit(ExitCode::SUCCESS)
            }
            action => action,
        }
    }
}

/// Joins the cluster and prints the result.
async fn join_cluster(
    env: &Env,
    dir: &DataDir,
    join_target: &JoinTarget,
    options: &JoinOptions,
) -> anyhow::Result<HostIdentity> {
    let identity = join::join(env, dir, join_target, options).await?;
    print_line(&format!("joined the cluster of {} as a {} host", join_target.host, identity.role));
    Ok(identity)
}
