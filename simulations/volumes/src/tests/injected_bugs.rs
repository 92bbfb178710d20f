//! Bugs of kactor 0.2, put back by wrapping what the actors are given.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use kactor_disk_budget::{FileSystem, Ladder, Space};
use kactor_interfaces::{ControlPlaneClient, NoResponseError, SessionClient};
use kactor_protocol::HostId;
use kactor_protocol::node::{ApiReply, CallApi, Heartbeat, StartNodeWatch, StartNodeWatchReply};
use kactor_protocol::node_calls::{BackupCall, BackupReply, NodeCallError};
use kactor_volume_model::records::BackupRecord;
use kactor_volume_model::report::CopyState;
use kactor_volume_model::requests::{HostReply, HostRequest};
use kactor_volume_ops::leader::{HostConnector, HostError};
use kactor_volume_owner::ports::{OwnerSetup, PassKind, TransferPass, VolumeDisk};

use crate::cluster::Wrappers;
use crate::disk::text;
use crate::file_tree::split;
use crate::random::random_sequence;
use crate::run::run;
use crate::truth::Invariant;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bug {
    OrphansAreIgnored,
    TrashIsIgnored,
    OldDirectoryIsKept,
    OneTrashEntryPerVolume,
    RemovalsHaveNoEvent,
    LiveBackupCounts,
    SpaceIsNotChecked,
    StoreHasNoReserve,
    MissingDiskLooksEmpty,
}

impl Bug {
    pub fn invariant(self) -> Invariant {
        match self {
            Self::OrphansAreIgnored | Self::TrashIsIgnored | Self::OldDirectoryIsKept => {
                Invariant::NewestData
            }
            Self::OneTrashEntryPerVolume | Self::RemovalsHaveNoEvent => Invariant::NoSilentRemoval,
            Self::LiveBackupCounts => Invariant::WholeData,
            Self::SpaceIsNotChecked | Self::StoreHasNoReserve => Invariant::DiskBudget,
            Self::MissingDiskLooksEmpty => Invariant::MountedDisk,
        }
    }
}

struct Buggy<T: ?Sized> {
    bug: Bug,
    inner: Arc<T>,
}

impl Wrappers for Bug {
    fn wrap_owner(&self, setup: &mut OwnerSetup) {
        let (bug, ladder) = (*self, setup.ladder.clone());
        setup.disk = Arc::new(Buggy { bug, inner: setup.disk.clone() });
        setup.control_plane = Arc::new(Buggy { bug, inner: setup.control_plane.clone() });
        setup.ladder = Arc::new(move |disk: FileSystem| -> Ladder {
            ladder(match bug {
                Bug::SpaceIsNotChecked => FileSystem { capacity: Space::ZERO, ..disk },
                Bug::StoreHasNoReserve => {
                    FileSystem { holds_pods: false, holds_store: false, ..disk }
                }
                _ => disk,
            })
        });
    }

    fn wrap_leader(&self, inner: Arc<dyn HostConnector>) -> Arc<dyn HostConnector> {
        Arc::new(Buggy { bug: *self, inner })
    }
}

#[async_trait]
impl<T: HostConnector + ?Sized> HostConnector for Buggy<T> {
    async fn call(&self, host: &str, request: &HostRequest) -> Result<HostReply, HostError> {
        let reply = self.inner.call(host, request).await?;
        let HostReply::Copies(mut report) = reply else { return Ok(reply) };
        report.copies.retain(|it| match self.bug {
            Bug::OrphansAreIgnored => it.state != CopyState::Orphan,
            Bug::TrashIsIgnored => !it.is_in_trash(),
            _ => true,
        });
        Ok(HostReply::Copies(report))
    }
}

#[async_trait]
impl<T: SessionClient + ?Sized> ControlPlaneClient for Buggy<T> {
    async fn call(&self, call: CallApi) -> Result<ApiReply, NoResponseError> {
        if self.bug == Bug::RemovalsHaveNoEvent && call.target.resource == "events" {
            return Ok(ApiReply { code: 201, body: call.body });
        }
        self.inner.call(call).await
    }
}

#[async_trait]
impl<T: SessionClient + ?Sized> SessionClient for Buggy<T> {
    async fn start_watch(
        &self,
        request: StartNodeWatch,
    ) -> Result<StartNodeWatchReply, NoResponseError> {
        self.inner.start_watch(request).await
    }

    async fn call_backups(&self, mut call: BackupCall) -> Result<BackupReply, NodeCallError> {
        if let (Bug::LiveBackupCounts, BackupCall::SaveRecord { record, .. }) =
            (self.bug, &mut call)
        {
            let good = BackupRecord {
                no_guarantee: None,
                ..BackupRecord::parse(Some(record.as_str())).unwrap()
            };
            *record = serde_json::to_string(&good).unwrap();
        }
        self.inner.call_backups(call).await
    }

    fn host(&self) -> Option<HostId> {
        self.inner.host()
    }

    async fn send_heartbeat(&self, heartbeat: Heartbeat) {
        self.inner.send_heartbeat(heartbeat).await;
    }
}

macro_rules! forward {
    ($($method:ident($($name:ident: $input:ty),*) -> $output:ty;)*) => {
        $(fn $method(&self, $($name: $input),*) -> io::Result<$output> {
            self.inner.$method($($name),*)
        })*
    };
}

impl<T: VolumeDisk + ?Sized> VolumeDisk for Buggy<T> {
    forward! {
        list(dir: &Path) -> Vec<String>;
        inode(dir: &Path) -> Option<u64>;
        is_mount_point(dir: &Path) -> bool;
        resolve(dir: &Path) -> PathBuf;
        read(file: &Path) -> Option<Vec<u8>>;
        write(file: &Path, contents: &[u8]) -> ();
        remove_file(file: &Path) -> ();
        create_private_dir(dir: &Path) -> ();
        create_volume_dir(dir: &Path, quota_bytes: u64) -> ();
        remove_tree(dir: &Path) -> ();
        sync(dir: &Path) -> ();
        measure(dir: &Path) -> FileSystem;
        used_bytes(dir: &Path) -> u64;
        open_pass(kind: &PassKind, dir: &Path) -> TransferPass;
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let is_assumed =
            self.bug == Bug::MissingDiskLooksEmpty && text(path).contains(".kactor-disk-");
        Ok(is_assumed || self.inner.exists(path)?)
    }

    fn rename_synced(&self, from: &Path, to: &Path) -> io::Result<()> {
        let in_trash = |dir: &Path| dir.with_file_name(".trash").join(split(text(dir)).1);
        if self.bug == Bug::OneTrashEntryPerVolume && text(to).contains("/.trash/.") {
            self.inner.remove_tree(&in_trash(from))?;
        }
        if self.bug == Bug::OldDirectoryIsKept
            && text(from).contains(".sealed/")
            && self.inner.exists(&in_trash(to))?
        {
            return self.inner.rename_synced(&in_trash(to), to);
        }
        self.inner.rename_synced(from, to)
    }
}

#[test]
fn random_sequences_find_each_bug() {
    for bug in [
        Bug::OrphansAreIgnored,
        Bug::TrashIsIgnored,
        Bug::OldDirectoryIsKept,
        Bug::OneTrashEntryPerVolume,
        Bug::RemovalsHaveNoEvent,
        Bug::LiveBackupCounts,
        Bug::SpaceIsNotChecked,
        Bug::StoreHasNoReserve,
        Bug::MissingDiskLooksEmpty,
    ] {
        let is_found = (0..2000).any(|seed| {
            run(seed, bug, random_sequence).violated == Some(bug.invariant())
                && run(seed, (), random_sequence).failure.is_none()
        });
        assert!(is_found, "no seed finds {bug:?}");
    }
}
