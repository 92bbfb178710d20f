//! Writes a volume's files atomically: a reader sees the old set of files or the new set, never a mixture.
//!
//! This follows Kubernetes' AtomicWriter, which applications that watch mounted ConfigMaps rely on. The files live in a
//! timestamped directory, `..data` is a symlink to it that is swapped with one rename, and each top-level name is a
//! symlink through `..data`. After an interruption at any point, the next write starts from the target of `..data`.
//! Containers mount these volumes read-only, but those started by an earlier kactor version may still write to them, so
//! all file access is confined to the directory, whatever symlinks it contains.

use std::collections::BTreeSet;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown, symlink};
use std::path::{Path, PathBuf};

use kactor_runtime::env::{durable, tree};
use parking_lot::Mutex;

use crate::confined_dir::ConfinedDir;
use crate::content::{PayloadFile, VolumePayload};

const DATA_LINK: &str = "..data";
const DATA_LINK_TMP: &str = "..data_tmp";

/// The sticky bit marks a file that is only a mount point. The API does not allow it in a volume's mode.
const MOUNT_POINT_BIT: u32 = 0o1000;

/// Serializes writes, because a container start and a periodic refresh may write the same volume, and each would remove
/// the other's files.
static WRITE_LOCK: Mutex<()> = Mutex::new(());

/// A file operation that failed, with its path.
#[derive(Debug, thiserror::Error)]
#[error("failed to {operation} {path}")]
pub struct PayloadError {
    pub operation: &'static str,
    pub path: PathBuf,
    #[source]
    pub source: io::Error,
}

fn with_context<T>(
    operation: &'static str,
    path: &Path,
    result: io::Result<T>,
) -> Result<T, PayloadError> {
    result.map_err(|source| PayloadError { operation, path: path.to_owned(), source })
}

/// Whether anything had to be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Changed,
    Unchanged,
}

/// Makes `dir` contain exactly `files`. `version` names the new set of files and must differ from that of the current
/// set. `group` is the pod's fsGroup, which owns the files.
pub fn write(
    dir: &Path,
    files: &VolumePayload,
    version: &str,
    group: Option<u32>,
) -> Result<WriteOutcome, PayloadError> {
    let _guard = WRITE_LOCK.lock();
    if !dir.exists() {
        with_context("create", dir, fs::create_dir_all(dir))?;
        // Any container user can enter, regardless of the umask.
        let chmod = fs::set_permissions(dir, Permissions::from_mode(0o755));
        with_context("change the mode of", dir, chmod)?;
    }
    let link = dir.join(DATA_LINK);
    let confined = with_context("open", dir, ConfinedDir::open(dir))?;
    if is_up_to_date(&confined, dir, files) {
        // The previous write may have been interrupted right after it swapped `..data`.
        link_names(dir, files)?;
        return Ok(WriteOutcome::Unchanged);
    }
    let set_name = format!("..{version}");
    let target = dir.join(&set_name);
    if target.symlink_metadata().is_ok() {
        with_context("remove the incomplete directory", &target, tree::remove(&target))?;
    }
    let set_dir =
        with_context("create", &target, confined.create_dirs(Path::new(&set_name), 0o755))?;
    let set_dir = ConfinedDir::from_fd(set_dir);
    for (path, file) in files {
        let written = write_file(&set_dir, Path::new(path), file, group);
        with_context("write", &target.join(path), written)?;
    }
    let temp_link = dir.join(DATA_LINK_TMP);
    if temp_link.symlink_metadata().is_ok() {
        with_context("remove", &temp_link, fs::remove_file(&temp_link))?;
    }
    with_context("create the symlink", &temp_link, symlink(&set_name, &temp_link))?;
    // After a reboot every volume is written again before its pod starts, and `is_up_to_date` compares the contents.
    with_context("rename", &temp_link, durable::rename_disposable(&temp_link, &link))?;
    link_names(dir, files)?;
    remove_stale(dir, &set_name)?;
    Ok(WriteOutcome::Changed)
}

/// Creates a directory or an empty file at `path` for another volume to be mounted on. Later writes leave it in place,
/// unless it is inside a directory of the volume's own files.
pub fn create_mount_point(dir: &Path, path: &Path, is_dir: bool) -> io::Result<()> {
    let _guard = WRITE_LOCK.lock();
    let volume = ConfinedDir::open(dir)?;
    match volume.find(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => match is_dir {
            true => volume.create_dirs(path, 0o755).map(drop),
            false => volume.create(path, MOUNT_POINT_BIT | 0o644).map(drop),
        },
        result => result.map(drop),
    }
}

fn write_file(
    set_dir: &ConfinedDir,
    path: &Path,
    payload_file: &PayloadFile,
    group: Option<u32>,
) -> io::Result<()> {
    let mut mode = payload_file.mode;
    if group.is_some() {
        // As with Kubernetes' fsGroup, the group can read whatever the owner can.
        mode |= (mode & 0o400) >> 3;
    }
    let mut file = set_dir.create(path, mode)?;
    file.write_all(&payload_file.content)?;
    if payload_file.user.is_some() || group.is_some() {
        fchown(&file, payload_file.user, group)?;
    }
    Ok(())
}

/// Whether the current set has exactly these files and contents.
fn is_up_to_date(confined: &ConfinedDir, dir: &Path, files: &VolumePayload) -> bool {
    let has_same_content = |(path, file): (&String, &PayloadFile)| {
        confined.read(&Path::new(DATA_LINK).join(path)).is_ok_and(|it| it == file.content)
    };
    // If a container replaced the `..data` symlink, it does not point to a directory that this module wrote.
    let current_set =
        fs::read_link(dir.join(DATA_LINK)).ok().filter(|it| it.components().count() == 1);
    current_set.is_some_and(|it| count_files(&dir.join(it)) == files.len())
        && files.iter().all(has_same_content)
}

fn count_files(dir: &Path) -> usize {
    let mut n_files = 0;
    let walked = tree::walk(dir, |_, entry| {
        let is_payload = |it: fs::Metadata| !it.is_dir() && it.mode() & MOUNT_POINT_BIT == 0;
        n_files += usize::from(entry.metadata().is_ok_and(is_payload));
    });
    walked.map_or(usize::MAX, |()| n_files)
}

fn top_level_names(files: &VolumePayload) -> BTreeSet<&str> {
    files.keys().filter_map(|it| it.split('/').next()).collect()
}

fn link_names(dir: &Path, files: &VolumePayload) -> Result<(), PayloadError> {
    for name in top_level_names(files) {
        let link = dir.join(name);
        if link.symlink_metadata().is_err() {
            with_context(
                "create the symlink",
                &link,
                symlink(Path::new(DATA_LINK).join(name), &link),
            )?;
        }
    }
    Ok(())
}

/// Removes old sets and the symlinks of names that the current set no longer has.
fn remove_stale(dir: &Path, set_name: &str) -> Result<(), PayloadError> {
    let current = dir.join(DATA_LINK);
    for entry in with_context("list", dir, fs::read_dir(dir))?.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let path = entry.path();
        let is_link = entry.file_type().is_ok_and(|it| it.is_symlink());
        // Keep directories that were created for a `subPath`.
        if name == DATA_LINK || name == set_name || (!is_link && !name.starts_with("..")) {
            continue;
        }
        if name.starts_with("..") {
            with_context("remove", &path, tree::remove(&path))?;
        } else if current.join(&name).symlink_metadata().is_err() {
            with_context("remove", &path, fs::remove_file(&path))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn payload(entries: &[(&str, &str)]) -> VolumePayload {
        let file = |text: &str| PayloadFile { content: text.into(), mode: 0o640, user: None };
        entries.iter().map(|(path, text)| ((*path).to_owned(), file(text))).collect()
    }

    fn names(dir: &Path) -> Vec<String> {
        let mut names: Vec<String> = fs::read_dir(dir)
            .unwrap()
            .map(|it| it.unwrap().file_name().to_string_lossy().into_owned())
            .collect();
        names.sort();
        names
    }

    #[test]
    fn replaces_set_atomically_and_removes_old_one() {
        let dir = tempfile::tempdir().unwrap();
        let write =
            |files: &VolumePayload, version: &str| write(dir.path(), files, version, None).unwrap();
        assert_eq!(write(&payload(&[("a", "1"), ("d/b", "2")]), "one"), WriteOutcome::Changed);
        assert_eq!(fs::read_to_string(dir.path().join("d/b")).unwrap(), "2");
        assert_eq!(names(dir.path()), ["..data", "..one", "a", "d"]);
        assert_eq!(write(&payload(&[("a", "1"), ("d/b", "2")]), "two"), WriteOutcome::Unchanged);
        assert_eq!(write(&payload(&[("a", "3")]), "two"), WriteOutcome::Changed);
        assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), "3");
        assert_eq!(names(dir.path()), ["..data", "..two", "a"]);
    }

    #[test]
    fn concurrent_writes_leave_one_complete_set() {
        let dir = tempfile::tempdir().unwrap();
        for round in 0..50 {
            let barrier = std::sync::Barrier::new(2);
            std::thread::scope(|threads| {
                for writer in ["x", "y"] {
                    let (barrier, volume_dir) = (&barrier, dir.path());
                    threads.spawn(move || {
                        let text = format!("{writer}{round}");
                        barrier.wait();
                        write(volume_dir, &payload(&[("a", text.as_str())]), &text, None).unwrap();
                    });
                }
            });
            let text = fs::read_to_string(dir.path().join("a")).unwrap();
            assert_eq!(names(dir.path()), ["..data".to_owned(), format!("..{text}"), "a".into()]);
        }
    }

    #[test]
    fn next_write_recovers_from_interrupted_one() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &payload(&[("a", "1")]), "one", None).unwrap();
        fs::create_dir(dir.path().join("..two")).unwrap();
        fs::create_dir(dir.path().join("for-a-sub-path")).unwrap();
        fs::write(dir.path().join("..two/partial"), "x").unwrap();
        symlink("..two", dir.path().join(DATA_LINK_TMP)).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), "1");
        write(dir.path(), &payload(&[("a", "2")]), "two", None).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), "2");
        assert_eq!(names(dir.path()), ["..data", "..two", "a", "for-a-sub-path"]);
    }

    #[test]
    fn container_symlinks_cannot_redirect_writes() {
        let dir = tempfile::tempdir().unwrap();
        let (volume, outside) = (dir.path().join("volume"), dir.path().join("outside"));
        fs::create_dir(&outside).unwrap();
        write(&volume, &payload(&[("a", "1")]), "one", None).unwrap();
        fs::remove_file(volume.join(DATA_LINK)).unwrap();
        symlink(&outside, volume.join(DATA_LINK)).unwrap();
        symlink(&outside, volume.join("..two")).unwrap();
        symlink(&outside, volume.join(DATA_LINK_TMP)).unwrap();
        write(&volume, &payload(&[("a", "2"), ("d/b", "3")]), "two", None).unwrap();
        assert_eq!(fs::read_to_string(volume.join("d/b")).unwrap(), "3");
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    }

    #[test]
    fn applies_per_file_mode_and_owner() {
        let dir = tempfile::tempdir().unwrap();
        // Only root can chown to another user.
        let euid = nix::unistd::geteuid();
        let user = if euid.is_root() { 1000 } else { euid.as_raw() };
        let mut files = payload(&[("a", "1"), ("token", "2")]);
        let token = PayloadFile { content: "2".into(), mode: 0o600, user: Some(user) };
        files.insert("token".to_owned(), token);
        write(dir.path(), &files, "one", None).unwrap();
        let mode_and_uid = |name: &str| {
            let metadata = fs::metadata(dir.path().join(name)).unwrap();
            (metadata.mode() & 0o777, metadata.uid())
        };
        assert_eq!(
            (mode_and_uid("a"), mode_and_uid("token")),
            ((0o640, euid.as_raw()), (0o600, user))
        );
    }

    #[test]
    fn mount_points_survive_updates_and_do_not_cause_rewrites() {
        let dir = tempfile::tempdir().unwrap();
        let write = |text: &str, version| {
            write(dir.path(), &payload(&[("d/a", text)]), version, None).unwrap()
        };
        write("1", "one");
        for (path, is_dir) in
            [("x/cache", true), ("file", false), ("d/file", false), ("d/a", false)]
        {
            create_mount_point(dir.path(), Path::new(path), is_dir).unwrap();
        }
        assert_eq!(fs::read_to_string(dir.path().join("d/a")).unwrap(), "1");
        assert_eq!(write("1", "two"), WriteOutcome::Unchanged);
        assert_eq!(write("2", "two"), WriteOutcome::Changed);
        assert!(dir.path().join("x/cache").is_dir() && dir.path().join("file").is_file());
    }

    #[test]
    fn unchanged_write_restores_missing_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let files = payload(&[("a", "1")]);
        write(dir.path(), &files, "one", None).unwrap();
        fs::remove_file(dir.path().join("a")).unwrap();
        assert_eq!(write(dir.path(), &files, "two", None).unwrap(), WriteOutcome::Unchanged);
        assert_eq!(fs::read_to_string(dir.path().join("a")).unwrap(), "1");
    }
}
