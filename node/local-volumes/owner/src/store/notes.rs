//! What a host remembers apart from any one volume. It must be writable on a disk without a free block.

use std::collections::BTreeSet;
use std::path::PathBuf;

use kactor_json::Value;
use kactor_text::format::error_chain;
use kactor_volume_model::report::Departure;
use kactor_volume_model::transfer::Fence;
use serde::{Deserialize, Serialize};

use super::{Store, is_disk_full, unless_full};

pub(super) const NOTES_DIR: &str = "volume-owner";
const NOTES_FILE: &str = "notes.json";
/// Holds blocks that are given up when the notes find the disk full.
const SPARE_FILE: &str = "spare";
const SPARE_BYTES: usize = 64 << 10;
const DEPARTURES_MAX: usize = 256;
/// More than the trash has entries.
const EVENTS_MAX: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostNotes {
    /// The parents of volumes that have this host's marker.
    pub disks: BTreeSet<PathBuf>,
    /// The latest leader that has sent a request.
    pub fence: Option<Fence>,
    /// Oldest first.
    pub departures: Vec<DepartureNote>,
    /// Those that are not in the store yet, oldest first.
    pub events: Vec<Value>,
    /// The host has run kactor 0.2, so its disks may have volumes but no marker.
    #[serde(rename = "isUpgraded")]
    pub is_upgraded: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DepartureNote {
    pub volume: String,
    pub attempt: u64,
    /// Whether the move is known to have ended on its target.
    pub is_final: bool,
    pub departure: Departure,
}

impl DepartureNote {
    pub fn is_open_for(&self, volume: &str) -> bool {
        !self.is_final && self.volume == volume
    }
}

pub(super) struct SavedNotes {
    pub notes: HostNotes,
    is_saved: bool,
}

impl Store {
    pub(super) fn with_notes<T>(
        &self,
        work: impl FnOnce(&mut SavedNotes) -> T,
    ) -> anyhow::Result<T> {
        let mut saved = self.notes.lock();
        if saved.is_none() {
            let notes = self.read_json(&self.root.join(NOTES_DIR).join(NOTES_FILE))?;
            *saved = Some(SavedNotes { notes: notes.unwrap_or_default(), is_saved: true });
        }
        Ok(work(saved.as_mut().expect("the notes were just read")))
    }

    /// Tells an upgraded host from a blank one, to which PVs may refer too. Call it before any pod starts.
    pub fn note_first_start(&self) -> anyhow::Result<()> {
        let dir = self.root.join(NOTES_DIR);
        if self.disk.exists(&dir)? {
            return Ok(());
        }
        match self.disk.list(&self.root.join("pods"))?.is_empty() {
            true => Ok(self.disk.create_private_dir(&dir)?),
            false => self.change_notes(|it| it.is_upgraded = true),
        }
    }

    pub fn notes(&self) -> anyhow::Result<HostNotes> {
        self.with_notes(|it| it.notes.clone())
    }

    /// If even the spare blocks are not enough, the change stays in memory, and the next call saves it.
    pub fn change_notes(&self, change: impl FnOnce(&mut HostNotes)) -> anyhow::Result<()> {
        unless_full(self.with_notes(|saved| -> anyhow::Result<()> {
            let (before, notes) = (saved.notes.clone(), &mut saved.notes);
            change(notes);
            notes.departures.drain(..notes.departures.len().saturating_sub(DEPARTURES_MAX));
            notes.events.truncate(EVENTS_MAX);
            saved.is_saved &= *notes == before;
            if !saved.is_saved {
                self.write_notes(&serde_json::to_vec(&saved.notes)?)?;
                saved.is_saved = true;
            }
            Ok(())
        })?)
    }

    fn write_notes(&self, contents: &[u8]) -> anyhow::Result<()> {
        let dir = self.root.join(NOTES_DIR);
        self.disk.create_private_dir(&dir)?;
        let write =
            || self.disk.write(&dir.join(NOTES_FILE), contents).map_err(anyhow::Error::from);
        match write() {
            Err(error) if is_disk_full(&error) => {
                self.disk.remove_file(&dir.join(SPARE_FILE))?;
                write()
            }
            result => result,
        }
    }

    pub(super) fn keep_spare_blocks(&self) -> anyhow::Result<()> {
        let (_lock, dir) = (self.notes.lock(), self.root.join(NOTES_DIR));
        if !self.disk.exists(&dir.join(SPARE_FILE))? {
            self.disk.create_private_dir(&dir)?;
            self.disk.write(&dir.join(SPARE_FILE), &vec![1; SPARE_BYTES])?;
        }
        Ok(())
    }

    /// Call it after space was freed.
    pub fn flush_notes(&self) -> anyhow::Result<()> {
        self.change_notes(|_| ())?;
        unless_full(self.keep_spare_blocks())
    }

    pub fn queue_event(&self, event: Value) {
        if let Err(error) = self.change_notes(|it| it.events.push(event)) {
            tracing::warn!(error = %error_chain(&error), "failed to save an Event; a restart may lose it");
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn reads_and_writes_first_format() {
        crate::tests::check_format::<super::HostNotes>(include_str!("../formats/notes.1.json"));
    }
}
