//! A node's file system: a directory of its own, with the machine's programs mounted read-only.
//!
//! So each node has kactor's usual paths, and a `hostPath` volume stays in the node. All mounts are made after the
//! change of root, so that a link that a pod has left cannot lead to the machine's files.

use std::fs::{self, File};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::Context;
use kactor_images::mount_tree::{MountAttributes, clone_tree, set_attributes};
use rustix::fs::{CWD, FileType, fstat};
use rustix::mount::{
    MountFlags, MountPropagationFlags, MoveMountFlags, UnmountFlags, mount, mount_bind,
    mount_change, move_mount, unmount,
};

use crate::cluster::LocalNode;
use crate::network;

/// What a node shares with the machine, if it exists: programs, libraries, the names of users, and trusted CAs.
const SHARED: &str = "/usr /bin /sbin /lib /lib32 /lib64 /nix/store \
    /etc/alternatives /etc/ld.so.cache /etc/os-release /etc/localtime /etc/passwd /etc/group /etc/protocols \
    /etc/services /etc/ssl/certs /etc/ssl/cert.pem /etc/ssl/ca-bundle.pem /etc/pki/tls/certs /etc/pki/ca-trust \
    /etc/ca-certificates /var/lib/ca-certificates";
const OLD_ROOT: &str = ".machine";

/// A part of the machine's file system that is not attached yet.
struct Bind {
    tree: OwnedFd,
    target: PathBuf,
}

impl Bind {
    fn writable(source: &Path, target: impl Into<PathBuf>) -> anyhow::Result<Self> {
        let tree = clone_tree(source, true);
        let tree = tree.with_context(|| format!("failed to mount {}", source.display()))?;
        Ok(Self { tree, target: target.into() })
    }

    fn read_only(source: &Path, target: impl Into<PathBuf>) -> anyhow::Result<Self> {
        let bind = Self::writable(source, target)?;
        let attributes =
            MountAttributes { attr_set: libc::MOUNT_ATTR_RDONLY, ..Default::default() };
        set_attributes(&bind.tree, &attributes, true)?;
        Ok(bind)
    }

    fn attach(&self) -> anyhow::Result<()> {
        let attach = || {
            if FileType::from_raw_mode(fstat(&self.tree)?.st_mode).is_dir() {
                fs::create_dir_all(&self.target)?;
            } else if !self.target.exists() {
                self.target.parent().map_or(Ok(()), fs::create_dir_all)?;
                File::create(&self.target)?;
            }
            let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
            anyhow::Ok(move_mount(&self.tree, "", CWD, &self.target, flags)?)
        };
        attach().with_context(|| format!("failed to mount the node's {}", self.target.display()))
    }
}

/// The process must have its own mount namespace, and be in the node's PID and network namespaces.
pub fn enter(node: LocalNode<'_>, cgroups: &[(PathBuf, PathBuf)]) -> anyhow::Result<()> {
    mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
    let (machine, users) = (machine_binds(node, cgroups)?, user_binds(node)?);
    let files = etc_files(node);
    let root = node.root();
    fs::create_dir_all(root.join(OLD_ROOT))?;
    mount_bind(&root, &root)?;
    rustix::process::pivot_root(&root, root.join(OLD_ROOT)).context("failed to change the root")?;
    std::env::set_current_dir("/")?;

    // A user namespace may mount these only while it still sees the machine's. The second procfs does the same for pods
    // with a user namespace, because the boot ID covers a part of the first.
    for (kind, target) in
        [("proc", "/proc"), ("sysfs", "/sys"), ("tmpfs", "/run"), ("proc", "/run/.proc")]
    {
        mount_new(kind, target, 0o755)?;
    }
    unmount(OLD_ROOT, UnmountFlags::DETACH)?;
    fs::remove_dir(OLD_ROOT)?;
    mount_new("tmpfs", "/sys/fs/cgroup", 0o755)?;
    machine.iter().try_for_each(Bind::attach)?;
    mount_new("tmpfs", "/dev/shm", 0o1777)?;
    for dir in ["/etc/kactor", "/root", "/tmp", "/var/lib", "/var/log"] {
        fs::create_dir_all(dir)?;
    }
    fs::set_permissions("/tmp", fs::Permissions::from_mode(0o1777))?;
    for (link, target) in
        [("/var/run", "../run"), ("/etc/kactor/registries.yaml", "/kactor/registries.yaml")]
    {
        // A mount of the user's needs a plain file in this place.
        if users.iter().all(|it| it.target != Path::new(link)) && !Path::new(link).is_symlink() {
            symlink(target, link)?;
        }
    }
    files.iter().try_for_each(|(path, text)| fs::write(path, text))?;
    users.iter().try_for_each(Bind::attach)?;
    Ok(mount_change("/", MountPropagationFlags::SHARED | MountPropagationFlags::REC)?)
}

fn machine_binds(node: LocalNode<'_>, cgroups: &[(PathBuf, PathBuf)]) -> anyhow::Result<Vec<Bind>> {
    let shared = SHARED.split_whitespace().map(Path::new).filter(|it| it.exists());
    let shared = shared.map(|it| Bind::read_only(it, it));
    let own = [
        Bind::writable(Path::new("/dev"), "/dev"),
        Bind::read_only(&node.cluster.shared_dir(), "/kactor"),
        Bind::read_only(&node.boot_id_file(), "/proc/sys/kernel/random/boot_id"),
    ];
    let cgroups = cgroups.iter().map(|(source, target)| Bind::writable(source, target));
    shared.chain(own).chain(cgroups).collect()
}

fn user_binds(node: LocalNode<'_>) -> anyhow::Result<Vec<Bind>> {
    // The command that boots the node has warned of those that are missing.
    let mut mounts = Vec::from_iter(node.mounts().filter(|it| it.source.exists()));
    mounts.sort_by_key(|it| &it.target); // Parents first.
    let bind = |it: &crate::spec::HostMount| match it.read_only {
        true => Bind::read_only(&it.source, &it.target),
        false => Bind::writable(&it.source, &it.target),
    };
    mounts.into_iter().map(bind).collect()
}

fn etc_files(node: LocalNode<'_>) -> [(&'static str, String); 4] {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let (name, address) = (node.name(), kactor_lan::address(node.number));
    [
        ("/etc/hostname", format!("{name}\n")),
        ("/etc/machine-id", format!("{:016x}{:016x}\n", node.cluster.spec.id, node.number)),
        ("/etc/hosts", format!("{address} {name}\n{}", read("/etc/hosts"))),
        ("/etc/resolv.conf", network::resolv_conf(&read("/etc/resolv.conf"))),
    ]
}

/// `mode` applies to a tmpfs.
fn mount_new(kind: &str, target: &str, mode: u32) -> anyhow::Result<()> {
    let context = || format!("failed to mount the node's {target}");
    fs::create_dir_all(target).with_context(context)?;
    mount(kind, target, kind, MountFlags::NOSUID | MountFlags::NODEV, None)
        .with_context(context)?;
    if kind == "tmpfs" {
        fs::set_permissions(target, fs::Permissions::from_mode(mode))?;
    }
    Ok(())
}
