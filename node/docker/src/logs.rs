//! Copies each container's output from dockerd's log to its CRI log file, without loss if either side crashes.
//!
//! dockerd stores the output (json-file), and one copier per container follows it. After a broken stream or a restart
//! of kactor, the copier rereads from shortly before the file's last entry and skips duplicates (see `log_entries`).
//! When the container exits, the copier reads once more to the end. Only then is the container reported as exited, so
//! that readers never see an incomplete log. A per-container lock keeps two kactor processes from copying the same log.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use http_body_util::BodyExt;
use kactor_drivers::cri_log::CriLog;
use kactor_drivers::{ContainerSpec, DriverError, Terminal};
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::task::TaskSpec;
use kactor_runtime::{report, watch};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot};

use crate::engine::{DockerEngine, status_code};
use crate::frames::DockerFrameDecoder;
use crate::log_entries::{LogEntryError, LogResumeState, LogSplitter};
use crate::raw_streams::{self, DockerStreamError};

const PUMP: TaskSpec = TaskSpec::new("docker/log", Executor::Node, "copies a container's log");
/// Delay between attempts, and between checks of a lock that another kactor process holds.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long reporting a container's exit may wait for its log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of queued rotation requests.
const ROTATION_REQUESTS_MAX: usize = 4;

type RotateReply = oneshot::Sender<std::io::Result<()>>;

struct LogCopierHandle {
    done: watch::Receiver<bool>,
    /// Waiting for this copier has timed out once, so it is not waited for again.
    has_timed_out: bool,
    rotate: mpsc::Sender<RotateReply>,
}

/// A driver's log copiers, by Docker container ID.
pub struct LogCopiers {
    engine: Arc<DockerEngine>,
    env: Env,
    dir: PathBuf,
    copiers: Mutex<BTreeMap<String, LogCopierHandle>>,
}

impl LogCopiers {
    /// `dir` holds the lock files.
    pub fn new(engine: Arc<DockerEngine>, env: Env, dir: PathBuf) -> Self {
        Self { engine, env, dir, copiers: Mutex::new(BTreeMap::new()) }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, LogCopierHandle>> {
        self.copiers.lock()
    }

    /// Starts copying a container's log, unless that is already running.
    pub fn start(&self, docker_id: &str, spec: &ContainerSpec) {
        let mut copiers = self.lock();
        if copiers.contains_key(docker_id) {
            return;
        }
        let (finished, done) = watch::channel(false);
        let (rotate, rotations) = mpsc::channel(ROTATION_REQUESTS_MAX);
        copiers
            .insert(docker_id.to_owned(), LogCopierHandle { done, has_timed_out: false, rotate });
        drop(copiers);
        let mut copier = LogCopier {
            engine: self.engine.clone(),
            env: self.env.clone(),
            docker_id: docker_id.to_owned(),
            spec: spec.clone(),
            lock_path: self.dir.join(format!("{docker_id}.lock")),
            rotations,
        };
        self.env.start_pump(PUMP.instance(&spec.id), async move || {
            copier.run().await;
            let _ = finished.send(true); // There may be no receiver.
        });
    }

    /// Waits until an exited container's log is complete. Times out, so that a full disk does not hide the exit.
    pub async fn wait_until_copied(&self, docker_id: &str) {
        let done =
            self.lock().get(docker_id).filter(|it| !it.has_timed_out).map(|it| it.done.clone());
        if let Some(mut done) = done {
            tokio::select! {
                biased;
                _ = done.wait_for(|it| *it) => {}
                () = self.env.sleep(FLUSH_TIMEOUT) => {
                    tracing::warn!(container = docker_id, "timed out copying an exited container's log; it may be incomplete");
                    if let Some(copier) = self.lock().get_mut(docker_id) {
                        copier.has_timed_out = true;
                    }
                }
            }
        }
    }

    pub fn remove(&self, docker_id: &str) {
        self.lock().remove(docker_id);
        let _ = std::fs::remove_file(self.dir.join(format!("{docker_id}.lock"))); // The file may not exist.
    }

    pub async fn rotate(&self, docker_id: &str, spec: &ContainerSpec) -> Result<(), DriverError> {
        let io_error = |it| DriverError::io(format!("rotating the log of {}", spec.id), it);
        let rotate = self.lock().get(docker_id).map(|it| it.rotate.clone());
        let (reply, reply_receiver) = oneshot::channel();
        if let Some(rotate) = rotate
            && rotate.send(reply).await.is_ok()
            && let Ok(result) = reply_receiver.await
        {
            return result.map_err(io_error);
        }
        // No copier is running, so rotate the file directly.
        let log = CriLog::open(&spec.log_path, spec.log_bytes_max, spec.log_files_max);
        log.and_then(|mut it| it.rotate()).map_err(io_error)
    }
}

struct LogCopier {
    engine: Arc<DockerEngine>,
    env: Env,
    docker_id: String,
    spec: ContainerSpec,
    lock_path: PathBuf,
    rotations: mpsc::Receiver<RotateReply>,
}

/// How one attempt to copy the log ended.
enum CopyOutcome {
    /// dockerd closed the stream.
    EndOfStream,
    /// The container no longer exists.
    Gone,
    Failed(String),
}

impl LogCopier {
    async fn run(&mut self) {
        report::waits_for("the lock of the log");
        let Some(_lock) = self.acquire_lock().await else { return };
        report::waits_for("output of the container");
        let env = self.env.clone();
        loop {
            let exited = self.has_exited().await;
            match env.report_success_once_stable(self.copy_once(exited != Some(true))).await {
                CopyOutcome::Gone => return,
                // The container had exited before this attempt began, so the log is complete.
                CopyOutcome::EndOfStream if exited == Some(true) => return,
                CopyOutcome::EndOfStream if self.has_exited().await == Some(true) => continue,
                CopyOutcome::EndOfStream => report::success(),
                CopyOutcome::Failed(reason) if self.has_exited().await.is_some() => {
                    report::result(Err(format!("failed to copy the container's log: {reason}")));
                }
                // That dockerd is down is one problem, not one for each container.
                CopyOutcome::Failed(reason) => report::error("failed to reach dockerd", reason),
            }
            self.env.sleep(RETRY_DELAY).await;
        }
    }

    /// Waits for the container's lock. Returns `None` if the container is removed while the lock file cannot be opened.
    async fn acquire_lock(&mut self) -> Option<File> {
        loop {
            let opened = File::options().create(true).append(true).open(&self.lock_path);
            match opened.map(|it| it.try_lock().map(|()| it)) {
                Ok(Ok(file)) => return Some(file),
                Ok(Err(_)) => {} // Another kactor process is copying this log. Take over when that process exits.
                Err(error) => {
                    let path = self.lock_path.display();
                    report::result(Err(format!("failed to open {path}: {error}")));
                    // A rotation request is dropped, so that its sender rotates the file itself.
                    if matches!(
                        self.rotations.try_recv(),
                        Err(mpsc::error::TryRecvError::Disconnected)
                    ) {
                        return None;
                    }
                }
            }
            self.env.sleep(RETRY_DELAY).await;
        }
    }

    /// Returns whether the container has exited, or `None` if dockerd does not report it.
    async fn has_exited(&self) -> Option<bool> {
        match self.engine.docker.inspect_container(&self.docker_id, None).await {
            Ok(it) => it.state.and_then(|it| it.running).map(|it| !it),
            Err(error) => (status_code(&error) == Some(404)).then_some(true),
        }
    }

    async fn copy_once(&mut self, follow: bool) -> CopyOutcome {
        let spec = &self.spec;
        let io_failure =
            |it: std::io::Error| CopyOutcome::Failed(format!("{}: {it}", spec.log_path.display()));
        let resume = match LogResumeState::read(&spec.log_path, spec.log_files_max) {
            Ok(resume) => resume,
            Err(error) => return io_failure(error),
        };
        let log = match CriLog::open(&spec.log_path, spec.log_bytes_max, spec.log_files_max) {
            Ok(log) => log,
            Err(error) => return io_failure(error),
        };
        let path = format!(
            "/containers/{}/logs?stdout=1&stderr=1&timestamps=1&follow={}&since={}",
            self.docker_id,
            u8::from(follow),
            resume.since_s
        );
        match raw_streams::get_stream(&self.engine, &self.env, &path).await {
            Ok(body) => self.copy(body, log, resume).await,
            Err(DockerStreamError::Status(404, _)) => CopyOutcome::Gone,
            Err(DockerStreamError::Status(_, reason)) => CopyOutcome::Failed(reason),
            Err(DockerStreamError::Unreachable(error)) => CopyOutcome::Failed(error.to_string()),
        }
    }

    async fn copy(
        &mut self,
        mut body: hyper::body::Incoming,
        mut log: CriLog,
        mut resume: LogResumeState,
    ) -> CopyOutcome {
        let mut splitter = match self.spec.terminal {
            Terminal::None => LogSplitter::Framed(DockerFrameDecoder::default()),
            Terminal::Tty => LogSplitter::Terminal(BytesMut::new()),
        };
        loop {
            let frame = tokio::select! {
                biased;
                Some(reply) = self.rotations.recv() => {
                    let _ = reply.send(log.rotate()); // The caller may be gone.
                    continue;
                }
                frame = body.frame() => frame,
            };
            let is_eof = frame.is_none();
            match frame {
                Some(Ok(frame)) => {
                    if let Some(bytes) = frame.data_ref() {
                        splitter.push(bytes);
                    }
                }
                Some(Err(error)) => return CopyOutcome::Failed(error.to_string()),
                None => {}
            }
            log.reopen_if_moved();
            if let Err(error) = drain(&mut splitter, is_eof, &mut log, &mut resume) {
                return CopyOutcome::Failed(error.to_string());
            }
            if is_eof {
                return CopyOutcome::EndOfStream;
            }
        }
    }
}

fn drain(
    splitter: &mut LogSplitter,
    is_eof: bool,
    log: &mut CriLog,
    resume: &mut LogResumeState,
) -> Result<(), LogEntryError> {
    loop {
        let entry = match splitter.next_entry()? {
            Some(entry) => entry,
            None if is_eof => match splitter.finish()? {
                Some(entry) => entry,
                None => return Ok(()),
            },
            None => return Ok(()),
        };
        if !resume.take_duplicate(&entry) {
            log.write(&entry.time, entry.stream.name(), entry.tag, &entry.text)
                .map_err(LogEntryError::Write)?;
        }
    }
}
