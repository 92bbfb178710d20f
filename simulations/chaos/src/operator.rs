//! The operator's process: starts it outside the cluster's seccomp filter, and kills it with its process group.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::Context;
use kactor_runtime::env::{Env, Executor};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process_group};

/// How much of the end of the operator's output is kept.
const LOG_BYTES_MAX: u64 = 256 * 1024;
/// The file is cut back to that end when it exceeds this size.
const LOG_FILE_BYTES_MAX: u64 = 16 * LOG_BYTES_MAX;
/// The executor whose thread is started before the filter is installed.
pub(crate) const UNFILTERED: Executor = Executor::Node;

pub(crate) struct Operator {
    pub outside: Env,
    pub command: Box<dyn Fn() -> Command + Send + Sync>,
    pub kill_orphans: fn(),
    pub log: PathBuf,
    pub child: Mutex<Option<Child>>,
}

impl Operator {
    pub async fn start(&self) -> anyhow::Result<()> {
        let log = File::options().append(true).create(true).open(&self.log)?;
        let mut command = (self.command)();
        command.process_group(0).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let program = command.get_program().display().to_string();
        let child = self.outside.run_on(UNFILTERED, async move { command.spawn() }).await;
        *self.child.lock() = Some(child.with_context(|| format!("failed to run {program}"))?);
        Ok(())
    }

    pub fn is_running(&self) -> bool {
        self.child.lock().is_some()
    }

    pub fn kill(&self) {
        if let Some(mut child) = self.child.lock().take() {
            let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
            let _ = child.kill();
            let _ = child.wait();
            (self.kill_orphans)();
        }
    }

    /// Returns the status if the process has exited by itself.
    pub fn reap(&self) -> Option<ExitStatus> {
        let status = self.child.lock().as_mut()?.try_wait().ok()??;
        self.kill();
        Some(status)
    }

    /// The operator appends, so it continues at the new end.
    pub fn trim_log(&self) {
        if self.log.metadata().is_ok_and(|it| it.len() > LOG_FILE_BYTES_MAX) {
            let _ = std::fs::write(&self.log, self.read_log());
        }
    }

    pub fn read_log(&self) -> String {
        let mut bytes = Vec::new();
        if let Ok(mut file) = File::open(&self.log) {
            // This fails for a shorter file, which is then read from its start.
            let _ = file.seek(SeekFrom::End(-(LOG_BYTES_MAX as i64)));
            let _ = file.take(LOG_BYTES_MAX).read_to_end(&mut bytes);
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }
}
