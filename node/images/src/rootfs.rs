//! Prepares a container's root file system: the image's layers with a writable directory on top.
//!
//! Uses overlayfs if the kernel and file system support it, and otherwise copies the layers. The caller unmounts it
//! with `unmount_rootfs`.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use kactor_drivers::features::is_in_user_namespace;
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};

use crate::error::{ImageError, IoContext};
use crate::layer::WhiteoutMode;
use crate::store::{ImageStore, ResolvedImage, create_root_dir};
use crate::user_namespace::IdmapNamespace;

/// How a root file system was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RootfsKind {
    Overlay,
    Copied,
}

/// Whether to try overlayfs or always copy the layers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RootfsStrategy {
    Overlay,
    Copy,
}

/// Prepares `<dir>/rootfs`. `dir` must exist, and also holds the container's writable layer.
pub fn prepare(
    store: &ImageStore,
    image: &ResolvedImage,
    dir: &Path,
    strategy: RootfsStrategy,
) -> Result<RootfsKind, ImageError> {
    store.check_config(image)?;
    let root = dir.join("rootfs");
    create_root_dir(&root)?;
    if strategy == RootfsStrategy::Overlay && try_overlay(store, image, dir, None)? {
        return Ok(RootfsKind::Overlay);
    }
    let pairs = image.manifest.layers.iter().zip(&image.config.rootfs.diff_ids);
    for (layer, diff_id) in pairs {
        store.unpack_blob(&layer.digest, diff_id, &root, WhiteoutMode::Delete, &())?;
    }
    Ok(RootfsKind::Copied)
}

/// Like `prepare`, for a pod with a user namespace: file owners are mapped into it. Requires overlayfs, which avoids
/// another copy.
pub fn prepare_idmapped(
    store: &ImageStore,
    image: &ResolvedImage,
    dir: &Path,
    user_namespace: &IdmapNamespace,
) -> Result<(), ImageError> {
    store.check_config(image)?;
    create_root_dir(&dir.join("rootfs"))?;
    match try_overlay(store, image, dir, Some(user_namespace))? {
        true => Ok(()),
        false => {
            let unsupported = io::Error::from(io::ErrorKind::Unsupported);
            Err(ImageError::io(
                "mounting the image with overlayfs for a user namespace",
                unsupported,
            ))
        }
    }
}

/// Directory of the idmapped mounts of the lower layers. Its name is part of the on-disk layout.
const IDMAPPED_LAYERS_DIR: &str = "below";

/// Unmounts what `prepare` mounted, and keeps the directories. Succeeds if nothing is mounted.
pub fn unmount_rootfs(dir: &Path) -> Result<(), ImageError> {
    for entry in fs::read_dir(dir.join(IDMAPPED_LAYERS_DIR)).into_iter().flatten().flatten() {
        unmount_all(&entry.path())?;
    }
    unmount_all(&dir.join("rootfs"))
}

fn unmount_all(root: &Path) -> Result<(), ImageError> {
    loop {
        match unmount(root) {
            Ok(()) => {} // Repeat, because mounts can be stacked.
            // The path is not mounted, or does not exist.
            Err(Errno::INVAL | Errno::NOENT) => return Ok(()),
            error => return error.io_context(|| format!("unmounting {}", root.display())),
        }
    }
}

/// Mounts the image with overlayfs. Returns `false` if overlayfs is unavailable and the caller should copy. Broken
/// layers are errors.
fn try_overlay(
    store: &ImageStore,
    image: &ResolvedImage,
    dir: &Path,
    user_namespace: Option<&IdmapNamespace>,
) -> Result<bool, ImageError> {
    let (upper, work) = (dir.join("upper"), dir.join("work"));
    create_root_dir(&upper)?; // overlayfs takes the mode and owner of its root from here.
    create_root_dir(&work)?;
    let layers = match store.layer_dirs(image) {
        Ok(layers) if !layers.is_empty() => layers,
        // This process is not permitted to create whiteout devices.
        Err(ImageError::Io { source, .. })
            if Errno::from_io_error(&source) == Some(Errno::PERM) =>
        {
            tracing::warn!(error = %source, "failed to unpack the image for overlayfs; copying the layers instead");
            return Ok(false);
        }
        Ok(_) => return Ok(false),
        Err(error) => return Err(error),
    };
    if let Some(root_id) = user_namespace.map(|it| it.host_id_base) {
        std::os::unix::fs::chown(&upper, Some(root_id), Some(root_id))
            .io_context(|| format!("setting the owner of {}", upper.display()))?;
    }
    let idmapped = user_namespace.map(|it| IdmappedLayers::new(dir, &layers, it)).transpose()?;
    let layers = idmapped.as_ref().map_or(&layers, |it| &it.mount_points);
    match mount_layers(&dir.join("rootfs"), layers, &upper, &work) {
        Ok(()) => Ok(true),
        Err(error) => {
            tracing::warn!(%error, dir = %dir.display(), "failed to mount overlayfs; copying the layers instead");
            Ok(false)
        }
    }
}

/// mount(2) reads at most one page of options.
const OPTIONS_BYTES_MAX: usize = 4095;

/// Mounts `layers` (lowest first) with overlayfs. If their paths are too long for mount(2), `/proc/self/fd` paths are
/// used instead. Those take at most 25 bytes each, so an image's maximum of 127 layers fits.
fn mount_layers(target: &Path, layers: &[PathBuf], upper: &Path, work: &Path) -> io::Result<()> {
    let by_path = overlay_options(layers, upper, work);
    if by_path.len() <= OPTIONS_BYTES_MAX {
        return mount_overlay(target, &by_path);
    }
    let path_of = |it: &File| PathBuf::from(format!("/proc/self/fd/{}", it.as_raw_fd()));
    let layers = layers.iter().map(File::open).collect::<io::Result<Vec<File>>>()?;
    let (upper, work) = (File::open(upper)?, File::open(work)?);
    let paths: Vec<PathBuf> = layers.iter().map(path_of).collect();
    mount_overlay(target, &overlay_options(&paths, &path_of(&upper), &path_of(&work)))
}

fn overlay_options(layers: &[PathBuf], upper: &Path, work: &Path) -> String {
    let text = |path: &Path| escape(&path.display().to_string());
    let lower: Vec<String> = layers.iter().rev().map(|it| text(it)).collect();
    let xattrs = if is_in_user_namespace() { ",userxattr" } else { "" };
    format!("lowerdir={},upperdir={},workdir={}{xattrs}", lower.join(":"), text(upper), text(work))
}

/// Idmapped mounts of the layers, unmounted on drop. overlayfs keeps its own references to them.
struct IdmappedLayers {
    mount_points: Vec<PathBuf>,
}

impl IdmappedLayers {
    fn new(
        dir: &Path,
        layers: &[PathBuf],
        user_namespace: &IdmapNamespace,
    ) -> Result<Self, ImageError> {
        let mut idmapped = Self { mount_points: Vec::new() };
        create_root_dir(&dir.join(IDMAPPED_LAYERS_DIR))?;
        for (index, layer) in layers.iter().enumerate() {
            let mount_point = dir.join(IDMAPPED_LAYERS_DIR).join(index.to_string());
            create_root_dir(&mount_point)?;
            let bound = user_namespace.bind_read_only(layer, &mount_point);
            bound.io_context(|| format!("creating an idmapped mount of {}", layer.display()))?;
            idmapped.mount_points.push(mount_point);
        }
        Ok(idmapped)
    }
}

impl Drop for IdmappedLayers {
    fn drop(&mut self) {
        for mount_point in &self.mount_points {
            let _ = unmount(mount_point); // If this fails, `unmount_rootfs` unmounts it later.
        }
    }
}

/// Escapes colons and commas, which are separators in overlayfs options.
fn escape(path: &str) -> String {
    path.replace('\\', "\\\\").replace(':', "\\:").replace(',', "\\,")
}

fn mount_overlay(target: &Path, options: &str) -> io::Result<()> {
    let options = CString::new(options)?;
    Ok(rustix::mount::mount(c"overlay", target, c"overlay", MountFlags::empty(), &*options)?)
}

/// Unmounts lazily, so that a lingering process does not block the pod's removal.
fn unmount(target: &Path) -> Result<(), Errno> {
    rustix::mount::unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
}
