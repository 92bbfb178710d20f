//! Kills the child processes of timed-out exec commands. A runtime kills only the process that it started.
//!
//! Each command is the leader of a new process session (`setsid`). When its `ExecSync` call is canceled, this module
//! waits for the runtime to kill that leader and then kills the rest of the session.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use kactor_runtime::env::Executor;
use nix::sys::signal::Signal;

use crate::driver::CriDriverInner;
use crate::signal;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const POLLS_MAX: u32 = 100;

/// A pending `ExecSync` call. Dropping it before the response arrives kills all of the command's processes.
pub struct ExecSyncGuard<'a, T> {
    call: Option<BoxFuture<'a, T>>,
    inner: Arc<CriDriverInner>,
    /// The container's cgroup.
    cgroup: String,
    /// Session leaders that existed before the call.
    existing_leaders: BTreeSet<i32>,
}

impl<'a, T> ExecSyncGuard<'a, T> {
    pub fn new(inner: &Arc<CriDriverInner>, cgroup: String, call: BoxFuture<'a, T>) -> Self {
        let existing_leaders = session_leaders(inner, &cgroup);
        Self { call: Some(call), inner: inner.clone(), cgroup, existing_leaders }
    }

    pub async fn wait(mut self) -> T {
        let call = self.call.as_mut().expect("the call is cleared only after it completes");
        let result = call.await;
        self.call = None;
        result
    }
}

impl<T> Drop for ExecSyncGuard<'_, T> {
    fn drop(&mut self) {
        let Some(call) = self.call.take() else { return };
        let leaders_at_cancel = session_leaders(&self.inner, &self.cgroup);
        drop(call); // Cancels the RPC, so the runtime kills the leader.
        let (inner, cgroup) = (self.inner.clone(), std::mem::take(&mut self.cgroup));
        let existing_leaders = std::mem::take(&mut self.existing_leaders);
        self.inner.env.spawn(Executor::Node, async move {
            let mut new_leaders: BTreeSet<i32> =
                leaders_at_cancel.difference(&existing_leaders).copied().collect();
            for _ in 0..POLLS_MAX {
                inner.env.sleep(POLL_INTERVAL).await;
                let current = session_leaders(&inner, &cgroup);
                if new_leaders.is_empty() {
                    new_leaders.extend(current.difference(&existing_leaders)); // The command had not started yet at cancellation.
                    continue;
                }
                new_leaders.difference(&current).for_each(|it| kill_session(&inner, &cgroup, *it));
                new_leaders.retain(|it| current.contains(it));
                if new_leaders.is_empty() {
                    return;
                }
            }
        });
    }
}

fn session_leaders(inner: &CriDriverInner, cgroup: &str) -> BTreeSet<i32> {
    let pids = inner.hierarchy.pids(cgroup);
    pids.into_iter().filter(|it| session_of(*it) == Some(*it)).collect()
}

fn kill_session(inner: &CriDriverInner, cgroup: &str, session: i32) {
    for pid in inner.hierarchy.pids(cgroup) {
        if session_of(pid) == Some(session) {
            signal::send(pid, Signal::SIGKILL);
        }
    }
}

fn session_of(pid: i32) -> Option<i32> {
    parse_session_id(&std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

/// Parses `/proc/<pid>/stat`. The command name may contain anything; after it come state, parent, process group and
/// session.
fn parse_session_id(stat: &str) -> Option<i32> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(3)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_session_id_from_proc_stat() {
        assert_eq!(parse_session_id("1373 (sleep) S 1315 1367 1366 0 -1"), Some(1366));
        assert_eq!(parse_session_id("7 (a) b (c) R 1 2 3 4"), Some(3));
        assert_eq!(parse_session_id(""), None);
    }
}
