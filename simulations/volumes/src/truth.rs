//! The ground truth: who wrote each row, where the rows are now, and what the user has asked for.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::time::Duration;

use kactor_sim_world::Trace;
use kactor_volume_model::backup::Backup;

use crate::file_tree::{Directory, Entry, FileTree, Files, N_FILES, Row, split};

pub type HostName = &'static str;

pub const HOSTS: [HostName; 3] = ["a", "b", "c"];
/// The place of backups, where other copies have a host.
pub const BUCKET: &str = "bucket";
pub const KUBELET_DIR: &str = "/data/kubelet";

pub fn volumes_dir(host: &str) -> &'static str {
    if host == "a" { "/data/kubelet/volumes" } else { "/disk/volumes" }
}

/// The README states each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Invariant {
    OneWriter,
    NewestData,
    NoSilentRemoval,
    WholeData,
    DiskBudget,
    MountedDisk,
    RunsOrIsReported,
    BoundedLoss,
    BackInTime,
}

#[derive(Default)]
pub struct Machine {
    pub tree: FileTree,
    pub is_running: bool,
    pub is_cut_off: bool,
    /// Whether that leaves it the other hosts, or it has lost only those.
    pub is_cut_in_part: bool,
    /// By volume.
    pub leases: BTreeMap<String, Lease>,
    /// The pods that the guard has killed and whose volumes are still mounted, by UID.
    pub killed: BTreeMap<String, Writer>,
    /// The separate disk for volumes returns I/O errors.
    pub has_failed_disk: bool,
    /// Whether its agent has seen its pods since it was last unreachable.
    pub is_synced: bool,
    /// kactor is killed after this many more changes of the disk.
    pub changes_until_kill: Option<u64>,
    pub last_foreign_write: Duration,
    pub was_ever_short: bool,
    /// The UIDs of the pods that are on their way through the gate.
    pub starting_pods: BTreeSet<String>,
    /// The removals that each need an Event, and the last of them that took an only copy.
    pub n_removals: usize,
    pub removed_only_copy: Option<String>,
}

impl Machine {
    pub fn is_reachable(&self) -> bool {
        self.is_running && !self.is_cut_off
    }

    pub fn reaches_peers(&self) -> bool {
        self.is_running && self.is_cut_off == self.is_cut_in_part
    }
}

/// What a host's guard knows of a volume.
#[derive(Default)]
pub struct Lease {
    pub until: Option<Duration>,
    pub pods: BTreeSet<String>,
}

/// A running pod.
#[derive(Debug, Clone, Default)]
pub struct Writer {
    pub host: HostName,
    pub claim: String,
    pub volume: String,
    pub path: String,
    pub inode: u64,
    /// The same for successive pods on one directory, unless the user chose a copy in between.
    pub period: u64,
    /// The user has chosen other data.
    pub is_given_up: bool,
}

pub struct RowOrigin {
    pub previous: Row,
    pub at: Duration,
    pub writer: Writer,
}

#[derive(Clone)]
pub struct StoredBackup {
    pub claim: String,
    pub volume: String,
    pub files: Files,
    pub is_from_one_instant: bool,
    pub is_deleted: bool,
    /// What the product sees. The oracles do not read its tags.
    pub listed: Backup,
}

/// A directory, a trash entry or a backup from one instant. It has at least one row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataCopy {
    pub place: &'static str,
    /// A path or an ID.
    pub name: String,
    pub volume: String,
    pub head: Row,
}

/// Data that the user has ordered for a claim, and on which no pod has started yet.
#[derive(Debug, Clone)]
pub struct UserChoice {
    pub command: &'static str,
    pub claim: String,
    pub volume: String,
    /// For a backup, only `files` is set.
    pub source: Directory,
}

/// The last snapshot restore.
#[derive(Default)]
pub struct Recovery {
    /// The user has chosen to go on without them.
    pub replaced_hosts: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    BucketOutage,
    FailingFreezes,
    LostMessages,
    DelayedLeader,
    /// The first reply to each request of the leader never arrives, and nothing says so.
    SwallowedReplies,
    /// The container runtime takes 20 seconds to answer.
    SlowHosts,
    /// Pods also write while a standby copy reads their volume.
    BusyPods,
    /// No host reaches the control plane, which notices nothing.
    NoQuorum,
    /// Some messages between a source and its standby take longer than a lease.
    DelayedPeers,
    /// These two strike once, at the actor's next call.
    LeaderPanic,
    OwnerPanic,
}

#[derive(Default)]
pub struct Truth {
    pub now: Duration,
    pub trace: Trace,
    pub trash_retention: Duration,
    pub last_id: u64,
    pub machines: BTreeMap<HostName, Machine>,
    pub faults: BTreeSet<Fault>,
    pub rows: BTreeMap<Row, RowOrigin>,
    /// By the pod's UID.
    pub writers: BTreeMap<String, Writer>,
    pub frozen_pods: BTreeSet<String>,
    pub is_guard_running: bool,
    pub n_guard_kills: u32,
    /// The volumes on which no pod has started since their failover.
    pub failed_over: BTreeSet<String>,
    /// By claim, what the Event of its last failover has stated.
    pub stated_losses: BTreeMap<String, Duration>,
    /// By volume.
    pub last_writers: BTreeMap<String, Writer>,
    pub backups: Vec<StoredBackup>,
    pub choices: Vec<UserChoice>,
    pub recovery: Option<Recovery>,
    pub deleted_volumes: BTreeSet<String>,
    pub purged_inodes: BTreeSet<u64>,
    /// Why the gate last refused each pod, by UID.
    pub refusals: BTreeMap<String, String>,
    /// When a host last refused a step of each volume's transfer.
    pub transfer_errors: BTreeMap<String, Duration>,
    pub n_injected_panics: u32,
    /// What has succeeded or happened at least once.
    pub coverage: BTreeSet<String>,
    /// The first one.
    pub violation: Option<(Invariant, String)>,
}

impl Truth {
    pub fn log(&self, line: impl Display) {
        self.trace.write(self.now, line);
    }

    pub fn cover(&mut self, what: &str) {
        self.coverage.insert(what.to_owned());
    }

    pub fn violate(&mut self, invariant: Invariant, message: String) {
        self.log(format_args!("VIOLATION of {invariant:?}: {message}"));
        self.violation.get_or_insert((invariant, message));
    }

    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    pub fn machine(&mut self, host: &str) -> &mut Machine {
        self.machines.get_mut(host).expect("the host exists")
    }

    pub fn directory(&self, host: &str, path: &str) -> io::Result<Directory> {
        self.machines[host].tree.directory(path)
    }

    pub fn lose_power(&mut self, host: &str) {
        self.writers.retain(|_, it| it.host != host);
        if let Some(machine) = self.machines.get_mut(host) {
            machine.leases.clear();
            machine.killed.clear();
        }
    }

    pub fn install_blank_machine(&mut self, host: HostName) {
        self.machines.insert(host, Machine::default());
        for dir in [KUBELET_DIR, volumes_dir(host)] {
            self.create_dirs(host, dir).expect("a blank disk has room");
        }
    }

    pub fn create_dirs(&mut self, host: &str, path: &str) -> io::Result<()> {
        if self.directory(host, path).is_ok() {
            return Ok(());
        }
        if self.machines[host].tree.is_hidden(path) {
            self.violate(Invariant::MountedDisk, format!("{host} creates {path} without its disk"));
            return Err(io::ErrorKind::NotFound.into());
        }
        self.create_dirs(host, split(path).0)?;
        let dir = Directory { inode: self.next_id(), created_at: self.now, ..Directory::default() };
        self.machine(host).tree.put(path, Entry::Directory(dir))
    }

    /// Whether data that ends in `head` has `row`.
    pub fn has_row(&self, mut head: Row, row: Row) -> bool {
        while head > row {
            head = self.rows[&head].previous;
        }
        head == row
    }

    /// The last row of the claim's running pod, and its host.
    pub fn running(&self, claim: &str) -> Option<(HostName, Row)> {
        let writer =
            self.writers.values().filter(|it| it.claim == claim).max_by_key(|it| it.period)?;
        Some((writer.host, self.directory(writer.host, &writer.path).ok()?.files.head()))
    }

    /// Only a volume's first row needs space.
    pub fn write_row(&mut self, pod: &str) {
        let Some(writer) =
            self.writers.get(pod).filter(|_| !self.frozen_pods.contains(pod)).cloned()
        else {
            return;
        };
        let Ok(old) = self.directory(writer.host, &writer.path) else { return };
        let (row, previous, now) = (self.rows.len() + 1, old.files.head(), self.now);
        let new = Entry::Directory(Directory { files: Files([row; N_FILES]), ..old });
        if self.machine(writer.host).tree.put(&writer.path, new).is_err() {
            return;
        }
        if previous == 0 {
            self.machine(writer.host).last_foreign_write = now;
        }
        self.log(format_args!(
            "{} writes row {row} after {previous} to {}",
            writer.host, writer.volume
        ));
        self.rows.insert(row, RowOrigin { previous, at: now, writer });
    }

    /// Includes those that nobody can reach now.
    pub fn copies(&self) -> Vec<DataCopy> {
        let mut copies = Vec::new();
        for (&place, machine) in &self.machines {
            for (path, entry) in &machine.tree.entries {
                if let Entry::Directory(it) = entry
                    && it.files.head() > 0
                    && (it.trashed_at.is_some() || !path.contains("/."))
                {
                    let (name, volume) = (path.clone(), split(path).1.to_owned());
                    copies.push(DataCopy { place, name, volume, head: it.files.head() });
                }
            }
        }
        for it in &self.backups {
            if it.is_from_one_instant && !it.is_deleted && it.files.head() > 0 {
                let (name, volume) = (it.listed.id.clone(), it.volume.clone());
                copies.push(DataCopy { place: BUCKET, name, volume, head: it.files.head() });
            }
        }
        copies
    }
}
