//! Exports images as a `docker save` tarball, which every version of `docker load` accepts.
//!
//! Layers are written as stored, compressed or not. Order and timestamps are fixed, so equal images give equal bytes.

use std::fs::File;
use std::io::{Read, Write};

use kactor_json::json;
use tar::{EntryType, Header};

use crate::digest::Digest;
use crate::error::{ImageError, IoContext};
use crate::manifest;
use crate::store::{ImageStore, ResolvedImage};

/// Writes the images with these IDs, each with its given tags.
pub fn write_docker_archive(
    store: &ImageStore,
    images: &[(String, Vec<String>)],
    out: impl Write,
) -> Result<(), ImageError> {
    let context = || "writing a docker archive".to_owned();
    let mut tar = tar::Builder::new(out);
    let mut archive_manifest = Vec::new();
    let mut written: Vec<Digest> = Vec::new();
    for (id, tags) in images {
        let not_found = || ImageError::NotFound { reference: id.clone() };
        let ResolvedImage { manifest, .. } = store.find(id)?.ok_or_else(not_found)?;
        let config = format!("{}.json", manifest.config.digest.hex());
        let layers: Vec<String> = manifest.layers.iter().map(|it| layer_name(&it.digest)).collect();
        archive_manifest.push(json!({ "Config": config, "RepoTags": tags, "Layers": layers }));
        let blobs = manifest.layers.iter().map(|it| (layer_name(&it.digest), &it.digest));
        for (name, digest) in blobs.chain([(config.clone(), &manifest.config.digest)]) {
            if written.contains(digest) {
                continue; // Images share layers.
            }
            let path = store.blob_path(digest);
            let file = File::open(&path).io_context(|| format!("opening {}", path.display()))?;
            let len = file.metadata().io_context(context)?.len();
            tar.append_data(&mut header(len), &name, file.take(len)).io_context(context)?;
            written.push(digest.clone());
        }
    }
    let archive_manifest = manifest::serialize(&archive_manifest);
    let mut header = header(archive_manifest.len() as u64);
    tar.append_data(&mut header, "manifest.json", archive_manifest.as_slice())
        .io_context(context)?;
    tar.into_inner().and_then(|mut it| it.flush()).io_context(context)
}

fn layer_name(digest: &Digest) -> String {
    format!("{}/layer.tar", digest.hex())
}

fn header(size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(EntryType::Regular);
    header.set_mode(0o644);
    header.set_size(size);
    header.set_mtime(0);
    header
}

#[cfg(test)]
mod tests {
    use kactor_drivers::ImageConfig;

    use super::*;
    use crate::archive;
    use crate::build::{EntryContent, ImageEntry, image_from_files};
    use crate::store::ImageStoreLimits;

    #[test]
    fn exported_image_imports_with_same_id() {
        let (source_dir, target_dir) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let source_store =
            ImageStore::open(source_dir.path(), ImageStoreLimits::default()).unwrap();
        let target_store =
            ImageStore::open(target_dir.path(), ImageStoreLimits::default()).unwrap();
        let file = ImageEntry {
            path: "/etc/a".to_owned(),
            content: EntryContent::Bytes(b"a".to_vec()),
            mode: 0o644,
        };
        let config = ImageConfig { cmd: vec!["/bin/x".to_owned()], ..ImageConfig::default() };
        let image = image_from_files(&source_store, "kactor/x:1", &[file], &config).unwrap();
        let mut bytes = Vec::new();
        let tags = vec!["kactor/x:1".to_owned()];
        write_docker_archive(&source_store, &[(image.id.clone(), tags)], &mut bytes).unwrap();
        let imported = archive::import_from(&target_store, bytes.as_slice()).unwrap();
        assert_eq!((&imported[0].id, &imported[0].tags), (&image.id, &image.tags));
        let absent =
            write_docker_archive(&source_store, &[("missing:1".to_owned(), vec![])], Vec::new());
        assert!(matches!(absent, Err(ImageError::NotFound { .. })), "{absent:?}");
    }
}
