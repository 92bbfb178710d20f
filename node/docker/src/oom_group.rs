//! Sets `memory.oom.group` in a container's cgroup (v2 only), for which Docker's API has no field, and detects OOM
//! kills that dockerd misses.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use kactor_drivers::cgroups::CgroupDriver;
use kactor_drivers::cgroups::{Hierarchy, parse_keyed_value};
use kactor_drivers::spec::OOM_GROUP_FILE;
use kactor_drivers::{ContainerState, ContainerStatus, ExitReason, SandboxId, SandboxStatus};

use crate::config::pod_cgroup;
use crate::driver::{DockerDriverInner, QOS_CLASSES};

/// The exit code of a process that SIGKILL has killed.
const SIGKILL_EXIT_CODE: i32 = 137;

impl DockerDriverInner {
    /// Creates the container's cgroup and sets `memory.oom.group`. Call this before the container starts. runc accepts
    /// an existing empty cgroup, but a systemd scope cannot be created in advance.
    pub fn prepare_oom_group(&self, pod: &SandboxId, docker_id: &str) {
        if self.engine.cgroup_driver == CgroupDriver::Cgroupfs
            && let Some(cgroup) = self.container_cgroup(pod, docker_id)
            && fs::create_dir(&cgroup).is_ok()
        {
            self.set_oom_group(pod, docker_id);
        }
    }

    /// Sets `memory.oom.group`. Call this after the container starts and after each update, since systemd then restores
    /// its own value.
    pub fn set_oom_group(&self, pod: &SandboxId, docker_id: &str) {
        let Some(cgroup) = self.container_cgroup(pod, docker_id) else { return };
        match enable_oom_group(&cgroup) {
            // A container that has exited has no cgroup.
            Err(error) if cgroup.exists() => {
                tracing::warn!(%error, cgroup = %cgroup.display(), "failed to set memory.oom.group");
            }
            _ => {}
        }
    }

    /// Corrects the exit reason of a container whose OOM kill dockerd has missed. dockerd only learns of the kill from
    /// containerd's OOM event, which can come after the exit or not at all (containerd issue 8180).
    pub fn detect_missed_oom_kill(&self, sandbox: &mut SandboxStatus) {
        let Hierarchy::V2(_) = self.hierarchy else { return };
        let pod = &sandbox.spec;
        attribute_oom_kill(&mut sandbox.containers, || {
            let path = pod_cgroup(self.engine.cgroup_driver, &self.node_id, pod.qos, &pod.id).path;
            let cgroup = self.hierarchy.dir("memory", &path)?;
            fs::read_to_string(cgroup.join("memory.events")).ok()
        });
    }

    fn container_cgroup(&self, pod: &SandboxId, docker_id: &str) -> Option<PathBuf> {
        let Hierarchy::V2(_) = self.hierarchy else { return None };
        let cgroup_driver = self.engine.cgroup_driver;
        let paths =
            QOS_CLASSES.iter().map(|qos| pod_cgroup(cgroup_driver, &self.node_id, *qos, pod).path);
        let mut parents = paths.filter_map(|it| self.hierarchy.dir("memory", &it));
        Some(parents.find(|it| it.exists())?.join(match cgroup_driver {
            CgroupDriver::Cgroupfs => docker_id.to_owned(),
            CgroupDriver::Systemd => format!("docker-{docker_id}.scope"),
        }))
    }
}

/// Marks a container as OOM-killed if the `memory.events` file of its pod records an OOM kill. That file does not name
/// the container, so this only applies if no container has restarted and exactly one has died of SIGKILL.
fn attribute_oom_kill(
    containers: &mut [ContainerStatus],
    read_pod_events: impl FnOnce() -> Option<String>,
) {
    if containers.iter().any(|it| it.spec.id.attempt > 0) {
        return;
    }
    let mut killed = containers.iter_mut().filter_map(|it| match &mut it.state {
        ContainerState::Exited { exit_code: SIGKILL_EXIT_CODE, reason, .. } => Some(reason),
        _ => None,
    });
    let (Some(reason), None) = (killed.next(), killed.next()) else { return };
    if *reason == ExitReason::Error
        && let Some(events) = read_pod_events()
        && matches!(parse_keyed_value(&events, "oom_kill"), Some(1..))
    {
        *reason = ExitReason::OomKilled;
    }
}

/// Writes the flag. If the kernel OOM-killed a single process before the flag was set, this kills the remaining
/// processes.
fn enable_oom_group(cgroup: &Path) -> io::Result<()> {
    fs::write(cgroup.join(OOM_GROUP_FILE), "1")?;
    let events = fs::read_to_string(cgroup.join("memory.events"))?;
    match parse_keyed_value(&events, "oom_kill") {
        Some(1..) => fs::write(cgroup.join("cgroup.kill"), "1"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use kactor_drivers::{ContainerId, ContainerSpec, SandboxSpec};
    use kactor_protocol::Timestamp;

    use super::*;

    fn exited(attempt: u32, exit_code: i32, reason: ExitReason) -> ContainerStatus {
        let sandbox = SandboxSpec::new("u-1", "default", "web").id;
        let id = ContainerId { sandbox, name: "main".to_owned(), attempt };
        ContainerStatus {
            spec: ContainerSpec::new(id, "r.io/app:1", "/log"),
            runtime_id: String::new(),
            image_id: String::new(),
            created: Timestamp::EPOCH,
            state: ContainerState::Exited {
                started: Some(Timestamp::EPOCH),
                finished: Timestamp::EPOCH,
                exit_code,
                signal: None,
                reason,
                message: String::new(),
            },
            warnings: Vec::new(),
            user: None,
        }
    }

    #[test]
    fn attributes_oom_kill_only_to_the_single_killed_container() {
        use ExitReason::{Completed, Error, OomKilled};
        let (one_kill, no_kill) = (Some("oom 1\noom_kill 1\n"), Some("oom 1\noom_kill 0\n"));
        // Each container has an attempt, an exit code, the reason from dockerd and the expected reason.
        for (case, events, exits) in [
            ("missed kill", one_kill, vec![(0, 137, Error, OomKilled)]),
            ("reported kill", one_kill, vec![(0, 137, OomKilled, OomKilled)]),
            ("other SIGKILL", no_kill, vec![(0, 137, Error, Error)]),
            ("no cgroup", None, vec![(0, 137, Error, Error)]),
            ("other exit code", one_kill, vec![(0, 1, Error, Error)]),
            ("restarted", one_kill, vec![(1, 137, Error, Error)]),
            (
                "other completed",
                one_kill,
                vec![(0, 0, Completed, Completed), (0, 137, Error, OomKilled)],
            ),
            ("other restarted", one_kill, vec![(1, 1, Error, Error), (0, 137, Error, Error)]),
            ("other killed", one_kill, vec![(0, 137, Error, Error), (0, 137, Error, Error)]),
            (
                "other OOM-killed",
                one_kill,
                vec![(0, 137, OomKilled, OomKilled), (0, 137, Error, Error)],
            ),
        ] {
            let mut containers: Vec<_> = exits.iter().map(|it| exited(it.0, it.1, it.2)).collect();
            attribute_oom_kill(&mut containers, || events.map(str::to_owned));
            for (container, (attempt, exit_code, _, expected)) in containers.iter().zip(exits) {
                assert_eq!(container.state, exited(attempt, exit_code, expected).state, "{case}");
            }
        }
    }

    #[test]
    fn kills_container_that_already_had_an_oom_kill() {
        for (events, is_killed) in [("oom 0\noom_kill 0\n", false), ("oom 1\noom_kill 1\n", true)] {
            let cgroup = tempfile::tempdir().unwrap();
            fs::write(cgroup.path().join("memory.events"), events).unwrap();
            enable_oom_group(cgroup.path()).unwrap();
            assert_eq!(fs::read_to_string(cgroup.path().join(OOM_GROUP_FILE)).unwrap(), "1");
            assert_eq!(cgroup.path().join("cgroup.kill").exists(), is_killed);
        }
    }
}
