//! Tests of unpacking valid, malformed and malicious layers.

use super::*;
use crate::tar_reader::tests::{entry, pax, sparse_file};
use proptest::prelude::*;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use tar::{Builder, Header};

const LIMITS: LayerLimits = LayerLimits { bytes_max: 1 << 20, entries_max: 100 };

/// Builds a tar with one entry per line: `dir a`, `file a/b text`, `link a target`, `hard a target`, `fifo a` or `char
/// a`.
fn layer(lines: &str) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    for line in lines.lines().map(str::trim).filter(|it| !it.is_empty()) {
        let words: Vec<&str> = line.split(' ').collect();
        let mut header = Header::new_gnu();
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(7);
        header.set_size(0);
        let content = words.get(2).copied().unwrap_or_default();
        let kind = match words[0] {
            "dir" => EntryType::Directory,
            "file" => EntryType::Regular,
            "link" => EntryType::Symlink,
            "hard" => EntryType::Link,
            "fifo" => EntryType::Fifo,
            "char" => EntryType::Char,
            "multivolume" => EntryType::new(b'M'),
            other => panic!("{other}"),
        };
        header.set_entry_type(kind);
        if kind == EntryType::Directory {
            header.set_mode(0o755);
        }
        // Write the name directly, because the builder rejects the names that these tests need.
        let name = words[1].as_bytes();
        header.as_old_mut().name[..name.len()].copy_from_slice(name);
        if matches!(kind, EntryType::Symlink | EntryType::Link) {
            header.as_old_mut().linkname[..content.len()].copy_from_slice(content.as_bytes());
            header.set_cksum();
            tar.append(&header, io::empty()).unwrap();
        } else {
            header.set_size(content.len() as u64);
            header.set_cksum();
            tar.append(&header, content.as_bytes()).unwrap();
        }
    }
    tar.into_inner().unwrap()
}

fn unpack_into(dir: &Path, bytes: &[u8], whiteouts: WhiteoutMode) -> Result<u64, ImageError> {
    unpack(bytes, dir, &Digest::of(bytes), whiteouts, LIMITS)
}

#[track_caller]
fn unpack_error(lines: &str) -> ImageError {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("root");
    std::fs::create_dir(&root).unwrap();
    let error = unpack_into(&root, &layer(lines), WhiteoutMode::Delete).unwrap_err();
    let siblings: Vec<_> = std::fs::read_dir(dir.path()).unwrap().collect();
    assert_eq!(siblings.len(), 1, "something was created outside the root");
    error
}

#[test]
fn unpacks_files_dirs_and_links_with_mode_and_mtime() {
    let dir = tempfile::tempdir().unwrap();
    let lines = "dir a\nfile a/b text\nlink a/c b\nhard d a/b\nfifo e\nfile new/parents/f x";
    unpack_into(dir.path(), &layer(lines), WhiteoutMode::Delete).unwrap();
    let path_of = |name: &str| dir.path().join(name);
    assert_eq!(std::fs::read_to_string(path_of("a/b")).unwrap(), "text");
    assert_eq!(std::fs::read_to_string(path_of("a/c")).unwrap(), "text");
    let file = std::fs::metadata(path_of("a/b")).unwrap();
    assert_eq!((file.permissions().mode() & 0o7777, file.mtime()), (0o644, 7));
    assert_eq!(std::fs::symlink_metadata(path_of("a/c")).unwrap().mtime(), 7);
    assert_eq!(file.ino(), std::fs::metadata(path_of("d")).unwrap().ino());
    assert_eq!(std::fs::read_to_string(path_of("new/parents/f")).unwrap(), "x");
}

#[test]
fn entry_for_the_root_leaves_its_mode() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o751)).unwrap();
    unpack_into(dir.path(), &layer("dir ./"), WhiteoutMode::Delete).unwrap();
    assert_eq!(std::fs::metadata(dir.path()).unwrap().mode() & 0o7777, 0o751);
}

#[test]
fn dot_dot_and_dangling_symlinks_stay_inside_root() {
    let (host, lower_dirs, root) = two_layers("link outside ../lower\nfile marker intact");
    let marker = lower_dirs[0].join("marker");
    std::fs::set_permissions(&marker, std::fs::Permissions::from_mode(0o600)).unwrap();
    let lines = "file ../a 1\nfile x/../../b 1\nlink l ../new/dir\nfile l/c 1\nhard d ../l/../dir/c
        file outside/marker 1\nlink s ../lower/marker\nhard h s\nfile ../lower/marker 1";
    unpack_into(&root, &layer(lines), WhiteoutMode::Overlay(&lower_dirs)).unwrap();
    for name in ["a", "b", "new/dir/c", "d", "outside/marker", "lower/marker"] {
        assert_eq!(std::fs::read(root.join(name)).unwrap(), b"1", "{name}");
    }
    assert_eq!(std::fs::read_dir(host.path()).unwrap().count(), 2);
    assert_eq!(std::fs::read(&marker).unwrap(), b"intact");
    assert_eq!(std::fs::metadata(&marker).unwrap().mode() & 0o777, 0o600);
    let link = layer("hard e ../upper/a");
    assert!(unpack_into(&root, &link, WhiteoutMode::Delete).is_err());
}

#[test]
fn holes_are_not_written_but_count_toward_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let file = |size: u64| sparse_file(&format!("size={size} numblocks=1 map=9000,2"), b"ok");
    unpack_into(dir.path(), &file(1 << 20), WhiteoutMode::Delete).unwrap();
    assert!(std::fs::metadata(dir.path().join("f")).unwrap().blocks() < 1000);
    assert!(is_unpacked(&file(1 << 20)[..], dir.path(), LIMITS).unwrap());
    let result = unpack_into(dir.path(), &file(1 << 62), WhiteoutMode::Delete);
    assert!(matches!(result, Err(ImageError::TooLarge { .. })), "{result:?}");
}

#[test]
fn sets_and_compares_acls_but_drops_trusted_xattrs() {
    let dir = tempfile::tempdir().unwrap();
    // User 1 may read. The kernel ignores the ID in the entries of the owner, the group, the mask and others.
    let acl = [1, 2, 4, 16, 32].map(|tag| [tag, 0, 4, 0, 1, 0, 0, 0]).concat();
    let record = [b"85 SCHILY.xattr.system.posix_acl_access=\x02\0\0\0", &acl[..], b"\n"].concat();
    let [without_acl, with_acl] =
        [pax("SCHILY.xattr.trusted.overlay.opaque=y"), entry(b'x', "", &record, &[])]
            .map(|it| [it, layer("dir d")].concat());
    for (bytes, expected) in [(&without_acl, false), (&with_acl, true)] {
        unpack_into(dir.path(), bytes, WhiteoutMode::Delete).unwrap();
        assert_eq!(is_unpacked(&with_acl[..], dir.path(), LIMITS).unwrap(), expected);
    }
    assert_eq!(lower::get_xattr(&dir.path().join("d"), c"trusted.overlay.opaque").unwrap(), None);
}

#[test]
fn rejects_loops_and_links_or_whiteouts_that_name_no_file() {
    assert!(matches!(unpack_error("link a a\nfile a/b x"), ImageError::Io { .. }));
    assert!(matches!(unpack_error("hard x /"), ImageError::PathEscape { .. }));
    assert!(matches!(unpack_error("file .wh... x"), ImageError::PathEscape { .. }));
}

#[test]
fn symlinks_from_earlier_entries_cannot_escape() {
    let host = tempfile::tempdir().unwrap();
    let root = host.path().join("root");
    std::fs::create_dir(&root).unwrap();
    std::fs::write(host.path().join("victim"), "intact").unwrap();
    // Write through a directory symlink, and through a file symlink of the same name.
    let lines = "link up ..\nfile up/victim overwritten\nlink v ../victim\nfile v overwritten\nlink abs /\nfile abs/z y";
    unpack_into(&root, &layer(lines), WhiteoutMode::Delete).unwrap();
    assert_eq!(std::fs::read_to_string(host.path().join("victim")).unwrap(), "intact");
    assert_eq!(std::fs::read_to_string(root.join("victim")).unwrap(), "overwritten");
    assert_eq!(std::fs::read_to_string(root.join("v")).unwrap(), "overwritten");
    assert_eq!(std::fs::read_to_string(root.join("z")).unwrap(), "y");
}

#[test]
fn omits_devices_and_rejects_unknown_entry_types() {
    let error = unpack_error("multivolume s");
    assert!(matches!(error, ImageError::UnsupportedEntryType { .. }), "{error:?}");
    let dir = tempfile::tempdir().unwrap();
    unpack_into(
        dir.path(),
        &layer("char dev/null\nfile a x\nchar a\nhard b a"),
        WhiteoutMode::Delete,
    )
    .unwrap();
    assert_eq!(["dev/null", "a", "b"].map(|it| dir.path().join(it).exists()), [false; 3]);
}

#[test]
fn enforces_size_entry_count_and_digest() {
    let dir = tempfile::tempdir().unwrap();
    let small = LayerLimits { bytes_max: 3, entries_max: 2 };
    let try_layer = |lines: &str| {
        let bytes = layer(lines);
        unpack(bytes.as_slice(), dir.path(), &Digest::of(&bytes), WhiteoutMode::Delete, small)
    };
    assert!(matches!(try_layer("file a 1234"), Err(ImageError::TooLarge { .. })));
    assert!(matches!(try_layer("dir a\ndir b\ndir c"), Err(ImageError::TooManyEntries { .. })));
    let bytes = layer("file a 1");
    let other = Digest::of(b"other");
    let result = unpack(bytes.as_slice(), dir.path(), &other, WhiteoutMode::Delete, LIMITS);
    assert!(matches!(result, Err(ImageError::DigestMismatch { .. })));
}

#[test]
fn rejects_huge_long_name_without_buffering_it() {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::GNULongName);
    header.set_size(1 << 30);
    header.set_cksum();
    let bytes = header.as_bytes().to_vec();
    let stream = bytes.as_slice().chain(io::repeat(b'a'));
    let dir = tempfile::tempdir().unwrap();
    let result = unpack(stream, dir.path(), &Digest::of(b""), WhiteoutMode::Delete, LIMITS);
    assert!(result.unwrap_err().to_string().contains("larger than 1 MiB"));
}

#[test]
fn supports_long_names_gzip_and_zstd() {
    let long = format!("{}/file", "d".repeat(150));
    let mut tar = Builder::new(Vec::new());
    let mut header = Header::new_gnu();
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_size(2);
    tar.append_data(&mut header, &long, &b"ok"[..]).unwrap();
    let uncompressed = tar.into_inner().unwrap();
    let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    io::Write::write_all(&mut gz, &uncompressed).unwrap();
    let zstd = ruzstd::encoding::compress_to_vec(
        uncompressed.as_slice(),
        ruzstd::encoding::CompressionLevel::Fastest,
    );
    for compressed in [uncompressed.clone(), gz.finish().unwrap(), zstd] {
        let dir = tempfile::tempdir().unwrap();
        let id = Digest::of(&uncompressed);
        unpack(compressed.as_slice(), dir.path(), &id, WhiteoutMode::Delete, LIMITS).unwrap();
        assert_eq!(std::fs::read(dir.path().join(&long)).unwrap(), b"ok");
    }
}

#[test]
fn whiteouts_delete_files_when_flattening() {
    let dir = tempfile::tempdir().unwrap();
    let lower = "file a 1\ndir d\nfile d/x 1\nfile d/y 1\ndir e\nfile e/z 1";
    unpack_into(dir.path(), &layer(lower), WhiteoutMode::Delete).unwrap();
    let upper = "file .wh.a x\nfile d/.wh.x x\nfile e/.wh..wh..opq x\nfile e/new 1";
    unpack_into(dir.path(), &layer(upper), WhiteoutMode::Delete).unwrap();
    let exists = |name: &str| dir.path().join(name).exists();
    assert_eq!(["a", "d/x", "d/y", "e/z", "e/new"].map(exists), [false, false, true, false, true]);
}

#[test]
fn whiteouts_affect_only_lower_layers() {
    let dir = tempfile::tempdir().unwrap();
    let lower = "file a old\ndir d\nfile d/old 1\nfile d/both old\ndir e\nfile e/old 1";
    unpack_into(dir.path(), &layer(lower), WhiteoutMode::Delete).unwrap();
    let upper = "file a new\nfile .wh.a x\nfile d/new 1\nfile d/both new\nfile d/.wh..wh..opq x\nfile e/new 1\nfile .wh.e x";
    unpack_into(dir.path(), &layer(upper), WhiteoutMode::Delete).unwrap();
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).ok();
    let actual = ["a", "d/old", "d/both", "d/new", "e/old", "e/new"].map(read);
    let expected = [Some("new"), None, Some("new"), Some("1"), None, Some("1")];
    assert_eq!(actual, expected.map(|it| it.map(str::to_owned)));
}

/// Unpacks `lower` and creates an empty directory for the layer above it.
fn two_layers(lower: &str) -> (tempfile::TempDir, [PathBuf; 1], PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let [lower_dir, upper_dir] = ["lower", "upper"].map(|it| dir.path().join(it));
    std::fs::create_dir(&lower_dir).unwrap();
    std::fs::create_dir(&upper_dir).unwrap();
    unpack_into(&lower_dir, &layer(lower), WhiteoutMode::Overlay(&[])).unwrap();
    (dir, [lower_dir], upper_dir)
}

#[test]
fn implicit_parents_inherit_lower_metadata() {
    let (_dir, lower_dirs, upper_dir) = two_layers("dir tmp\ndir tmp/deep");
    let mode = |path: PathBuf| std::fs::metadata(path).unwrap().permissions().mode() & 0o7777;
    let sticky = std::fs::Permissions::from_mode(0o1777);
    std::fs::set_permissions(lower_dirs[0].join("tmp"), sticky).unwrap();
    let upper = "file tmp/deep/x 1\nfile other/place/y 1";
    unpack_into(&upper_dir, &layer(upper), WhiteoutMode::Overlay(&lower_dirs)).unwrap();
    let modes = ["tmp", "tmp/deep", "other", "other/place"].map(|it| mode(upper_dir.join(it)));
    assert_eq!(modes, [0o1777, 0o755, 0o755, 0o755]);
    assert_eq!(
        std::fs::metadata(upper_dir.join("tmp/deep")).unwrap().mtime(),
        7,
        "as in the lower layer"
    );
}

#[test]
fn hard_link_to_lower_file_copies_it_up() {
    let (_dir, lower_dirs, upper_dir) = two_layers("file bin/tool text");
    unpack_into(&upper_dir, &layer("hard usr/tool /bin/tool"), WhiteoutMode::Overlay(&lower_dirs))
        .unwrap();
    let metadata = |path: &Path| std::fs::metadata(path).unwrap();
    assert_eq!(std::fs::read_to_string(upper_dir.join("usr/tool")).unwrap(), "text");
    assert_eq!(
        metadata(&upper_dir.join("usr/tool")).ino(),
        metadata(&upper_dir.join("bin/tool")).ino()
    );
    assert_ne!(
        metadata(&upper_dir.join("bin/tool")).ino(),
        metadata(&lower_dirs[0].join("bin/tool")).ino()
    );
    let absent =
        unpack_into(&upper_dir, &layer("hard b bin/none"), WhiteoutMode::Overlay(&lower_dirs));
    assert!(matches!(absent, Err(ImageError::Io { .. })), "{absent:?}");
}

#[test]
fn overlay_whiteouts_hide_lower_entries() {
    if !rustix::process::geteuid().is_root() {
        return kactor_skip::skip("overlayfs whiteouts need root");
    }
    let (_dir, lower_dirs, upper_dir) =
        two_layers("file deleted 1\nfile new/old 1\nfile replaced/old 1\nfile kept 1");
    let upper = "file .wh.deleted x\nfile .wh.new x\ndir new\nfile replaced/new 1\nfile .wh.replaced x\nfile kept \
         2\nfile .wh.kept x\nfile .wh..wh.plnk/1 x";
    unpack_into(&upper_dir, &layer(upper), WhiteoutMode::Overlay(&lower_dirs)).unwrap();
    let opaque =
        |it: &str| lower::get_xattr(&upper_dir.join(it), c"trusted.overlay.opaque").unwrap();
    assert_eq!([opaque("new"), opaque("replaced")], [Some(b"y".to_vec()), Some(b"y".to_vec())]);
    assert_eq!(std::fs::read_to_string(upper_dir.join("kept")).unwrap(), "2");
    assert!(!upper_dir.join(".wh..wh.plnk").exists());
    // Entries that these two layers hide are not visible to a third layer.
    let layers = [lower_dirs[0].clone(), upper_dir];
    let is_visible = |it: &str| lower::find(&layers, Path::new(it)).unwrap().is_some();
    let visible =
        ["deleted", "new", "new/old", "replaced/old", "replaced/new", "kept"].map(is_visible);
    assert_eq!(visible, [false, true, false, false, true, true]);
}

#[test]
fn pax_records_override_header() {
    let mut tar = Builder::new(Vec::new());
    let records = b"14 uid=300000\n14 gid=400000\n9 size=2\n21 mtime=86400.75001\n";
    let mut header = Header::new_ustar();
    header.set_entry_type(EntryType::XHeader);
    header.set_size(records.len() as u64);
    header.set_cksum();
    tar.append(&header, &records[..]).unwrap();
    let mut header = Header::new_ustar();
    header.set_path("big").unwrap();
    header.set_mode(0o644);
    header.set_size(0); // Go writes zero when the real size does not fit.
    header.set_cksum();
    tar.append(&header, &b"ok"[..]).unwrap();
    let mut bytes = tar.into_inner().unwrap();
    bytes.truncate(bytes.len() - 1024); // Remove the end-of-archive marker so that more entries can follow.
    bytes.extend(layer("file after 1"));
    let dir = tempfile::tempdir().unwrap();
    unpack_into(dir.path(), &bytes, WhiteoutMode::Delete).unwrap();
    let metadata = std::fs::metadata(dir.path().join("big")).unwrap();
    assert_eq!(std::fs::read(dir.path().join("big")).unwrap(), b"ok");
    assert_eq!(std::fs::read(dir.path().join("after")).unwrap(), b"1");
    assert_eq!(metadata.mtime(), 86_400);
    if !rustix::process::geteuid().is_root() {
        return kactor_skip::skip("changing a file's owner needs root");
    }
    assert_eq!((metadata.uid(), metadata.gid()), (300_000, 400_000));
}

/// Generates a tar with some corrupted bytes.
fn corrupt_layer() -> impl Strategy<Value = Vec<u8>> {
    let corruptions =
        proptest::collection::vec((any::<proptest::sample::Index>(), any::<u8>()), 0..12);
    let lines = proptest::sample::select(vec![
        "dir a\nfile a/b text\nlink a/c b\nhard d a/b",
        "link x ..\nfile x/y z\nfile .wh.q z",
        "file a/.wh..wh..opq z\nfifo p",
    ]);
    (lines, corruptions).prop_map(|(lines, corruptions)| {
        let mut bytes = layer(lines);
        for (index, byte) in corruptions {
            let index = index.index(bytes.len());
            bytes[index] = byte;
        }
        for block in 0..bytes.len() / 512 {
            // Fix some checksums, or they would catch most of the corruption.
            if block % 2 == 0 {
                let mut header = Header::new_old();
                header.as_mut_bytes().copy_from_slice(&bytes[block * 512..(block + 1) * 512]);
                if header.as_bytes()[0] != 0 {
                    header.set_cksum();
                    bytes[block * 512..(block + 1) * 512].copy_from_slice(header.as_bytes());
                }
            }
        }
        bytes
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    #[test]
    fn corrupt_layers_never_write_outside_root(bytes in corrupt_layer()) {
        let host = tempfile::tempdir().unwrap();
        let root = host.path().join("root");
        std::fs::create_dir(&root).unwrap();
        std::fs::write(host.path().join("victim"), "intact").unwrap();
        let _ = unpack_into(&root, &bytes, WhiteoutMode::Delete);
        let names: Vec<_> = std::fs::read_dir(host.path()).unwrap().collect();
        prop_assert_eq!(names.len(), 2);
        prop_assert_eq!(std::fs::read_to_string(host.path().join("victim")).unwrap(), "intact");
    }
}

#[test]
fn empty_numeric_fields_are_zero_and_invalid_ones_rejected() {
    let layer_with = |owner: &[u8]| {
        let mut header = Header::new_gnu();
        header.set_size(2);
        header.set_mode(0o755);
        header.as_old_mut().uid[..owner.len()].copy_from_slice(owner);
        let mut tar = Builder::new(Vec::new());
        tar.append_data(&mut header, "bin", &b"hi"[..]).unwrap();
        tar.into_inner().unwrap()
    };
    let unpacked = |layer: &[u8]| {
        let dir = tempfile::tempdir().unwrap();
        let result = unpack_into(dir.path(), layer, WhiteoutMode::Delete);
        result.map(|_| std::fs::metadata(dir.path().join("bin")).unwrap().mtime())
    };
    assert_eq!(unpacked(&layer_with(b"")).unwrap(), 0);
    assert_eq!(unpacked(&layer_with(b"   ")).unwrap(), 0);
    let error = unpacked(&layer_with(b"nobody")).unwrap_err();
    assert!(error.to_string().contains("malformed"), "{error}");
}

#[test]
fn hard_link_to_a_lower_layer_never_counts_as_unpacked() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("a"), "text").unwrap();
    std::fs::hard_link(dir.path().join("a"), dir.path().join("b")).unwrap();
    for (lines, expected) in [("file a text\nhard b ./a", true), ("hard b a", false)] {
        assert_eq!(
            is_unpacked(&layer(lines)[..], dir.path(), LIMITS).unwrap(),
            expected,
            "{lines}"
        );
    }
}

#[test]
fn implicit_parents_count_as_entries() {
    let lines: Vec<_> = (0..40).map(|it| format!("file {it}/a/b")).collect();
    let error = unpack_error(&lines.join("\n"));
    assert!(matches!(error, ImageError::TooManyEntries { .. }), "{error:?}");
}

#[test]
fn limits_the_paths_kept_in_memory() {
    let (flat, overlay) = (WhiteoutMode::Delete, WhiteoutMode::Overlay(&[]));
    let long = |kind: &str| {
        layer(&(0..90).map(|it| format!("{kind} {it:099}")).collect::<Vec<_>>().join("\n"))
    };
    let deep = [pax(&format!("path={}f", "directory/".repeat(50))), layer("file f")].concat();
    for (bytes, whiteouts) in
        [(deep, overlay), (long("dir"), overlay), (long("char"), overlay), (long("file"), flat)]
    {
        let result = unpack_into(tempfile::tempdir().unwrap().path(), &bytes, whiteouts);
        assert!(matches!(result, Err(ImageError::TooLarge { .. })), "{result:?}");
    }
    // With overlayfs, only the comparison keeps the paths of files.
    let dir = tempfile::tempdir().unwrap();
    unpack_into(dir.path(), &long("file"), overlay).unwrap();
    let result = is_unpacked(&long("file")[..], dir.path(), LIMITS);
    assert!(matches!(result, Err(ImageError::TooLarge { .. })), "{result:?}");
}

#[test]
fn repeated_whiteouts_walk_a_directory_once() {
    /// Writes a marker before each regular file. A later walk of its directory would delete it.
    struct MarkerWriter(PathBuf);
    impl OtherLayers for MarkerWriter {
        fn reserve_space(&self, _: u64) -> Result<(), ImageError> {
            std::fs::write(&self.0, "").io_context(String::new)
        }
    }
    for second in ["a/.wh..wh..opq", "a/b/.wh..wh..opq", ".wh..wh..opq", ".wh.a"] {
        let (_dir, [root], _) = two_layers("file a/b/old");
        let marker = MarkerWriter(root.join("a/b/marker"));
        let bytes = layer(&format!("dir a/b\nfile a/.wh..wh..opq\nfile a/new\nfile {second}"));
        unpack_beside(
            &bytes[..],
            &root,
            &Digest::of(&bytes),
            WhiteoutMode::Delete,
            LIMITS,
            &marker,
        )
        .unwrap();
        let exists = ["a/b/old", "a/new", "a/b/marker"].map(|it| root.join(it).exists());
        assert_eq!(exists, [false, true, true], "{second}");
    }
}
