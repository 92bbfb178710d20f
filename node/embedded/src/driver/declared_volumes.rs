//! The volumes that an image declares with `VOLUME`.
//!
//! As in containerd, each one that the pod does not mount over becomes a writable directory of the container. It starts
//! as a copy of the image's content and is removed with the container. It is not part of the overlay, because programs
//! such as dockerd declare a volume to get an ordinary file system.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use kactor_drivers::{ContainerSpec, DriverError, Mount, MountSource, Propagation};
use kactor_images::rooted_dir::RootedDir;
use rustix::fs::{CWD, Mode, mkfifoat};

use crate::layout::ContainerLayout;

/// Limits the number of volumes, because each may be a copy of most of the image.
const VOLUMES_MAX: usize = 64;

/// Creates the volumes and returns the spec with their mounts. `root_uid` is the host UID of the container's root user.
pub(super) fn add_mounts(
    spec: &ContainerSpec,
    declared: &[&str],
    layout: &ContainerLayout,
    root_uid: u32,
) -> Result<ContainerSpec, DriverError> {
    let mut spec = spec.clone();
    if declared.is_empty() {
        return Ok(spec);
    }
    if declared.len() > VOLUMES_MAX {
        let reason =
            format!("the image declares {} volumes; the limit is {VOLUMES_MAX}", declared.len());
        return Err(DriverError::Invalid { field: "image.config.Volumes", reason });
    }
    let rootfs = layout.rootfs();
    let root = RootedDir::open(&rootfs)
        .map_err(|it| DriverError::io(format!("opening {}", rootfs.display()), it))?;
    // Compare paths after resolving symlinks: /var/run and /run are often the same directory.
    let mounted = spec.mounts.iter().filter_map(|it| root.resolve(Path::new(&it.target)).ok());
    let mut mounted_paths: BTreeSet<PathBuf> = mounted.chain([PathBuf::new()]).collect();
    for (index, path) in declared.iter().enumerate() {
        let create_error =
            |it| DriverError::io(format!("creating the image's volume {path:?}"), it);
        let resolved = root.resolve(Path::new(path)).map_err(create_error)?;
        if !mounted_paths.insert(resolved.clone()) {
            continue;
        }
        let volume_dir = layout.declared_volumes().join(index.to_string());
        create_volume(&rootfs.join(&resolved), &volume_dir, root_uid).map_err(create_error)?;
        let has_dots = Path::new(path).iter().any(|it| it == "..");
        let target = Path::new("/").join(if has_dots { &resolved } else { Path::new(path) });
        spec.mounts.push(Mount {
            source: MountSource::Host(volume_dir),
            target: target.display().to_string(),
            read_only: false,
            propagation: Propagation::Private,
            no_exec: false,
            recursive_read_only: false,
        });
    }
    // Sort so that parent directories are mounted first.
    spec.mounts.sort_by_key(|it| Path::new(&it.target).components().count());
    Ok(spec)
}

fn create_volume(content: &Path, volume_dir: &Path, root_uid: u32) -> io::Result<()> {
    fs::create_dir_all(volume_dir)?;
    match fs::symlink_metadata(content) {
        Ok(metadata) if metadata.is_dir() => copy_tree(content, volume_dir, metadata),
        Ok(_) => Err(io::ErrorKind::NotADirectory.into()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            lchown(volume_dir, Some(root_uid), Some(root_uid))?;
            fs::set_permissions(volume_dir, fs::Permissions::from_mode(0o755))
        }
        Err(error) => Err(error),
    }
}

/// Copies without recursion and without following symlinks. Using paths is safe because the container is not running
/// yet.
fn copy_tree(source: &Path, target: &Path, metadata: Metadata) -> io::Result<()> {
    let mut hard_links: BTreeMap<(u64, u64), PathBuf> = BTreeMap::new();
    let mut pending = vec![(source.to_owned(), target.to_owned(), metadata)];
    while let Some((source, target, metadata)) = pending.pop() {
        for entry in fs::read_dir(&source)? {
            let entry = entry?;
            let (entry_source, entry_target) = (entry.path(), target.join(entry.file_name()));
            let metadata = entry.metadata()?;
            let inode = (metadata.dev(), metadata.ino());
            if metadata.is_dir() {
                fs::create_dir(&entry_target)?;
                pending.push((entry_source, entry_target, metadata));
            } else if let Some(first_copy) = hard_links.get(&inode) {
                fs::hard_link(first_copy, &entry_target)?;
            } else {
                copy_entry(&entry_source, &entry_target, &metadata)?;
                if metadata.nlink() > 1 {
                    hard_links.insert(inode, entry_target);
                }
            }
        }
        copy_attributes(&target, &metadata)?;
    }
    Ok(())
}

fn copy_entry(source: &Path, target: &Path, metadata: &Metadata) -> io::Result<()> {
    if metadata.is_symlink() {
        symlink(fs::read_link(source)?, target)?;
        return lchown(target, Some(metadata.uid()), Some(metadata.gid()));
    }
    if metadata.is_file() {
        io::copy(&mut File::open(source)?, &mut File::create_new(target)?)?;
    } else if metadata.file_type().is_fifo() {
        mkfifoat(CWD, target, Mode::from(0o600))?;
    } else {
        return Ok(()); // Layers contain no devices or sockets.
    }
    copy_attributes(target, metadata)
}

fn copy_attributes(target: &Path, metadata: &Metadata) -> io::Result<()> {
    // The mode comes second because chown clears the setuid bit.
    lchown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(target, metadata.permissions())?;
    match metadata.file_type().is_fifo() {
        true => Ok(()), // Opening it would block.
        false => File::open(target)?.set_modified(metadata.modified()?),
    }
}

#[cfg(test)]
mod tests {
    use kactor_drivers::{ContainerId, SandboxId};

    use super::*;

    #[test]
    fn copies_image_content_unless_pod_mounts_path() {
        let dir = tempfile::tempdir().unwrap();
        let layout = ContainerLayout::new(dir.path().to_owned());
        let data = layout.rootfs().join("data");
        fs::create_dir_all(data.join("sub")).unwrap();
        fs::write(data.join("sub/seed"), "seed").unwrap();
        fs::hard_link(data.join("sub/seed"), data.join("hardlink")).unwrap();
        symlink("/etc", data.join("link")).unwrap();
        symlink("/run", layout.rootfs().join("alias")).unwrap();
        fs::set_permissions(&data, fs::Permissions::from_mode(0o1770)).unwrap();
        let id = ContainerId { sandbox: SandboxId("u".into()), name: "c".into(), attempt: 0 };
        let mut spec = ContainerSpec::new(id, "image", "/log");
        spec.mounts = Vec::from(["/data/sub", "/run"].map(|target| Mount {
            source: MountSource::Host(PathBuf::from("/volume")),
            target: target.to_owned(),
            read_only: false,
            propagation: Propagation::Private,
            no_exec: false,
            recursive_read_only: false,
        }));

        let spec = add_mounts(&spec, &["data", "/alias", "/", "/data/"], &layout, 0).unwrap();
        let targets: Vec<&str> = spec.mounts.iter().map(|it| it.target.as_str()).collect();
        assert_eq!(targets, ["/run", "/data", "/data/sub"]);
        let copy = layout.declared_volumes().join("0");
        assert_eq!(fs::read_to_string(copy.join("sub/seed")).unwrap(), "seed");
        assert_eq!(fs::metadata(copy.join("hardlink")).unwrap().nlink(), 2);
        assert_eq!(fs::read_link(copy.join("link")).unwrap(), Path::new("/etc"));
        assert_eq!(fs::metadata(&copy).unwrap().mode() & 0o7777, 0o1770);
        assert!(add_mounts(&spec, &["/x"; VOLUMES_MAX + 1], &layout, 0).is_err());
    }
}
