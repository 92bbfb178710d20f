//! Handlers for the shim's requests.

use std::os::fd::OwnedFd;

use super::container::{ShimContainer, read_existing_record};
use super::exec::{ExecCommand, ShimExec};
use super::runtime::ContainerFiles;
use super::transitions::Transition;
use super::{ExitSubscription, Shim, namespaces};
use crate::layout::read_json;
use crate::protocol::{
    ContainerLaunchConfig, KillScope, ShimErrorKind, ShimReply, ShimRequest, VERSION,
};

type ShimRequestError = (ShimErrorKind, String);

pub fn handle(shim: &mut Shim, client: u64, request: ShimRequest) {
    if let Some(transition) = request.container().and_then(|it| shim.transitions.get_mut(it)) {
        return match request {
            // This must not wait, or it would replace a later `Watch` on the same connection.
            ShimRequest::Wait { container } => {
                subscribe(shim, client, ExitSubscription::Container(container));
            }
            request => transition.defer(client, request),
        };
    }
    let result = match request {
        ShimRequest::Hello => {
            let reply = ShimReply::Hello { version: VERSION, pid: std::process::id() };
            return shim.reply(client, &reply, &[]);
        }
        ShimRequest::Watch => {
            subscribe(shim, client, ExitSubscription::All);
            Ok(())
        }
        ShimRequest::Wait { container } => return wait(shim, client, container),
        ShimRequest::Exec {
            container,
            args,
            stdin,
            terminal,
            columns,
            rows,
            kill_on_disconnect,
        } => {
            let terminal = terminal.then_some((columns, rows));
            let command = ExecCommand { args, has_stdin: stdin, terminal, kill_on_disconnect };
            let Err(error) = exec(shim, client, &container, command) else { return };
            Err(error)
        }
        ShimRequest::Attach { container, stdin } => return attach(shim, client, container, stdin),
        ShimRequest::Start { container } => {
            let Err(error) = start(shim, client, &container) else { return };
            Err(error)
        }
        ShimRequest::Kill { container, signal, scope } => kill(shim, &container, signal, scope),
        ShimRequest::RotateLog { container } => match find(shim, &container) {
            Ok(it) => it.rotate_log().map_err(|it| (ShimErrorKind::Failed, it.to_string())),
            Err(error) => Err(error),
        },
        ShimRequest::Forget { container } => forget(shim, &container),
    };
    match result {
        Ok(()) => shim.reply(client, &ShimReply::Done, &[]),
        Err((kind, reason)) => shim.reply_error(client, kind, reason),
    }
}

fn find<'a>(shim: &'a mut Shim, name: &str) -> Result<&'a mut ShimContainer, ShimRequestError> {
    shim.containers.get_mut(name).ok_or_else(|| not_found(name))
}

fn not_found(name: &str) -> ShimRequestError {
    (ShimErrorKind::NoContainer, format!("container {name} was not started by this shim"))
}

fn subscribe(shim: &mut Shim, client: u64, subscription: ExitSubscription) {
    if let Some(client) = shim.clients.get_mut(&client) {
        client.subscription = subscription;
    }
}

/// Begins a start. The client gets its reply when that has ended.
fn start(shim: &mut Shim, client: u64, name: &str) -> Result<(), ShimRequestError> {
    if shim.is_terminating {
        return Err((ShimErrorKind::Failed, "the shim is shutting down".to_owned()));
    }
    if name.contains('/') || name.starts_with('.') {
        return Err((
            ShimErrorKind::NoContainer,
            format!("invalid container directory name {name:?}"),
        ));
    }
    let layout = shim.container_layout(name);
    let launch: Option<ContainerLaunchConfig> = read_json(&layout.launch_json());
    let launch =
        launch.ok_or_else(|| (ShimErrorKind::NoContainer, format!("{name} has no launch.json")))?;
    if shim.containers.contains_key(name) || read_existing_record(&layout).is_some() {
        return Err((ShimErrorKind::AlreadyStarted, format!("{name} was already started")));
    }
    if !shim.has_network_sysctls {
        namespaces::write_network_sysctls(&shim.layout, &shim.config)
            .map_err(|it| (ShimErrorKind::StartFailed, it.to_string()))?;
        shim.has_network_sysctls = true;
    }
    let files =
        ContainerFiles { layout, launch, userns_host_id_base: shim.config.userns_host_id_base };
    let transition = Transition::start(client, name, files, shim.runtime.clone());
    shim.transitions.insert(name.to_owned(), transition);
    Ok(())
}

fn kill(
    shim: &mut Shim,
    name: &str,
    signal: i32,
    scope: KillScope,
) -> Result<(), ShimRequestError> {
    let container = shim.containers.get(name).ok_or_else(|| not_found(name))?;
    match container.signal(&*shim.runtime, signal, scope) {
        Err(error) if error.raw_os_error() != Some(libc::ESRCH) => {
            Err((ShimErrorKind::Failed, format!("failed to send signal {signal}: {error}")))
        }
        _ => Ok(()),
    }
}

fn wait(shim: &mut Shim, client: u64, name: String) {
    match find(shim, &name).map(|it| it.exit().cloned()) {
        Err((kind, reason)) => shim.reply_error(client, kind, reason),
        Ok(Some(exit)) => shim.reply(client, &ShimReply::Exited { container: name, exit }, &[]),
        Ok(None) => subscribe(shim, client, ExitSubscription::Container(name)),
    }
}

fn forget(shim: &mut Shim, name: &str) -> Result<(), ShimRequestError> {
    match shim.containers.get(name) {
        Some(it) if it.exit().is_none() => {
            Err((ShimErrorKind::Failed, format!("{name} is still running")))
        }
        _ => {
            shim.containers.remove(name);
            Ok(())
        }
    }
}

fn attach(shim: &mut Shim, client: u64, name: String, stdin: bool) {
    let attached =
        admit_session(shim).and_then(|()| find(shim, &name)).and_then(|it| match it.exit() {
            Some(_) => Err((ShimErrorKind::NotRunning, format!("{name} has exited"))),
            None => it.attach(client, stdin).map_err(|it| (ShimErrorKind::Failed, it.to_string())),
        });
    match attached {
        Err((kind, reason)) => shim.reply_error(client, kind, reason),
        Ok(streams) => {
            let reply = ShimReply::Streams {
                stdin: streams.stdin.is_some(),
                stdout: true,
                stderr: streams.stderr.is_some(),
                terminal: streams.terminal,
            };
            subscribe(shim, client, ExitSubscription::Container(name));
            let descriptors =
                [streams.stdin.as_ref(), Some(&streams.stdout), streams.stderr.as_ref()];
            let descriptors: Vec<&OwnedFd> = descriptors.into_iter().flatten().collect();
            shim.reply(client, &reply, &descriptors);
        }
    }
}

/// Begins an exec. The client gets its reply when the process runs.
fn exec(
    shim: &mut Shim,
    client: u64,
    name: &str,
    command: ExecCommand,
) -> Result<(), ShimRequestError> {
    if !command.kill_on_disconnect {
        admit_session(shim)?;
    }
    let container = shim.containers.get(name).ok_or_else(|| not_found(name))?;
    let not_running = || (ShimErrorKind::NotRunning, format!("{name} is not running"));
    let init = container.init().ok_or_else(not_running)?.clone();
    let exec = ShimExec::start(client, command, container, init, shim.runtime.clone());
    let id = shim.new_id();
    shim.execs.insert(id, exec);
    Ok(())
}

/// Users' sessions have a limit of their own, so that they cannot keep the node from probing or stopping the pod.
fn admit_session(shim: &Shim) -> Result<(), ShimRequestError> {
    let n_execs = shim.execs.values().filter(|it| it.is_session()).count();
    let n_attached: usize = shim.containers.values().map(ShimContainer::n_attached).sum();
    if n_execs + n_attached < shim.sessions_max {
        return Ok(());
    }
    let reason = format!(
        "the pod has reached its limit of {} exec and attach sessions, which includes commands whose client is gone",
        shim.sessions_max
    );
    Err((ShimErrorKind::Failed, reason))
}
