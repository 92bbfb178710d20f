//! What a host keeps on its disks for standby copies.
//!
//! ```text
//! ROOT/volume-owner/leases.json     its own volumes that have a standby
//! PARENT/.standby/DIR.spool         the changes that it reads while their pods are frozen
//! PARENT/.standby/copies.json       the copies that it keeps for other hosts, on the same disk as their data
//! PARENT/.standby/DIR/DIR           a copy, under the name from which its quota project is derived
//! PARENT/.standby/DIR/journal.N     the changes of one pass, until they are applied
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kactor_protocol::Timestamp;
use kactor_protocol::standby::StandbyAssignment;
use serde::{Deserialize, Serialize};

use super::notes::NOTES_DIR;
use super::{Store, Volume, dir_name};
use crate::ports::MirrorDisk;

pub(super) const STANDBY_DIR: &str = ".standby";
const LEASES_FILE: &str = "leases.json";
const COPIES_FILE: &str = "copies.json";
const JOURNAL_PREFIX: &str = "journal.";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct SavedLeases {
    pub volumes: BTreeMap<String, SourceVolume>,
    /// Otherwise a start need not look at the disk for volumes.
    pub keeps_copies: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct SourceVolume {
    pub assignment: StandbyAssignment,
    /// Its pods need a lease. This is on the disk before the PV can say `Protected`.
    pub is_leased: bool,
    /// The PV names another host, or was deleted.
    pub is_gone: bool,
}

pub(crate) type StoredCopies = BTreeMap<String, StoredCopy>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct StoredCopy {
    pub assignment: StandbyAssignment,
    /// Since when the PV no longer names this host as its standby.
    pub unassigned_at: Option<Timestamp>,
    /// From the assignment's term.
    pub is_withdrawn: bool,
    /// Set before a lease is granted that could lose more than the volume allows.
    pub is_late: bool,
    /// `None` while the copy is incomplete. Changes then go straight into it.
    pub commit: Option<Commit>,
    /// The journals below this number belong to the commit, as far as they still exist.
    pub n_pending_passes: u32,
    /// The attempt of the move that may publish the copy.
    pub sealed_for: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Commit {
    pub instant: u64,
    pub captured_at: Timestamp,
    pub identity: String,
    /// With these, the session outlasts a restart of the standby.
    pub session: u64,
    pub sequence: u64,
}

impl Volume {
    /// Has all that a standby keeps of this volume.
    pub fn standby_home(&self) -> PathBuf {
        self.parent().join(STANDBY_DIR).join(dir_name(&self.dir))
    }

    pub fn standby_dir(&self) -> PathBuf {
        self.standby_home().join(dir_name(&self.dir))
    }

    pub fn journal(&self, pass: u32) -> PathBuf {
        self.standby_home().join(format!("{JOURNAL_PREFIX}{pass}"))
    }

    pub fn spool(&self) -> PathBuf {
        self.parent().join(STANDBY_DIR).join(format!("{}.spool", dir_name(&self.dir)))
    }
}

impl Store {
    pub fn leases(&self) -> anyhow::Result<SavedLeases> {
        Ok(self.read_json(&self.root.join(NOTES_DIR).join(LEASES_FILE))?.unwrap_or_default())
    }

    pub fn save_leases(&self, leases: &SavedLeases) -> anyhow::Result<()> {
        let dir = self.root.join(NOTES_DIR);
        self.disk.create_private_dir(&dir)?;
        Ok(self.disk.write(&dir.join(LEASES_FILE), &serde_json::to_vec(leases)?)?)
    }

    pub fn standby_copies(&self, parent: &Path) -> anyhow::Result<StoredCopies> {
        self.require_disk(parent)?;
        Ok(self.read_json(&parent.join(STANDBY_DIR).join(COPIES_FILE))?.unwrap_or_default())
    }

    pub fn save_standby_copies(&self, parent: &Path, copies: &StoredCopies) -> anyhow::Result<()> {
        self.prepare_standby_dir(parent)?;
        let file = parent.join(STANDBY_DIR).join(COPIES_FILE);
        Ok(match copies.is_empty() {
            true => self.disk.remove_file(&file),
            false => self.disk.write(&file, &serde_json::to_vec(copies)?),
        }?)
    }

    pub fn prepare_standby_dir(&self, parent: &Path) -> anyhow::Result<()> {
        self.prepare_disk(parent)?;
        Ok(self.disk.create_private_dir(&parent.join(STANDBY_DIR))?)
    }

    /// A journal goes once its changes are durable, so only the first one that is left can have been applied in part.
    pub fn apply_journals(
        &self,
        mirror: &dyn MirrorDisk,
        volume: &Volume,
        n_passes: u32,
    ) -> anyhow::Result<()> {
        for journal in (0..n_passes).map(|it| volume.journal(it)) {
            if !self.disk.exists(&journal)? {
                continue;
            }
            let mut offset = 0;
            while let Some(part) = mirror.read_part(&journal, &mut offset)? {
                mirror.apply(&volume.standby_dir(), &part)?;
            }
            self.disk.sync(volume.parent())?;
            self.disk.remove_file(&journal)?;
        }
        Ok(())
    }

    /// None may belong to a commit.
    pub fn remove_journals(&self, volume: &Volume) -> anyhow::Result<()> {
        let home = volume.standby_home();
        for name in self.disk.list(&home)?.iter().filter(|it| it.starts_with(JOURNAL_PREFIX)) {
            self.disk.remove_file(&home.join(name))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::check_format;

    #[test]
    fn files_keep_their_formats() {
        check_format::<SavedLeases>(include_str!("../formats/leases.1.json"));
        check_format::<StoredCopies>(include_str!("../formats/standby-copies.1.json"));
    }
}
