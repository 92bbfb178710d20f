//! A file (`ballast`) that reserves disk space so that kactor can start on a full disk.
//!
//! Startup writes a few small files: the lock, certificates, kubeconfigs and the boot counter. When the disk is full,
//! each start shrinks the file by `STEP_BYTES` to make space for them. The file grows back once there is free space
//! again.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use kactor_protocol::ErrorChain;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskSpec};
use nix::fcntl::{FallocateFlags, fallocate};

use crate::DataDir;

const TASK: TaskSpec = TaskSpec::new(
    "reserved-space",
    Executor::Blocking,
    "reserves the space for a start on a full disk",
);

pub const FILE_NAME: &str = "ballast";
const RESERVED_BYTES: u64 = 16 << 20;
/// The space freed at each startup on a full disk, several times more than startup needs. The rest stays reserved in
/// case the disk fills again.
const STEP_BYTES: u64 = 4 << 20;
/// Reserving the space again must not make the store reject writes.
const FREE_BYTES_MIN_TO_RESERVE: u64 = kactor_disk_budget::STORE_BYTES + 2 * RESERVED_BYTES;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

fn path(dir: &DataDir) -> PathBuf {
    dir.root().join(FILE_NAME)
}

/// Frees space for this start if the disk is full. If that fails, the write that needs the space reports the error.
pub fn release_if_disk_is_full(env: &Env, dir: &DataDir) {
    let Ok(free_bytes) = env.disk.free_bytes(dir.root()) else { return };
    // The threshold is half of `STEP_BYTES`, so that an immediate restart does not shrink the file again.
    if free_bytes >= STEP_BYTES / 2 || !dir.is_owned_by_kactor() {
        return;
    }
    let released = File::options().write(true).open(path(dir)).and_then(|file| {
        file.set_len(file.metadata()?.len().saturating_sub(STEP_BYTES))?;
        file.sync_all() // ext4 frees the blocks with the next commit.
    });
    if released.is_ok() {
        tracing::warn!(free_bytes, "the disk is full; released reserved space in order to start");
    }
}

/// Grows the file to its full size as soon as the disk has enough free space.
pub fn reserve_when_possible(env: Env, dir: DataDir) {
    env.clone().start_task_fn(TASK, async move || Ok(try_reserve(&env, &dir)));
}

fn try_reserve(env: &Env, dir: &DataDir) -> Next {
    report::waits_for("free disk space");
    if path(dir).metadata().is_ok_and(|it| it.len() >= RESERVED_BYTES) {
        return Next::Stop;
    }
    if env.disk.free_bytes(dir.root()).is_ok_and(|it| it >= FREE_BYTES_MIN_TO_RESERVE) {
        match allocate(dir) {
            Ok(()) => return Next::Stop,
            Err(error) if error.kind() == io::ErrorKind::StorageFull => {}
            Err(error) => {
                tracing::info!(
                    error = %ErrorChain(&error),
                    "failed to reserve the disk space that lets kactor start when the disk is full"
                );
                return Next::Stop;
            }
        }
    }
    Next::After(RETRY_INTERVAL)
}

fn allocate(dir: &DataDir) -> io::Result<()> {
    let file =
        File::options().write(true).create(true).truncate(false).mode(0o600).open(path(dir))?;
    let length = libc::off_t::try_from(RESERVED_BYTES).map_err(io::Error::other)?;
    Ok(fallocate(&file, FallocateFlags::empty(), 0, length)?)
}

#[cfg(test)]
mod tests {
    use kactor_runtime::env::HostRuntime;

    use super::*;

    #[test]
    fn space_is_reserved_after_a_panic() {
        let (temp, runtime) = (tempfile::tempdir().unwrap(), HostRuntime::start());
        let (env, dir) = (runtime.env(), DataDir::find(Some(temp.path())).unwrap());
        env.task_supervisor.arm_panic("reserved-space");
        reserve_when_possible(env.clone(), dir.clone());
        let deadline = env.monotonic() + Duration::from_secs(120);
        let reserved = async {
            while !path(&dir).metadata().is_ok_and(|it| it.len() == RESERVED_BYTES) {
                assert!(env.monotonic() < deadline, "no space was reserved");
                env.sleep(Duration::from_millis(10)).await;
            }
        };
        runtime.block_on(reserved).unwrap();
        assert!(!env.task_supervisor.disarm_panic("reserved-space"));
    }
}
