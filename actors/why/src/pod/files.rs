//! Suspects among a container's files: what its user may not read or write, and what its volumes lack or hide.

use kactor_model::json;

use super::case::{Case, Suspect};
use super::config::Config;
use super::view::{ContainerView, MountView, containers, words};
use crate::code::{BAD_COMMAND, FILE_MISSING, PATH_READ_ONLY, USER_LACKS_PERMISSION};
use crate::near_miss::closest;
use crate::object::{join_truncated, title};

const PATHS_MAX: usize = 32;
/// A program names a path in these directories in order to write there.
const SCRATCH: [&str; 6] = ["/tmp", "/run/", "/var/run/", "/var/cache/", "/var/log/", "/var/tmp"];
pub(super) const PROGRAM_DIRECTORIES: [&str; 6] =
    ["/usr/local/bin", "/usr/local/sbin", "/usr/bin", "/usr/sbin", "/bin", "/sbin"];

/// How a path is known.
#[derive(Clone, Copy, PartialEq)]
enum Usage {
    /// The container's script writes to it.
    Written,
    Printed,
    Configured,
}

pub(super) fn suspects(case: &Case<'_>) -> Vec<Suspect> {
    let mut suspects = Vec::from_iter(missing_sub_path(&case.config));
    suspects.extend(case.container.mounts().iter().filter_map(|it| unreadable(case, it)));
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
        if paths.len() < PATHS_MAX
            && !path.starts_with("/dev/")
            && paths.iter().all(|it| it.0 != path)
        {
            paths.push((path, usage));
        }
    }
    for (path, usage) in paths {
        let suspect = match case.container.mount_of(path) {
            Some(mount) => in_volume(case, &mount, path, usage),
            None => misplaced(case, path, usage).or_else(|| in_image(case, path, usage)),
        };
        suspects.extend(suspect.map(|it| it.about(path)));
    }
    let mut libraries = ["/lib", "/usr/lib", "/usr/local/lib"].into_iter();
    suspects.extend(libraries.find_map(|it| case.container.mount_of(it)).map(|it| hidden_by(&it)));
    // Code in a ConfigMap, or from an init container, is mounted there on purpose.
    let code = working_mount(case.container).filter(|it| !it.is_projected());
    suspects.extend(code.map(|it| hidden_by(&it).guess_unless(false)));
    suspects
}

/// The image's own working directory is not known, so the usual ones stand in for it.
pub(super) fn working_mount<'a>(container: &ContainerView<'a>) -> Option<MountView<'a>> {
    match json::opt_text(container.spec, "workingDir") {
        Some(directory) => container.mount_of(directory),
        None => ["/app", "/usr/src/app"].into_iter().find_map(|it| container.mount_of(it)),
    }
}

pub(super) fn hidden_by(mount: &MountView<'_>) -> Suspect {
    let (name, path) = (mount.name(), mount.path());
    Suspect::new(
        FILE_MISSING,
        format!("the volume {name} hides what the image has in {path}"),
        format!("Mount the volume {name} at another path, or mount single files with subPath."),
    )
    .about(path)
}

/// Finds a subPath that names no key, for which the node mounts an empty directory.
pub(super) fn missing_sub_path(config: &Config<'_>) -> Option<Suspect> {
    config.volumes.iter().find_map(|(mount, source)| {
        let (sub_path, path) = (json::opt_text(mount.mount, "subPath")?, mount.path());
        let suspect = Suspect::new(
            FILE_MISSING,
            format!("subPath {sub_path} is not a key of {}, so an empty directory is mounted at {path}", title(source)),
            format!(
                "Add the key {sub_path} and recreate the pod, or set subPath to a key that exists: {}.",
                join_truncated(mount.files(source))
            ),
        );
        (!mount.has_file(source, sub_path)).then(|| suspect.about(path))
    })
}

/// The node writes these files as root, and opens them to the group only for an fsGroup.
fn unreadable(case: &Case<'_>, mount: &MountView<'_>) -> Option<Suspect> {
    let (user, container) = (case.user()?, case.container);
    let has_group = container.security("runAsGroup").as_i64().is_some_and(|it| it != 0);
    let readable = if has_group { 0o004 } else { 0o044 };
    let mode = mount.modes().into_iter().find(|it| it & readable == 0)?;
    let (name, path) = (mount.name(), mount.path());
    let suspect = Suspect::new(
        USER_LACKS_PERMISSION,
        format!(
            "its user {user} cannot read the files in {path}, which belong to root and have mode {mode:04o}"
        ),
        format!(
            "Set the pod's securityContext.fsGroup, or set the mode 0444 in the volume {name}."
        ),
    );
    container.security("fsGroup").is_null().then(|| suspect.about(path))
}

fn in_volume(case: &Case<'_>, mount: &MountView<'_>, path: &str, usage: Usage) -> Option<Suspect> {
    let (name, is_written) = (mount.name(), usage == Usage::Written);
    if mount.is_projected() && is_written {
        return Some(Suspect::new(
            PATH_READ_ONLY,
            format!(
                "it writes to {path} in the volume {name}, and ConfigMap and Secret volumes are always read-only"
            ),
            "Copy the files into an emptyDir with an init container and mount that instead, or write elsewhere.",
        ));
    }
    if mount.is_projected() {
        return projected_file(&case.config, mount, path);
    }
    if usage == Usage::Configured {
        return None;
    }
    if json::is_true(mount.mount, "readOnly")
        || json::is_true(mount.volume, "persistentVolumeClaim.readOnly")
    {
        let reason =
            format!("{path} is in the volume {name}, which is mounted with readOnly: true");
        let fix = format!(
            "Remove readOnly from the volume {name} and its mount, if the program writes there."
        );
        return Some(Suspect::new(PATH_READ_ONLY, reason, fix));
    }
    let (user, is_host) = (case.user()?, mount.volume["hostPath"].is_object());
    let fix = match is_host {
        true => "fsGroup does not apply to a hostPath. Change its owner on the node.".to_owned(),
        false if mount.volume["emptyDir"].is_object() || !case.container.security("fsGroup").is_null() => return None,
        false => "Set the pod's securityContext.fsGroup, or change the owner in an init container that runs as root.".to_owned(),
    };
    // No object shows the owner and mode of a volume's files.
    let reason = format!("its user {user} may lack the permission for {path} in the volume {name}");
    Some(Suspect::new(USER_LACKS_PERMISSION, reason, fix).guess_unless(is_host))
}

/// Finds a file that a ConfigMap or Secret volume lacks, or a script in it with Windows line endings.
pub(super) fn projected_file(
    config: &Config<'_>,
    mount: &MountView<'_>,
    path: &str,
) -> Option<Suspect> {
    let (source, name, directory) = (config.source_of(mount)?, mount.name(), mount.path());
    let (file, files) = (mount.file_at(path)?, mount.files(source));
    let text = json::text(&source["data"][file], "");
    if (text.starts_with("#!") || file.ends_with(".sh")) && text.contains("\r\n") {
        return Some(Suspect::new(
            BAD_COMMAND,
            format!(
                "each line of the script {file} in {} ends in a carriage return",
                title(source)
            ),
            "Save the script with Unix line endings (`sed -i 's/\\r$//' FILE`), apply it again, and restart the pod.",
        ));
    }
    if mount.has_file(source, file) || mount.mount["subPath"].is_string() {
        return None;
    }
    Some(match closest(file, files.iter().copied()) {
        Some(similar) => Suspect::new(
            FILE_MISSING,
            format!("it needs {path}, but the key in {} is named {similar}", title(source)),
            format!("Rename the key to {file}, or use the path {directory}/{similar}."),
        ),
        None => Suspect::new(
            FILE_MISSING,
            format!(
                "{path} is not in the read-only volume {name} (it has [{}]), which hides whatever the image has in {directory}",
                join_truncated(&files)
            ),
            format!(
                "If the image has that file or the program creates it, mount each key by itself with subPath. \
                 Otherwise put {file} into the volume, or correct the path."
            ),
        ),
    })
}

/// Finds a file that a volume has at another path, or only in another container.
fn misplaced(case: &Case<'_>, path: &str, usage: Usage) -> Option<Suspect> {
    let file = path.rsplit('/').next().filter(|_| usage != Usage::Written)?;
    let mut volumes = case.config.volumes.iter();
    if let Some((mount, source)) =
        volumes.find(|(mount, source)| mount.files(source).contains(&file))
        && !case.command.contains(mount.path())
    {
        return Some(Suspect::new(
            FILE_MISSING,
            format!("it needs {path}, but {} is mounted at {}", title(source), mount.path()),
            format!(
                "Change the mountPath of the volume {} so that the file is at {path}.",
                mount.name()
            ),
        ));
    }
    let others = containers(case.container.pod);
    let (other, mount) = others.iter().find_map(|it| Some((it.name(), it.mount_of(path)?)))?;
    let (name, directory) = (mount.name(), mount.path());
    let suspect = Suspect::new(
        FILE_MISSING,
        format!("it needs {path}, but only the container {other} mounts the volume {name} there"),
        format!(
            "Add {{name: {name}, mountPath: {directory}}} to the volumeMounts of {}.",
            case.container.name()
        ),
    );
    (directory != "/tmp").then_some(suspect)
}

fn in_image(case: &Case<'_>, path: &str, usage: Usage) -> Option<Suspect> {
    let is_scratch = SCRATCH.iter().any(|it| path.starts_with(it)) && !path.contains("/secrets/");
    let security = &case.container.spec["securityContext"];
    if usage != Usage::Written && !is_scratch {
        return None;
    }
    if path.starts_with("/proc/") || path.starts_with("/sys/") {
        let fix = "Set it in the pod's securityContext.sysctls if it is namespaced, or else on the node or in a \
                   privileged init container that runs as root.";
        let suspect = Suspect::new(
            PATH_READ_ONLY,
            format!("it may not change the kernel setting {path}"),
            fix,
        );
        return (path.contains("/sys/") && security["privileged"] != true).then_some(suspect);
    }
    let directory =
        path.rsplit_once('/').map(|it| it.0).filter(|it| !it.is_empty()).unwrap_or(path);
    let mount = format!("Mount an emptyDir volume at {directory} and wherever else it writes");
    if security["readOnlyRootFilesystem"] == true {
        let reason = format!("it writes to {path}, and readOnlyRootFilesystem is true");
        return Some(Suspect::new(
            PATH_READ_ONLY,
            reason,
            format!("{mount}, or set readOnlyRootFilesystem: false."),
        ));
    }
    // An image that names a user has prepared its directories for that user.
    let is_foreign =
        case.image_user().is_none() && usage != Usage::Configured && !path.contains("/tmp");
    let user = case.user().filter(|_| is_foreign)?;
    Some(Suspect::new(
        USER_LACKS_PERMISSION,
        format!("its user {user} (runAsUser) has no permission for {path} in the image"),
        format!("{mount}, or run as the user that the image was built for."),
    ))
}
