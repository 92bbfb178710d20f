//! Creates and checks a container's device nodes.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use kactor_images::mount_tree::clone_tree;
use kactor_images::rooted_dir::RootedDir;
use rustix::fs::{FileType, OFlags, fstat, makedev, symlinkat};

use crate::oci_spec::{DeviceKind, OciDeviceNode, OciSpec};
use crate::shim::error_context::with_context;
use crate::shim::mounts::{attach, path_of};

pub const NULL: (u32, u32) = (1, 3);
pub const PTMX: (u32, u32) = (5, 2);

/// The devices and links that the OCI runtime spec gives every container, and runc's link `core`.
const DEFAULT_DEVICES: [(&str, (u32, u32)); 6] = [
    ("/dev/null", NULL),
    ("/dev/zero", (1, 5)),
    ("/dev/full", (1, 7)),
    ("/dev/random", (1, 8)),
    ("/dev/urandom", (1, 9)),
    ("/dev/tty", (5, 0)),
];
const LINKS: [(&str, &str); 6] = [
    ("core", "/proc/kcore"),
    ("fd", "/proc/self/fd"),
    ("ptmx", "pts/ptmx"),
    ("stderr", "/proc/self/fd/2"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
];

/// Fills `dev`, the new tmpfs for /dev. No path of the image or of a volume is involved.
pub fn populate(dev: &RootedDir, spec: &OciSpec) -> io::Result<()> {
    let has_device = |path: &Path| spec.linux.devices.iter().any(|it| it.path == path);
    let defaults = DEFAULT_DEVICES.map(|(path, number)| character_device(path, number));
    for device in defaults.iter().filter(|it| !has_device(&it.path)).chain(&spec.linux.devices) {
        let Ok(name) = device.path.strip_prefix("/dev") else { continue };
        if name != Path::new("ptmx") {
            create(dev, name, device)?;
        }
    }
    let dir = dev.open_dir(Path::new(""))?;
    for (name, target) in LINKS {
        let path = Path::new("/dev").join(name);
        let is_replaced = spec.mounts.iter().any(|it| it.destination == path)
            || name != "ptmx" && has_device(&path);
        if !is_replaced && (name != "core" || Path::new(target).exists()) {
            symlinkat(target, &dir, name)?;
        }
    }
    Ok(())
}

pub fn character_device(path: &str, (major, minor): (u32, u32)) -> OciDeviceNode {
    let kind = DeviceKind::Character;
    OciDeviceNode { path: path.into(), kind, major, minor, file_mode: None, uid: None, gid: None }
}

pub fn create(root: &RootedDir, path: &Path, device: &OciDeviceNode) -> io::Result<()> {
    let created = root.resolve(path).and_then(|path| create_resolved(root, &path, device));
    created.map_err(with_context(format_args!("failed to create the device {:?}", device.path)))
}

fn create_resolved(root: &RootedDir, path: &Path, device: &OciDeviceNode) -> io::Result<()> {
    let kind = match device.kind {
        DeviceKind::Block => FileType::BlockDevice,
        DeviceKind::Fifo => FileType::Fifo,
        DeviceKind::Character | DeviceKind::Any => FileType::CharacterDevice,
    };
    let number = (device.major, device.minor);
    let open = || root.open_at(path, OFlags::PATH | OFlags::NOFOLLOW);
    match root.create_node(path, kind, 0, makedev(device.major, device.minor)) {
        // In a user namespace, the only way to get a device is to bind the host's.
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => {
            let source = check(clone_tree(&device.path, false)?, kind, number)?;
            root.create_node(path, FileType::RegularFile, 0o644, 0)?;
            return attach(&source, &open()?);
        }
        result => result?,
    }
    let node = check(open()?, kind, number)?;
    std::os::unix::fs::chown(path_of(&node), device.uid, device.gid)?;
    let mode = device.file_mode.unwrap_or(0o666);
    fs::set_permissions(path_of(&node), fs::Permissions::from_mode(mode))
}

/// Opens a character device, and fails if the path leads to anything else.
pub fn open_device(
    root: &RootedDir,
    path: &Path,
    number: (u32, u32),
    flags: OFlags,
) -> io::Result<OwnedFd> {
    let opened = root.open_at(path, flags);
    let checked = opened.and_then(|it| check(it, FileType::CharacterDevice, number));
    checked.map_err(with_context(path.display()))
}

fn check(file: OwnedFd, kind: FileType, (major, minor): (u32, u32)) -> io::Result<OwnedFd> {
    let stat = fstat(&file)?;
    match FileType::from_raw_mode(stat.st_mode) == kind && stat.st_rdev == makedev(major, minor) {
        true => Ok(file),
        false => Err(io::Error::other(format!("it is not the device {major}:{minor}"))),
    }
}
