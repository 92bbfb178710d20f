//! Builds the nodes and the registry of a saved state in a new directory.
//!
//! The stream may be hostile, and it names no path. A node is a number, a blob is a digest, and a node's files are
//! created one name at a time, never through a symlink.

use std::fs::{self, File};
use std::io::Write;
use std::path::Path;

use anyhow::{Context, ensure};
use kactor_mounts::transfer::TransferJob;
use kactor_runtime::env::tree;
use kactor_runtime::env::tree::handles::path_of;

use super::stream::Entry;
use super::{BLOBS_DIR, node_files};
use crate::step::StateFiles;

/// `id` is that of the header which the caller has read.
pub(crate) fn unpack(files: &StateFiles, id: u64, staging: &Path) -> anyhow::Result<()> {
    let (header, mut stream) = files.open()?;
    ensure!(header.id == id, "it has just been replaced; try again");
    let own_blobs = staging.join(BLOBS_DIR);
    for dir in [&own_blobs, &staging.join("registry")] {
        fs::create_dir_all(dir)?;
    }
    let mut missing_nodes = Vec::from_iter(header.spec.nodes.iter().map(|it| it.number));
    while let Some(entry) = stream.entry()? {
        match entry {
            Entry::Node(node) => {
                ensure!(missing_nodes.contains(&node), "node {node} is unknown or repeated");
                missing_nodes.retain(|it| *it != node);
                let root = node_files::root(staging, node);
                fs::create_dir_all(&root)?;
                let (mut job, mut is_done) = (TransferJob::write(&root)?, false);
                stream.content(|it| job.step(it).map(|progress| is_done = progress.is_done))?;
                ensure!(is_done, "the files of node {node} are incomplete");
            }
            Entry::Blob(blob) => {
                let mut file = File::create_new(own_blobs.join(blob.hex()))?;
                stream.content(|it| file.write_all(it))?;
            }
            Entry::Link { dir, name, blob, size } => {
                let source = files.blobs.as_ref().unwrap_or(&own_blobs).join(blob.hex());
                let is_whole =
                    source.symlink_metadata().is_ok_and(|it| it.is_file() && it.len() == size);
                ensure!(is_whole, "it is damaged ({blob} is missing or incomplete)");
                let dir = dir.open(staging).context("failed to open a folder of images")?;
                fs::hard_link(source, path_of(&dir).join(name.hex()))?;
            }
            Entry::End => break,
        }
    }
    ensure!(missing_nodes.is_empty(), "it lacks the nodes {missing_nodes:?}");
    Ok(tree::remove(&own_blobs)?)
}
