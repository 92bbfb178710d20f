//! Suspects among a container's files: what its user may not read or write, and what its volumes lack or hide.

use kactor_facts::MountFacts;
use kactor_model::json;

use super::case::{Case, Suspect};
use super::config::Config;
use super::view::{MountView, words};
use crate::code::{BAD_COMMAND, FILE_MISSING, PATH_READ_ONLY, USER_LACKS_PERMISSION, VOLUME_FULL};
use crate::near_miss::closest;
use crate::object::{join_truncated, title};

const PATHS_MAX: usize = 32;
/// A program names a path in these directories in order to write there.
const SCRATCH: [&str; 6] = ["/tmp", "/run/", "/var/run/", "/var/cache/", "/var/log/", "/var/tmp"];
/// The kernel provides these, so no volume or mode is at fault.
const KERNEL: [&str; 3] = ["/dev/", "/proc/", "/sys/"];

/// How a path is known.
#[derive(Clone, Copy, PartialEq)]
enum Usage {
    /// The container's script writes to it.
    Written,
    Printed,
    Configured,
}

pub(super) async fn suspects(case: &Case<'_>) -> Vec<Suspect> {
    let mut suspects = Vec::from_iter(missing_sub_path(&case.config));
    let script = case.command.replace('>', " tee ");
    let mut script = words(&script);
    script.retain(|it| !it.starts_with('-'));
    let written = script.windows(2).filter(|it| ["tee", "touch", "mkdir"].contains(&it[0]));
    let values = case.config.variables.iter().filter(|it| !it.is_secret);
    let configured = words(&case.command).into_iter().chain(values.flat_map(|it| words(&it.value)));
    let all = (written.map(|it| (it[1], Usage::Written)))
        .chain(case.output.words().into_iter().map(|it| (it, Usage::Printed)))
        .chain(configured.map(|it| (it, Usage::Configured)));
    let mut paths: Vec<(&str, Usage)> = Vec::new();
    for (word, usage) in all.filter(|it| it.0.starts_with('/') && !it.0.contains(['*', '$'])) {
        // A line number or another path may follow.
        let path = word.split(':').next().unwrap_or(word);
        let is_kernel = KERNEL.iter().any(|it| path.starts_with(it));
        if paths.len() < PATHS_MAX && !is_kernel && paths.iter().all(|it| it.0 != path) {
            paths.push((path, usage));
        }
    }
    for mount in &case.container.mounts() {
        // Nobody mounts an empty claim in order to read it.
        let is_unused = mount.volume["persistentVolumeClaim"].is_object()
            && case.mount_facts(mount).is_some_and(|it| it.empty);
        let is_inside =
            |path| case.container.mount_of(path).is_some_and(|it| it.path() == mount.path());
        let is_used = paths.iter().any(|it| it.1 != Usage::Configured && is_inside(it.0));
        suspects.extend(unreadable(case, mount).into_iter().chain(full(case, mount)));
        suspects
            .extend(unwritable(case, mount).await.map(|it| it.guess_unless(is_unused || is_used)));
    }
    for (path, usage) in paths {
        let suspect = match case.container.mount_of(path) {
            Some(mount) => in_volume(case, &mount, path, usage),
            None => misplaced(case, path, usage).or_else(|| in_image(case, path, usage)),
        };
        suspects.extend(suspect.map(|it| it.about(path)));
    }
    suspects
}

/// Finds a subPath that names no key, for which the node mounts an empty directory.
pub(super) fn missing_sub_path(config: &Config<'_>) -> Option<Suspect> {
    config.volumes.iter().find_map(|(mount, source)| {
        let (sub_path, path) = (json::opt_text(mount.mount, "subPath")?, mount.path());
        let (this, keys) = (title(source), join_truncated(mount.files(source)));
        let reason = format!("subPath {sub_path} is not a key of {this}, so {path} is empty");
        let fix = format!("Add the key {sub_path}, or set subPath to one that exists: {keys}.");
        let suspect = Suspect::new(FILE_MISSING, reason, fix).about(path);
        (!mount.has_file(source, sub_path)).then_some(suspect)
    })
}

/// The node writes these files as root, and opens them to the group only for an fsGroup.
fn unreadable(case: &Case<'_>, mount: &MountView<'_>) -> Option<Suspect> {
    let (user, container) = (case.user()?, case.container);
    let has_group = container.security("runAsGroup").as_i64().is_some_and(|it| it != 0);
    let readable = if has_group { 0o004 } else { 0o044 };
    let mode = mount.modes().into_iter().find(|it| it & readable == 0)?;
    let (name, path) = (mount.name(), mount.path());
    let reason = format!(
        "its user {user} cannot read the files in {path}, which belong to root and have mode {mode:04o}"
    );
    let fix = format!("Set securityContext.fsGroup, or the mode 0444 in the volume {name}.");
    let suspect = Suspect::new(USER_LACKS_PERMISSION, reason, fix).about(path);
    container.security("fsGroup").is_null().then_some(suspect)
}

fn in_volume(case: &Case<'_>, mount: &MountView<'_>, path: &str, usage: Usage) -> Option<Suspect> {
    if mount.is_projected() && usage != Usage::Written {
        return projected_file(&case.config, mount, path);
    }
    let is_read_only = mount.is_projected()
        || json::is_true(mount.mount, "readOnly")
        || case.mount_facts(mount).is_some_and(|it| it.read_only);
    let reason = format!("{path} is in the volume {}, which is read-only", mount.name());
    let fix = "Remove readOnly. Instead of a ConfigMap or Secret volume, write to an emptyDir.";
    (is_read_only && usage != Usage::Configured).then(|| Suspect::new(PATH_READ_ONLY, reason, fix))
}

async fn unwritable(case: &Case<'_>, mount: &MountView<'_>) -> Option<Suspect> {
    let user = case.resources()?.user.as_ref()?;
    let MountFacts { path, uid, gid, mode, .. } =
        case.mount_facts(mount).filter(|it| !it.read_only && !it.is_writable_by(user))?;
    let (cluster, id, name) = (case.cluster, user.uid, mount.name());
    let mut reason = format!(
        "its user {id} cannot write to {path}: the volume {name} belongs to {uid}:{gid} and has mode {mode:04o}"
    );
    let claim = json::text(mount.volume, "persistentVolumeClaim.claimName");
    let volume = cluster.volume_of(case.container.pod, claim).await.unwrap_or_default();
    let host_path = [mount.volume, &volume["spec"]].map(|it| json::opt_text(it, "hostPath.path"));
    let fix = if let Some(directory) = host_path.into_iter().flatten().next() {
        reason += ". It is a hostPath, to which fsGroup does not apply";
        format!("Change the owner of {directory} on the node to {id}.")
    } else if case.container.security("fsGroup").is_null() {
        "Set the pod's securityContext.fsGroup.".to_owned()
    } else {
        format!("fsGroup has not opened it, so change the directory's owner to {id}.")
    };
    Some(Suspect::new(USER_LACKS_PERMISSION, reason, fix).about(path))
}

pub(super) fn full(case: &Case<'_>, mount: &MountView<'_>) -> Option<Suspect> {
    let facts = case.mount_facts(mount).filter(|it| it.is_full() && !mount.is_projected())?;
    let lack = if facts.free_inodes == Some(0) { "inodes" } else { "space" };
    let reason = format!("the volume {} at {} has no {lack} left", mount.name(), facts.path);
    Some(
        Suspect::new(VOLUME_FULL, reason, "Enlarge the volume, or remove files from it.")
            .about(&facts.path),
    )
}

/// Finds a file that a ConfigMap or Secret volume lacks, or a script in it with Windows line endings.
pub(super) fn projected_file(
    config: &Config<'_>,
    mount: &MountView<'_>,
    path: &str,
) -> Option<Suspect> {
    let (source, directory) = (config.source_of(mount)?, mount.path());
    let (this, file, files) = (title(source), mount.file_at(path)?, mount.files(source));
    let text = json::text(&source["data"][file], "");
    if (text.starts_with("#!") || file.ends_with(".sh")) && text.contains("\r\n") {
        let reason = format!("each line of the script {file} in {this} ends in a carriage return");
        return Some(Suspect::new(BAD_COMMAND, reason, "Save it with Unix line endings."));
    }
    if mount.has_file(source, file) || mount.mount["subPath"].is_string() {
        return None;
    }
    let (fault, fix) = match closest(file, files.iter().copied()) {
        Some(similar) => (
            format!("the key in {this} is named {similar}"),
            format!("Rename the key to {file}, or use the path {directory}/{similar}."),
        ),
        None => (
            format!("{this} lacks it, and hides whatever the image has in {directory}"),
            format!("Add the key {file}, or mount single keys with subPath."),
        ),
    };
    Some(Suspect::new(FILE_MISSING, format!("it needs {path}, but {fault}"), fix))
}

/// Finds a file that a volume has at another path.
fn misplaced(case: &Case<'_>, path: &str, usage: Usage) -> Option<Suspect> {
    let file = path.rsplit('/').next().filter(|_| usage != Usage::Written)?;
    let (mount, source) =
        case.config.volumes.iter().find(|it| it.0.files(&it.1).contains(&file))?;
    let reason = format!("it needs {path}, but {} is mounted at {}", title(source), mount.path());
    let fix = format!("Correct that path, or the mountPath of the volume {}.", mount.name());
    (!case.command.contains(mount.path())).then(|| Suspect::new(FILE_MISSING, reason, fix))
}

fn in_image(case: &Case<'_>, path: &str, usage: Usage) -> Option<Suspect> {
    let is_scratch = SCRATCH.iter().any(|it| path.starts_with(it)) && !path.contains("/secrets/");
    let mut written =
        case.resources().into_iter().flat_map(|it| it.written_directories.iter().flatten());
    let has_written_there = written.any(|it| path.starts_with(&format!("{it}/")));
    if has_written_there || usage != Usage::Written && !is_scratch {
        return None;
    }
    let directory =
        path.rsplit_once('/').map(|it| it.0).filter(|it| !it.is_empty()).unwrap_or(path);
    let fix = format!("Mount an emptyDir volume at {directory} and wherever else it writes.");
    if *case.container.security("readOnlyRootFilesystem") == true {
        let reason = format!("it writes to {path}, and readOnlyRootFilesystem is true");
        return Some(Suspect::new(PATH_READ_ONLY, reason, fix));
    }
    // An image that names a user has prepared its directories for that user.
    let is_foreign =
        case.image_user().is_none() && usage != Usage::Configured && !path.contains("/tmp");
    let user = case.user().filter(|_| is_foreign)?;
    let reason = format!("its user {user} (runAsUser) has no permission for {path} in the image");
    Some(Suspect::new(USER_LACKS_PERMISSION, reason, fix))
}
