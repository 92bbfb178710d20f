//! The child process: reads one job from standard input, and writes events and the result to standard output.

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use kactor_restic::{
    Caller, DirectoryStore, Error, Event, Outcome, Pause, RepositoryAccess, ReserveFn,
    SpaceRequest, Store,
};
use kactor_runtime::env::Env;
use rustix::process::Signal;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use serde::de::DeserializeOwned;

use super::bucket::BucketStore;
use super::job::{ChildMessage, Job, JobLocation, JobRepository};

/// The application may be paused by a hook meanwhile, so this is short.
const LOCK_WAIT: Duration = Duration::from_secs(30);
/// rustic starts several threads with buffers for each core that it may use.
const CORES_MAX: usize = 4;
/// Each file takes memory, and a tenant decides how many there are. The limit is a quarter of the host's, or this.
const MEMORY_LIMIT_MIN: usize = 2 << 30;

/// The entry point of [`COMMAND`](super::COMMAND). It must run before any thread is started.
pub fn child_main() -> ExitCode {
    limit_resources();
    // Other threads of rustic would wait forever for one that has panicked.
    std::panic::set_hook(Box::new(|panic| abort(&panic.to_string())));
    let result = run_job();
    let has_succeeded = match &result {
        Ok(Outcome::Backup(results)) => results.iter().all(Result::is_ok),
        other => other.is_ok(),
    };
    let code = if has_succeeded { ExitCode::SUCCESS } else { ExitCode::FAILURE };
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
    let job: Job = receive().map_err(|it| Error::failed("read the job", &it))?;
    let (mut repositories, mut buckets, mut env) = (Vec::new(), Vec::new(), None::<Env>);
    let reserve = job.reserves_space.then_some(reserve_space as ReserveFn);
    for JobRepository { location, password } in job.repositories {
        let store: Arc<dyn Store> = match location {
            JobLocation::Directory(dir) => Arc::new(DirectoryStore::new(dir, reserve)),
            JobLocation::S3(location) => {
                let env: &Env = env.get_or_insert_with(Env::host);
                let store = location
                    .into_config()
                    .and_then(|it| BucketStore::new(env, &it, job.first_contact));
                let store =
                    Arc::new(store.map_err(|it| Error::failed("set up the S3 client", &it))?);
                buckets.push(store.clone());
                store
            }
        };
        repositories.push(RepositoryAccess { store, password, lock_wait: LOCK_WAIT });
    }
    kactor_restic::run(&repositories, &job.operation, &HostPipes { buckets })
}

struct HostPipes {
    buckets: Vec<Arc<BucketStore>>,
}

impl Caller for HostPipes {
    fn on_event(&self, event: Event) {
        let host = rustix::system::sysinfo();
        let quarter = (host.totalram as usize / 4).saturating_mul(host.mem_unit as usize);
        let limit = quarter.max(MEMORY_LIMIT_MIN);
        if resident_bytes().is_some_and(|it| it > limit) {
            let gib = limit >> 30;
            abort(&format!(
                "it needs more than {gib} GiB of memory; the volume has too many files"
            ));
        }
        let is_waiting =
            matches!(event, Event::Progress(_)) && self.buckets.iter().any(|it| it.is_failing());
        send(&ChildMessage::Event(if is_waiting { Event::WaitingForStore } else { event }));
    }

    fn freeze(&self) -> Result<(), String> {
        send(&ChildMessage::Freeze);
        receive::<Result<(), String>>().map_err(|it| it.to_string())?
    }

    fn have_hooks_held(&self) -> bool {
        send(&ChildMessage::ConfirmHooks);
        receive().unwrap_or_default()
    }

    fn thaw(&self) -> Pause {
        send(&ChildMessage::Thaw);
        receive().unwrap_or_default()
    }
}

fn reserve_space(dir: &Path, request: SpaceRequest) -> Result<(), String> {
    send(&ChildMessage::Reserve(dir.to_owned(), request));
    receive::<Result<(), String>>().map_err(|it| it.to_string())?
}

fn receive<T: DeserializeOwned>() -> std::io::Result<T> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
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
