//! Tells a data directory that was copied, or whose machine was cloned, from the original.
//!
//! A copy has the host's key, so the cluster accepts it, but its volumes lack all later writes. Only a person knows
//! whether the original is still in use. MAC and IP addresses are no evidence: some boards get new ones at each boot.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use kactor_data_dir::{DataDir, stored_file};
use kactor_runtime::env::durable;
use kactor_text::format::error_chain;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use serde::{Deserialize, Serialize};

/// Hypervisors give a clone a new UUID. Boards without DMI have a serial number.
const HARDWARE_ID_FILES: [&str; 2] =
    ["/sys/class/dmi/id/product_uuid", "/sys/firmware/devicetree/base/serial-number"];
const MACHINE_ID_FILE: &str = "/etc/machine-id";

/// The content of `kubelet/machine.json`. A value is missing if the machine has none that outlasts a reboot.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct MachineRecord {
    hardware_id: Option<String>,
    machine_id: Option<String>,
    /// Differs in a copy that was made file by file.
    directory_id: Option<String>,
}

impl MachineRecord {
    fn of_this_machine(dir: &DataDir) -> Self {
        let is_transient =
            statfs(MACHINE_ID_FILE).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC);
        Self {
            hardware_id: HARDWARE_ID_FILES.into_iter().find_map(read_id),
            machine_id: read_id(MACHINE_ID_FILE).filter(|_| !is_transient),
            directory_id: directory_id(&dir.kubelet()),
        }
    }

    fn difference(&self, other: &Self) -> Option<&'static str> {
        let pairs = [
            (&self.hardware_id, &other.hardware_id, "the hardware's ID has changed"),
            (&self.machine_id, &other.machine_id, "/etc/machine-id has changed"),
            (&self.directory_id, &other.directory_id, "its files were copied"),
        ];
        pairs.into_iter().find(|(a, b, _)| a.is_some() && b.is_some() && a != b).map(|it| it.2)
    }
}

fn read_id(path: &str) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    let id = text.trim_matches(|it: char| it.is_whitespace() || it == '\0').to_lowercase();
    // systemd writes that word during a machine's first boot.
    (!id.is_empty() && id != "uninitialized").then_some(id)
}

/// No tool that copies files can keep the time of creation. Not every file system has one.
fn directory_id(path: &Path) -> Option<String> {
    let metadata = std::fs::metadata(path).ok()?;
    let created = metadata.created().ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok());
    Some(match created.filter(|it| !it.is_zero()) {
        Some(time) => format!("created {}", time.as_nanos()),
        None => format!("inode {}", metadata.ino()),
    })
}

/// It is beside the volumes, because it must stay with them when the host joins again.
fn record_path(dir: &DataDir) -> PathBuf {
    dir.kubelet().join("machine.json")
}

/// Returns why the directory may be a copy. A directory without a record gets one.
pub fn check(dir: &DataDir) -> Option<String> {
    match stored_file::read::<MachineRecord>(&record_path(dir), "it cannot be compared") {
        Ok(Some(saved)) => {
            saved.difference(&MachineRecord::of_this_machine(dir)).map(str::to_owned)
        }
        Ok(None) => {
            // A host must start on a full disk. The next start tries again.
            if let Err(error) = accept(dir) {
                tracing::warn!(error = error_chain(&error), "failed to record this machine's ID");
            }
            None
        }
        Err(error) => Some(error_chain(&error)),
    }
}

/// Makes this directory on this machine the original.
pub fn accept(dir: &DataDir) -> anyhow::Result<()> {
    durable::create_dir_all(&dir.kubelet())?;
    stored_file::write(&record_path(dir), &MachineRecord::of_this_machine(dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record([hardware, machine, directory]: [&str; 3]) -> MachineRecord {
        let id = |it: &str| (!it.is_empty()).then(|| it.to_owned());
        MachineRecord {
            hardware_id: id(hardware),
            machine_id: id(machine),
            directory_id: id(directory),
        }
    }

    #[test]
    fn reads_first_format() {
        let expected = record([
            "4c4c4544-0042-3510-8052-b4c04f4e4a32",
            "0f3a6c1e9b7d4e52a8c0d1e2f3a4b5c6",
            "created 1767225600000000000",
        ]);
        let golden = include_str!("formats/machine.1.json");
        kactor_test_support::stored_file::check_first_format(golden, &expected);
    }

    #[test]
    fn any_changed_id_shows_a_copy_but_a_missing_one_does_not() {
        for (current, expected) in [
            (["h", "m", "d"], None),
            (["", "", "d"], None),
            (["x", "m", "d"], Some("the hardware's ID has changed")),
            (["", "x", "d"], Some("/etc/machine-id has changed")),
            (["h", "m", "x"], Some("its files were copied")),
        ] {
            assert_eq!(record(["h", "m", "d"]).difference(&record(current)), expected);
        }
    }

    #[test]
    fn renamed_directory_is_the_original_and_damaged_record_is_not_trusted() {
        let temp = tempfile::tempdir().unwrap();
        let [old, new] = ["a", "b"].map(|it| DataDir::find(Some(&temp.path().join(it))).unwrap());
        assert_eq!(check(&old), None);
        std::fs::rename(old.root(), new.root()).unwrap();
        assert_eq!(check(&new), None);
        std::fs::write(record_path(&new), "{").unwrap();
        assert!(check(&new).is_some_and(|it| it.contains("machine.json")));
        accept(&new).unwrap();
        assert_eq!(check(&new), None);
    }
}
