//! Tells a directory whose disk is not mounted from one that has not been used yet.
//!
//! Each user of a directory keeps an empty file of its own there, and remembers that on another disk. So hosts and
//! clusters share a directory without coordination, and one that starts below a mount point misleads no other.

use std::path::Path;

use serde::{Deserialize, Serialize};

const PREFIX: &str = ".kactor-disk-";

/// Names the marker file of one user of a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskMarker(pub u32);

/// What is remembered about a directory outside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DirHistory {
    Unknown,
    /// It held data, but may have no marker, as with kactor 0.2.
    Used,
    Marked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskState {
    /// The marker is there. Remember it.
    Mounted,
    /// There is data to adopt. Write the marker durably, and then remember it.
    Unmarked,
    /// Before the first write, create the directory and go on as for `Unmarked`.
    New,
    /// Create nothing there, and conclude nothing from what is absent.
    Missing,
}

impl DiskMarker {
    pub fn file_name(self) -> String {
        format!("{PREFIX}{:08x}", self.0)
    }

    /// `entries` are the names in the directory. A directory that does not exist has none.
    pub fn judge(self, history: DirHistory, entries: &[String]) -> DiskState {
        let has_data = entries.iter().any(|it| it != "lost+found" && !it.starts_with(PREFIX));
        match history {
            _ if entries.contains(&self.file_name()) => DiskState::Mounted,
            DirHistory::Marked => DiskState::Missing,
            _ if has_data => DiskState::Unmarked,
            DirHistory::Used => DiskState::Missing,
            DirHistory::Unknown => DiskState::New,
        }
    }

    /// Explains [`DiskState::Missing`]. `contents` is a plural, such as "backups".
    pub fn describe_missing(self, dir: &Path, contents: &str) -> String {
        format!(
            "the earlier {contents} in {} are missing, so nothing is written there; mount their disk or, to \
             accept an empty or different one, create the directory and the empty file {}",
            dir.display(),
            dir.join(self.file_name()).display()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::DiskState::{Missing, Mounted, New, Unmarked};
    use super::*;

    #[test]
    fn only_its_own_marker_proves_a_marked_disk() {
        for (entries, expected) in [
            ("", [New, Missing, Missing]),
            ("lost+found .kactor-disk-00000002", [New, Missing, Missing]),
            ("volumes .kactor-disk-00000002", [Unmarked, Unmarked, Missing]),
            (".kactor-disk-0000001f", [Mounted; 3]),
        ] {
            let names: Vec<String> = entries.split_whitespace().map(str::to_owned).collect();
            let histories = [DirHistory::Unknown, DirHistory::Used, DirHistory::Marked];
            assert_eq!(histories.map(|it| DiskMarker(31).judge(it, &names)), expected, "{entries}");
        }
    }
}
