//! Tests that overlayfs and the copying fallback give the same root file system for two layers.

use std::path::Path;
use std::sync::Arc;

use kactor_images::rootfs::{RootfsKind, RootfsStrategy, prepare, unmount_rootfs};
use kactor_images::{Digest, ImageStore, ImageStoreLimits, archive};

fn tarball(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        tar.append_data(&mut header, name, *bytes).expect("written to memory");
    }
    tar.into_inner().expect("written to memory")
}

/// Builds a `docker save` tarball of two layers, where the upper one has whiteouts.
fn two_layers() -> Vec<u8> {
    let lower = tarball(&[("a", b"1"), ("d/x", b"1"), ("d/y", b"1"), ("e/z", b"1")]);
    let upper =
        tarball(&[(".wh.a", b""), ("d/.wh.x", b""), ("e/.wh..wh..opq", b""), ("e/new", b"1")]);
    let ids = [Digest::of(&lower), Digest::of(&upper)];
    let config = serde_json::json!({
        "architecture": kactor_images::manifest::host_architecture(), "os": "linux",
        "rootfs": { "type": "layers", "diff_ids": ids },
    });
    let manifest =
        serde_json::json!([{ "Config": "c", "RepoTags": ["two:1"], "Layers": ["l", "u"] }]);
    let (config, manifest) = (config.to_string(), manifest.to_string());
    tarball(&[
        ("l", &lower),
        ("u", &upper),
        ("c", config.as_bytes()),
        ("manifest.json", manifest.as_bytes()),
    ])
}

fn visible_files(root: &Path) -> [bool; 5] {
    ["a", "d/x", "d/y", "e/z", "e/new"].map(|it| root.join(it).exists())
}

#[test]
fn whiteouts_hide_lower_layer_files() {
    if !rustix::process::geteuid().is_root() {
        return kactor_skip::skip("mounting needs root");
    }
    let dir = tempfile::tempdir().unwrap();
    let images = ImageStore::open(&dir.path().join("images"), ImageStoreLimits::default()).unwrap();
    let images = Arc::new(images);
    archive::import_from(&images, two_layers().as_slice()).unwrap();
    let image = images.find("two:1").unwrap().unwrap();
    for (strategy, expected) in
        [(RootfsStrategy::Overlay, RootfsKind::Overlay), (RootfsStrategy::Copy, RootfsKind::Copied)]
    {
        let container_dir = dir.path().join(format!("{expected:?}"));
        std::fs::create_dir(&container_dir).unwrap();
        let kind = prepare(&images, &image, &container_dir, strategy).unwrap();
        let visible = visible_files(&container_dir.join("rootfs"));
        unmount_rootfs(&container_dir).unwrap();
        assert_eq!(kind, expected);
        assert_eq!(visible, [false, false, true, false, true], "{kind:?}");
    }
}
