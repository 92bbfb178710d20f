//! Tests with valid and malformed image tarballs.

use super::*;
use crate::store::ImageStoreLimits;
use kactor_json::{Value, json};

fn tarball(files: &[(&str, Vec<u8>)], links: &[(&str, &str)]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        tar.append_data(&mut header, name, bytes.as_slice()).unwrap();
    }
    for (name, target) in links {
        let mut header = tar::Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        tar.append_link(&mut header, name, target).unwrap();
    }
    tar.into_inner().unwrap()
}

fn layer() -> Vec<u8> {
    tarball(&[("bin/hello", b"#!".to_vec())], &[])
}

fn config(layers: &[&[u8]]) -> Vec<u8> {
    let ids: Vec<String> = layers.iter().map(|it| Digest::of(it).to_string()).collect();
    let config = json!({
        "architecture": manifest::host_architecture(), "os": "linux",
        "config": {"Cmd": ["/bin/hello"], "Entrypoint": null, "Env": ["A=1"]},
        "rootfs": {"type": "layers", "diff_ids": ids},
    });
    config.to_string().into_bytes()
}

fn try_import(tarball: &[u8]) -> (tempfile::TempDir, ImageStore, Result<Vec<Image>, ImageError>) {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::open(dir.path(), ImageStoreLimits::default()).unwrap();
    let result = import_from(&store, tarball);
    (dir, store, result)
}

fn docker_manifest(layers: &[&str]) -> Vec<u8> {
    let manifest = json!([{"Config": "c.json", "RepoTags": ["app:1"], "Layers": layers}]);
    manifest.to_string().into_bytes()
}

#[test]
fn imports_docker_save_tarball_with_links() {
    let manifest = docker_manifest(&["one/layer.tar", "two/layer.tar"]);
    let files = [
        ("one/layer.tar", layer()),
        ("c.json", config(&[&layer(), &layer()])),
        ("manifest.json", manifest),
    ];
    let uncompressed = tarball(&files, &[("two/layer.tar", "../one/layer.tar")]);
    let mut gz = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    std::io::Write::write_all(&mut gz, &uncompressed).unwrap();
    for bytes in [uncompressed, gz.finish().unwrap()] {
        let (_dir, store, result) = try_import(&bytes);
        let images = result.unwrap();
        assert_eq!(images[0].tags, ["docker.io/library/app:1"]);
        assert_eq!(images[0].config.cmd, ["/bin/hello"]);
        let image = store.find("app:1").unwrap().unwrap();
        assert_eq!(image.manifest.layers.len(), 2);
    }
}

fn oci_layout(edit_index: impl Fn(&mut Value)) -> Vec<u8> {
    let (layer, config) = (layer(), config(&[&layer()]));
    let blob = |it: &[u8]| format!("blobs/sha256/{}", Digest::of(it).hex());
    let descriptor = |kind: &str, it: &[u8]| json!({"mediaType": kind, "digest": Digest::of(it).to_string(), "size": it.len()});
    let manifest = json!({
        "schemaVersion": 2, "config": descriptor(CONFIG_MEDIA_TYPE, &config), "layers": [descriptor(LAYER_MEDIA_TYPE, &layer)],
    })
    .to_string()
    .into_bytes();
    let mut entry = descriptor(MANIFEST_MEDIA_TYPE, &manifest);
    entry["annotations"] = json!({"io.containerd.image.name": "ghcr.io/o/app:2"});
    let mut index = json!({"schemaVersion": 2, "manifests": [entry]});
    edit_index(&mut index);
    let (layer_path, config_path, manifest_path) = (blob(&layer), blob(&config), blob(&manifest));
    let index = index.to_string().into_bytes();
    tarball(
        &[
            ("index.json", index),
            (&layer_path, layer),
            (&config_path, config),
            (&manifest_path, manifest),
        ],
        &[],
    )
}

#[test]
fn imports_oci_layout_with_annotated_name() {
    let (_dir, _store, result) = try_import(&oci_layout(|_| {}));
    assert_eq!(result.unwrap()[0].tags, ["ghcr.io/o/app:2"]);
}

#[test]
fn rejects_image_for_other_platform() {
    let other = |it: &mut Value| {
        it["manifests"][0]["platform"] = json!({"os": "linux", "architecture": "s390x"});
    };
    let (_dir, _store, result) = try_import(&oci_layout(other));
    assert!(matches!(result, Err(ImageError::NotAnImage { .. })), "{result:?}");
}

#[test]
fn rejects_broken_tarballs_without_tagging() {
    let complete = [
        ("l", layer()),
        ("c.json", config(&[&layer()])),
        ("manifest.json", docker_manifest(&["l"])),
    ];
    let without = |name: &str| {
        let remaining: Vec<_> = complete.iter().filter(|it| it.0 != name).cloned().collect();
        tarball(&remaining, &[])
    };
    let cases = [
        tarball(&[("readme", b"hi".to_vec())], &[]),
        without("l"),
        without("c.json"),
        tarball(&[("manifest.json", b"{".to_vec())], &[]),
        tarball(
            &[("c.json", config(&[])), ("l", layer()), ("manifest.json", docker_manifest(&["l"]))],
            &[],
        ),
        tarball(&[("manifest.json", docker_manifest(&["x"]))], &[("x", "y"), ("y", "x")]),
        tarball(&[("manifest.json", vec![b' '; 5 << 20])], &[]),
        b"no tarball at all, but long enough to be read as a header of 512 bytes".repeat(20),
    ];
    for (index, bytes) in cases.iter().enumerate() {
        let (_dir, store, result) = try_import(bytes);
        assert!(result.is_err(), "case {index}");
        assert_eq!(store.images().unwrap(), [], "case {index}");
    }
}

#[test]
fn detects_wrong_diff_id_when_unpacking() {
    let mismatched = [
        ("l", layer()),
        ("c.json", config(&[b"other"])),
        ("manifest.json", docker_manifest(&["l"])),
    ];
    let (_dir, store, result) = try_import(&tarball(&mismatched, &[]));
    result.unwrap();
    let image = store.find("app:1").unwrap().unwrap();
    assert!(matches!(store.layer_dirs(&image), Err(ImageError::DigestMismatch { .. })));
}

proptest::proptest! {
    #![proptest_config(proptest::prelude::ProptestConfig::with_cases(100))]
    #[test]
    fn corrupt_tarball_never_panics(offset in 0_usize..10_000, byte in proptest::prelude::any::<u8>()) {
        let mut bytes = oci_layout(|_| {});
        let offset = offset % bytes.len(); bytes[offset] = byte;
        let _ = try_import(&bytes); // Must not panic.
    }
}

#[test]
fn importing_again_repairs_an_unpacked_layer() {
    let files = [
        ("layer.tar", layer()),
        ("c.json", config(&[&layer()])),
        ("manifest.json", docker_manifest(&["layer.tar"])),
    ];
    let bytes = tarball(&files, &[]);
    let (_dir, store, imported) = try_import(&bytes);
    imported.unwrap();
    let image = store.find("app:1").unwrap().unwrap();
    let file = store.layer_dirs(&image).unwrap().remove(0).join("bin/hello");
    std::fs::write(&file, "").unwrap();
    import_from(&store, bytes.as_slice()).unwrap();
    store.layer_dirs(&image).unwrap();
    assert_eq!(std::fs::read(&file).unwrap(), b"#!");
}

#[test]
fn imports_long_names_and_keys_in_any_case() {
    let long = "l".repeat(150);
    let manifest =
        json!([{ "config": "x/../c", "repotags": ["app:1"], "LAYERS": [long.as_str()] }]);
    let manifest = manifest.to_string().into_bytes();
    let files = [(long.as_str(), layer()), ("c", config(&[&layer()])), ("manifest.json", manifest)];
    let (_dir, _store, result) = try_import(&tarball(&files, &[]));
    assert_eq!(result.unwrap()[0].tags, ["docker.io/library/app:1"]);
}

#[test]
fn limits_the_manifests_visited_through_nested_indexes() {
    let (mut blobs, mut index) = (Vec::new(), br#"{"manifests":[]}"#.to_vec());
    for _ in 0..3 {
        let digest = Digest::of(&index);
        blobs.push((format!("blobs/sha256/{}", digest.hex()), index));
        let entries = vec![format!(r#"{{"digest":"{digest}"}}"#); 11].join(",");
        index = format!(r#"{{"manifests":[{entries}]}}"#).into_bytes();
    }
    blobs.push(("index.json".to_owned(), index));
    let files: Vec<_> = blobs.iter().map(|it| (it.0.as_str(), it.1.clone())).collect();
    let (_dir, _store, result) = try_import(&tarball(&files, &[]));
    assert!(matches!(result, Err(ImageError::TooManyEntries { .. })), "{result:?}");
}

#[test]
fn import_rejects_document_that_is_index_and_manifest() {
    let nested = br#"{"manifests":[{}],"config":{}}"#.to_vec();
    let digest = Digest::of(&nested);
    let index = format!(r#"{{"manifests":[{{"digest":"{digest}"}}]}}"#).into_bytes();
    for bytes in [
        oci_layout(|it| it["layers"] = it["manifests"].clone()),
        tarball(&[("index.json", index), (&format!("blobs/sha256/{}", digest.hex()), nested)], &[]),
    ] {
        let message = try_import(&bytes).2.unwrap_err().to_string();
        assert!(message.contains("both an index and a manifest"), "{message}");
    }
}

#[test]
fn rejects_valid_json_over_the_size_limit() {
    let mut document = b"[]".to_vec();
    document.resize(manifest::JSON_BLOB_BYTES_MAX as usize + 1, b' ');
    let (_dir, _store, result) = try_import(&tarball(&[("manifest.json", document)], &[]));
    assert!(matches!(result, Err(ImageError::TooLarge { .. })), "{result:?}");
}
