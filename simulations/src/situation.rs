//! What is really the case in a simulated cluster at one instant. The simulator knows it, and the hosts have to find out.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kactor_protocol::HostId;
use kactor_sim_volumes::whole_cluster::MountedVolume;
use kactor_transport::Validity;

use crate::faults::ActiveFaults;

#[derive(Debug, Clone, Default)]
pub(crate) struct Situation {
    pub at: Duration,
    pub hosts: BTreeMap<HostId, HostSituation>,
    /// The leader, if it holds its lease and can commit a write now.
    pub leader: Option<HostId>,
    /// Whether a majority of the voters runs at full speed, with working disks and no partition between them.
    pub has_healthy_majority: bool,
    /// `None` if no control host runs.
    pub feature_level: Option<u32>,
    /// By the name of the PV.
    pub mounted_volumes: BTreeMap<String, MountedVolume>,
    pub faults: ActiveFaults,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Process {
    Running,
    Paused,
    /// kactor does not run, but the kernel does.
    Stopped,
    PoweredOff,
}

#[derive(Debug, Clone)]
pub(crate) struct HostSituation {
    pub is_control: bool,
    pub process: Process,
    pub is_shutting_down: bool,
    /// No packet passes between this host and any other control host.
    pub is_isolated: bool,
    /// The control hosts with which at least one direction is cut.
    pub partitioned_from: BTreeSet<HostId>,
    /// The control hosts with which it has a working connection.
    pub links: BTreeSet<HostId>,
    pub certificate: Validity,
    /// The highest one that it supports.
    pub feature_level: u32,
    pub last_snapshot_at: Option<kactor_protocol::Timestamp>,
}

impl HostSituation {
    /// Not even its kernel answers.
    pub fn is_lost(&self) -> bool {
        self.process == Process::PoweredOff || self.is_isolated
    }
}
