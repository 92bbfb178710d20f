//! Explains the container runtime's failure to start a process, by the container's command line and mounts.

use kactor_json::Value;
use kactor_model::json;

use super::case::Suspect;
use super::config::Config;
use super::setup::explain_disk;
use super::view::{ContainerView, mentions, words};
use super::{files, memory};
use crate::cluster::Cluster;
use crate::code::{BAD_COMMAND, CANNOT_START, FILE_MISSING, MOUNT_FAILS};
use crate::finding::Finding;
use crate::object::message;

const PROGRAM_DIRECTORIES: [&str; 6] =
    ["/usr/local/bin", "/usr/local/sbin", "/usr/bin", "/usr/sbin", "/bin", "/sbin"];

pub(super) async fn explain(
    cluster: &Cluster<'_>,
    container: &ContainerView<'_>,
    state: &Value,
) -> Finding {
    let (this, error) = (container.title(), message(state));
    if error.contains("runAsNonRoot") || error.contains("non-root policy") {
        let fix = "Set securityContext.runAsUser to an ID other than 0, or remove runAsNonRoot.";
        return CANNOT_START.proved(format!("{this} cannot start: {error}.")).with_fix(fix);
    }
    // An error about executing the command repeats it, with its variables expanded.
    let hidden = (error.contains("exec") && container.may_expand_secret()).then(|| {
        let known = ["exec format error", "permission denied", "no such file", "not found"];
        let kind = known.into_iter().find(|it| mentions(error, &[it])).unwrap_or("failed");
        format!("exec: {kind} (the rest is omitted, because the command may expand a Secret)")
    });
    let (error, config) =
        (hidden.as_deref().unwrap_or(error), Config::read(cluster, container, true).await);
    let suspect = memory::low_limit(container, error)
        .or_else(|| files::missing_sub_path(&config))
        .or_else(|| exec(container, &config, error))
        .or_else(|| mount(container, error));
    if let Some(suspect) = suspect {
        let finding = suspect.proved().finding.after(&format!("{this} cannot start because"));
        return finding.with_evidence(format!("The runtime's error: {error}"));
    }
    let cause = format!("{this} cannot start ({}): {error}.", json::text(state, "reason"));
    let fix = "Fix what the error names. If it is about the host, also run `kactor doctor` there.";
    explain_disk(container.pod, error, &cause)
        .unwrap_or_else(|| CANNOT_START.proved(cause).with_fix(fix))
}

/// Explains the runtime's error about executing the command.
pub(super) fn exec(
    container: &ContainerView<'_>,
    config: &Config<'_>,
    error: &str,
) -> Option<Suspect> {
    let command = container.spec["command"][0].as_str();
    let quoted = error.split_once("exec: \"").and_then(|it| it.1.split("\": ").next());
    // The runtime has found this file, and the kernel has refused it.
    let found = error.strip_prefix("exec ").and_then(|it| it.split(": ").next());
    let program = found.or(command).or(quoted).filter(|_| error.contains("exec"))?;
    if program.starts_with('-') && command.is_none() {
        let reason = format!("args replaces the image's CMD, so {program} is run as the program");
        return Some(Suspect::new(BAD_COMMAND, reason, "Put the program's name in command."));
    }
    refusal(container, config, program, error)
}

/// Explains why the program of a container or a probe cannot be executed.
pub(super) fn refusal(
    container: &ContainerView<'_>,
    config: &Config<'_>,
    program: &str,
    error: &str,
) -> Option<Suspect> {
    if program.trim().contains([' ', '\n']) {
        let reason = format!("{program:?} is one string, which is taken as the name of a program");
        let fix = format!("Give each argument its own list item, or write [sh, -c, {program:?}].");
        return Some(Suspect::new(BAD_COMMAND, reason, fix));
    }
    if let Some(suspect) = mounted_program(container, config, program) {
        return Some(suspect);
    }
    let exists = error.starts_with("exec /")
        || container.mount_of(program).is_some_and(|it| it.is_projected());
    let (fault, fix) = if error.contains("exec format error") {
        (
            "was built for another CPU architecture, or is a script without a `#!` line",
            "Use an image for the node's architecture, and start scripts with #!/bin/sh.",
        )
    } else if mentions(error, &["permission denied", "operation not permitted"]) {
        ("is not executable for the container's user", "Run `chmod a+rx` on it in the image.")
    } else if !mentions(error, &["no such file", "not found"]) {
        return None;
    } else if exists {
        (
            "needs an interpreter or dynamic loader that the image lacks",
            "Correct a script's `#!` line, or build a binary for the image's C library.",
        )
    } else {
        return Some(missing_program(container, program));
    };
    Some(Suspect::new(BAD_COMMAND, format!("{program} {fault}"), fix))
}

pub(super) fn missing_program(container: &ContainerView<'_>, program: &str) -> Suspect {
    let mount = match program.contains('/') {
        true => container.mount_of(program),
        false => PROGRAM_DIRECTORIES.into_iter().find_map(|it| container.mount_of(it)),
    };
    if let Some(mount) = mount {
        let (name, path) = (mount.name(), mount.path());
        let reason = format!("the volume {name} hides what the image has in {path}");
        return Suspect::new(FILE_MISSING, reason, "Mount the volume at another path.").about(path);
    }
    let image = json::text(container.spec, "image");
    let fix = "Correct the command or a PATH in env, or use an image that has the program.";
    Suspect::new(BAD_COMMAND, format!("it has no program {program} (image {image})"), fix)
}

/// Finds what keeps a file of a ConfigMap or Secret volume from being executed.
pub(super) fn mounted_program(
    container: &ContainerView<'_>,
    config: &Config<'_>,
    program: &str,
) -> Option<Suspect> {
    let mount = container.mount_of(program).filter(|it| it.is_projected())?;
    files::projected_file(config, &mount, program).or_else(|| {
        let mode = mount.modes().into_iter().max().filter(|it| it & 0o111 == 0)?;
        let reason = format!("{program} has mode {mode:04o}, and may not be executed");
        let fix = format!("Set defaultMode: 0755 (493 in JSON) on the volume {}.", mount.name());
        Some(Suspect::new(BAD_COMMAND, reason, fix))
    })
}

fn mount(container: &ContainerView<'_>, error: &str) -> Option<Suspect> {
    let mounts = words(error).into_iter().filter_map(|it| container.mount_of(it));
    let mount = mounts.max_by_key(|it| it.path().len()).filter(|_| error.contains("mount"))?;
    let (name, path) = (mount.name(), mount.path());
    let directory = path.rsplit_once('/')?.0;
    // Images link /var/run, which has the ServiceAccount's token, to /run.
    let linked = directory.replace("/var/run/", "/run/");
    let (fault, fix) = match container.mount_of(directory).or(container.mount_of(&linked)) {
        _ if mentions(error, &["not a directory", "file on a directory"]) => (
            "where the image has a file instead of a directory, or the reverse".to_owned(),
            "To mount one file, name it in both mountPath and subPath.",
        ),
        outer => (
            format!("inside the volume {}", outer?.name()),
            "Give the outer volume another mountPath.",
        ),
    };
    Some(Suspect::new(MOUNT_FAILS, format!("the volume {name} is mounted at {path}, {fault}"), fix))
}
