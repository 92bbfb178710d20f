//! The root directory of a sandbox. It holds only copies of the files that name resolution needs.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use kactor_network::host_resolver::{HOST_FILE, UPSTREAM_FILE};
use kactor_runtime::env::durable;

use super::{ChildRole, Sandbox};
use crate::paths::RESOLV_CONF_LINK;

const FILE_BYTES_MAX: u64 = 16 << 20;
/// These two sources are built into glibc. The sandbox cannot load others.
const NSSWITCH: &[u8] = b"hosts: files dns\n";

/// The inode, size and modification time of a file, or `None` if it is missing.
type FileVersion = Option<(u64, u64, i64, i64)>;

pub struct SandboxRoot {
    dir: PathBuf,
    /// The host's files, and the versions that have been copied.
    files: Vec<(PathBuf, Option<FileVersion>)>,
    /// While this link exists, its target is copied instead of each file.
    replacement: Option<PathBuf>,
}

impl SandboxRoot {
    pub fn create(sandbox: &Sandbox) -> anyhow::Result<Self> {
        let is_dns = matches!(sandbox.role, ChildRole::Dns);
        let replacement = is_dns.then(|| sandbox.root.with_file_name(RESOLV_CONF_LINK));
        let mut root = Self { dir: sandbox.root.clone(), files: Vec::new(), replacement };
        // Only root can change its root directory.
        if !nix::unistd::geteuid().is_root() {
            return Ok(root);
        }
        let files = match sandbox.role {
            ChildRole::Proxy => vec![HOST_FILE, "/etc/hosts", "/etc/gai.conf"],
            ChildRole::Dns => vec![HOST_FILE, UPSTREAM_FILE],
        };
        root.files = files.into_iter().map(|it| (it.into(), None)).collect();
        write(&root.dir, Path::new("/etc/nsswitch.conf"), NSSWITCH)
            .and_then(|()| root.refresh())
            .with_context(|| format!("failed to prepare {}", root.dir.display()))?;
        Ok(root)
    }

    /// Copies the files that have changed. Call it periodically, since DHCP and VPN clients rewrite them.
    pub fn refresh(&mut self) -> io::Result<()> {
        let replacement = self.replacement.as_deref().filter(|it| it.is_symlink());
        for (path, copied) in &mut self.files {
            let source = replacement.unwrap_or(path.as_path());
            let metadata = fs::metadata(source).ok().filter(|it| it.is_file());
            let version = metadata.map(|it| (it.ino(), it.size(), it.mtime(), it.mtime_nsec()));
            if *copied == Some(version) {
                continue;
            }
            let mut content = Vec::new();
            if version.is_some() {
                fs::File::open(source)?.take(FILE_BYTES_MAX).read_to_end(&mut content)?;
            }
            write(&self.dir, path, &content)?;
            *copied = Some(version);
        }
        Ok(())
    }
}

/// Sets the modes itself, because the umask may hide the files from the sandbox's user. It never creates the parent of
/// `root`, which may have been purged.
fn write(root: &Path, path: &Path, content: &[u8]) -> io::Result<()> {
    let mut target = root.to_owned();
    for name in path.iter().skip(1) {
        match fs::create_dir(&target) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => fs::set_permissions(&target, Permissions::from_mode(0o755))?,
        }
        target.push(name);
    }
    // During a handover, two processes use the directory.
    let temporary = target.with_added_extension(std::process::id().to_string());
    fs::write(&temporary, content)?;
    fs::set_permissions(&temporary, Permissions::from_mode(0o644))?;
    durable::rename_disposable(&temporary, &target)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copy_follows_the_file_of_the_host() {
        let temp = tempfile::tempdir().unwrap();
        let (dir, source) = (temp.path().join("root"), temp.path().join("resolv.conf"));
        let copy = dir.join(source.strip_prefix("/").unwrap());
        let mut root = SandboxRoot { dir, files: vec![(source.clone(), None)], replacement: None };
        for content in [Some("a"), Some("bb"), None] {
            content.map_or_else(|| fs::remove_file(&source), |it| fs::write(&source, it)).unwrap();
            root.refresh().unwrap();
            assert_eq!(fs::read_to_string(&copy).unwrap(), content.unwrap_or_default());
        }
        assert_eq!(fs::metadata(&copy).unwrap().mode() & 0o777, 0o644);
    }
}
