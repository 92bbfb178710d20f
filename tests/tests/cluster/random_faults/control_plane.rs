//! What the faults need from a replicated API server, be it kactor or Kubernetes.

use kactor_tests::harness::TestHosts;

use crate::cluster::workload::WorkloadTarget;

pub const HOSTS: usize = 3;

/// Three hosts, each with a loop disk of its own.
pub trait ControlPlaneUnderTest {
    fn hosts(&mut self) -> &mut TestHosts;
    fn target(&self) -> WorkloadTarget;
    /// Waits until there is a Raft leader.
    fn leader(&self) -> usize;
    /// Starts a stopped host without waiting for it.
    fn spawn(&mut self, host: usize);
    fn kill(&mut self, host: usize);
    /// Stops a host cleanly.
    fn stop(&mut self, host: usize);
    fn set_paused(&mut self, host: usize, is_paused: bool);
    /// Restarts the processes that have exited, as a service manager would. Panics if they had no reason to exit.
    fn restart_exited(&mut self, host: usize, had_full_disk: bool);
    /// Removes a host from the membership, stops it and deletes its data.
    fn remove_member(&mut self, host: usize);
    /// Adds a removed host as a new voter.
    fn add_member(&mut self, host: usize);
}

/// Returns `None` after reporting a skip.
pub fn hosts_with_disks() -> Option<TestHosts> {
    let mut hosts = TestHosts::new(HOSTS as u8)?;
    for index in 0..HOSTS {
        hosts.host(index).attach_disk(1024);
    }
    Some(hosts)
}
