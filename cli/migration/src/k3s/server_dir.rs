//! The layout of a k3s server's data directory, and whether its store can be read now.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use nix::fcntl::{FcntlArg, fcntl};

use super::kine::side_file;

const LIVE_ADVICE: &str = "start k3s and import with `--from-kubeconfig /etc/rancher/k3s/k3s.yaml`";
const STOP_ADVICE: &str = "stop k3s with `systemctl stop k3s` and `k3s-killall.sh` (set K3S_DATA_DIR if k3s has a data-dir)";

pub(super) enum StorePath {
    Sqlite(PathBuf),
    EtcdMember(PathBuf),
    EtcdSnapshot(PathBuf),
}

/// k3s' `--data-dir`, usually `/var/lib/rancher/k3s`.
#[derive(Debug, Clone)]
pub(super) struct ServerDir {
    pub root: PathBuf,
    pub server: PathBuf,
}

impl ServerDir {
    /// Accepts the data directory or its subdirectory `server`.
    pub(super) fn find(dir: &Path) -> anyhow::Result<Self> {
        let dir =
            dir.canonicalize().with_context(|| format!("failed to open {}", dir.display()))?;
        let has = |name: &str| {
            let exists = dir.join(name).try_exists();
            exists.with_context(|| format!("failed to read {}; run this as root", dir.display()))
        };
        if has("server/db")? || has("server/tls")? {
            return Ok(Self { server: dir.join("server"), root: dir });
        }
        if has("db")? || has("tls")? {
            return Ok(Self { root: dir.parent().unwrap_or(&dir).to_owned(), server: dir });
        }
        if has("agent")? {
            bail!(
                "{} belongs to a k3s agent, which has no store; import on the server",
                dir.display()
            );
        }
        bail!(
            "{} is not the data directory of a k3s server: it has no server/db; the default is /var/lib/rancher/k3s",
            dir.display()
        )
    }

    pub(super) fn has_etcd(&self) -> bool {
        self.server.join("db/etcd/member").exists()
    }

    /// The name under which this server is a member of its embedded etcd.
    pub(super) fn etcd_name(&self) -> Option<String> {
        Some(fs::read_to_string(self.server.join("db/etcd/name")).ok()?.trim().to_owned())
    }

    /// Returns the server's store, if nothing uses it.
    pub(super) fn store(&self, has_external_datastore: bool) -> anyhow::Result<StorePath> {
        let (database, advice) = (self.server.join("db/state.db"), self.live_advice());
        let in_use = |path: &Path| {
            format!("k3s is running, or another program has {} open; {STOP_ADVICE}", path.display())
        };
        // In both cases a SQLite file may remain from before, with outdated content.
        if self.has_etcd() {
            let member = self.server.join("db/etcd/member");
            let database = member.join("snap/db");
            let is_free = |it: File| !matches!(it.try_lock_shared(), Err(TryLockError::WouldBlock));
            ensure!(File::open(&database).ok().is_none_or(is_free), in_use(&database));
            return Ok(StorePath::EtcdMember(member));
        }
        if has_external_datastore {
            bail!("this k3s server uses an external datastore (datastore-endpoint); {advice}");
        }
        if !database
            .try_exists()
            .with_context(|| format!("failed to read {}", database.display()))?
        {
            bail!(
                "{} does not exist; if this k3s server uses an external datastore, {advice}",
                database.display()
            );
        }
        ensure!(
            !is_locked(&database) && !is_locked(&side_file(&database, "-shm")),
            in_use(&database)
        );
        Ok(StorePath::Sqlite(database))
    }

    pub(super) fn ensure_no_containers(&self) -> anyhow::Result<()> {
        match self.running_program() {
            Some(pid) => bail!(
                "k3s or one of its containers is still running (pid {pid}) and may write to the volumes; {STOP_ADVICE}"
            ),
            None => Ok(()),
        }
    }

    pub(super) fn live_advice(&self) -> String {
        format!("{LIVE_ADVICE} and `--pki {}`", self.server.join("tls").display())
    }

    /// Finds the server, or a shim that keeps a container running. k3s unpacks both into `data`.
    fn running_program(&self) -> Option<u32> {
        let programs = self.root.join("data");
        fs::read_dir("/proc").ok()?.flatten().find_map(|entry| {
            let pid = entry.file_name().to_str()?.parse().ok()?;
            let program = fs::read_link(entry.path().join("exe")).ok()?;
            let name = fs::read_to_string(entry.path().join("comm")).ok()?;
            let is_service = name.starts_with("k3s-") || name.starts_with("containerd");
            (is_service && program.starts_with(&programs)).then_some(pid)
        })
    }
}

/// Every connection to a database in WAL mode holds a lock, which is also visible from another container.
fn is_locked(path: &Path) -> bool {
    let Ok(file) = File::open(path) else { return false };
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(&file, FcntlArg::F_OFD_GETLK(&mut lock)).is_ok()
        && lock.l_type != libc::F_UNLCK as libc::c_short
}
