//! Three kactor control hosts as the control plane under test.

use kactor_tests::harness::{TestHosts, wait_until};

use super::control_plane::{ControlPlaneUnderTest, HOSTS, hosts_with_disks};
use crate::cluster::workload::WorkloadTarget;

pub struct KactorHosts(TestHosts);

impl KactorHosts {
    pub fn start() -> Option<Self> {
        let mut hosts = hosts_with_disks()?;
        hosts.host(0).start();
        (1..HOSTS).for_each(|index| hosts.join(index, "any"));
        hosts.wait_voters(HOSTS);
        Some(Self(hosts))
    }

    /// The process stays a zombie until the harness waits for it.
    fn has_exited(&self, host: usize) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0.all()[host].pid()));
        stat.unwrap().rsplit(") ").next().is_some_and(|it| it.starts_with('Z'))
    }
}

impl ControlPlaneUnderTest for KactorHosts {
    fn hosts(&mut self) -> &mut TestHosts {
        &mut self.0
    }

    fn target(&self) -> WorkloadTarget {
        WorkloadTarget::kactor(&self.0, &[0, 1, 2])
    }

    fn leader(&self) -> usize {
        self.0.leader()
    }

    fn spawn(&mut self, host: usize) {
        self.0.host(host).spawn_with(&[]);
    }

    fn kill(&mut self, host: usize) {
        self.0.host(host).kill();
    }

    fn stop(&mut self, host: usize) {
        let status = self.0.host(host).stop();
        assert!(status.success(), "host-{} stopped with {status}", host + 1);
    }

    fn set_paused(&mut self, host: usize, is_paused: bool) {
        if is_paused { self.0.host(host).freeze() } else { self.0.host(host).thaw() }
    }

    fn restart_exited(&mut self, host: usize, had_full_disk: bool) {
        if self.has_exited(host) {
            let status = self.0.host(host).wait_exit();
            // A failed sync ends the process by design.
            assert!(had_full_disk, "host-{} exited by itself with {status}", host + 1);
            self.spawn(host);
        }
    }

    fn remove_member(&mut self, host: usize) {
        let other = (host + 1) % HOSTS;
        let name = self.0.all()[host].name().to_owned();
        // An election can interrupt the command, before or after it has taken effect.
        wait_until("the host has left", || {
            let result = self.0.all()[other].kactor(&["leave", "--host", &name, "--yes"]);
            let status = self.0.status(other)?;
            let has_left = status["hosts"].as_array().is_some_and(|it| it.len() == HOSTS - 1);
            if result.is_ok() || has_left { Ok(()) } else { Err(result.combined()) }
        });
        self.kill(host);
        std::fs::remove_dir_all(self.0.all()[host].data_dir()).unwrap();
    }

    fn add_member(&mut self, host: usize) {
        self.0.join(host, "any");
        self.0.wait_voters(HOSTS);
    }
}
