//! Changes a tree at random between and during passes, and compares the copy with it.

use std::fs::{self, OpenOptions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use kactor_protocol::{Timestamp, fnv};

use super::blocks::{BLOCK_BYTES, CHUNK_BYTES};
use super::change::Change;
use super::{MirrorDisk, MirrorSource};
use crate::transfer::TransferJob;
use crate::transfer::record::Attributes;
use crate::volume_disk::HostDisk;

const KEY: [u8; 16] = [7; 16];

struct Pair {
    temp: tempfile::TempDir,
    disk: HostDisk,
    source: Box<dyn MirrorSource>,
}

fn connect(disk: &HostDisk, dir: &Path) -> Box<dyn MirrorSource> {
    let mut source = disk.open_source(&dir.join("volume"), KEY).unwrap();
    let mut inventory = disk.open_inventory(&dir.join("copy"), KEY).unwrap();
    loop {
        let part = inventory().unwrap();
        source.learn(&part.data).unwrap();
        if part.is_last {
            return source;
        }
    }
}

fn digest(dir: &Path) -> String {
    let mut job = TransferJob::digest(dir).unwrap();
    std::iter::repeat_with(|| job.step(&[]).unwrap()).find(|it| it.is_done).unwrap().digest
}

impl Pair {
    fn new() -> Self {
        let (temp, disk) = (tempfile::tempdir().unwrap(), HostDisk { root: PathBuf::new() });
        for name in ["volume", "copy"] {
            fs::create_dir(temp.path().join(name)).unwrap();
        }
        Self { source: connect(&disk, temp.path()), temp, disk }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.temp.path().join(name)
    }

    /// Applies the pass twice, as after a crash, and returns its size. No file is settled at this time.
    fn pass(&mut self, mut meanwhile: impl FnMut()) -> usize {
        self.source
            .begin_pass(Timestamp(fs::metadata(self.path("volume")).map(mtime_ms).unwrap()), true)
            .unwrap();
        let mut parts = Vec::new();
        loop {
            meanwhile();
            let part = self.source.step().unwrap();
            parts.push(part.data);
            if part.is_last {
                break;
            }
        }
        let parts = Vec::from_iter(parts.into_iter().map(|it| self.disk.compress(it).unwrap()));
        for part in parts.iter().chain(&parts) {
            self.disk.apply(&self.path("copy"), part).unwrap();
        }
        parts.iter().map(|it| self.disk.expanded_len(it).unwrap()).sum()
    }
}

fn mtime_ms(stat: fs::Metadata) -> u64 {
    std::os::unix::fs::MetadataExt::mtime(&stat) as u64 * 1000
}

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 += 1;
        u64::from(fnv::hash_32(format!("{0} {0}", self.0).as_bytes()) >> 8) % bound
    }

    /// Few names, so that each is of many types in turn.
    fn path(&mut self, root: &Path) -> PathBuf {
        (0..=self.below(2))
            .fold(root.to_owned(), |path, _| path.join(["a", "b", "c"][self.below(3) as usize]))
    }

    /// Many changes do not apply.
    fn change(&mut self, root: &Path) -> std::io::Result<()> {
        let (path, other) = (self.path(root), self.path(root));
        let offset = self.below(3) * CHUNK_BYTES as u64 + self.below(3 * BLOCK_BYTES as u64);
        let open = || OpenOptions::new().write(true).create(true).truncate(false).open(&path);
        match self.below(14) {
            0..=2 => open()?
                .write_all_at(&vec![self.below(3) as u8; self.below(40_000) as usize], offset),
            3 => open()?.write_all_at(&vec![self.below(3) as u8; 3 * CHUNK_BYTES], 0),
            4 => open()?.set_len(offset),
            5 => open()?.set_len(0).and_then(|()| open()?.set_len(offset)),
            6 => fs::create_dir(&path),
            7 => fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)),
            8 | 9 => fs::rename(&path, other),
            10 | 11 => fs::hard_link(&path, other),
            12 => symlink("missing/target", &path),
            _ => fs::set_permissions(
                &path,
                fs::Permissions::from_mode(0o700 + self.below(0o100) as u32),
            ),
        }
    }
}

#[test]
fn copy_follows_random_changes() {
    for seed in 0..12 {
        let (mut pair, mut random) = (Pair::new(), Random(seed << 32));
        let volume = pair.path("volume");
        for round in 0..12 {
            let n_changes = random.below(12);
            pair.pass(|| (0..n_changes).for_each(|_| drop(random.change(&volume))));
            if random.below(4) == 0 {
                pair.source = connect(&pair.disk, pair.temp.path());
            }
            pair.pass(|| ());
            assert_eq!(digest(&pair.path("copy")), digest(&volume), "seed {seed}, round {round}");
            assert!(pair.source.is_current().unwrap());
            assert_eq!(pair.pass(|| ()), 0, "seed {seed}, round {round}");
        }
    }
}

#[test]
fn only_changed_blocks_travel_also_in_a_new_session() {
    let mut pair = Pair::new();
    let file = fs::File::create(pair.path("volume/db")).unwrap();
    file.write_all_at(&vec![1; 3 * CHUNK_BYTES], 1 << 36).unwrap();
    assert!(pair.pass(|| ()) < 3 * CHUNK_BYTES + 1000);
    for value in [2, 3] {
        file.write_all_at(&[value], (1 << 36) + 100_000).unwrap();
        assert!((BLOCK_BYTES..BLOCK_BYTES + 1000).contains(&pair.pass(|| ())));
        fs::write(pair.path(&format!("volume/{value}")), "").unwrap();
        assert!(!pair.source.is_current().unwrap());
        pair.source = connect(&pair.disk, pair.temp.path());
    }
}

#[test]
fn renamed_file_is_not_sent_again_unless_its_old_name_is_taken() {
    let mut pair = Pair::new();
    let volume = pair.path("volume");
    fs::write(volume.join("m"), vec![1; CHUNK_BYTES]).unwrap();
    pair.pass(|| ());
    for (old, new, is_old_taken) in [("m", "z", false), ("z", "a", false), ("a", "a.1", true)] {
        fs::rename(volume.join(old), volume.join(new)).unwrap();
        let file = OpenOptions::new().write(true).open(volume.join(new)).unwrap();
        file.write_all_at(new.as_bytes(), 0).unwrap();
        if is_old_taken {
            fs::write(volume.join(old), "next").unwrap();
        }
        assert_eq!(pair.pass(|| ()) > 2 * BLOCK_BYTES, is_old_taken, "{new}");
        assert_eq!(digest(&pair.path("copy")), digest(&volume), "{new}");
    }
}

#[test]
fn part_is_compressed_only_if_that_pays_and_expands_no_further_than_it_says() {
    let (disk, dir) = (HostDisk { root: PathBuf::new() }, tempfile::tempdir().unwrap());
    let mut random = Random(1);
    let noise = Vec::from_iter((0..10_000).map(|_| random.below(256) as u8));
    assert_eq!(disk.compress(noise.clone()).unwrap(), noise);
    let mut part = Vec::new();
    Change::Data { offset: 0, bytes: &[7; 10_000] }.encode(b"file", &mut part);
    let mut compressed = disk.compress(part).unwrap();
    assert!(compressed.len() < 100);
    for len in [100, u64::MAX] {
        compressed[9..17].copy_from_slice(&len.to_le_bytes());
        disk.apply(dir.path(), &compressed).unwrap_err();
    }
    assert!(!dir.path().join("file").exists());
}

#[test]
fn changes_reach_nothing_outside_the_copy() {
    let pair = Pair::new();
    fs::write(pair.path("secret"), "kept").unwrap();
    symlink("..", pair.path("copy/up")).unwrap();
    symlink("../secret", pair.path("copy/link")).unwrap();
    nix::unistd::mkfifo(&pair.path("copy/fifo"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    let data = || Change::Data { offset: 0, bytes: b"lost" };
    for (path, change) in [
        ("../secret", data()),
        ("/secret", data()),
        ("up/secret", data()),
        ("link", data()),
        ("fifo", data()),
        ("link", Change::FinishFile { attributes: Attributes::default(), size: 0 }),
        ("up", Change::FinishDirectory(Attributes::default())),
        ("up/secret", Change::Remove),
        ("", Change::Remove),
        ("new", Change::HardLink { target: b"up/secret" }),
        ("new", Change::Rename { old_name: b"../secret" }),
        ("up/new", Change::Rename { old_name: b"secret" }),
    ] {
        let mut part = Vec::new();
        change.encode(path.as_bytes(), &mut part);
        assert!(pair.disk.apply(&pair.path("copy"), &part).is_err(), "{path} {change:?}");
    }
    assert_eq!(fs::read_to_string(pair.path("secret")).unwrap(), "kept");
}

#[test]
fn journal_of_format_1_is_applied() {
    if !rustix::process::geteuid().is_root() {
        return kactor_skip::skip("needs root, which owns the journal's files");
    }
    let (dir, disk) = (tempfile::tempdir().unwrap(), HostDisk { root: PathBuf::new() });
    let (journal, copy, mut offset) = (dir.path().join("journal"), dir.path().join("copy"), 0);
    fs::write(&journal, include_bytes!("journal.1")).unwrap();
    fs::create_dir_all(copy.join("old/below")).unwrap();
    while let Some(part) = disk.read_part(&journal, &mut offset).unwrap() {
        disk.apply(&copy, &part).unwrap();
    }
    assert!(!copy.join("old").exists());
    for name in ["d/f", "d/l", "h"] {
        let found = fs::metadata(copy.join(name)).unwrap();
        assert_eq!((found.mode(), found.mtime(), found.nlink()), (0o100640, 1_700_000_000, 2));
        assert_eq!(fs::read(copy.join(name)).unwrap(), b"ab\0\0e");
    }
}

#[test]
fn journal_of_format_2_is_applied() {
    let (dir, disk) = (tempfile::tempdir().unwrap(), HostDisk { root: PathBuf::new() });
    let (journal, copy) = (dir.path().join("journal"), dir.path().join("copy"));
    fs::write(&journal, include_bytes!("journal.2")).unwrap();
    fs::create_dir_all(copy.join("d")).unwrap();
    fs::write(copy.join("d/old"), "kept").unwrap();
    disk.apply(&copy, &disk.read_part(&journal, &mut 0).unwrap().unwrap()).unwrap();
    assert_eq!(
        fs::read_to_string(copy.join("d/new")).unwrap(),
        format!("kept{}", "z".repeat(1000))
    );
    assert!(!copy.join("d/old").exists());
}
