//! The steps from the fork to the execve, for a start and for an exec. `CONFINEMENT.md` lists them beside runc's.
//!
//! Three rules decide the order. Everything that needs the host's files happens before the root changes. After that,
//! only system calls are made: a libc function that looks up a user, a host or a locale would load the container's
//! libraries. And a process enters a PID namespace that others are in only once it is confined.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use kactor_images::rooted_dir::RootedDir;
use nix::sched::{CloneFlags, unshare};
use rustix::process::Pid;
use rustix::thread::move_into_link_name_space;

use super::channel::{SetupChannel, SetupMessage};
use super::command::ReadyCommand;
use super::confinement::{self, Confinement};
use super::pid_namespace::{self, PidEntry};
use super::rootfs::{ContainerRoot, MountSources};
use super::streams::PendingStreams;
use super::{home, hooks};
use crate::oci_spec::{NamespaceKind, OciHook};
use crate::shim::error_context::with_context;
use crate::shim::namespaces::join_user_namespace;
use crate::shim::runtime::Bundle;
use crate::shim::{cgroup, credentials, process, task};

pub fn start(
    bundle: &Bundle<'_>,
    cgroups: &[PathBuf],
    channel: &SetupChannel,
    mut streams: PendingStreams,
) -> io::Result<ReadyCommand> {
    let spec = &bundle.spec;
    let confinement = prepare(bundle, channel, &mut streams)?;
    process::join_cgroups(cgroups)?;
    let (pid_entry, procfs) =
        pid_namespace::plan(spec).map_err(with_context("failed to find the PID namespace"))?;
    let sources = MountSources::open(spec, procfs)?;
    let existing = spec.linux.namespaces.iter().filter_map(|it| Some((it.kind, it.path.clone()?)));
    // Hooks are children, so they would run in a PID namespace that is joined now.
    let is_late =
        |it: &(NamespaceKind, _)| it.0 == NamespaceKind::Pid && pid_entry == PidEntry::Confined;
    let (after_hooks, now) = open_namespaces(existing).into_iter().partition(is_late);
    join_namespaces(now)?;
    let new = spec.linux.namespaces.iter().filter(|it| it.path.is_none());
    unshare(new.map(|it| clone_flag(it.kind)).collect::<CloneFlags>() | CloneFlags::CLONE_NEWNS)
        .map_err(with_context("failed to create the namespaces"))?;
    if pid_entry == PidEntry::BeforeMounts {
        continue_in_pid_namespace(channel, pid_entry)?;
        channel.wait()?;
    }
    credentials::join_session_keyring(Some(&spec.linux.cgroups_path))?;

    let root = ContainerRoot::mount(spec, sources)?;
    channel.send(&SetupMessage::Mounted)?;
    let host_pid = channel.wait()?;
    root.make_working_dir()?;
    task::block_on(hooks::run(&spec.hooks.create_container, bundle, "creating", Some(host_pid)))?;
    if streams.open_in(root.files(), spec.process.user.uid, channel)? {
        root.bind_console()?;
    }
    root.restrict(spec)?;
    confinement::request_apparmor_profile(&spec.process)?;
    join_namespaces(after_hooks)?;
    root.pivot(spec)?;
    finish(bundle, channel, confinement, &streams, pid_entry, &spec.hooks.start_container)
}

pub fn exec(
    bundle: &Bundle<'_>,
    init: Pid,
    channel: &SetupChannel,
    mut streams: PendingStreams,
) -> io::Result<ReadyCommand> {
    let spec = &bundle.spec;
    let confinement = prepare(bundle, channel, &mut streams)?;
    cgroup::join_running(&bundle.launch.cgroups, &spec.linux.cgroups_path, init)?;
    confinement::request_apparmor_profile(&spec.process)?;
    let namespaces = spec.linux.namespaces.iter().map(|it| match (it.kind, &it.path) {
        // The container's process may have moved into a user namespace of its own.
        (NamespaceKind::User, Some(path)) => (it.kind, path.clone()),
        _ => (it.kind, format!("/proc/{init}/ns/{}", it.kind.file_name()).into()),
    });
    join_namespaces(open_namespaces(namespaces))?;
    credentials::join_session_keyring(Some(&spec.linux.cgroups_path))?;
    streams.open_in(&RootedDir::open(Path::new("/"))?, spec.process.user.uid, channel)?;
    let has_pid_namespace = spec.namespace(NamespaceKind::Pid).is_some();
    let pid_entry = if has_pid_namespace { PidEntry::Confined } else { PidEntry::Never };
    finish(bundle, channel, confinement, &streams, pid_entry, &[])
}

/// The first steps, which use the host's files and privileges.
fn prepare(
    bundle: &Bundle<'_>,
    channel: &SetupChannel,
    streams: &mut PendingStreams,
) -> io::Result<Confinement> {
    credentials::forbid_inspection()?;
    if let Some(score) = bundle.launch.oom_score_adj
        && let Err(error) = process::set_oom_score(score)
    {
        let warning = format!("failed to set oom_score_adj {score}: {error}");
        channel.send(&SetupMessage::Warning(warning))?;
    }
    if bundle.spec.has_dev_volume() {
        streams.open_host_terminal(bundle.host_uid(), channel)?;
    }
    Confinement::new(bundle)
}

/// The last steps, in the container's root.
fn finish(
    bundle: &Bundle<'_>,
    channel: &SetupChannel,
    confinement: Confinement,
    streams: &PendingStreams,
    pid_entry: PidEntry,
    last_hooks: &[OciHook],
) -> io::Result<ReadyCommand> {
    process::close_descriptors_except(channel.as_fd())?;
    process::reset_inherited_state();
    let env = home::environment(bundle);
    let late_filter = confinement.apply(&bundle.spec.process)?;
    let command = ReadyCommand::find(&bundle.spec.process.args, &env, late_filter)?;
    if pid_entry == PidEntry::Confined {
        continue_in_pid_namespace(channel, pid_entry)?;
    }
    process::die_with_parent(); // A fork and a change of user both reset this.
    streams.start_session()?;
    if pid_entry != PidEntry::Confined {
        channel.send(&SetupMessage::Ready)?;
    }
    let host_pid = channel.wait()?;
    // The shim no longer listens, so the error goes to the container's log.
    task::block_on(hooks::run(last_hooks, bundle, "created", Some(host_pid)))
        .inspect_err(|it| eprintln!("{it}"))?;
    Ok(command)
}

/// Returns in a new process, because only children enter the PID namespace that a process has joined or created.
fn continue_in_pid_namespace(channel: &SetupChannel, entry: PidEntry) -> io::Result<()> {
    let forked = process::clone(libc::CLONE_PARENT);
    let Some(pid) = forked.map_err(with_context("failed to enter the PID namespace"))? else {
        return Ok(());
    };
    let is_ready = entry == PidEntry::Confined;
    channel.send(&SetupMessage::Forked { pid: pid.as_raw_pid(), is_ready })?;
    process::exit(0)
}

type NamespaceFiles = Vec<(NamespaceKind, io::Result<File>)>;

/// All are opened before any is joined, because joining a mount namespace changes the root.
fn open_namespaces(paths: impl Iterator<Item = (NamespaceKind, PathBuf)>) -> NamespaceFiles {
    paths.map(|(kind, path)| (kind, File::open(path))).collect()
}

/// The user namespace comes last, because it takes away the right to join the others.
fn join_namespaces(mut files: NamespaceFiles) -> io::Result<()> {
    files.sort_by_key(|(kind, _)| *kind == NamespaceKind::User);
    for (kind, file) in files {
        let joined = file.and_then(|file| match kind {
            NamespaceKind::User => join_user_namespace(&file),
            _ => Ok(move_into_link_name_space(file.as_fd(), None)?),
        });
        let name = kind.file_name();
        joined.map_err(with_context(format_args!("failed to join the {name} namespace")))?;
    }
    credentials::forbid_inspection()
}

fn clone_flag(kind: NamespaceKind) -> CloneFlags {
    match kind {
        NamespaceKind::Cgroup => CloneFlags::CLONE_NEWCGROUP,
        NamespaceKind::Ipc => CloneFlags::CLONE_NEWIPC,
        NamespaceKind::Mount => CloneFlags::CLONE_NEWNS,
        NamespaceKind::Network => CloneFlags::CLONE_NEWNET,
        NamespaceKind::Pid => CloneFlags::CLONE_NEWPID,
        NamespaceKind::User => CloneFlags::CLONE_NEWUSER,
        NamespaceKind::Uts => CloneFlags::CLONE_NEWUTS,
    }
}
