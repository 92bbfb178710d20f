//! Builds a container's tree of mounts, in its new mount namespace and before its root changes.
//!
//! The image is untrusted, and running containers can change the volumes meanwhile. So the kernel resolves each path
//! inside the container's root, and the result is then used only by descriptor.

use std::collections::BTreeMap;
use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kactor_images::mount_tree::{MountAttributes, clone_tree, set_attributes};
use kactor_images::rooted_dir::RootedDir;
use rustix::fs::{FileType, OFlags, PROC_SUPER_MAGIC, fstatfs, symlinkat};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};

use super::devices::{self, NULL, open_device};
use super::mount_options::{BIND_FLAGS, MountOptions};
use crate::config_json::CGROUP_ROOT;
use crate::oci_spec::{NamespaceKind, OciMount, OciSpec, RootPropagation};
use crate::shim::error_context::with_context;
use crate::shim::mounts::{self, attach, make_read_only, path_of};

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

/// Mounts that were cloned in the host's namespaces, by their index in the spec.
pub struct MountSources(BTreeMap<usize, OwnedFd>);

impl MountSources {
    /// A source is normally cloned just before it is attached, because a detached mount misses the host's mount events.
    /// But the users of a user namespace cannot reach it, and `ContainerRoot::open` ends the propagation of the host's
    /// mount that holds a copied root.
    pub fn open(spec: &OciSpec, mut procfs: Option<OwnedFd>) -> io::Result<Self> {
        let is_copied =
            spec.root.path.metadata()?.dev() == spec.root.path.join("..").metadata()?.dev();
        let is_early = spec.namespace(NamespaceKind::User).is_some()
            || is_copied && spec.linux.rootfs_propagation == RootPropagation::Shared;
        let mut sources = BTreeMap::new();
        for (index, it) in spec.mounts.iter().enumerate() {
            if it.kind == "proc" {
                sources.extend(procfs.take().map(|it| (index, it)));
            } else if it.is_bind() && is_early {
                sources.insert(index, clone_source(it)?);
            }
        }
        Ok(Self(sources))
    }
}

/// The container's root file system.
pub struct ContainerRoot {
    files: RootedDir,
    mount: OwnedFd,
    path: PathBuf,
}

impl ContainerRoot {
    /// Mounts the root and everything in it, and creates the devices and the working directory.
    pub fn mount(spec: &OciSpec, mut sources: MountSources) -> io::Result<Self> {
        let root =
            Self::open(spec).map_err(with_context("failed to mount the root file system"))?;
        let mut dev_volume = None;
        for (index, it) in spec.mounts.iter().enumerate() {
            let context = with_context(match it.is_bind() {
                true => format!("failed to mount a volume at {:?}", it.destination),
                false => format!("failed to mount {} at {:?}", it.kind, it.destination),
            });
            let bound = root.mount_entry(spec, it, sources.0.remove(&index)).map_err(context)?;
            match bound {
                Some(bound) if it.destination == Path::new("/dev") => {
                    dev_volume = Some((bound, it))
                }
                Some(bound) => apply_flags(&bound, it)?,
                None => {}
            }
        }
        // As in runc, /dev stays writable until the mount points in it exist.
        if let Some((bound, it)) = dev_volume {
            root.ensure_dev_null().map_err(with_context("failed to create /dev/null"))?;
            apply_flags(&bound, it)?;
        }
        for device in spec.linux.devices.iter().filter(|it| !it.path.starts_with("/dev")) {
            devices::create(&root.files, &device.path, device)?;
        }
        let cwd = &spec.process.cwd;
        let created = root.files.resolve(cwd).and_then(|it| root.files.create_dir_all(&it));
        match created {
            // The container's user may still be able to enter it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(root),
            other => other.map(|_| root).map_err(with_context(format_args!(
                "failed to create the working directory {cwd:?}"
            ))),
        }
    }

    fn open(spec: &OciSpec) -> io::Result<Self> {
        if spec.linux.rootfs_propagation != RootPropagation::Shared {
            mounts::stop_propagation_to_host(Path::new("/"))?;
        }
        let path = fs::canonicalize(&spec.root.path)?;
        // The call fails for a directory that is not a mount point, so this changes the mount that holds the root.
        if !path.ancestors().any(|it| mount_change(it, MountPropagationFlags::DOWNSTREAM).is_ok()) {
            return Err(io::Error::other("failed to change its propagation"));
        }
        let mount = clone_tree(&path, false)?;
        attach(&mount, File::open(&path)?)?;
        set_propagation(&mount, (libc::MS_PRIVATE, false))?;
        Ok(Self { files: mount.try_clone()?.into(), mount, path })
    }

    pub fn files(&self) -> &RootedDir {
        &self.files
    }

    /// Returns the new mount if its flags must still be applied.
    fn mount_entry(
        &self,
        spec: &OciSpec,
        entry: &OciMount,
        source: Option<OwnedFd>,
    ) -> io::Result<Option<OwnedFd>> {
        let (destination, options) = (&entry.destination, MountOptions::parse(&entry.options));
        // Through a link, a later mount could hide the paths to mask and leave the file system reachable.
        if matches!(entry.kind.as_str(), "proc" | "sysfs")
            && Path::new("/").join(self.files.resolve(destination)?) != *destination
        {
            return Err(io::Error::other(
                "it must be mounted on an ordinary directory, not a link",
            ));
        }
        if entry.is_bind() || source.is_some() {
            let source = source.map_or_else(|| clone_source(entry), Ok)?;
            if destination == Path::new("/proc") && fstatfs(&source)?.f_type != PROC_SUPER_MAGIC {
                return Err(io::Error::other("only a procfs can be mounted on /proc"));
            }
            self.bind(&source, destination, options.propagation)?;
            return Ok(Some(source));
        }
        if entry.kind == "cgroup" {
            return self.mount_host_cgroups(entry, &spec.linux.cgroups_path).map(|()| None);
        }
        let resolved = self.files.resolve(destination)?;
        let target = self.mount_point(destination, true)?;
        let flags = u32::try_from(options.flags).map_err(io::Error::other)?;
        let (flags, data) =
            (MountFlags::from_bits_retain(flags), CString::new(options.data.join(","))?);
        let mount_with = |flags| mount(&entry.source, path_of(&target), &entry.kind, flags, &*data);
        // A pod has one sysfs, which the first read-only mount would make read-only for its privileged containers too.
        if entry.kind == "sysfs" && mount_with(flags - MountFlags::RDONLY).is_ok() {
            return self.files.open_dir(&resolved).map(Some);
        }
        mount_with(flags)?;
        if destination == Path::new("/dev") {
            devices::populate(&self.files.open_dir(&resolved)?.into(), spec)?;
        }
        Ok(None)
    }

    fn bind(
        &self,
        source: &OwnedFd,
        destination: &Path,
        propagation: Option<(u64, bool)>,
    ) -> io::Result<()> {
        let is_dir = fs::metadata(path_of(source))?.is_dir();
        attach(source, self.mount_point(destination, is_dir)?)?;
        // Attaching makes a mount shared if its parent is shared, so this comes second.
        set_propagation(source, propagation.unwrap_or((libc::MS_PRIVATE, true)))
    }

    /// Gives a privileged container the host's cgroup v2 tree, or its own cgroup in each v1 hierarchy.
    fn mount_host_cgroups(&self, entry: &OciMount, cgroup: &str) -> io::Result<()> {
        let bind = |source: &OwnedFd, destination: &Path| {
            self.bind(source, destination, None).and_then(|()| apply_flags(source, entry))
        };
        let host = Path::new(CGROUP_ROOT);
        if host.join("cgroup.controllers").exists() {
            return bind(&clone_tree(host, false)?, &entry.destination);
        }
        let dir = mounts::new_tmpfs()?;
        bind(&dir, &entry.destination)?;
        for name in fs::read_dir(host)?.flatten().map(|it| it.file_name()) {
            let own = host.join(&name).join(cgroup.trim_start_matches('/'));
            if let Ok(target) = fs::read_link(host.join(&name)) {
                symlinkat(target, &dir, &name)?;
            } else if own.exists() {
                bind(&clone_tree(&own, false)?, &entry.destination.join(name))?;
            }
        }
        Ok(())
    }

    /// Masking needs /dev/null, which a volume at /dev may lack.
    fn ensure_dev_null(&self) -> io::Result<()> {
        let null = devices::character_device("/dev/null", NULL);
        if open_device(&self.files, &null.path, NULL, OFlags::PATH).is_ok() {
            return Ok(());
        }
        // The volume may forbid devices, so the node is made elsewhere. Only an attached mount can be cloned.
        let scratch = mounts::new_tmpfs()?;
        attach(&scratch, self.files.open_dir(Path::new("/proc"))?)?;
        devices::create(&scratch.try_clone()?.into(), Path::new("null"), &null)?;
        let source = clone_tree(&path_of(&scratch).join("null"), false)?;
        rustix::mount::unmount(path_of(&scratch), rustix::mount::UnmountFlags::DETACH)?;
        self.bind(&source, &null.path, None)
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

    /// Hooks expect the root to be their working directory.
    pub fn make_working_dir(&self) -> io::Result<()> {
        Ok(rustix::process::fchdir(&self.mount)?)
    }

    /// Mounts the process's terminal on /dev/console.
    pub fn bind_console(&self) -> io::Result<()> {
        let terminal = clone_tree(&path_of(rustix::stdio::stdin()), false)?;
        self.bind(&terminal, Path::new("/dev/console"), None)
            .map_err(with_context("failed to mount /dev/console"))
    }

    /// Applies the read-only and masked paths, and makes the root read-only if the spec says so.
    pub fn restrict(&self, spec: &OciSpec) -> io::Result<()> {
        self.cover_each(&spec.linux.readonly_paths, |target| {
            let copy = clone_tree(&path_of(target), true)?;
            make_read_only(&copy).and_then(|()| attach(&copy, target))
        })?;
        self.cover_each(&spec.linux.masked_paths, |target| {
            if fs::metadata(path_of(target))?.is_dir() {
                return Ok(mount(c"tmpfs", path_of(target), c"tmpfs", MountFlags::RDONLY, None)?);
            }
            let null = open_device(&self.files, Path::new("/dev/null"), NULL, OFlags::PATH)?;
            attach(&clone_tree(&path_of(&null), false)?, target)
        })?;
        if spec.root.readonly { make_read_only(&self.mount) } else { Ok(()) }
    }

    /// Skips the paths that this kernel does not have. Every other error fails the start.
    fn cover_each(
        &self,
        paths: &[PathBuf],
        cover: impl Fn(&OwnedFd) -> io::Result<()>,
    ) -> io::Result<()> {
        paths.iter().try_for_each(|path| match self.files.open_at(path, OFlags::PATH) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            target => target
                .and_then(|it| cover(&it))
                .map_err(with_context(format_args!("failed to protect {path:?}"))),
        })
    }

    pub fn pivot(self, spec: &OciSpec) -> io::Result<()> {
        mounts::pivot(self.mount).map_err(with_context("failed to change the root"))?;
        if spec.linux.rootfs_propagation == RootPropagation::Shared {
            mount_change(c"/", MountPropagationFlags::SHARED)?;
        }
        Ok(())
    }
}

fn clone_source(entry: &OciMount) -> io::Result<OwnedFd> {
    clone_tree(&entry.source, entry.has_option("rbind"))
        .map_err(with_context(entry.source.display()))
}

fn set_propagation(mount: &OwnedFd, (propagation, is_recursive): (u64, bool)) -> io::Result<()> {
    set_attributes(mount, &MountAttributes { propagation, ..Default::default() }, is_recursive)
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
fn apply_flags(mount: &OwnedFd, entry: &OciMount) -> io::Result<()> {
    let options = MountOptions::parse(&entry.options);
    for (flags, is_recursive) in [(options.flags, false), (options.recursive_flags, true)] {
        let attributes = MountAttributes { attr_set: flags & BIND_FLAGS, ..Default::default() };
        set_attributes(mount, &attributes, is_recursive).map_err(with_context(format_args!(
            "failed to set the options of {:?}",
            entry.destination
        )))?;
    }
    Ok(())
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
