//! Tests of walking and removing trees that are deep, contain symlinks to the outside or mounts, or change during the
//! walk.

use std::os::unix::fs::symlink;

use nix::mount::{MsFlags, mount, umount};
use nix::sys::stat::mkdirat;

use super::*;

fn create_file(path: &Path) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, "").unwrap();
}

fn entry_names(root: &Path) -> Vec<OsString> {
    let mut entry_names = Vec::new();
    walk(root, |_, entry| entry_names.push(entry.file_name())).unwrap();
    entry_names.sort();
    entry_names
}

#[test]
fn deep_tree_does_not_overflow_stack() {
    const DEPTH: usize = 3000;
    let temp = tempfile::tempdir().unwrap();
    let mut current = open_root(temp.path()).unwrap();
    for _ in 0..DEPTH {
        mkdirat(&current, "deep", Mode::S_IRWXU).unwrap();
        mkdirat(&current, "sibling", Mode::S_IRWXU).unwrap();
        current = open_child(&current, OsStr::new("deep")).unwrap();
    }
    drop(current);
    let root = temp.path().to_owned();
    let thread = std::thread::Builder::new().stack_size(64 << 10).spawn(move || {
        assert_eq!(entry_names(&root).len(), 2 * DEPTH);
        remove(&root).unwrap();
    });
    thread.unwrap().join().unwrap();
    assert_eq!(remove(temp.path()).unwrap_err().kind(), io::ErrorKind::NotFound);
}

#[test]
fn symlinks_are_removed_and_not_followed() {
    let temp = tempfile::tempdir().unwrap();
    let path_of = |path: &str| temp.path().join(path);
    create_file(&path_of("outside/kept"));
    create_file(&path_of("tree/a/file"));
    symlink(path_of("outside"), path_of("tree/a/link")).unwrap();
    symlink(path_of("outside"), path_of("link")).unwrap();
    assert_eq!(entry_names(&path_of("tree")), ["a", "file", "link"]);
    remove(&path_of("tree")).unwrap();
    remove(&path_of("link")).unwrap();
    assert_eq!(entry_names(temp.path()), ["kept", "outside"]);
}

#[test]
fn walk_stays_inside_root_when_directory_is_moved_or_replaced() {
    let temp = tempfile::tempdir().unwrap();
    let path_of = |path: &str| temp.path().join(path);
    for file in ["outside/x/secret", "outside/y/secret", "tree/a/x/in-x", "tree/a/y/in-y"] {
        create_file(&path_of(file));
    }
    create_file(&path_of("tree/swapped/file"));
    let mut seen = Vec::new();
    let visit = |_: &OwnedFd, entry: &DirEntry| {
        let name = entry.file_name().into_string().unwrap();
        if let Some(parent) = name.strip_prefix("in-") {
            // After the move, the directory's `..` has subdirectories with the same names as those that the walk has
            // yet to enter.
            fs::rename(path_of("tree/a").join(parent), path_of("outside").join(&name)).unwrap();
        } else if name == "swapped" && !path_of("moved").exists() {
            fs::rename(path_of("tree/swapped"), path_of("moved")).unwrap();
            symlink(path_of("outside"), path_of("tree/swapped")).unwrap();
        }
        seen.push(name);
    };
    walk(&path_of("tree"), visit).unwrap();
    seen.sort();
    seen.dedup();
    assert_eq!(seen, ["a", "in-x", "in-y", "swapped", "x", "y"]);
}

#[test]
fn bind_mount_is_neither_entered_nor_emptied() {
    if !nix::unistd::geteuid().is_root() {
        return kactor_skip::skip("mounting needs root");
    }
    let temp = tempfile::tempdir().unwrap();
    let path_of = |path: &str| temp.path().join(path);
    create_file(&path_of("host/kept"));
    create_file(&path_of("tree/a/file"));
    let mount_point = path_of("tree/a/mounted");
    fs::create_dir(&mount_point).unwrap();
    mount(Some(&path_of("host")), &mount_point, None::<&str>, MsFlags::MS_BIND, None::<&str>)
        .unwrap();
    let (before, removed, after) =
        (entry_names(&path_of("tree")), remove(&path_of("tree")), entry_names(&path_of("tree")));
    umount(&mount_point).unwrap();
    assert_eq!(before, ["a", "file", "mounted"]);
    assert_eq!(removed.unwrap_err().kind(), io::ErrorKind::ResourceBusy);
    assert_eq!(after, ["a", "mounted"]);
    assert!(path_of("host/kept").exists());
}
