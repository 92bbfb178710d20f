//! The task that limits the size of a cluster's logs.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::{Next, TaskError, TaskSpec};

use crate::cluster::LocalCluster;

const TASK: TaskSpec = TaskSpec::new("local/logs", Executor::Node, "limits the size of the logs");
const LOG_BYTES_MAX: u64 = 16 << 20;
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

pub fn start_task(env: &Env, cluster: &LocalCluster) {
    // Nodes may be added while the keeper runs.
    let logs: Vec<PathBuf> =
        cluster.possible_nodes().map(|it| it.log()).chain([cluster.keeper_log()]).collect();
    env.start_task_fn(TASK, async move || {
        let failure = |log: &PathBuf| {
            let error = limit(log, LOG_BYTES_MAX).err()?;
            Some(format!("failed to shorten {}: {error}", log.display()))
        };
        match Vec::from_iter(logs.iter().filter_map(failure)) {
            failures if failures.is_empty() => Ok(Next::After(CHECK_INTERVAL)),
            failures => Err(TaskError::several(failures)),
        }
    });
}

/// Copies and truncates, because the writer keeps the file open. A node that has never run has no log.
fn limit(log: &Path, bytes_max: u64) -> std::io::Result<()> {
    if log.metadata().is_ok_and(|it| it.len() > bytes_max) {
        let _ = fs::copy(log, log.with_extension("log.1")); // On a full disk, truncating matters more.
        File::create(log)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_log_moves_aside() {
        for (before, expected) in [
            (None, [None, None]),
            (Some("abc"), [Some("abc"), None]),
            (Some("abcd"), [Some(""), Some("abcd")]),
        ] {
            let temp = tempfile::tempdir().unwrap();
            let files = ["a.log", "a.log.1"].map(|it| temp.path().join(it));
            before.into_iter().for_each(|it| fs::write(&files[0], it).unwrap());
            limit(&files[0], 3).unwrap();
            let after = files.map(|it| fs::read_to_string(it).ok());
            assert_eq!(after.each_ref().map(Option::as_deref), expected);
        }
    }
}
