//! The symlinks that log collectors read: `containers/POD_NAMESPACE_CONTAINER-ID.log`, next to the pod log directory.
//!
//! They are relative, so they resolve wherever both directories are mounted: in `/var/log` as well as in the data
//! directory.

use std::fs;
use std::io;
use std::os::unix::fs::symlink;
use std::path::Path;

use kactor_drivers::cri_log::rotated_path;

pub(super) fn link(dir: &Path, log: &Path, name: &str) -> io::Result<()> {
    let Some(relative) = dir.parent().and_then(|it| log.strip_prefix(it).ok()) else {
        return Err(io::Error::other("the log is outside the pod log directory"));
    };
    match symlink(Path::new("..").join(relative), dir.join(name)) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other,
    }
}

pub(super) fn prune(dir: &Path) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let link = entry?.path();
        let Ok(log) = fs::read_link(&link).map(|it| dir.join(it)) else { continue };
        // During a rotation only the renamed file exists.
        if log.exists() || rotated_path(&log, 1).exists() {
            continue;
        }
        match fs::remove_file(link) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}
