//! Container exits that a shim reported but could not write to `state.json` because the disk was full.
//!
//! These exits override the stale `state.json` until the container is removed, and are written as soon as possible. A
//! shim keeps its exits in memory, so a restarted kactor requests them again. This also works with shims of earlier
//! versions.

use std::collections::BTreeMap;
use std::fs;
use std::io;

use kactor_drivers::ContainerId;
use kactor_runtime::env::durable;
use parking_lot::{Mutex, MutexGuard};

use crate::layout::{ContainerLayout, read_json};
use crate::protocol::{ProcessExit, ShimRecord, VERSION};

#[derive(Default)]
pub(super) struct UnsavedExits(Mutex<BTreeMap<ContainerId, ProcessExit>>);

impl UnsavedExits {
    fn exits(&self) -> MutexGuard<'_, BTreeMap<ContainerId, ProcessExit>> {
        self.0.lock()
    }

    /// Records an exit that the shim reported, if the shim failed to save it.
    pub fn record_if_unsaved(&self, id: &ContainerId, layout: &ContainerLayout, exit: ProcessExit) {
        let saved: Option<ShimRecord> = read_json(&layout.state_json());
        if saved.is_none_or(|it| it.exit.is_none()) && layout.container_json().exists() {
            self.exits().insert(id.clone(), exit);
        }
    }

    /// Returns the shim's record of a container, with any unsaved exit added.
    pub fn read_record(&self, id: &ContainerId, layout: &ContainerLayout) -> Option<ShimRecord> {
        let saved: Option<ShimRecord> = read_json(&layout.state_json());
        // Hold the lock during the write, since all callers use the same temporary file.
        let exits = self.exits();
        let missing = exits.get(id).filter(|_| saved.as_ref().is_none_or(|it| it.exit.is_none()));
        let Some(exit) = missing else { return saved };
        let record =
            ShimRecord { version: VERSION, exit: Some(exit.clone()), ..saved.unwrap_or_default() };
        let _ = save(layout, &record); // The next read tries again.
        Some(record)
    }

    pub fn remove_matching(&self, is_removed: impl Fn(&ContainerId) -> bool) {
        self.exits().retain(|id, _| !is_removed(id));
    }
}

/// Writes the record. Does not use `write_record`, because the shim may be writing to that function's temporary file.
fn save(layout: &ContainerLayout, record: &ShimRecord) -> io::Result<()> {
    let temporary = layout.state_json().with_extension("recovered");
    fs::write(&temporary, serde_json::to_vec(record)?)?;
    durable::publish_file(&temporary, &layout.state_json())
}

#[cfg(test)]
mod tests {
    use kactor_drivers::SandboxId;

    use super::*;
    use crate::layout::write_json;

    #[test]
    fn unsaved_exit_is_visible_and_written_later() {
        let temp = tempfile::tempdir().unwrap();
        let layout = ContainerLayout::new(temp.path().to_owned());
        let id = ContainerId { sandbox: SandboxId("u".into()), name: "app".into(), attempt: 0 };
        let running = ShimRecord {
            version: VERSION,
            started_ms: Some(5),
            pid: Some(7),
            ..ShimRecord::default()
        };
        let exit = ProcessExit { finished_ms: 9, code: 3, ..ProcessExit::default() };
        let exited = ShimRecord { exit: Some(exit.clone()), ..running.clone() };
        write_json(&layout.state_json(), &running).unwrap();
        let exits = UnsavedExits::default();
        exits.record_if_unsaved(&id, &layout, exit.clone());
        assert_eq!(
            exits.read_record(&id, &layout),
            Some(running.clone()),
            "the container was removed"
        );

        fs::write(layout.container_json(), "").unwrap();
        let blocking_dir = layout.state_json().with_extension("recovered");
        fs::create_dir(&blocking_dir).unwrap();
        exits.record_if_unsaved(&id, &layout, exit);
        assert_eq!(exits.read_record(&id, &layout), Some(exited.clone()));
        assert_eq!(read_json(&layout.state_json()), Some(running));
        fs::remove_dir(blocking_dir).unwrap();
        exits.read_record(&id, &layout);
        assert_eq!(read_json(&layout.state_json()), Some(exited));
    }
}
