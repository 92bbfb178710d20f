//! Finds what a restore can keep of an earlier attempt. Nothing is trusted: the power may have been cut, or the attempt
//! may have been for another backup.

use std::collections::BTreeSet;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use kactor_runtime::env::tree;
use kactor_runtime::env::tree::handles::sorted_names;
use rustic_core::DataId;
use rustic_core::repofile::Node;

use crate::cipher::hash;
use crate::node::{XATTR_BYTES_MAX, path_of};
use crate::repository::IndexedRepository;
use crate::scratch::buffer_of;

#[derive(Default)]
pub(crate) struct EarlierAttempt {
    /// The inodes with several names of which one was kept. The backup may have different files under those names.
    linked: BTreeSet<u64>,
    buffer: Vec<u8>,
}

impl EarlierAttempt {
    /// Leaves only the regular files and directories that `nodes` has with the same type.
    pub fn clean_directory(&mut self, dir: &File, nodes: &[Node]) -> io::Result<()> {
        self.reset_metadata(&path_of(dir))?;
        for name in sorted_names(dir)?.into_iter().rev() {
            let path = path_of(dir).join(&name);
            let stat = fs::symlink_metadata(&path)?;
            let index = nodes.binary_search_by(|it| std::ffi::OsStr::cmp(&it.name(), &name));
            let node = index.ok().map(|it| &nodes[it]);
            if stat.is_dir() && node.is_some_and(Node::is_dir) {
                continue;
            }
            let is_file = stat.is_file() && node.is_some_and(Node::is_file);
            if is_file && (stat.nlink() == 1 || self.linked.insert(stat.ino())) {
                self.reset_metadata(&path)?;
            } else {
                tree::remove(&path)?;
            }
        }
        Ok(())
    }

    /// Otherwise new entries would inherit a finished directory's default ACL.
    fn reset_metadata(&mut self, path: &Path) -> io::Result<()> {
        fs::set_permissions(path, Permissions::from_mode(0o700))?;
        let names = buffer_of(&mut self.buffer, XATTR_BYTES_MAX);
        let len = rustix::fs::listxattr(path, &mut *names).unwrap_or(0);
        for name in names[..len].split(|it| *it == 0).filter(|it| !it.is_empty()) {
            let _ = rustix::fs::removexattr(path, name); // A security label cannot be removed.
        }
        Ok(())
    }

    /// Truncates a file after the last of its first blobs that are right. Returns their number and size.
    pub fn keep_prefix(
        &mut self,
        repository: &IndexedRepository,
        mut file: &File,
        blobs: &[DataId],
    ) -> io::Result<(usize, u64)> {
        let (mut n_kept, mut size) = (0, 0);
        for id in blobs {
            let Ok(entry) = repository.get_index_entry(id) else { break };
            let data = buffer_of(&mut self.buffer, entry.data_length() as usize);
            if file.read_exact(data).is_err() || hash(data) != id.into_inner() {
                break;
            }
            (n_kept, size) = (n_kept + 1, size + data.len() as u64);
        }
        file.set_len(size)?;
        Ok((n_kept, size))
    }
}
