//! The user who has called `sudo kactor`, for whom its output and its new kubeconfigs are meant.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::shell::shell_quote;

/// Returns the user's UID and GID.
fn caller() -> Option<(u32, u32)> {
    let id = |name| std::env::var(name).ok()?.parse::<u32>().ok();
    let ids = id("SUDO_UID").zip(id("SUDO_GID"));
    ids.filter(|it| it.0 != 0 && nix::unistd::geteuid().is_root())
}

/// Returns the command with which the user runs kactor in the same way again.
pub fn kactor() -> String {
    let program = shell_quote(&std::env::args().next().unwrap_or_else(|| "kactor".to_owned()));
    if caller().is_some() { format!("sudo {program}") } else { program }
}

/// Whether there is such a user, and this file is not theirs.
pub fn is_foreign(file: &Path) -> bool {
    caller().is_some_and(|(uid, _)| !file.metadata().is_ok_and(|it| it.uid() == uid))
}

/// Returns the owner for a new file or directory: the user, if it is created in a directory of theirs.
pub fn owner_in(dir: &Path) -> Option<(u32, u32)> {
    caller().filter(|_| !is_foreign(dir))
}
