//! Handlers for the shim's requests.

use std::io;
use std::os::fd::OwnedFd;

use super::container::{ShimContainer, read_existing_record};
use super::stdio::ProcessStdio;
use super::{ExecProcess, ExitSubscription, Shim};
use crate::layout::read_json;
use crate::protocol::{
    ContainerLaunchConfig, KillScope, ShimErrorKind, ShimReply, ShimRequest, VERSION,
};

type ShimRequestError = (ShimErrorKind, String);

pub fn handle(shim: &mut Shim, client: u64, request: ShimRequest) {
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
        ShimRequest::Exec { .. } => return exec(shim, client, request),
        ShimRequest::Attach { container, stdin } => return attach(shim, client, container, stdin),
        ShimRequest::Start { container } => start(shim, &container),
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

fn start(shim: &mut Shim, name: &str) -> Result<(), ShimRequestError> {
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
    match ShimContainer::start(
        name,
        layout,
        launch,
        &mut *shim.runtime,
        shim.config.userns_host_id_base,
    ) {
        Ok(container) => {
            shim.containers.insert(name.to_owned(), container);
            Ok(())
        }
        Err((reason, exit)) => {
            if let Some(exit) = exit {
                shim.notify_exit(name, &exit);
            }
            Err((ShimErrorKind::StartFailed, reason))
        }
    }
}

fn kill(
    shim: &mut Shim,
    name: &str,
    signal: i32,
    scope: KillScope,
) -> Result<(), ShimRequestError> {
    let container = shim.containers.get(name).ok_or_else(|| not_found(name))?;
    match container.signal(&mut *shim.runtime, signal, scope) {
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
    let attached = find(shim, &name).and_then(|it| match it.exit() {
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

fn exec(shim: &mut Shim, client: u64, request: ShimRequest) {
    let kill_on_disconnect = matches!(request, ShimRequest::Exec { kill_on_disconnect: true, .. });
    match try_exec(shim, request) {
        Err((kind, reason)) => shim.reply_error(client, kind, reason),
        Ok((pid, reply, descriptors)) => {
            // Register the process before replying, so that a failed reply kills it if the client has already
            // disconnected.
            shim.execs.insert(pid, ExecProcess { client_id: client, kill_on_disconnect });
            shim.reply(client, &reply, &descriptors.iter().collect::<Vec<_>>());
        }
    }
}

/// Starts an exec process. Returns its PID, and the reply and descriptors for the client.
fn try_exec(
    shim: &mut Shim,
    request: ShimRequest,
) -> Result<(i32, ShimReply, Vec<OwnedFd>), ShimRequestError> {
    let ShimRequest::Exec { container: name, args, stdin, terminal, columns, rows, .. } = request
    else {
        unreachable!("only Exec is handled here");
    };
    let to_failure = |it: io::Error| (ShimErrorKind::Failed, it.to_string());
    let container = shim.containers.get(&name).ok_or_else(|| not_found(&name))?;
    let not_running = || (ShimErrorKind::NotRunning, format!("{name} is not running"));
    let init = container.pid().ok_or_else(not_running)?;
    let mut bundle = container.bundle().map_err(to_failure)?;
    let process = &mut bundle.spec.process;
    process.args = args;
    // `top`, `vi` and `clear` fail without TERM.
    if terminal && !process.env.iter().any(|it| it.starts_with("TERM=")) {
        process.env.push("TERM=xterm".to_owned());
    }
    let (stdio, mut descriptors) = match terminal {
        true => (ProcessStdio::terminal(columns, rows), Vec::new()),
        false => {
            let (stdio, ends) =
                ProcessStdio::pipes(bundle.host_uid(), stdin).map_err(to_failure)?;
            (stdio, ends.stdin.into_iter().chain([ends.stdout, ends.stderr]).collect())
        }
    };
    let started = shim.runtime.exec(&bundle, init, stdio);
    let started = started.map_err(|it| (ShimErrorKind::StartFailed, it.to_string()))?;
    descriptors.extend(started.terminal);
    let reply = ShimReply::Streams {
        stdin: stdin || terminal,
        stdout: !terminal,
        stderr: !terminal,
        terminal,
    };
    Ok((started.pid.as_raw_pid(), reply, descriptors))
}
