//! The file that records which implementation provides the pod network.

use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::ValueEnum;
use kactor_cluster::unreadable::UnreadableError;
use kactor_runtime::env::durable::{self, FileAccess};

use crate::DataDir;
use crate::copies::ProtectedFile;

/// The pod network implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PodNetwork {
    /// kactor's built-in network; nothing needs to be installed.
    #[value(name = "own")]
    BuiltIn,
    /// This host's CNI plugins (/opt/cni/bin, /usr/lib/cni), as configured in /etc/cni/net.d: Flannel, Calico, Cilium
    /// or others.
    Cni,
}

pub fn network_dir(dir: &DataDir) -> PathBuf {
    dir.root().join("network")
}

/// The latest format version of the file that stores the choice of network. A file without a version is version 1.
const CHOICE_FILE_VERSION: u32 = 1;

/// The file that stores the choice of network as `NAME VERSION`. If it is missing, the built-in network is used.
fn choice_file(dir: &DataDir) -> PathBuf {
    ProtectedFile::PodNetwork.path(dir)
}

pub fn saved_choice(dir: &DataDir) -> PodNetwork {
    let text = std::fs::read_to_string(choice_file(dir)).unwrap_or_default();
    if text.split_whitespace().next() == Some("cni") {
        PodNetwork::Cni
    } else {
        PodNetwork::BuiltIn
    }
}

pub fn reject_newer_format(dir: &DataDir) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(choice_file(dir)).unwrap_or_default();
    match text.split_whitespace().nth(1).map(str::parse::<u32>) {
        Some(Ok(version)) if version > CHOICE_FILE_VERSION => {
            let file = choice_file(dir).display().to_string();
            bail!(UnreadableError::newer_format(
                file,
                (version, CHOICE_FILE_VERSION),
                text.as_bytes()
            ))
        }
        _ => Ok(()),
    }
}

/// Whether the content names a network, or has a newer format, which `validate` reports.
pub(crate) fn is_intact_choice(content: &[u8]) -> bool {
    let text = String::from_utf8_lossy(content);
    let mut words = text.split_whitespace();
    matches!(words.next(), Some("cni" | "own"))
        || words
            .next()
            .and_then(|it| it.parse::<u32>().ok())
            .is_some_and(|it| it > CHOICE_FILE_VERSION)
}

/// A damaged file would silently select the built-in network.
pub fn reject_damaged_choice(dir: &DataDir) -> anyhow::Result<()> {
    let Ok(text) = std::fs::read(choice_file(dir)) else { return Ok(()) };
    if !is_intact_choice(&text) {
        bail!(
            "{} is damaged; remove it, and start kactor with this host's --network",
            choice_file(dir).display()
        );
    }
    Ok(())
}

pub fn save_choice(dir: &DataDir, network: PodNetwork) -> anyhow::Result<()> {
    let name = if network == PodNetwork::Cni { "cni" } else { "own" };
    let written = durable::create_dir_all(&network_dir(dir)).and_then(|()| {
        let text = format!("{name} {CHOICE_FILE_VERSION}\n");
        durable::replace(&choice_file(dir), text.as_bytes(), FileAccess::Everyone)
    });
    written.with_context(|| format!("failed to write {}", choice_file(dir).display()))
}
