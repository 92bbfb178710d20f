//! The log file of the dataplane process, a daemon that serves DNS and Ingress and can outlive `kactor up`.
//!
//! The file is the process's stdout and stderr, so it also gets panic messages.

use std::fs::OpenOptions;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use kactor_runtime::env::durable;

/// A larger log is renamed to `NAME.1`, which replaces the previous one.
const LOG_BYTES_MAX: u64 = 10 << 20;

/// Redirects stdout and stderr to the file, which is rotated if too large and recreated if removed. Call it
/// periodically. Errors are ignored, because they cannot be logged and must not stop the process.
pub fn redirect_stderr(path: &Path) {
    let stderr_inode = nix::sys::stat::fstat(std::io::stderr()).map(|it| it.st_ino);
    match std::fs::metadata(path) {
        Ok(file) if file.len() > LOG_BYTES_MAX => {
            let _ = durable::rename_disposable(path, &path.with_extension("log.1"));
        }
        Ok(file) if stderr_inode == Ok(file.ino()) => return,
        _ => {}
    }
    if let Ok(file) = OpenOptions::new().append(true).create(true).mode(0o600).open(path) {
        let _ = nix::unistd::dup2_stdout(&file);
        let _ = nix::unistd::dup2_stderr(&file);
    }
}
