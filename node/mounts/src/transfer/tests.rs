//! Copies trees through a stream and on one host.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, FileType, Mode, OFlags, XattrFlags};

use super::record::{Attributes, FileEntry, Record};
use super::{Progress, TransferJob};

fn finish(job: std::io::Result<TransferJob>) -> Progress {
    let mut job = job.unwrap();
    loop {
        let progress = job.step(&[]).unwrap();
        if progress.is_done {
            return progress;
        }
    }
}

fn new_dir(parent: &Path, name: &str) -> PathBuf {
    fs::create_dir(parent.join(name)).unwrap();
    parent.join(name)
}

fn stream(from: &Path, to: &Path) {
    let (mut reader, mut writer) =
        (TransferJob::read(from).unwrap(), TransferJob::write(to).unwrap());
    while !writer.step(&reader.step(&[]).unwrap().output).unwrap().is_done {}
}

#[test]
fn keeps_metadata_links_and_holes_and_follows_no_link() {
    let temp = tempfile::tempdir().unwrap();
    let (source, outside) = (new_dir(temp.path(), "source"), new_dir(temp.path(), "outside"));
    fs::write(outside.join("secret"), "secret").unwrap();
    let (file, odd_name) = (new_dir(&source, "dir").join("file"), OsStr::from_bytes(b"\xff\n"));
    fs::write(&file, vec![7; 5 << 20]).unwrap();
    fs::write(source.join(odd_name), "").unwrap();
    let is_root = std::os::unix::fs::chown(&file, Some(70), Some(71)).is_ok();
    let has_xattrs = rustix::fs::lsetxattr(&file, "user.a", b"1", XattrFlags::empty()).is_ok();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o4750)).unwrap();
    fs::hard_link(&file, source.join("link")).unwrap();
    symlink(&outside, source.join("escape")).unwrap();
    rustix::fs::mknodat(CWD, source.join("fifo"), FileType::Fifo, Mode::RWXU, 0).unwrap();
    let sparse = File::create(source.join("sparse")).unwrap();
    sparse.write_all_at(b"middle", 1 << 30).unwrap();
    sparse.set_len(2 << 30).unwrap();
    fs::set_permissions(&source, fs::Permissions::from_mode(0o2770)).unwrap();

    let (streamed, copied) = (new_dir(temp.path(), "streamed"), new_dir(temp.path(), "copied"));
    stream(&source, &streamed);
    finish(TransferJob::copy(&source, &copied));
    let expected = finish(TransferJob::digest(&source)).digest;
    for copy in [streamed, copied] {
        assert_eq!(finish(TransferJob::verify(&copy)).digest, expected);
        let stat = |name: &str| fs::symlink_metadata(copy.join(name)).unwrap();
        let (link, original) = (stat("link"), fs::metadata(&file).unwrap());
        assert_eq!((link.ino(), link.nlink()), (stat("dir/file").ino(), 2));
        assert_eq!((link.mode(), link.mtime()), (original.mode(), original.mtime()));
        assert!(!is_root || (link.uid(), link.gid()) == (70, 71));
        let mut value = [0_u8; 4];
        let len = rustix::fs::lgetxattr(copy.join("link"), "user.a", &mut value[..]);
        assert_eq!(len.is_ok(), has_xattrs);
        assert_eq!(fs::read(copy.join("link")).unwrap(), fs::read(&file).unwrap());
        assert_eq!(fs::read_link(copy.join("escape")).unwrap(), outside);
        assert!(stat("fifo").file_type().is_fifo() && copy.join(odd_name).exists());
        assert!(stat("sparse").len() == 2 << 30 && stat("sparse").blocks() < 8192);
        assert_eq!(stat(".").mode() & 0o7777, 0o2770);

        let damaged = File::options().write(true).open(copy.join("sparse")).unwrap();
        let modified = stat("sparse").modified().unwrap();
        damaged.write_all_at(b"x", 5).unwrap();
        damaged.set_modified(modified).unwrap();
        assert_ne!(finish(TransferJob::verify(&copy)).digest, expected);
    }
    let before = finish(TransferJob::measure(&source));
    assert_eq!(before, finish(TransferJob::measure(&source)));
    sparse.set_len(3 << 30).unwrap();
    assert_ne!(before.digest, finish(TransferJob::measure(&source)).digest);
}

#[test]
fn copies_a_tree_that_is_deeper_than_a_path_can_be() {
    let temp = tempfile::tempdir().unwrap();
    let (source, copy) = (new_dir(temp.path(), "source"), new_dir(temp.path(), "copy"));
    let (mut dir, name) = (File::open(&source).unwrap(), "d".repeat(100));
    for _ in 0..100 {
        rustix::fs::mkdirat(&dir, name.as_str(), Mode::RWXU).unwrap();
        dir =
            rustix::fs::openat(&dir, name.as_str(), OFlags::RDONLY, Mode::empty()).unwrap().into();
    }
    stream(&source, &copy);
    assert_eq!(finish(TransferJob::digest(&copy)), finish(TransferJob::digest(&source)));
}

#[test]
fn an_invalid_stream_writes_nothing_outside_the_copy() {
    let temp = tempfile::tempdir().unwrap();
    let outside = new_dir(temp.path(), "outside");
    let own = fs::metadata(&outside).unwrap();
    let attributes =
        |mode| Attributes { mode, uid: own.uid(), gid: own.gid(), ..Attributes::default() };
    let file = |name: &str, mode, target: PathBuf| {
        let (name, symlink_target) = (name.into(), target.into_os_string());
        Record::File(FileEntry {
            name,
            attributes: attributes(mode),
            symlink_target,
            ..FileEntry::default()
        })
    };
    let regular = |name: &str| file(name, 0o100_600, PathBuf::new());
    let link = |target: PathBuf| file("link", 0o120_777, target);
    let cases = [
        vec![regular("../outside/file")],
        vec![Record::Enter("..".into()), regular("file")],
        vec![link(outside.clone()), Record::Enter("link".into()), regular("file")],
        vec![link(outside.join("file")), regular("link")],
        vec![Record::Leave(attributes(0o040_700)), regular("file")],
        vec![Record::HardLink { name: "link".into(), link_id: 9 }],
        vec![Record::Data { offset: 0, bytes: vec![1] }],
    ];
    for (index, records) in cases.iter().enumerate() {
        let mut bytes = Vec::new();
        records.iter().for_each(|it| it.encode(&mut bytes));
        let mut writer = TransferJob::write(&new_dir(temp.path(), &index.to_string())).unwrap();
        assert!(writer.step(&bytes).is_err(), "{records:?}");
        assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
        assert!(!temp.path().join("file").exists());
    }
}
