//! The child process: reads one job from standard input, and writes events and the result to standard output.

use std::io::{Read, Write};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use kactor_restic::{DirectoryStore, Error, Event, Outcome, RepositoryAccess, Store};
use rustix::process::Signal;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

use super::bucket::BucketStore;
use super::job::{ChildMessage, Job, JobLocation};

/// The application may be paused by a hook meanwhile, so this is short.
const LOCK_WAIT: Duration = Duration::from_secs(30);
/// rustic starts several threads with buffers for each core that it may use.
const CORES_MAX: usize = 4;
/// A directory's entries are all in memory at once, and a tenant decides how many there are.
const RESIDENT_BYTES_MAX: usize = 2 << 30;

/// The entry point of [`COMMAND`](super::COMMAND). It must run before any thread is started.
pub fn child_main() -> ExitCode {
    limit_resources();
    // Other threads of rustic would wait forever for one that has panicked.
    std::panic::set_hook(Box::new(|panic| abort(&panic.to_string())));
    let result = run_job();
    let code = if result.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    send(&ChildMessage::Finished(Box::new(result)));
    code
}

/// The job also works where these calls are denied, so errors are ignored.
fn limit_resources() {
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    let _ = std::fs::write("/proc/self/comm", "kactor-backup");
    // When memory is short, the kernel ends this process before a pod or the host.
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");
    let Ok(allowed) = sched_getaffinity(None) else { return };
    let cores: Vec<usize> = (0..CpuSet::MAX_CPU).filter(|it| allowed.is_set(*it)).collect();
    if cores.len() > CORES_MAX {
        // Concurrent jobs should not all get the same cores.
        let (first, mut chosen) = (std::process::id() as usize % cores.len(), CpuSet::new());
        for core in cores.iter().cycle().skip(first).take(CORES_MAX) {
            chosen.set(*core);
        }
        let _ = sched_setaffinity(None, &chosen);
    }
}

fn run_job() -> Result<Outcome, Error> {
    let mut input = Vec::new();
    std::io::stdin().read_to_end(&mut input).map_err(|it| Error::failed("read the job", &it))?;
    let job: Job =
        serde_json::from_slice(&input).map_err(|it| Error::failed("read the job", &it))?;
    let store: Arc<dyn Store> = match job.location {
        JobLocation::Directory(dir) => Arc::new(DirectoryStore::new(dir)),
        JobLocation::S3(location) => {
            let store = location.into_config().and_then(BucketStore::new);
            Arc::new(store.map_err(|it| Error::failed("set up the S3 client", &it))?)
        }
    };
    let access = RepositoryAccess { store, password: job.password, lock_wait: LOCK_WAIT };
    kactor_restic::run(&access, &job.operation, &|event: Event| {
        if resident_bytes().is_some_and(|it| it > RESIDENT_BYTES_MAX) {
            abort("it needs more than 2 GiB of memory; a directory may have too many entries");
        }
        send(&ChildMessage::Event(event));
    })
}

fn resident_bytes() -> Option<usize> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    Some(statm.split(' ').nth(1)?.parse::<usize>().ok()? * rustix::param::page_size())
}

/// Exits if the host no longer reads.
fn send(message: &ChildMessage) {
    let mut line = serde_json::to_vec(message).unwrap_or_default();
    line.push(b'\n');
    let mut stdout = std::io::stdout().lock();
    if stdout.write_all(&line).and_then(|()| stdout.flush()).is_err() {
        std::process::exit(1);
    }
}

/// Ends the process at once, which is as safe as a kill.
fn abort(cause: &str) {
    send(&ChildMessage::Finished(Box::new(Err(Error::failed("finish the operation", &cause)))));
    std::process::exit(1);
}
