//! Lists the images in the root directory of a containerd, which need not be running.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};

use crate::bolt_file::BoltFile;

const DATABASE: &str = "io.containerd.metadata.v1.bolt/meta.db";
const BLOBS: &str = "io.containerd.content.v1.content/blobs/sha256";
const ATTEMPTS_MAX: usize = 20;

/// A name under which the kubelet knows an image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageRecord {
    pub name: String,
    /// The digest of its manifest or index.
    pub digest: String,
}

/// The directory whose files are the blobs, each named by its SHA-256.
pub fn blobs_dir(root: &Path) -> PathBuf {
    root.join(BLOBS)
}

pub fn list_images(root: &Path) -> anyhow::Result<Vec<ImageRecord>> {
    let path = root.join(DATABASE);
    if !path.exists() {
        return Ok(Vec::new());
    }
    let context = || format!("failed to read {}", path.display());
    for _ in 0..ATTEMPTS_MAX {
        let database = BoltFile::open(&path).with_context(context)?;
        let images = read_images(&database);
        // A running containerd reuses pages, so only a read without a write in between counts.
        if BoltFile::open(&path).with_context(context)?.transaction() == database.transaction() {
            return images.with_context(context);
        }
    }
    bail!("{} keeps changing; try again when containerd is less busy", path.display())
}

fn read_images(database: &BoltFile) -> anyhow::Result<Vec<ImageRecord>> {
    let Some(images) = database.bucket(&["v1", "k8s.io", "images"])? else { return Ok(Vec::new()) };
    let read = |(name, image)| {
        let target = database.child(&image, "target")?.context("an image has no target")?;
        let digest = database.get(&target, "digest")?.context("an image has no digest")?;
        Ok(ImageRecord { name, digest: String::from_utf8(digest)? })
    };
    database.children(&images)?.into_iter().map(read).collect()
}
