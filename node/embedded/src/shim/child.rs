//! Handles of the shim's child processes.
//!
//! The shim is a subreaper and must reap every child, also while a task still waits to learn a child's PID. So all
//! reaping happens here, and a handle never signals a PID that has been reaped and may have been reused.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::fd::AsFd;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rustix::process::{
    Pid, PidfdFlags, WaitId, WaitIdOptions, WaitOptions, WaitStatus, pidfd_open, wait, waitid,
};

use super::{process, task};
use crate::protocol::{KillScope, ProcessExit};

/// How many exits of children without a handle are remembered for `Child::adopt`.
const UNCLAIMED_MAX: usize = 1024;
const TRACER_POLL_INTERVAL: Duration = Duration::from_millis(5);

type StatusSlot = Rc<Cell<Option<WaitStatus>>>;

struct ChildTable {
    /// The children that have a handle and have not been reaped, by PID.
    running: BTreeMap<i32, StatusSlot>,
    /// Newest first.
    unclaimed: VecDeque<(Pid, WaitStatus)>,
}

thread_local! {
    static CHILDREN: RefCell<ChildTable> =
        const { RefCell::new(ChildTable { running: BTreeMap::new(), unclaimed: VecDeque::new() }) };
}

/// Reaps all children that have exited, and passes each status to the child's handle.
pub fn reap_all() {
    CHILDREN.with_borrow_mut(|table| {
        while let Ok(Some((pid, status))) = wait(WaitOptions::NOHANG) {
            match table.running.remove(&pid.as_raw_pid()) {
                Some(slot) => slot.set(Some(status)),
                None => {
                    table.unclaimed.truncate(UNCLAIMED_MAX - 1);
                    table.unclaimed.push_front((pid, status));
                }
            }
        }
    });
}

/// A child process. Dropping the handle kills it.
pub struct Child {
    pid: Pid,
    status: StatusSlot,
}

impl Child {
    /// Takes a process that the caller has just forked.
    pub fn new(pid: Pid) -> Self {
        let status = StatusSlot::default();
        CHILDREN.with_borrow_mut(|it| it.running.insert(pid.as_raw_pid(), status.clone()));
        Self { pid, status }
    }

    pub fn spawn(mut command: Command) -> io::Result<Self> {
        command.spawn().map(|it| Self::new(Pid::from_child(&it)))
    }

    /// Takes a PID that another process has reported. Fails unless it is, or has been, a child without a handle.
    pub fn adopt(pid: i32) -> io::Result<Self> {
        let pid = Pid::from_raw(pid.max(0)).ok_or(io::ErrorKind::InvalidData)?;
        if CHILDREN.with_borrow(|it| it.running.contains_key(&pid.as_raw_pid())) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let peek = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let Err(error) = waitid(WaitId::Pid(pid), peek) else { return Ok(Self::new(pid)) };
        let reaped =
            CHILDREN.with_borrow(|it| it.unclaimed.iter().copied().find(|(it, _)| *it == pid));
        let (_, status) = reaped.ok_or(error)?;
        Ok(Self { pid, status: Rc::new(Cell::new(Some(status))) })
    }

    pub fn pid(&self) -> Pid {
        self.pid
    }

    pub fn is_reaped(&self) -> bool {
        self.status.get().is_some()
    }

    /// Returns `None` until the process has been reaped.
    pub fn exit(&self) -> Option<ProcessExit> {
        let status = self.status.get()?;
        let signal = status.terminating_signal();
        let code = signal.map_or_else(|| status.exit_status().unwrap_or_default(), |it| 128 + it);
        Some(ProcessExit { finished_ms: process::now_ms(), code, signal, oom_killed: false })
    }

    /// `KillScope::All` includes the process group.
    pub fn signal(&self, signal: i32, scope: KillScope) -> io::Result<()> {
        if self.is_reaped() {
            return Ok(());
        }
        if scope == KillScope::All {
            let _ = process::kill(-self.pid.as_raw_pid(), signal); // It may not lead a group yet.
        }
        process::kill(self.pid.as_raw_pid(), signal)
    }

    pub async fn wait(&self, timeout: Duration) -> io::Result<WaitStatus> {
        if !self.is_reaped() {
            let pidfd = pidfd_open(self.pid, PidfdFlags::empty())?;
            let deadline = Instant::now() + timeout;
            task::readable(pidfd.as_fd(), deadline).await?;
            reap_all();
            // A process that is traced, as by `strace -f`, can be reaped only after its tracer has seen the exit.
            while !self.is_reaped() && Instant::now() < deadline {
                task::sleep(TRACER_POLL_INTERVAL).await;
                reap_all();
            }
        }
        self.status.get().ok_or_else(|| {
            io::Error::new(io::ErrorKind::TimedOut, format!("timed out after {timeout:?}"))
        })
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        if !self.is_reaped() {
            let _ = self.signal(libc::SIGKILL, KillScope::InitProcess); // It may be a zombie.
            CHILDREN.with_borrow_mut(|it| it.running.remove(&self.pid.as_raw_pid()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};

    use rustix::process::waitpid;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    /// Runs `body` in a process of its own, where `reap_all` cannot take the children of other tests.
    fn in_new_process(body: impl FnOnce() -> io::Result<()>) -> Pid {
        // SAFETY: the child takes no lock except the allocator's, which libc resets, and it never returns.
        let pid = unsafe { libc::fork() };
        assert!(pid >= 0, "{}", io::Error::last_os_error());
        Pid::from_raw(pid).unwrap_or_else(|| {
            process::die_with_parent();
            process::exit(i32::from(body().is_err()))
        })
    }

    #[test]
    fn exit_that_a_tracer_holds_back_is_no_timeout() {
        let (mut reader, mut writer) = io::pipe().unwrap();
        let shim = in_new_process(move || {
            process::close_descriptors_except(writer.as_fd())?;
            let child = Child::new(in_new_process(|| {
                std::thread::sleep(LONG);
                Ok(())
            }));
            writer.write_all(&child.pid().as_raw_pid().to_ne_bytes())?;
            task::block_on(child.wait(LONG)).map(drop)
        });
        let mut bytes = [0; 4];
        reader.read_exact(&mut bytes).unwrap();
        let traced = i32::from_ne_bytes(bytes);
        // SAFETY: this request takes only integers.
        let is_traced = unsafe { libc::ptrace(libc::PTRACE_SEIZE, traced, 0_usize, 0_usize) } == 0;
        process::kill(traced, libc::SIGKILL).unwrap();
        if is_traced {
            // The shim learns of the exit at once, but gets the status only after this tracer has.
            std::thread::sleep(Duration::from_millis(200));
            waitpid(Pid::from_raw(traced), WaitOptions::empty()).unwrap();
        }
        let (_, status) = waitpid(Some(shim), WaitOptions::empty()).unwrap().unwrap();
        assert_eq!(status.exit_status(), Some(0));
        if !is_traced {
            kactor_skip::skip("requires ptrace");
        }
    }
}
