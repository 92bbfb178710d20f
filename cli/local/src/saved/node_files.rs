//! The places among a cluster's files that a save or a reset treats specially.
//!
//! A pod or a state's file decides what is in a node's `/`, so no path in it is resolved through a symlink.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use kactor_runtime::env::tree;
use kactor_runtime::env::tree::handles::{path_of, sorted_names};
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};

use super::stream::BlobDir;
use crate::lifecycle::ignore_missing;

const DATA_DIR: &str = "var/lib/kactor";
/// In the directory of `open_images`. A node unpacks what is missing from its blobs, and removes what no image needs.
pub(super) const LAYERS: &str = "layers";
pub(super) const REGISTRY_DIRS: [BlobDir; 3] =
    [BlobDir::RegistryBlobs, BlobDir::RegistryTags, BlobDir::RegistryNames];

/// `base` is a cluster's directory, or one with the same layout.
pub(super) fn root(base: &Path, node: u8) -> PathBuf {
    base.join(format!("nodes/{node}/root"))
}

fn open_dir(parent: &File, path: impl AsRef<Path>) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
    Ok(openat2(parent, path.as_ref(), flags, Mode::empty(), resolve)?.into())
}

fn open_in_data_dir(base: &Path, node: u8, path: &str) -> io::Result<File> {
    open_dir(&File::open(root(base, node))?, format!("{DATA_DIR}/{path}"))
}

pub(super) fn open_images(base: &Path, node: u8) -> io::Result<File> {
    open_in_data_dir(base, node, "images")
}

impl BlobDir {
    pub(super) fn open(self, base: &Path) -> io::Result<File> {
        let name = match self {
            Self::Node(node) => return open_dir(&open_images(base, node)?, "blobs/sha256"),
            Self::RegistryBlobs => "blobs",
            Self::RegistryTags => "tags",
            Self::RegistryNames => "names",
        };
        let dir = base.join("registry").join(name);
        fs::create_dir_all(&dir).and_then(|()| File::open(dir))
    }
}

/// Removes from the copy of a node what its next boot does not need.
pub(super) fn prune(base: &Path, node: u8) -> io::Result<()> {
    let remove = |dir: &File, name: &str| ignore_missing(tree::remove(&path_of(dir).join(name)));
    // With the record of its machine, the node would take itself for an accidental clone, and hold back its volumes.
    for (dir, name) in [("kubelet", "machine.json"), (".", "ballast")] {
        ignore_missing(open_in_data_dir(base, node, dir).and_then(|it| remove(&it, name)))?;
    }
    // Containers start anew. Their overlays also have attributes that only the same kind of user could restore.
    let Ok(pods) = open_in_data_dir(base, node, "pods/pods") else { return Ok(()) };
    for pod in sorted_names(&pods)? {
        let Ok(containers) = open_dir(&pods, Path::new(&pod).join("containers")) else { continue };
        for container in sorted_names(&containers)?.iter().flat_map(|it| open_dir(&containers, it))
        {
            ["upper", "work"].into_iter().try_for_each(|it| remove(&container, it))?;
        }
    }
    Ok(())
}
