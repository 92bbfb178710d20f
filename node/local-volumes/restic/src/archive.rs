//! Stores a listing as restic's trees, with the content that is still local.

use rustic_core::TreeId;
use rustic_core::repofile::{BlobType, Node, Tree};

use crate::blobs::PutBlob;
use crate::content::ContentReader;
use crate::error::Error;
use crate::scan::ListedFile;

pub(crate) fn store(
    listing: &[ListedFile],
    reader: &mut ContentReader,
    put: PutBlob<'_>,
) -> Result<TreeId, Error> {
    let root_device = listing.first().expect("a listing has the root").state.stamp.device;
    // The nodes of the unfinished directory at each depth.
    let mut levels: Vec<Vec<Node>> = vec![Vec::new()];
    for ListedFile { depth, name, state } in listing {
        while levels.len() > depth + 1 {
            finish_directory(&mut levels, put)?;
        }
        let failed = |error: std::io::Error| Error::failed(&format!("store {name:?}"), &error);
        let mut node = state.stamp.describe(name, state.details.as_deref()).map_err(failed)?;
        // Device numbers differ between boots and snapshots. Hard links only need them to tell subvolumes apart.
        if state.stamp.device != root_device {
            node.meta.device_id = state.stamp.device;
        }
        if node.is_file() {
            node.content = Some(reader.upload(&state.content, put).map_err(failed)?);
            node.meta.size = state.size;
            if !state.is_settled {
                // The next backup must not find the time equal.
                node.meta.ctime =
                    Some(state.stamp.change_time() + std::time::Duration::from_nanos(1));
            }
        }
        levels.extend(node.is_dir().then(Vec::new));
        levels[*depth].push(node);
    }
    while levels.len() > 1 {
        finish_directory(&mut levels, put)?;
    }
    finish_directory(&mut levels, put)
}

fn finish_directory(levels: &mut Vec<Vec<Node>>, put: PutBlob<'_>) -> Result<TreeId, Error> {
    let tree = Tree { nodes: levels.pop().unwrap_or_default() };
    let mut json =
        serde_json::to_vec(&tree).map_err(|it| Error::failed("encode a directory", &it))?;
    json.push(b'\n'); // As restic does.
    let id = TreeId::from(put(BlobType::Tree, &json));
    if let Some(node) = levels.last_mut().and_then(|it| it.last_mut()) {
        node.subtree = Some(id);
    }
    Ok(id)
}
