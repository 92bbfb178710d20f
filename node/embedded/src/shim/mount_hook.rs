//! The OCI prestart hook that mounts a container's volumes (see `mount_plan` for the reasons).
//!
//! It is a short-lived child of the shim. It joins the container's mount namespace after libcontainer has populated
//! /dev and before pivot_root. Volumes may be shared with running containers, so mount points are opened beneath the
//! container's root and then used only by descriptor.

use std::ffi::CString;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use kactor_images::mount_tree::{MountAttributes, clone_tree, set_attributes};
use kactor_images::rooted_dir::RootedDir;
use kactor_runtime::env::durable;
use libcontainer::oci_spec::runtime::{LinuxDevice, LinuxDeviceType, Mount};
use libcontainer::rootfs::utils::{is_bind, parse_mount};
use libcontainer::syscall::linux::MountAttr;
use rustix::fs::{FileType, OFlags, makedev};
use rustix::mount::{MountFlags, MoveMountFlags, UnmountFlags, mount, move_mount, unmount};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::Value;

use super::error_context::with_context;
use super::mount_plan::{is_hook_device, is_hook_mount};
use super::namespaces::join_user_namespace;
use crate::layout::{ContainerLayout, read_json};

/// For these flags, `MS_*` and `MOUNT_ATTR_*` have the same values.
const ATTRIBUTES: u64 = libc::MS_RDONLY | libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;

/// The files in /proc that a volume may replace, as lxcfs does. A mount anywhere else in /proc could make the runtime
/// write its security settings to an ordinary file.
const REPLACEABLE_IN_PROC: [&str; 11] = [
    "cpuinfo",
    "diskstats",
    "loadavg",
    "meminfo",
    "net/dev",
    "slabinfo",
    "stat",
    "swaps",
    "sys/crypto/fips_enabled",
    "sys/kernel/ns_last_pid",
    "uptime",
];

pub fn main(layout: &ContainerLayout) -> ExitCode {
    // Open this first: the users of a pod's user namespace cannot access the directory.
    let error_file = File::create(layout.mount_error());
    match run(layout) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Without the file, the shim reports the hook's exit code.
            let _ = error_file.and_then(|mut it| write!(it, "{error}"));
            ExitCode::FAILURE
        }
    }
}

fn run(layout: &ContainerLayout) -> io::Result<()> {
    let state: Value = serde_json::from_reader(io::stdin().lock())?;
    let pid = state["pid"].as_u64().ok_or_else(|| io::Error::other("the OCI state has no pid"))?;
    let spec: Value = read_json(&layout.config_json())
        .ok_or_else(|| io::Error::other("config.json is missing or malformed"))?;
    join_namespaces(pid).map_err(with_context("failed to join the container's namespaces"))?;
    let rootfs = fs::canonicalize(spec["root"]["path"].as_str().unwrap_or_default())?;
    let root = ContainerRoot { files: RootedDir::open(&rootfs)?, path: rootfs };

    let list = |it: &Value| it.as_array().cloned().unwrap_or_default();
    let mounts = list(&spec["mounts"]).into_iter().filter(is_hook_mount);
    let mounts: Vec<Mount> = mounts.map(serde_json::from_value).collect::<Result<_, _>>()?;
    let (hook_devices, libcontainer_devices): (Vec<Value>, Vec<Value>) =
        list(&spec["linux"]["devices"]).into_iter().partition(is_hook_device);
    root.protect_device_dirs(&libcontainer_devices)
        .map_err(with_context("failed to prepare /dev"))?;
    root.prepare_dev(&mounts).map_err(with_context("failed to prepare /dev"))?;
    let mut dev = None;
    for it in &mounts {
        let add_context =
            with_context(format!("failed to mount a volume at {:?}", it.destination()));
        let Some(mount_fd) = root.mount(it).map_err(add_context)? else { continue };
        match it.destination() == Path::new("/dev") {
            true => dev = Some((mount_fd, it)),
            false => apply_mount_options(&mount_fd, it)?,
        }
    }
    // As in runc, /dev stays writable until the mount points in it exist. Every container has /dev/termination-log.
    if let Some((mount_fd, it)) = dev {
        root.ensure_dev_null().map_err(with_context("failed to create /dev/null"))?;
        apply_mount_options(&mount_fd, it)?;
    }
    for device in hook_devices {
        let device: LinuxDevice = serde_json::from_value(device)?;
        let add_context = with_context(format!("failed to create the device {:?}", device.path()));
        root.create_device(&device).map_err(add_context)?;
    }
    // The working directory may be in a volume.
    let cwd = Path::new(spec["process"]["cwd"].as_str().unwrap_or("/"));
    let created = root.files.resolve(cwd).and_then(|it| root.files.create_dir_all(&it));
    created
        .map(drop)
        .map_err(with_context(format_args!("failed to create the working directory {cwd:?}")))
}

/// Joins the container's mount namespace, and its user namespace if it has one. The process stays in the host's PID
/// namespace, where no container can see it.
fn join_namespaces(pid: u64) -> io::Result<()> {
    let mount_namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    let user_namespace = PathBuf::from(format!("/proc/{pid}/ns/user"));
    let has_user_namespace =
        fs::metadata(&user_namespace)?.ino() != fs::metadata("/proc/self/ns/user")?.ino();
    move_into_link_name_space(mount_namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
    if has_user_namespace { join_user_namespace(&user_namespace) } else { Ok(()) }
}

/// The container's root file system.
struct ContainerRoot {
    files: RootedDir,
    path: PathBuf,
}

impl ContainerRoot {
    /// Removes libcontainer's entries that conflict with volumes at or directly in /dev.
    fn prepare_dev(&self, mounts: &[Mount]) -> io::Result<()> {
        let dev = self.files.open_dir(Path::new("dev"))?;
        let dev = path_of(&dev).canonicalize()?;
        if mounts.iter().any(|it| it.destination() == Path::new("/dev")) {
            return Ok(unmount(&dev, UnmountFlags::DETACH)?);
        }
        // libcontainer names this link `kcore` instead of `core`.
        if dev.join("kcore").is_symlink() {
            durable::rename_disposable(&dev.join("kcore"), &dev.join("core"))?;
        }
        for name in ["core", "fd", "ptmx", "stderr", "stdin", "stdout"] {
            let is_replaced =
                mounts.iter().any(|it| *it.destination() == Path::new("/dev").join(name));
            if is_replaced && dev.join(name).is_symlink() {
                fs::remove_file(dev.join(name))?;
            }
        }
        Ok(())
    }

    /// Restricts the mode of the directories that libcontainer creates for devices, such as /dev/net, which it makes
    /// world-writable.
    fn protect_device_dirs(&self, devices: &[Value]) -> io::Result<()> {
        let paths = devices.iter().filter_map(|it| it["path"].as_str()).map(Path::new);
        let dirs = paths.flat_map(|it| it.ancestors().skip(1));
        // /dev/shm is not mounted yet; /dev/pts and /dev/mqueue hold no devices of the spec.
        for dir in dirs.filter(|it| it.components().count() > 2) {
            let dir = self.files.open_dir(dir)?;
            fs::set_permissions(path_of(&dir), fs::Permissions::from_mode(0o755))?;
        }
        Ok(())
    }

    /// Ensures that /dev/null exists. libcontainer requires it, and a volume at /dev may lack it.
    fn ensure_dev_null(&self) -> io::Result<()> {
        let null = Path::new("/dev/null");
        match self.files.open_at(null, OFlags::PATH) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                attach_mount(&clone_tree(null, false)?, &self.mount_point(null, false)?)
            }
            other => other.map(drop),
        }
    }

    /// Mounts one volume. Returns the new mount if it is a bind mount, whose options must still be applied.
    fn mount(&self, spec_mount: &Mount) -> io::Result<Option<OwnedFd>> {
        let source = spec_mount.source().as_deref().unwrap_or(Path::new(""));
        let options = parse_mount(spec_mount).map_err(io::Error::other)?;
        if !is_bind(spec_mount) {
            let target = self.mount_point(spec_mount.destination(), true)?;
            let kind = CString::new(spec_mount.typ().clone().unwrap_or_default())?;
            let data = CString::new(options.data.join(","))?;
            let flags = u32::try_from(options.flags.bits()).map_err(io::Error::other)?;
            mount(source, path_of(&target), &kind, MountFlags::from_bits_retain(flags), &*data)?;
            return Ok(None);
        }
        let is_recursive = spec_mount.options().iter().flatten().any(|it| it == "rbind");
        let mount_fd = clone_tree(source, is_recursive).map_err(with_context(source.display()))?;
        let is_dir = fs::metadata(path_of(&mount_fd))?.is_dir();
        attach_mount(&mount_fd, &self.mount_point(spec_mount.destination(), is_dir)?)?;
        // Set propagation after attaching, because attaching makes a mount shared if its parent is shared.
        for (propagation, is_recursive) in
            spec_mount.options().iter().flatten().filter_map(|it| propagation(it))
        {
            let attributes = MountAttributes { propagation, ..MountAttributes::default() };
            set_attributes(&mount_fd, &attributes, is_recursive)?;
        }
        Ok(Some(mount_fd))
    }

    /// Opens a mount point, following symlinks within the root and creating it if it is missing.
    fn mount_point(&self, destination: &Path, is_dir: bool) -> io::Result<OwnedFd> {
        let path = self.files.resolve(destination)?;
        if self.files.open_at(&path, OFlags::PATH).is_err() {
            match is_dir {
                true => drop(self.files.create_dir_all(&path)?),
                false => self.files.create_node(&path, FileType::RegularFile, 0o644, 0)?,
            }
        }
        let target = self.files.open_at(&path, OFlags::PATH)?;
        let actual = fs::read_link(path_of(&target))?;
        check_location(destination, actual.strip_prefix(&self.path).map_err(io::Error::other)?)?;
        match (is_dir, fs::metadata(path_of(&target))?.is_dir()) {
            (true, false) => {
                Err(io::Error::other("not a directory: cannot mount a directory on a file"))
            }
            (false, true) => {
                Err(io::Error::other("not a directory: cannot mount a file on a directory"))
            }
            _ => Ok(target),
        }
    }

    fn create_device(&self, device: &LinuxDevice) -> io::Result<()> {
        let kind = match device.typ() {
            LinuxDeviceType::B => FileType::BlockDevice,
            LinuxDeviceType::P => FileType::Fifo,
            _ => FileType::CharacterDevice,
        };
        let number = |it: i64| u32::try_from(it).map_err(io::Error::other);
        let id = makedev(number(device.major())?, number(device.minor())?);
        let path = self.files.resolve(device.path())?;
        self.files.create_node(&path, kind, 0, id)?;
        let node = self.files.open_at(&path, OFlags::PATH)?;
        if fs::metadata(path_of(&node))?.rdev() != id {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        std::os::unix::fs::chown(path_of(&node), device.uid(), device.gid())?;
        let mode = device.file_mode().unwrap_or(0o666);
        fs::set_permissions(path_of(&node), fs::Permissions::from_mode(mode))
    }
}

/// Returns the propagation type that a mount option sets, and whether it applies to submounts too.
fn propagation(option: &str) -> Option<(u64, bool)> {
    let (name, is_recursive) = option.strip_prefix('r').map_or((option, false), |it| (it, true));
    match name {
        "private" => Some((libc::MS_PRIVATE, is_recursive)),
        "slave" => Some((libc::MS_SLAVE, is_recursive)),
        "shared" => Some((libc::MS_SHARED, is_recursive)),
        "unbindable" => Some((libc::MS_UNBINDABLE, is_recursive)),
        _ => None,
    }
}

/// Rejects mounts on the root and in /proc. `actual` is the resolved `destination`, relative to the container's root.
fn check_location(destination: &Path, actual: &Path) -> io::Result<()> {
    let is_allowed = match actual.strip_prefix("proc") {
        Ok(rest) if rest.as_os_str().is_empty() => destination == Path::new("/proc"),
        Ok(rest) => REPLACEABLE_IN_PROC.iter().any(|it| rest == Path::new(it)),
        Err(_) => !actual.as_os_str().is_empty(),
    };
    match is_allowed {
        true => Ok(()),
        false => Err(io::Error::other("a volume cannot be mounted on / or inside /proc")),
    }
}

/// Applies options such as `ro`, `noexec` and `rro` to a bind mount.
fn apply_mount_options(mount_fd: &OwnedFd, spec_mount: &Mount) -> io::Result<()> {
    let options = parse_mount(spec_mount).map_err(io::Error::other)?;
    let attr_set = options.flags.bits() & ATTRIBUTES;
    let attributes = MountAttributes { attr_set, ..MountAttributes::default() };
    let result = set_attributes(mount_fd, &attributes, false).and_then(|()| {
        let Some(MountAttr { attr_set, attr_clr, propagation, userns_fd }) = options.rec_attr
        else {
            return Ok(());
        };
        set_attributes(
            mount_fd,
            &MountAttributes { attr_set, attr_clr, propagation, userns_fd },
            true,
        )
    });
    result.map_err(with_context(format_args!(
        "failed to set the options of {:?}",
        spec_mount.destination()
    )))
}

fn attach_mount(mount_fd: &OwnedFd, target: &OwnedFd) -> io::Result<()> {
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(mount_fd, c"", target, c"", flags)?)
}

fn path_of(file: &OwnedFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_volumes_on_root_and_in_proc() {
        for (destination, actual, is_allowed) in [
            ("/data", "data", true),
            ("/processes", "processes", true),
            ("/proc", "proc", true),
            ("/proc/meminfo", "proc/meminfo", true),
            ("/proc/sys", "proc/sys", false),
            ("/link", "proc", false),
            ("/link", "proc/1/attr", false),
            ("/link", "", false),
        ] {
            let checked = check_location(Path::new(destination), Path::new(actual));
            assert_eq!(checked.is_ok(), is_allowed, "{destination} -> {actual}");
        }
    }
}
