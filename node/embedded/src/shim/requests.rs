//! Handlers for the shim's requests.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{AsRawFd, OwnedFd};

use kactor_protocol::ErrorChain;
use libcontainer::container::builder::ContainerBuilder;
use libcontainer::syscall::syscall::SyscallType;
use serde_json::{Value, json};

use super::console::{self, ConsoleSocket};
use super::container::{ShimContainer, read_existing_record, set_oom_score};
use super::error_capture;
use super::exec_user::ExecUser;
use super::execute::CommandExecutor;
use super::mount_plan::has_dev_volume;
use super::stdio::{chown_terminal, host_uid, open_host_pty, owned_pipe};
use super::{ExecProcess, ExitSubscription, Shim, pipe, process};
use crate::layout::{read_json, write_json};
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
    let missing =
        || (ShimErrorKind::NoContainer, format!("container {name} was not started by this shim"));
    shim.containers.get_mut(name).ok_or_else(missing)
}

fn subscribe(shim: &mut Shim, client: u64, subscription: ExitSubscription) {
    if let Some(client) = shim.clients.get_mut(&client) {
        client.subscription = subscription;
    }
}

fn start(shim: &mut Shim, name: &str) -> Result<(), ShimRequestError> {
    let to_failure = |it: &dyn ToString| (ShimErrorKind::Failed, it.to_string());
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
    let console = match launch.terminal {
        true => Some(new_console(shim).map_err(|it| to_failure(&it))?),
        false => None,
    };
    match ShimContainer::start(name, layout, launch, console, shim.config.userns_host_id_base) {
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

fn new_console(shim: &mut Shim) -> io::Result<ConsoleSocket> {
    shim.n_consoles += 1;
    ConsoleSocket::listen(&shim.config.run_dir, shim.n_consoles)
}

fn kill(
    shim: &mut Shim,
    name: &str,
    signal: i32,
    scope: KillScope,
) -> Result<(), ShimRequestError> {
    let container = find(shim, name)?;
    match (scope, container.pid()) {
        (KillScope::All, _) => container.kill_all(signal),
        (KillScope::InitProcess, Some(pid)) => {
            // The PID is an unreaped child, so it cannot have been reused.
            if let Err(error) = process::kill(pid, signal)
                && error.raw_os_error() != Some(libc::ESRCH)
            {
                return Err((
                    ShimErrorKind::Failed,
                    format!("failed to send signal {signal}: {error}"),
                ));
            }
        }
        (KillScope::InitProcess, None) => {}
    }
    Ok(())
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

/// Sets a default TERM unless the container has one. `top`, `vi` and `clear` fail without it.
fn set_default_term(env: &mut Value) {
    let Some(env) = env.as_array_mut() else { return };
    if !env.iter().any(|it| it.as_str().is_some_and(|it| it.starts_with("TERM="))) {
        env.push(json!("TERM=xterm"));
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
    let container = find(shim, &name)?;
    if container.pid().is_none() {
        return Err((ShimErrorKind::NotRunning, format!("{name} is not running")));
    }
    let layout = container.layout().clone();
    let oom_score = container.launch().oom_score_adj;
    // The process waits for a byte on this pipe. If this function returns early, the process reads EOF and exits.
    let (start_reader, start_writer) = pipe().map_err(to_failure)?;
    let executor =
        CommandExecutor::new(container.launch()).with_start_signal(start_reader.as_raw_fd());
    shim.n_consoles += 1;
    let file = shim.config.run_dir.join(format!("exec-{}.json", shim.n_consoles));
    let config: Option<Value> = read_json(&layout.config_json());
    let config = config
        .ok_or_else(|| (ShimErrorKind::Failed, "config.json is missing or malformed".to_owned()))?;
    let mut process = config["process"].clone();
    let uid = host_uid(&process, shim.config.userns_host_id_base);
    let exec_user = ExecUser::take(&config, &mut process).map_err(to_failure)?;
    let executor = executor.with_exec_user(exec_user);
    process["args"] = json!(args);
    let uses_host_pty = terminal && has_dev_volume(&config);
    process["terminal"] = json!(terminal && !uses_host_pty);
    if terminal {
        set_default_term(&mut process["env"]);
    }
    write_json(&file, &process).map_err(to_failure)?;

    let mut builder = ContainerBuilder::new(name, SyscallType::default())
        .with_root_path(layout.libcontainer_state_dir())
        .map_err(|it| (ShimErrorKind::Failed, ErrorChain(&it).to_string()))?
        .with_executor(executor.with_controlling_terminal(uses_host_pty));
    let console = match terminal && !uses_host_pty {
        true => Some(new_console(shim).map_err(to_failure)?),
        false => None,
    };
    let mut descriptors = Vec::new();
    let mut master = None;
    if let Some(console) = &console {
        builder = builder.with_console_socket(Some(console.path()));
    } else if uses_host_pty {
        let (opened, [stdin, stdout, stderr]) = open_host_pty(uid).map_err(to_failure)?;
        master = Some(opened);
        builder = builder.with_stdin(stdin).with_stdout(stdout).with_stderr(stderr);
    } else {
        let child_stdin = match stdin {
            true => {
                let (reader, writer) = owned_pipe(uid).map_err(to_failure)?;
                descriptors.push(writer);
                reader
            }
            false => File::open("/dev/null").map_err(to_failure)?.into(),
        };
        let (stdout, stdout_writer) = owned_pipe(uid).map_err(to_failure)?;
        let (stderr, stderr_writer) = owned_pipe(uid).map_err(to_failure)?;
        descriptors.extend([stdout, stderr]);
        builder =
            builder.with_stdin(child_stdin).with_stdout(stdout_writer).with_stderr(stderr_writer);
    }
    error_capture::clear();
    let built = builder.as_tenant().with_detach(true).with_process(Some(&file)).build();
    for path in layout.exec_files().chain([file]) {
        let _ = std::fs::remove_file(path); // On failure, the file is removed with the pod.
    }
    let pid = built.map_err(|it| {
        (ShimErrorKind::StartFailed, error_capture::root_cause(ErrorChain(&it).to_string()))
    })?;
    if let Some(console) = console {
        let received = console.receive_master().map_err(to_failure)?;
        chown_terminal(&received, uid).map_err(to_failure)?;
        master = Some(received);
    }
    if let Some(master) = master {
        if columns > 0 && rows > 0 {
            console::resize(&master, columns, rows).map_err(to_failure)?;
        }
        descriptors.push(master);
    }
    if let Some(score) = oom_score {
        // If the host rejects the score, the container's status already has a warning.
        let _ = set_oom_score(pid.as_raw(), score);
    }
    File::from(start_writer).write_all(&[1]).map_err(to_failure)?;
    let reply = ShimReply::Streams {
        stdin: stdin || terminal,
        stdout: !terminal,
        stderr: !terminal,
        terminal,
    };
    Ok((pid.as_raw(), reply, descriptors))
}
