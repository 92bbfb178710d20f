//! Tests of project ID assignment, with a fake file system and with real ones if the kernel supports their quotas.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use super::*;

const CANDIDATES: [u32; 3] = [101, 102, 103];

#[derive(Default)]
struct FakeQuotas {
    has_files: bool,
    project: Cell<u32>,
    quotas: RefCell<BTreeMap<u32, ProjectQuota>>,
}

impl ProjectQuotaOps for FakeQuotas {
    fn are_enforced(&self) -> bool {
        true
    }

    fn project_id(&self) -> io::Result<u32> {
        Ok(self.project.get())
    }

    fn is_empty(&self) -> io::Result<bool> {
        Ok(!self.has_files)
    }

    fn set_project_id(&self, id: u32) -> io::Result<()> {
        self.project.set(id);
        Ok(())
    }

    fn get_quota(&self, id: u32) -> io::Result<ProjectQuota> {
        Ok(self.quotas.borrow().get(&id).copied().unwrap_or_default())
    }

    fn set_limit(&self, id: u32, bytes: u64) -> io::Result<()> {
        self.quotas.borrow_mut().entry(id).or_default().limit_bytes = bytes;
        Ok(())
    }
}

#[test]
fn assigns_free_project_and_keeps_it() {
    let unused = ProjectQuota::default();
    let (used, limited) =
        (ProjectQuota { used_inodes: 1, ..unused }, ProjectQuota { limit_bytes: 1, ..unused });
    let soft = ProjectQuota { has_other_limits: true, ..unused };
    for (project, has_files, taken, reserved, expected) in [
        (0, false, vec![], vec![], Ok(101)),
        (0, false, vec![(101, used), (102, limited)], vec![], Ok(103)),
        (0, false, vec![(102, soft)], vec![101], Ok(103)),
        (0, false, vec![(101, used)], vec![102, 103], Err(QuotaUnavailable::NoFreeProjectId)),
        (102, true, vec![(102, used)], vec![], Ok(102)),
        (0, true, vec![], vec![], Err(QuotaUnavailable::HasFiles)),
        (7, false, vec![(7, limited)], vec![], Err(QuotaUnavailable::ForeignProject(7))),
    ] {
        let before: BTreeMap<u32, ProjectQuota> = taken.into_iter().collect();
        let quotas = before.clone().into();
        let disk = FakeQuotas { project: project.into(), has_files, quotas };
        let result = ensure_limit(&disk, &CANDIDATES, &reserved.into_iter().collect(), 50).unwrap();
        assert_eq!(
            result.map(|it| (disk.project.get(), it.limit_bytes)),
            expected.map(|it| (it, 50))
        );
        clear_limit(&disk, &CANDIDATES).unwrap();
        disk.quotas.borrow_mut().retain(|_, it| *it != unused);
        assert_eq!(
            *disk.quotas.borrow(),
            before,
            "other projects are unchanged, and the volume's project is cleared"
        );
    }
}

#[test]
fn limit_grows_and_never_shrinks() {
    let disk = FakeQuotas::default();
    let apply_limit = |bytes| {
        ensure_limit(&disk, &CANDIDATES, &BTreeSet::new(), bytes).unwrap().unwrap().limit_bytes
    };
    assert_eq!([apply_limit(50), apply_limit(80), apply_limit(50)], [50, 80, 80]);
}

#[test]
fn candidate_ids_match_first_release() {
    let ids = candidate_ids(Path::new("/anywhere/pvc-1"));
    assert_eq!((ids.len(), ids[0], ids[7]), (8, 2_052_110_288, 2_089_616_771));
}

#[test]
fn parses_reserved_ids() {
    let reserved = reserved_ids("# 1:/a\n10:/srv/a:b\n", "#logs\nlogs:42\nbroken\n");
    assert_eq!(reserved, [10, 42].into());
}

/// A file system in a temporary image file.
struct LoopDisk(
    PathBuf,
    #[expect(dead_code, reason = "it keeps the image file alive")] tempfile::TempDir,
);

impl LoopDisk {
    /// Returns `None` if this host cannot create or mount it.
    fn new(mkfs: &[&str], options: &str) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let (image, mount_point) = (dir.path().join("image"), dir.path().join("mnt"));
        File::create(&image).unwrap().set_len(320 << 20).unwrap();
        fs::create_dir(&mount_point).unwrap();
        let succeeds = |it: &mut Command| it.output().is_ok_and(|it| it.status.success());
        let is_mounted = succeeds(Command::new(mkfs[0]).args(&mkfs[1..]).arg(&image))
            && succeeds(Command::new("mount").args(["-o", options]).arg(&image).arg(&mount_point));
        is_mounted.then(|| Self(mount_point, dir))
    }

    fn volume_dir(&self, name: &str) -> PathBuf {
        let path = crate::local_dir::volumes_dir(&self.0).join(name);
        fs::create_dir_all(&path).unwrap();
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        path
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

/// Writes as `nobody`, because ext4 lets root exceed all limits.
fn can_write(dir: &Path, mebibytes: u32) -> bool {
    use std::os::unix::process::CommandExt;
    let count = format!("count={mebibytes}");
    let arguments = ["if=/dev/zero", "of=file", "bs=1M", "conv=fsync", &count];
    let mut dd = Command::new("dd");
    dd.args(arguments).current_dir(dir).uid(65534).output().unwrap().status.success()
}

#[test]
fn reports_file_system_without_quotas() {
    if !nix::unistd::geteuid().is_root() {
        return kactor_skip::skip("mounting needs root");
    }
    let disk = LoopDisk::new(&["mkfs.ext4", "-q"], "loop").expect("root mounts ext4");
    assert_eq!(apply(&disk.volume_dir("pvc-1"), 4 << 20).unwrap(), Err(QuotaUnavailable::NoQuotas));
    crate::local_dir::remove(&disk.0.join("volumes/pvc-1")).unwrap();
}

#[test]
fn project_quotas_limit_a_volume_on_ext4() {
    check_sizes_on(&["mkfs.ext4", "-q", "-O", "quota,project"]);
}

#[test]
fn project_quotas_limit_a_volume_on_xfs() {
    check_sizes_on(&["mkfs.xfs", "-q"]);
}

fn check_sizes_on(mkfs: &[&str]) {
    if !nix::unistd::geteuid().is_root() {
        return kactor_skip::skip("mounting needs root");
    }
    match LoopDisk::new(mkfs, "loop,prjquota") {
        Some(disk) => check_sizes(&disk),
        None => kactor_skip::skip_for_kernel(kactor_skip::KernelFeature::ProjectQuotas),
    }
}

fn check_sizes(disk: &LoopDisk) {
    let (dir, other) = (disk.volume_dir("pvc-1"), disk.volume_dir("pvc-2"));
    let (quota_dir, ids) = (kernel::QuotaDir::open(&dir).unwrap(), candidate_ids(&dir));
    quota_dir.set_limit(ids[0], 1 << 20).unwrap(); // An administrator's project.
    let enforce = |dir: &Path, bytes| apply(dir, bytes).unwrap().unwrap();
    assert_eq!(enforce(&dir, 4 << 20).limit_bytes, 4 << 20);
    assert_eq!(quota_dir.project_id().unwrap(), ids[1]);
    assert!(enforce(&other, i64::MAX as u64).available_bytes < 320 << 20, "the disk is smaller");
    assert!(can_write(&dir, 3) && !can_write(&dir, 6) && can_write(&other, 6));
    enforce(&dir, 8 << 20);
    assert!(can_write(&dir, 6));
    let usage = enforce(&dir, 4 << 20);
    assert_eq!((usage.limit_bytes, usage.used_inodes), (8 << 20, 2));
    // XFS also counts what it has preallocated beyond the end of the file.
    assert!((6 << 20..=8 << 20).contains(&usage.used_bytes), "{}", usage.used_bytes);
    assert_eq!(usage.available_bytes, usage.limit_bytes - usage.used_bytes);

    let with_files = disk.volume_dir("pvc-3");
    assert!(can_write(&with_files, 1));
    assert_eq!(apply(&with_files, 1 << 20).unwrap(), Err(QuotaUnavailable::HasFiles));
    crate::local_dir::remove(&disk.0.join("volumes/pvc-1")).unwrap();
    assert_eq!([0, 1].map(|it| quota_dir.get_quota(ids[it]).unwrap().limit_bytes), [1 << 20, 0]);
}
