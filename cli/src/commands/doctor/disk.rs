//! Checks the disk of the data directory: how fast it syncs, and how much space it has.

use std::path::Path;
use std::time::Duration;

use kactor_runtime::env::{Env, OpenMode};

use super::{CheckResult, CheckVerdict, check_result};

/// Number of syncs to measure.
const SYNC_SAMPLES: usize = 20;
/// A disk whose syncs take longer makes every write slow.
const SLOW_SYNC_THRESHOLD: Duration = Duration::from_millis(50);

/// Measures fdatasync latency with a small file where the Raft log would be.
pub(super) async fn check_disk_sync(env: &Env, dir: &Path) -> CheckResult {
    match measure_syncs(env, dir).await {
        Ok(worst) if worst > SLOW_SYNC_THRESHOLD => {
            let message = format!(
                "the slowest of {SYNC_SAMPLES} syncs took {} ms: every write waits for one; use a faster disk for --data-dir",
                worst.as_millis()
            );
            check_result("disk sync", CheckVerdict::Warn, message)
        }
        Ok(worst) => check_result(
            "disk sync",
            CheckVerdict::Pass,
            format!(
                "the slowest of {SYNC_SAMPLES} syncs took {:.1} ms",
                worst.as_secs_f64() * 1000.0
            ),
        ),
        Err(error) => check_result(
            "disk sync",
            CheckVerdict::Fail,
            format!("cannot write to {}: {error}; use another --data-dir", dir.display()),
        ),
    }
}

/// Measures in the directory or its nearest existing ancestor, so that nothing is left behind.
async fn measure_syncs(env: &Env, dir: &Path) -> std::io::Result<Duration> {
    let existing_dir = dir.ancestors().find(|it| it.is_dir()).unwrap_or(Path::new("/"));
    let path = existing_dir.join(format!(".kactor-doctor-{}", std::process::id()));
    let file = env.disk.open(&path, OpenMode::ReadWriteCreate)?;
    let result = async {
        file.allocate(4096)?;
        let mut slowest = Duration::ZERO;
        for n in 0..SYNC_SAMPLES {
            file.write_all_at(0, &[n as u8; 512])?;
            let start = env.monotonic();
            file.sync_data().await?;
            slowest = slowest.max(env.monotonic() - start);
        }
        Ok(slowest)
    };
    let result = result.await;
    env.disk.remove_file(&path)?;
    result
}

pub(super) fn check_disk_space(env: &Env, dir: &Path) -> CheckResult {
    let existing_dir = dir.ancestors().find(|it| it.exists()).unwrap_or(Path::new("/"));
    match env.disk.free_bytes(existing_dir) {
        Ok(bytes) if bytes < kactor_disk_budget::WARNING_BYTES => check_result(
            "disk space",
            CheckVerdict::Warn,
            format!(
                "{} MiB free at {}: images and logs need more",
                bytes >> 20,
                existing_dir.display()
            ),
        ),
        Ok(bytes) => check_result(
            "disk space",
            CheckVerdict::Pass,
            format!("{} GiB free at {}", bytes >> 30, existing_dir.display()),
        ),
        Err(error) => check_result(
            "disk space",
            CheckVerdict::Fail,
            format!("{}: {error}", existing_dir.display()),
        ),
    }
}

#[cfg(test)]
mod tests {
    use kactor_client::blocking::block_on;

    use super::*;

    #[test]
    fn measuring_syncs_leaves_no_files() {
        let temp = tempfile::tempdir().unwrap();
        let dir = temp.path().join("not/there/yet");
        let result = block_on(async { Ok(measure_syncs(&Env::host(), &dir).await?) });
        assert!(result.is_ok(), "{result:?}");
        assert_eq!(std::fs::read_dir(temp.path()).unwrap().count(), 0);
    }
}
