//! Tests of image names, shared content, garbage collection and crash recovery.

use super::*;
use crate::build::{EntryContent, ImageEntry, image_from_files};
use kactor_drivers::ImageConfig;

fn open(dir: &Path) -> ImageStore {
    ImageStore::open(dir, ImageStoreLimits::default()).unwrap()
}

fn build_image(store: &ImageStore, name: &str, file_content: &str, cmd: &str) -> Image {
    let content = EntryContent::Bytes(file_content.as_bytes().to_vec());
    let entry = ImageEntry { path: "/file".to_owned(), content, mode: 0o644 };
    let config = ImageConfig { cmd: vec![cmd.to_owned()], ..ImageConfig::default() };
    image_from_files(store, name, &[entry], &config).unwrap()
}

fn count_entries(dir: &Path) -> usize {
    fs::read_dir(dir).unwrap().count()
}

#[test]
fn finds_image_by_every_name_after_reopening() {
    let dir = tempfile::tempdir().unwrap();
    let image = build_image(&open(dir.path()), "app:1", "x", "a");
    let store = open(dir.path());
    let by_manifest = store.find("app:1").unwrap().unwrap().manifest_digest.to_string();
    for name in ["app:1", "docker.io/library/app:1", &image.id, &by_manifest] {
        assert_eq!(store.image(name).unwrap().as_ref(), Some(&image), "{name}");
    }
    assert_eq!(store.image("app:2").unwrap(), None);
    assert_eq!(store.images().unwrap(), [image]);
}

#[test]
fn tag_next_to_digest_is_not_recorded() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let newest = build_image(&store, "app:1", "new", "x");
    let old = build_image(&store, "old", "old", "x");
    let digest = store.find("old").unwrap().unwrap().manifest_digest;
    let tag_and_digest = format!("app:1@{digest}");
    store.register(&[(digest.clone(), vec![tag_and_digest.parse().unwrap()])]).unwrap();
    let id = |name: &str| store.image(name).unwrap().map(|it| it.id);
    assert_eq!(id("app:1"), Some(newest.id.clone()), "the tag is unchanged");
    assert_eq!(id(&tag_and_digest), Some(old.id.clone()));
    assert_eq!(id(&format!("app:other@{digest}")), Some(old.id.clone()));
    store.remove(&tag_and_digest, &|_| 0).unwrap();
    assert_eq!(
        (id(&tag_and_digest), id("app:1"), id("old")),
        (None, Some(newest.id), Some(old.id))
    );
}

#[test]
fn reported_image_id_is_repo_digest_or_image_id() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let image = build_image(&store, "built:1", "x", "x");
    let resolved = store.find("built:1").unwrap().unwrap();
    assert_eq!(store.reported_image_id(&resolved).unwrap(), image.id);
    // A pull records the digest of the index, which may differ from the manifest's.
    let index = Digest::of(b"index");
    let pulled = format!("localhost:5000/app@{index}");
    let names = vec![pulled.parse().unwrap(), "localhost:5000/app:1".parse().unwrap()];
    store.register(&[(resolved.manifest_digest.clone(), names)]).unwrap();
    assert_eq!(store.reported_image_id(&resolved).unwrap(), pulled);
}

#[test]
fn shared_layers_are_removed_with_last_image() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let blobs = dir.path().join("blobs/sha256");
    build_image(&store, "a", "same", "one");
    build_image(&store, "b", "same", "two");
    assert_eq!(count_entries(&blobs), 5, "two manifests, two configs, one layer");
    store.remove("a", &|_| 0).unwrap();
    assert_eq!(count_entries(&blobs), 3);
    store.remove("b", &|_| 0).unwrap();
    assert_eq!(count_entries(&blobs), 0);
    assert!(matches!(store.remove("b", &|_| 0), Err(ImageError::NotFound { .. })));
}

#[test]
fn cannot_remove_last_name_of_used_image() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let image = build_image(&store, "a:1", "x", "x");
    build_image(&store, "a:2", "x", "x");
    let used = |id: &str| usize::from(id == image.id);
    store.remove("a:1", &used).unwrap();
    let result = store.remove("a:2", &used);
    assert!(matches!(result, Err(ImageError::InUse { n_containers: 1, .. })));
    assert!(store.image("a:2").unwrap().is_some());
}

#[test]
fn retagging_keeps_used_image_until_prune() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let old = build_image(&store, "a", "old", "x");
    let new = build_image(&store, "a", "new", "x");
    assert_eq!(store.image("a").unwrap().unwrap().id, new.id);
    store.prune(&|id| usize::from(id == old.id)).unwrap();
    assert!(store.image(&old.id).unwrap().is_some());
    store.prune(&|_| 0).unwrap();
    assert!(store.image(&old.id).unwrap().is_none());
    assert!(store.image("a").unwrap().is_some());
}

#[test]
fn chain_id_covers_lower_layers() {
    let ids: Vec<Digest> = [b"a", b"b"].map(|it| Digest::of(it)).into();
    let rootfs = manifest::RootFs { kind: "layers".to_owned(), diff_ids: ids.clone() };
    let second = Digest::of(format!("{} {}", ids[0], ids[1]).as_bytes());
    assert_eq!(rootfs.chain_ids(), [ids[0].clone(), second]);
}

#[test]
fn rejected_blobs_leave_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let limits = ImageStoreLimits { blob_bytes_max: 10, ..ImageStoreLimits::default() };
    let store = ImageStore::open(dir.path(), limits).unwrap();
    let other = Digest::of(b"other");
    let wrong = store.write_blob("x", &b"this"[..], Some(&other));
    assert!(matches!(wrong, Err(ImageError::DigestMismatch { .. })));
    let large = store.write_blob("x", &[0_u8; 11][..], None);
    assert!(matches!(large, Err(ImageError::TooLarge { .. })));
    assert_eq!(count_entries(&dir.path().join("blobs/sha256")), 0);
    assert_eq!(count_entries(&dir.path().join("partial")), 0);
}

#[test]
fn rejects_write_below_free_space_minimum() {
    let dir = tempfile::tempdir().unwrap();
    let limits = ImageStoreLimits { free_bytes_min: u64::MAX, ..ImageStoreLimits::default() };
    let store = ImageStore::open(dir.path(), limits).unwrap();
    let written = store.write_blob("x", &b"this"[..], None);
    assert!(matches!(written, Err(ImageError::DiskFull { .. })));
}

#[test]
fn open_removes_partial_files_and_rejects_newer_index() {
    let dir = tempfile::tempdir().unwrap();
    drop(open(dir.path()));
    fs::create_dir(dir.path().join("partial/9")).unwrap();
    drop(open(dir.path()));
    assert_eq!(count_entries(&dir.path().join("partial")), 0);
    let newer = r#"{"version":2,"manifests":[],"tags":{},"digests":{}}"#;
    fs::write(dir.path().join("index.json"), newer).unwrap();
    let opened = ImageStore::open(dir.path(), ImageStoreLimits::default());
    assert!(matches!(opened, Err(ImageError::Malformed { .. })));
}

#[test]
fn gc_guard_protects_unreferenced_content() {
    let dir = tempfile::tempdir().unwrap();
    let store = Arc::new(open(dir.path()));
    let old = build_image(&store, "a", "old", "x");
    build_image(&store, "a", "new", "x");
    let (guard, other) = (store.block_gc(), store.block_gc());
    // A layer of a running pull, which nothing references yet.
    let (layer, _) = store.write_blob("layer", &b"layer"[..], None).unwrap();
    build_image(&store, "b", "b", "x");
    store.remove("b", &|_| 0).unwrap();
    drop(other);
    store.prune(&|_| 0).unwrap();
    assert!(store.has_blob(&layer), "one guard is still held");
    assert!(store.image(&old.id).unwrap().is_some());
    drop(guard);
    store.prune(&|_| 0).unwrap();
    assert!(!store.has_blob(&layer));
    assert!(store.image(&old.id).unwrap().is_none());
}

#[test]
fn only_blobs_of_imported_images_are_shared() {
    use crate::build::{EntryContent, ImageEntry, image_from_files};

    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path(), ImageStoreLimits::default()).unwrap();
    let [imported, pulled] = ["imported:1", "pulled:1"].map(|name| {
        let content = EntryContent::Bytes(name.as_bytes().to_vec());
        let entry = ImageEntry { path: "/name".to_owned(), content, mode: 0o644 };
        image_from_files(&store, name, &[entry], &kactor_drivers::ImageConfig::default()).unwrap();
        store.find(name).unwrap().unwrap()
    });
    let name = "pulled".parse::<ImageReference>().unwrap().with_digest(&pulled.manifest_digest);
    store.register(&[(pulled.manifest_digest.clone(), vec![name])]).unwrap();
    let is_shared = |name, digest| {
        matches!(store.offer_imported(name, digest).unwrap(), kactor_drivers::image::Offer::File(_))
    };
    assert!(is_shared("imported:1", None));
    assert!(is_shared("imported:1", Some(&imported.manifest.layers[0].digest)));
    assert!(!is_shared("imported:1", Some(&pulled.manifest.layers[0].digest)));
    assert!(!is_shared("pulled:1", None));
    assert!(!is_shared("absent:1", None));
}

#[test]
fn unsynced_layer_is_compared_with_its_blob_and_replaced_if_damaged() {
    type Damage = fn(&Path) -> io::Result<()>;
    let cases: [(&str, Damage, bool); 4] = [
        ("intact", |_| Ok(()), false),
        ("empty", |it| fs::write(it, ""), true),
        ("zeroed", |it| fs::write(it, [0; 7]), true),
        ("missing", |it| fs::remove_file(it), true),
    ];
    for (name, damage, is_replaced) in cases {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        build_image(&store, "a", "content", "x");
        let image = store.find("a").unwrap().unwrap();
        let layer = store.layer_dirs(&image).unwrap().remove(0);
        // Earlier versions wrote no marker.
        fs::remove_file(layer.with_extension("synced")).unwrap();
        damage(&layer.join("file")).unwrap();
        store.layer_dirs(&image).unwrap();
        store.prune(&|_| 0).unwrap();
        assert_eq!(fs::read_to_string(layer.join("file")).unwrap(), "content", "{name}");
        assert_eq!(layer.with_extension("damaged").exists(), is_replaced, "{name}");
        assert!(layer.with_extension("synced").exists(), "{name}");
        store.remove("a", &|_| 0).unwrap();
        assert_eq!(count_entries(&dir.path().join("layers")), 0, "{name}");
    }
}

#[test]
fn image_with_damaged_blob_is_absent_until_it_is_stored_again() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    build_image(&store, "a", "content", "x");
    let image = store.find("a").unwrap().unwrap();
    fs::write(store.blob_path(&image.manifest.layers[0].digest), "").unwrap();
    assert!(matches!(store.layer_dirs(&image), Err(ImageError::DamagedBlob { .. })));
    assert_eq!(store.image("a").unwrap(), None);
    build_image(&store, "a", "content", "x");
    assert!(store.image("a").unwrap().is_some() && store.layer_dirs(&image).is_ok());
}

#[test]
fn damaged_manifest_or_config_affects_only_its_image() {
    type Damage = fn(&Path) -> io::Result<()>;
    let damages: [Damage; 5] = [
        // Reading a link to itself or a directory fails, as reading a bad sector does.
        |it| fs::remove_file(it).and_then(|()| std::os::unix::fs::symlink(it, it)),
        |it| fs::remove_file(it).and_then(|()| fs::create_dir(it)),
        |it| fs::write(it, ""),
        |it| fs::write(it, fs::read_to_string(it)? + " "),
        |it| fs::remove_file(it),
    ];
    for (damage, is_config) in damages.into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let (a, b) = (build_image(&store, "a", "a", "x"), build_image(&store, "b", "b", "x"));
        let image = store.find("a").unwrap().unwrap();
        let layer = store.layer_dirs(&image).unwrap().remove(0);
        let blob = store.blob_path(if is_config { image.id() } else { &image.manifest_digest });
        damage(&blob).unwrap();
        assert_eq!(store.image("a").unwrap(), None);
        assert!(!blob.exists(), "a pull would reuse the blob");
        assert_eq!(store.image(&b.id).unwrap().as_ref(), Some(&b));
        assert_eq!(store.images().unwrap(), std::slice::from_ref(&b));

        store.forget_damaged(&[a.id]).unwrap();
        store.prune(&|_| 0).unwrap();
        store.remove("b", &|_| 0).unwrap();
        assert!(layer.exists(), "a container runs on the layer");
        store.forget_damaged(&[]).unwrap();
        store.prune(&|_| 0).unwrap();
        assert!(!layer.exists());
    }
}

#[test]
fn layers_of_a_container_outlive_a_lost_index() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let image = build_image(&store, "a", "a", "x");
    let layer = store.layer_dirs(&store.find("a").unwrap().unwrap()).unwrap().remove(0);
    drop(store);
    for name in ["index.json", "index.copy.json"] {
        fs::remove_file(dir.path().join(name)).unwrap();
    }
    let store = open(dir.path());
    store.forget_damaged(&[image.id]).unwrap();
    store.prune(&|_| 0).unwrap();
    assert!(layer.exists(), "a container runs on the layer");
    store.clear().unwrap();
    assert!(!layer.exists());
}

#[test]
fn damaged_index_is_restored_from_its_copy() {
    let dir = tempfile::tempdir().unwrap();
    let (index, copy) = (dir.path().join("index.json"), dir.path().join("index.copy.json"));
    let image = build_image(&open(dir.path()), "a", "a", "x");
    let intact = fs::read(&index).unwrap();
    let manifest = open(dir.path()).find("a").unwrap().unwrap().manifest_digest;
    let altered = String::from_utf8_lossy(&intact).replacen(manifest.hex(), &"0".repeat(64), 1);
    for path in [&index, &copy] {
        for contents in [Some(&intact[..0]), Some(&intact[..20]), Some(altered.as_bytes()), None] {
            contents.map_or_else(|| fs::remove_file(path), |it| fs::write(path, it)).unwrap();
            assert_eq!(open(dir.path()).image("a").unwrap().as_ref(), Some(&image));
            assert_eq!(fs::read(path).unwrap(), intact);
        }
    }
    fs::write(&index, "").unwrap();
    fs::remove_file(&copy).unwrap();
    let error = ImageStore::open(dir.path(), ImageStoreLimits::default()).err().unwrap();
    assert!(error.to_string().contains("move the file away"), "{error}");
}

/// The index as kactor 0.1.0-r3 writes it, and with its optional checksum. These files never change.
const INDEX: &str = include_str!("index.1.json");
const INDEX_WITH_CHECKSUM: &str = include_str!("index.1-checksum.json");

#[test]
fn index_and_its_copy_have_the_golden_format() {
    let expected: StoreIndex = serde_json::from_str(INDEX).unwrap();
    for name in ["index.json", "index.copy.json"] {
        for text in [INDEX, INDEX_WITH_CHECKSUM] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(name), text.trim_end()).unwrap();
            assert_eq!(index_file::load(dir.path()).unwrap().0, expected);
            for written in ["index.json", "index.copy.json"] {
                let written = fs::read_to_string(dir.path().join(written)).unwrap();
                assert_eq!(written, INDEX_WITH_CHECKSUM.trim_end());
            }
        }
    }
    // Earlier versions parse the file in this way.
    assert_eq!(serde_json::from_str::<StoreIndex>(INDEX_WITH_CHECKSUM).unwrap(), expected);
}

#[test]
fn altered_or_unreadable_index_is_restored() {
    let intact = INDEX_WITH_CHECKSUM.trim_end();
    let expected: StoreIndex = serde_json::from_str(INDEX).unwrap();
    for change in [
        Some(("app:3", "app:2")),
        Some(("library/app:3", "librarx/app:3")),
        Some((r#""version":1"#, r#""version":3"#)),
        None,
    ] {
        let dir = tempfile::tempdir().unwrap();
        let index = dir.path().join("index.json");
        fs::write(dir.path().join("index.copy.json"), intact).unwrap();
        match change {
            Some((from, to)) => fs::write(&index, intact.replace(from, to)).unwrap(),
            // Reading a link to itself fails, as reading a bad sector does.
            None => std::os::unix::fs::symlink(&index, &index).unwrap(),
        }
        let (loaded, damage) = index_file::load(dir.path()).unwrap();
        assert_eq!((&loaded, damage.is_some()), (&expected, true), "{change:?}");
        assert_eq!(fs::read_to_string(&index).unwrap(), intact, "{change:?}");
    }
}

#[test]
fn missing_index_with_a_damaged_copy_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(open(dir.path()).take_damage(), None);
    fs::write(dir.path().join("index.copy.json"), "").unwrap();
    assert!(open(dir.path()).take_damage().is_some());
}

#[test]
fn layer_with_the_empty_marker_of_0_2_0_is_compared_once() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    build_image(&store, "a", "content", "x");
    let image = store.find("a").unwrap().unwrap();
    let layer = store.layer_dirs(&image).unwrap().remove(0);
    fs::write(layer.with_extension("synced"), "").unwrap();
    for expected in ["content", "other"] {
        fs::write(layer.join("file"), "other").unwrap();
        store.layer_dirs(&image).unwrap();
        assert_eq!(fs::read_to_string(layer.join("file")).unwrap(), expected);
    }
}

#[test]
fn stored_config_with_lowercase_user_never_runs_as_root() {
    use crate::rootfs::{RootfsStrategy, prepare};

    for (user, expected) in [(r#""7""#, Some("7")), ("7", None)] {
        let dir = tempfile::tempdir().unwrap();
        let store = open(dir.path());
        let write = |text: String| store.write_blob("", text.as_bytes(), None).unwrap().0;
        let config = write(format!(r#"{{"config":{{"user":{user}}},"rootfs":{{}}}}"#));
        let manifest = write(format!(r#"{{"config":{{"digest":"{config}"}}}}"#));
        store.lock().manifests.insert(manifest.clone());
        store.prune(&|_| 1).unwrap();
        let listed = store.images().unwrap().remove(0);
        let image = store.find(&listed.id).unwrap().unwrap();
        let prepared = prepare(&store, &image, dir.path(), RootfsStrategy::Copy);
        assert_eq!(prepared.ok().map(|_| listed.config.user.as_str()), expected);
        assert_eq!(store.register(&[(manifest, Vec::new())]).is_ok(), expected.is_some());
    }
}

#[test]
fn image_that_0_2_0_cannot_parse_is_hidden_from_it() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    let config = build_image(&store, "strict:1", "x", "x").id;
    let text = manifest::serialize(&store.find(&config).unwrap().unwrap().manifest);
    let text = String::from_utf8(text).unwrap().replace("layers", "Layers");
    let (manifest, _) = store.write_blob("", text.as_bytes(), None).unwrap();
    store.register(&[(manifest, vec!["lenient:1".parse().unwrap()])]).unwrap();
    assert_eq!(*open(dir.path()).lock(), *store.lock());
    let bytes = fs::read(dir.path().join("index.json")).unwrap();
    let old: StoreIndex = serde_json::from_slice(&bytes).unwrap();
    assert_eq!(old.manifests.len(), 1);
    assert_eq!(Vec::from_iter(old.tags.keys()), ["docker.io/library/strict:1"]);
}
