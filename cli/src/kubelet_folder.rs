//! The folder where plugins meet a node. It is the machine's, not one kactor's: a purge removes it only when nobody uses it.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::data_dir::DataDir;
use crate::stored_file;

/// Where plugins look for a kubelet.
pub const USUAL: &str = "/var/lib/kubelet";
/// What a node makes there.
const FOLDERS: [&str; 5] =
    ["device-plugins", "plugins", "plugins_registry", "pod-resources", "pods"];
const SOCKETS: [&str; 2] = ["device-plugins/kubelet.sock", "pod-resources/kubelet.sock"];

/// Where a node was told to be with `--kubelet-dir`: `down` has no such flag. Without a note it is the usual folder.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Note {
    folder: PathBuf,
}

/// Notes the folder for a purge. It is an absolute path.
pub fn note(dir: &DataDir, folder: &Path) -> anyhow::Result<()> {
    if noted(dir)? == folder {
        return Ok(());
    }
    let note = Note { folder: folder.to_owned() };
    stored_file::write(&dir.kubelet_folder(), &note).context("noting --kubelet-dir")
}

/// The folder of this data directory's node at its last start.
pub fn noted(dir: &DataDir) -> anyhow::Result<PathBuf> {
    let note: Option<Note> = stored_file::read(&dir.kubelet_folder(), "remove it")?;
    Ok(note.map_or_else(|| USUAL.into(), |it| it.folder))
}

/// Removes it if it holds only what a node made, and no node listens there.
pub fn remove_unused(root: &Path) {
    let sockets = SOCKETS.map(|it| root.join(it));
    let entries = |folder: &Path| fs::read_dir(folder).into_iter().flatten().flatten();
    let is_ours = |it: fs::DirEntry| {
        FOLDERS.iter().any(|name| it.file_name() == *name)
            && entries(&it.path()).all(|it| sockets.contains(&it.path()))
    };
    if !entries(root).all(is_ours) || sockets.iter().any(|it| UnixStream::connect(it).is_ok()) {
        return;
    }
    // Who comes meanwhile keeps what is not empty.
    for socket in sockets {
        let _ = fs::remove_file(socket);
    }
    for folder in FOLDERS {
        let _ = fs::remove_dir(root.join(folder));
    }
    let _ = fs::remove_dir(root);
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    const SOCKET: &str = SOCKETS[0];

    #[test]
    fn a_purge_looks_where_the_node_was_last() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        assert_eq!(noted(&dir).unwrap(), Path::new(USUAL));
        for folder in ["/srv/kubelet", USUAL].map(Path::new) {
            note(&dir, folder).unwrap();
            assert_eq!(noted(&dir).unwrap(), folder);
        }
        let first = Note { folder: "/srv/kubelet".into() };
        stored_file::tests::check_first_format(r#"{"folder":"/srv/kubelet"}"#, &first);
    }

    #[test]
    fn it_stays_while_a_node_listens_or_others_have_files_in_it() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("kubelet");
        FOLDERS.iter().for_each(|it| fs::create_dir_all(root.join(it)).unwrap());
        let is_whole = || FOLDERS.iter().chain([&SOCKET]).all(|it| root.join(it).exists());
        let node = UnixListener::bind(root.join(SOCKET)).unwrap();
        remove_unused(&root);
        assert!(is_whole());
        // A file in its place refuses as a socket does whose node is gone.
        drop(node);
        fs::write(root.join(SOCKETS[1]), "").unwrap();
        fs::remove_file(root.join(SOCKET)).unwrap();
        fs::write(root.join(SOCKET), "").unwrap();
        for others in ["config.yaml", "plugins/driver.sock"] {
            fs::write(root.join(others), "").unwrap();
            remove_unused(&root);
            assert!(is_whole(), "{others}");
            fs::remove_file(root.join(others)).unwrap();
        }
        remove_unused(&root);
        assert!(!root.exists());
    }
}
