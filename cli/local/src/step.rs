//! The work that changes a process's namespaces, and so runs as a hidden command in a process of its own.

use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde::{Deserialize, Serialize};

use crate::process;

/// `kactor local-cluster STEP DIR [ARG...]`, where `STEP` is JSON.
pub const STEP_COMMAND: &str = "local-cluster";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Step {
    /// Maps the IDs of the parent's new user namespace.
    MapIds,
    TryNamespaces,
    Keeper {
        /// Ports that are not published this time.
        skipped_ports: Vec<u16>,
    },
    Switch,
    Uplink,
    /// Makes the switch agree with the nodes' states.
    Rewire,
    Boot {
        node: u8,
        has_scope: bool,
    },
    Init {
        node: u8,
        cgroup: Option<String>,
    },
    Exec {
        node: u8,
    },
    /// Writes the stopped cluster as a saved state.
    Pack {
        files: StateFiles,
    },
    /// Unpacks a saved state into the directory that is given in place of the cluster's.
    Unpack {
        files: StateFiles,
        id: u64,
    },
    /// Unpacks a saved state for the cluster's next reset.
    Spare {
        files: StateFiles,
        id: u64,
    },
    /// Removes the directory that is given in place of the cluster's.
    RemoveTree,
}

/// The paths of a saved state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StateFiles {
    pub stream: PathBuf,
    /// `None` if the blobs are in the stream.
    pub blobs: Option<PathBuf>,
}

impl Step {
    pub fn args(&self, dir: &Path) -> [PathBuf; 3] {
        let step = serde_json::to_string(self).expect("a step is plain data");
        [STEP_COMMAND.into(), step.into(), dir.to_owned()]
    }

    pub fn command(&self, dir: &Path) -> Command {
        let mut command = Command::new("/proc/self/exe");
        command.arg0("kactor").args(self.args(dir));
        command
    }

    pub fn run(&self, dir: &Path) -> anyhow::Result<()> {
        process::run(&mut self.command(dir), "")
    }
}
