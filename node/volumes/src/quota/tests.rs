//! Who gets which project, with a pretended file system; and real ones, where the kernel has quotas for them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;

use super::*;

const OURS: [u32; 3] = [101, 102, 103];

#[derive(Default)]
struct Pretended {
    has_files: bool,
    own: Cell<u32>,
    accounts: RefCell<BTreeMap<u32, Account>>,
}

impl Projects for Pretended {
    fn are_enforced(&self) -> bool {
        true
    }

    fn own(&self) -> io::Result<u32> {
        Ok(self.own.get())
    }

    fn is_empty(&self) -> io::Result<bool> {
        Ok(!self.has_files)
    }

    fn join(&self, id: u32) -> io::Result<()> {
        self.own.set(id);
        Ok(())
    }

    fn account(&self, id: u32) -> io::Result<Account> {
        Ok(self.accounts.borrow().get(&id).copied().unwrap_or_default())
    }

    fn limit(&self, id: u32, bytes: u64) -> io::Result<()> {
        self.accounts.borrow_mut().entry(id).or_default().limit_bytes = bytes;
        Ok(())
    }
}

#[test]
fn a_folder_gets_a_project_that_nobody_has_and_keeps_it() {
    let none = Account::default();
    let (used, limited) = (Account { used_inodes: 1, ..none }, Account { limit_bytes: 1, ..none });
    let soft = Account { has_other_limits: true, ..none };
    for (own, has_files, taken, named, expected) in [
        (0, false, vec![], vec![], Ok(101)),
        (0, false, vec![(101, used), (102, limited)], vec![], Ok(103)),
        (0, false, vec![(102, soft)], vec![101], Ok(103)),
        (0, false, vec![(101, used)], vec![102, 103], Err(Unkept::NoProject)),
        (102, true, vec![(102, used)], vec![], Ok(102)),
        (0, true, vec![], vec![], Err(Unkept::HasFiles)),
        (7, false, vec![(7, limited)], vec![], Err(Unkept::Foreign(7))),
    ] {
        let before: BTreeMap<u32, Account> = taken.into_iter().collect();
        let accounts = before.clone().into();
        let disk = Pretended { own: own.into(), has_files, accounts };
        let kept = bound(&disk, &OURS, &named.into_iter().collect(), 50).unwrap();
        assert_eq!(kept.map(|it| (disk.own.get(), it.limit_bytes)), expected.map(|it| (it, 50)));
        unbound(&disk, &OURS).unwrap();
        disk.accounts.borrow_mut().retain(|_, it| *it != none);
        assert_eq!(*disk.accounts.borrow(), before, "what others have stays, and ours goes");
    }
}

#[test]
fn a_size_grows_and_never_shrinks() {
    let disk = Pretended::default();
    let keep = |bytes| bound(&disk, &OURS, &BTreeSet::new(), bytes).unwrap().unwrap().limit_bytes;
    assert_eq!([keep(50), keep(80), keep(50)], [50, 80, 80]);
}

#[test]
fn the_projects_of_a_name_are_those_of_the_first_release() {
    let all = candidates(Path::new("/anywhere/pvc-1"));
    assert_eq!((all.len(), all[0], all[7]), (8, 2_052_110_288, 2_089_616_771));
}

#[test]
fn numbers_in_the_administrators_files_are_taken() {
    let named = named_ids("# 1:/a\n10:/srv/a:b\n", "#logs\nlogs:42\nbroken\n");
    assert_eq!(named, [10, 42].into());
}

/// A file system in a file of the test.
struct Disk(PathBuf, #[expect(dead_code, reason = "it holds the file")] tempfile::TempDir);

impl Disk {
    /// `None` where this machine can't make or mount it.
    fn new(make: &[&str], options: &str) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let (image, at) = (dir.path().join("image"), dir.path().join("at"));
        File::create(&image).unwrap().set_len(320 << 20).unwrap();
        fs::create_dir(&at).unwrap();
        let works = |it: &mut Command| it.output().is_ok_and(|it| it.status.success());
        let is_up = works(Command::new(make[0]).args(&make[1..]).arg(&image))
            && works(Command::new("mount").args(["-o", options]).arg(&image).arg(&at));
        is_up.then(|| Self(at, dir))
    }

    fn folder(&self, name: &str) -> PathBuf {
        let path = crate::folder::all(&self.0).join(name);
        fs::create_dir_all(&path).unwrap();
        fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o777)).unwrap();
        path
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(&self.0).status();
    }
}

/// As nobody: ext4 lets the host's root go beyond every limit.
fn writes(folder: &Path, mebibytes: u32) -> bool {
    use std::os::unix::process::CommandExt;
    let count = format!("count={mebibytes}");
    let arguments = ["if=/dev/zero", "of=file", "bs=1M", "conv=fsync", &count];
    let mut dd = Command::new("dd");
    dd.args(arguments).current_dir(folder).uid(65534).output().unwrap().status.success()
}

#[test]
fn a_real_file_system_keeps_the_size_or_says_that_it_does_not() {
    if !nix::unistd::geteuid().is_root() {
        return; // Only root can mount.
    }
    let plain = Disk::new(&["mkfs.ext4", "-q"], "loop").expect("root mounts ext4");
    assert_eq!(keep(&plain.folder("pvc-1"), 4 << 20).unwrap(), Err(Unkept::NoQuotas));
    crate::folder::remove(&plain.0, "pvc-1").unwrap();
    for make in [&["mkfs.ext4", "-q", "-O", "quota,project"][..], &["mkfs.xfs", "-q"]] {
        let Some(disk) = Disk::new(make, "loop,prjquota") else {
            eprintln!("this machine has no project quotas for {}", make[0]);
            continue;
        };
        check_sizes(&disk);
        eprintln!("sizes are kept after {}", make[0]);
    }
}

fn check_sizes(disk: &Disk) {
    let (folder, other) = (disk.folder("pvc-1"), disk.folder("pvc-2"));
    let (opened, ids) = (kernel::Folder::open(&folder).unwrap(), candidates(&folder));
    opened.limit(ids[0], 1 << 20).unwrap(); // An administrator's.
    let kept = |folder: &Path, bytes| keep(folder, bytes).unwrap().unwrap();
    assert_eq!(kept(&folder, 4 << 20).limit_bytes, 4 << 20);
    assert_eq!(opened.own().unwrap(), ids[1]);
    assert!(kept(&other, i64::MAX as u64).available_bytes < 320 << 20, "the disk is smaller");
    assert!(writes(&folder, 3) && !writes(&folder, 6) && writes(&other, 6));
    kept(&folder, 8 << 20);
    assert!(writes(&folder, 6));
    let fill = kept(&folder, 4 << 20);
    assert_eq!((fill.limit_bytes, fill.used_bytes >> 20, fill.used_inodes), (8 << 20, 6, 2));
    assert_eq!(fill.available_bytes, fill.limit_bytes - fill.used_bytes);

    let old = disk.folder("pvc-3");
    assert!(writes(&old, 1));
    assert_eq!(keep(&old, 1 << 20).unwrap(), Err(Unkept::HasFiles));
    crate::folder::remove(&disk.0, "pvc-1").unwrap();
    assert_eq!([0, 1].map(|it| opened.account(ids[it]).unwrap().limit_bytes), [1 << 20, 0]);
}
