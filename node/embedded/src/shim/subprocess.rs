//! Runs hooks and installed runtimes from the shim.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};

use super::child::Child;
use super::process;

/// How long the shim waits for one step of a start. It is below the driver's timeout, so that the cause is reported.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(50);
const OUTPUT_BYTES_MAX: u64 = 4096;

/// Returns a command that does not inherit the shim's blocked signals.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    let reset = || {
        process::reset_inherited_state();
        Ok(())
    };
    // SAFETY: the shim is single-threaded, so the child may run any code.
    unsafe { command.pre_exec(reset) };
    command
}

/// Waits for the command to exit, and kills it after `timeout`.
pub async fn run(command: Command, timeout: Duration) -> io::Result<ExitStatus> {
    Ok(ExitStatus::from_raw(Child::spawn(command)?.wait(timeout).await?.as_raw()))
}

/// A command's input or output. Unlike a pipe, it blocks neither side.
pub struct MemoryFile(File);

impl MemoryFile {
    pub fn new(content: &[u8]) -> io::Result<Self> {
        let file = File::from(memfd_create(c"stream", MemfdFlags::CLOEXEC)?);
        file.write_all_at(content, 0)?;
        Ok(Self(file))
    }

    pub fn stdio(&self) -> io::Result<Stdio> {
        self.0.try_clone().map(Stdio::from)
    }

    pub fn tail(&self) -> String {
        read_tail(&self.0).unwrap_or_default()
    }
}

/// Returns the end of a file, where programs put their errors.
pub fn read_tail(file: &File) -> io::Result<String> {
    let mut bytes = vec![0; OUTPUT_BYTES_MAX as usize];
    let n = file.read_at(&mut bytes, file.metadata()?.len().saturating_sub(OUTPUT_BYTES_MAX))?;
    Ok(String::from_utf8_lossy(&bytes[..n]).trim().to_owned())
}
