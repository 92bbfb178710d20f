//! The files of the dataplane process, which serves cluster DNS and Ingresses. Both of its directories are accessible
//! to their owner only.

use std::fs::DirBuilder;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use anyhow::Context;
use kactor_data_dir::{DataDir, data_dir_id};

/// In the run directory, beside the root directories of the sandboxes.
pub const RESOLV_CONF_LINK: &str = "resolv.conf";
pub const DIR_NAME: &str = "dataplane";

#[derive(Debug, Clone)]
pub struct DataplanePaths {
    pub data_dir: PathBuf,
    /// Survives a reboot, and holds the saved state and the log.
    pub state_dir: PathBuf,
    /// Holds the control socket and the locks. It is on tmpfs, so the process also starts when the disk is full.
    pub run_dir: PathBuf,
}

impl DataplanePaths {
    pub fn new(dir: &DataDir) -> Self {
        Self {
            data_dir: dir.root().to_owned(),
            state_dir: dir.root().join(DIR_NAME),
            run_dir: Path::new("/run/kactor").join(data_dir_id(dir)).join(DIR_NAME),
        }
    }

    pub fn zone_file(&self) -> PathBuf {
        self.state_dir.join("zone.json")
    }

    /// Holds the private keys of the Ingresses' certificates.
    pub fn ingress_file(&self) -> PathBuf {
        self.state_dir.join("ingress.json")
    }

    pub fn routes_file(&self) -> PathBuf {
        self.state_dir.join("routes.json")
    }

    pub fn log_file(&self) -> PathBuf {
        self.state_dir.join("dataplane.log")
    }

    pub fn control_socket(&self) -> PathBuf {
        self.run_dir.join("control.sock")
    }

    /// A dataplane process holds this lock during startup, so that only one takeover happens at a time.
    pub fn start_lock(&self) -> PathBuf {
        self.run_dir.join("start.lock")
    }

    /// Each standby process, which takes over if the dataplane process dies, holds a shared lock on this file. Removing
    /// the file prevents a takeover.
    pub fn standby_lock(&self) -> PathBuf {
        self.run_dir.join("standby.lock")
    }

    /// The root directory of a child of the dataplane process.
    pub fn sandbox_root(&self, role: &str) -> PathBuf {
        self.run_dir.join(format!("{role}-root"))
    }

    /// The root directory of a proxy that is a child of `kactor up`. Such a host leaves nothing behind in `/run`.
    pub fn attached_proxy_root(&self) -> PathBuf {
        self.state_dir.join("proxy-root")
    }

    pub fn pid_file(&self, pid: u32) -> PathBuf {
        self.run_dir.join(format!("{pid}.pid"))
    }

    /// The inode of the data directory's lock file, which is removed only with the directory.
    pub fn data_dir_inode(&self) -> io::Result<u64> {
        Ok(std::fs::metadata(self.data_dir.join("kactor.lock"))?.ino())
    }

    /// Errors are ignored here, because they are reported when a file is written. This never recreates a data directory
    /// that was deleted.
    pub fn create_state_dir(&self) {
        let _ = DirBuilder::new().mode(0o700).create(&self.state_dir);
    }

    pub fn create_run_dir(&self) -> anyhow::Result<()> {
        let parent = self.run_dir.parent().expect("the run directory has a parent");
        let created = std::fs::create_dir_all(parent)
            .and_then(|()| DirBuilder::new().recursive(true).mode(0o700).create(&self.run_dir));
        created.with_context(|| format!("failed to create {}", self.run_dir.display()))
    }

    /// Points the link at the file of `--resolv-conf`, or removes it. A running DNS server follows the change.
    pub fn link_resolv_conf(&self, file: Option<&Path>) -> anyhow::Result<()> {
        let link = self.run_dir.join(RESOLV_CONF_LINK);
        let target = file.map(std::path::absolute).transpose()?;
        if std::fs::read_link(&link).ok() == target {
            return Ok(());
        }
        let _ = std::fs::remove_file(&link); // It may not exist.
        let Some(target) = target else { return Ok(()) };
        self.create_run_dir()?;
        std::os::unix::fs::symlink(target, &link)
            .with_context(|| format!("failed to create {}", link.display()))
    }

    /// Also removes the directories above the run directory, unless something else uses them.
    pub fn remove_run_dir(&self) -> anyhow::Result<()> {
        if remove_dir(&self.run_dir)? {
            for parent in self.run_dir.ancestors().skip(1).take(2) {
                let _ = std::fs::remove_dir(parent);
            }
        }
        Ok(())
    }

    pub fn remove_all(&self) -> anyhow::Result<()> {
        self.remove_run_dir()?;
        remove_dir(&self.state_dir).map(drop)
    }
}

/// Returns whether the directory existed.
fn remove_dir(dir: &Path) -> anyhow::Result<bool> {
    if !dir.is_dir() {
        return Ok(false);
    }
    match std::fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("failed to remove {}", dir.display()))
        }
        _ => Ok(true),
    }
}
