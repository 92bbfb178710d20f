//! The kubelet root directory, where plugins connect to a node. It is shared by the whole host, so a purge removes it
//! only if nothing uses it.

use std::fs;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};

use crate::{DataDir, stored_file};

/// Where plugins look for the kubelet by default.
pub const DEFAULT_DIR: &str = "/var/lib/kubelet";
/// The subdirectory for the embedded runtime's mounts.
pub const RUNTIME_MOUNTS: &str = "kactor-runtime";
/// The subdirectories that a node creates.
const SUBDIRECTORIES: [&str; 7] = [
    "device-plugins",
    "plugins",
    "plugins_registry",
    "pod-resources",
    "pods",
    "pods-api",
    RUNTIME_MOUNTS,
];
const SOCKETS: [&str; 3] =
    ["device-plugins/kubelet.sock", "pod-resources/kubelet.sock", "pods-api/pods-api.sock"];

/// The saved value of `--kubelet-dir`, for `down`, which has no such flag. If the file is missing, the default applies.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct KubeletDirRecord {
    #[serde(rename = "folder")]
    path: PathBuf,
}

/// Saves the directory for a later purge. It must be an absolute path.
pub fn save(dir: &DataDir, path: &Path) -> anyhow::Result<()> {
    if load(dir)? == path {
        return Ok(());
    }
    let record = KubeletDirRecord { path: path.to_owned() };
    stored_file::write(&dir.kubelet_dir_file(), &record).context("failed to save --kubelet-dir")
}

/// Returns the kubelet directory that this data directory's node used at its last start.
pub fn load(dir: &DataDir) -> anyhow::Result<PathBuf> {
    let record: Option<KubeletDirRecord> = stored_file::read(&dir.kubelet_dir_file(), "remove it")?;
    Ok(record.map_or_else(|| DEFAULT_DIR.into(), |it| it.path))
}

/// Removes the directory if it contains only what a node created and no node is listening there.
pub fn remove_unused(root: &Path) {
    let sockets = SOCKETS.map(|it| root.join(it));
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten();
    let is_ours = |it: fs::DirEntry| {
        SUBDIRECTORIES.iter().any(|name| it.file_name() == *name)
            && entries(&it.path()).all(|it| sockets.contains(&it.path()))
    };
    if !entries(root).all(is_ours) || sockets.iter().any(|it| UnixStream::connect(it).is_ok()) {
        return;
    }
    // `remove_dir` fails on a non-empty directory, so anything created in the meantime survives.
    for socket in sockets {
        let _ = fs::remove_file(socket);
    }
    for path in SUBDIRECTORIES {
        let _ = fs::remove_dir(root.join(path));
    }
    let _ = fs::remove_dir(root);
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    const SOCKET: &str = SOCKETS[0];

    #[test]
    fn load_returns_last_saved_directory() {
        let temp = tempfile::tempdir().unwrap();
        let dir = DataDir::find(Some(temp.path())).unwrap();
        assert_eq!(load(&dir).unwrap(), Path::new(DEFAULT_DIR));
        for path in ["/srv/kubelet", DEFAULT_DIR].map(Path::new) {
            save(&dir, path).unwrap();
            assert_eq!(load(&dir).unwrap(), path);
        }
        let first = KubeletDirRecord { path: "/srv/kubelet".into() };
        kactor_test_support::stored_file::check_first_format(
            r#"{"folder":"/srv/kubelet"}"#,
            &first,
        );
    }

    #[test]
    fn directory_is_kept_while_in_use_or_holding_other_files() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().join("kubelet");
        SUBDIRECTORIES.iter().for_each(|it| fs::create_dir_all(root.join(it)).unwrap());
        let is_intact = || SUBDIRECTORIES.iter().chain([&SOCKET]).all(|it| root.join(it).exists());
        let node = UnixListener::bind(root.join(SOCKET)).unwrap();
        remove_unused(&root);
        assert!(is_intact());
        // A regular file refuses connections just like a socket without a listener.
        drop(node);
        fs::write(root.join(SOCKETS[1]), "").unwrap();
        fs::remove_file(root.join(SOCKET)).unwrap();
        fs::write(root.join(SOCKET), "").unwrap();
        for foreign_file in ["config.yaml", "plugins/driver.sock"] {
            fs::write(root.join(foreign_file), "").unwrap();
            remove_unused(&root);
            assert!(is_intact(), "{foreign_file}");
            fs::remove_file(root.join(foreign_file)).unwrap();
        }
        remove_unused(&root);
        assert!(!root.exists());
    }
}
