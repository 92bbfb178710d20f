//! Runs code inside another network namespace.
//!
//! The namespace is a property of a thread, so each call uses a short-lived thread: an executor thread that failed to
//! switch back would run all later tasks inside a pod. This is the only module in the crate that uses threads. A socket
//! stays in the namespace that created it, so callers open sockets inside and wait on them outside.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sched::{CloneFlags, setns, unshare};

#[derive(Debug, thiserror::Error)]
pub enum NetnsError {
    #[error("failed to open network namespace {}", path.display())]
    Open { path: PathBuf, source: io::Error },
    #[error("failed to enter network namespace {} (requires root)", path.display())]
    Enter { path: PathBuf, source: io::Error },
    #[error("failed to create a network namespace (requires root)")]
    Create { source: io::Error },
    #[error("failed to spawn a thread")]
    Thread { source: io::Error },
}

/// Opens the namespace file, for example to move a link into it.
pub fn open(path: &Path) -> Result<File, NetnsError> {
    File::open(path).map_err(|source| NetnsError::Open { path: path.to_owned(), source })
}

/// Returns whether `path` is a namespace and not just its leftover mount point, which remains after a reboot if `/run`
/// is persistent.
pub fn exists(path: &Path) -> bool {
    // All namespace files are on the same device (nsfs).
    let device = |it: &Path| std::fs::metadata(it).map(|it| it.dev()).ok();
    device(path).is_some_and(|it| device(Path::new("/proc/self/ns/net")) == Some(it))
}

/// Runs `work` on a thread inside the namespace, and waits for it. `work` must not block for long.
pub fn run_in<T: Send>(path: &Path, work: impl FnOnce() -> T + Send) -> Result<T, NetnsError> {
    let namespace = open(path)?;
    run_on_thread(|| {
        setns(&namespace, CloneFlags::CLONE_NEWNET)
            .map_err(|it| NetnsError::Enter { path: path.to_owned(), source: it.into() })?;
        Ok(work())
    })
}

/// Like `run_in`, in a new namespace. The kernel removes it afterward, with all that `work` has created in it.
pub(crate) fn run_in_new<T: Send>(work: impl FnOnce() -> T + Send) -> Result<T, NetnsError> {
    run_on_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET).map_err(|it| NetnsError::Create { source: it.into() })?;
        Ok(work())
    })
}

fn run_on_thread<T: Send>(
    work: impl FnOnce() -> Result<T, NetnsError> + Send,
) -> Result<T, NetnsError> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().name("netns".to_owned());
        let thread =
            thread.spawn_scoped(scope, work).map_err(|source| NetnsError::Thread { source })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
