//! Follows a walk through the previous backup, to find the files that need not be read.

use std::ffi::OsStr;

use rustic_core::TreeId;
use rustic_core::repofile::Node;

use crate::blobs::BlobStore;
use crate::content::Content;
use crate::node::Stamp;

pub(crate) struct ParentBackup<'a> {
    blobs: &'a BlobStore,
    /// The nodes of the directory at each depth.
    levels: Vec<Vec<Node>>,
}

impl<'a> ParentBackup<'a> {
    pub fn new(blobs: &'a BlobStore, root: TreeId) -> Self {
        let mut parent = Self { blobs, levels: Vec::new() };
        parent.enter(Some(root));
        parent
    }

    fn enter(&mut self, tree: Option<TreeId>) {
        let nodes = tree.and_then(|id| self.blobs.read_tree(id.into_inner()));
        self.levels.push(nodes.unwrap_or_default());
    }

    /// Must be called for each entry. Returns the content of a file that has the same inode, size and times.
    pub fn visit(&mut self, depth: usize, name: &OsStr, stamp: &Stamp) -> Option<Content> {
        self.levels.truncate(depth + 1);
        let nodes = self.levels.last()?;
        let old =
            nodes.binary_search_by(|it| OsStr::cmp(&it.name(), name)).ok().map(|it| &nodes[it]);
        if stamp.is_dir() {
            let subtree = old.and_then(|it| it.subtree);
            self.enter(subtree);
            return None;
        }
        let ids = old.filter(|it| stamp.is_same_file(it))?.content.as_ref()?;
        ids.iter().all(|it| self.blobs.has_data(it.into_inner())).then(|| Content::of_blobs(ids))
    }
}
