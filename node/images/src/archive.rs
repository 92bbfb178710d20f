//! Imports `docker save` and OCI layout tarballs.
//!
//! The tarball is read once. Every file becomes a blob under its own digest, file names are resolved at the end, and
//! only then are images tagged. So nothing in the tarball is trusted, its order does not matter, and a failed import
//! leaves only unreferenced blobs for the next garbage collection.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use kactor_drivers::Image;
use serde::Deserialize;
use tar::EntryType;

use crate::digest::Digest;
use crate::error::{ImageError, IoContext};
use crate::layer::decompress;
use crate::manifest::{
    self, CONFIG_MEDIA_TYPE, ConfigBlob, Descriptor, ImageIndex, ImageManifest, LAYER_MEDIA_TYPE,
    MANIFEST_MEDIA_TYPE,
};
use crate::platform::candidates;
use crate::reference::ImageReference;
use crate::rooted_dir::clean_path;
use crate::store::ImageStore;
use crate::tar_reader::for_each_entry;

const FILES_MAX: usize = 10_000;
/// Also counts directories and extension headers.
const HEADERS_MAX: usize = 10 * FILES_MAX;
const IMAGES_MAX: usize = 100;
const LINKS_FOLLOWED_MAX: usize = 8;
const INDEX_DEPTH_MAX: usize = 3;
/// Maximum number of manifests and nested indexes that one import inspects, including repeated ones.
const MANIFESTS_MAX: usize = 10 * IMAGES_MAX;

/// Imports all images of a tarball, or none if it fails.
pub fn import(store: &ImageStore, tarball: &Path) -> Result<Vec<Image>, ImageError> {
    let file = File::open(tarball).io_context(|| format!("opening {}", tarball.display()))?;
    import_from(store, file)
}

pub fn import_from(store: &ImageStore, tarball: impl Read) -> Result<Vec<Image>, ImageError> {
    let files = TarballFiles::read(store, tarball)?;
    let images = if files.find("manifest.json").is_some() {
        docker_images(store, &files)?
    } else if files.find("index.json").is_some() {
        oci_layout_images(store, &files)?
    } else {
        let reason =
            "the tarball contains neither manifest.json (docker save) nor index.json (OCI layout)";
        return Err(ImageError::NotAnImage { reason: reason.to_owned() });
    };
    let imported = store.register(&images)?;
    for (manifest, _) in &images {
        store.compare_layers_at_next_use(manifest)?;
    }
    Ok(imported)
}

/// The tarball's files as blobs, and its links, by path.
struct TarballFiles {
    blobs: BTreeMap<PathBuf, (Digest, u64)>,
    links: BTreeMap<PathBuf, PathBuf>,
}

impl TarballFiles {
    fn read(store: &ImageStore, tarball: impl Read) -> Result<Self, ImageError> {
        let mut files = TarballFiles { blobs: BTreeMap::new(), links: BTreeMap::new() };
        for_each_entry(&mut decompress(tarball)?, "the tarball", HEADERS_MAX, |entry, content| {
            let path = clean_path(&entry.path)
                .map_err(|it| ImageError::malformed("the tarball", it.reason()))?;
            match entry.kind {
                EntryType::Regular => {
                    let blob = store.write_blob(&path.to_string_lossy(), content, None)?;
                    files.blobs.insert(path, blob);
                }
                EntryType::Symlink => {
                    let target = path.with_file_name(OsStr::from_bytes(&entry.link_target));
                    files
                        .links
                        .extend(clean_path(target.as_os_str().as_bytes()).map(|it| (path, it)));
                }
                EntryType::Link => {
                    files.links.extend(clean_path(&entry.link_target).map(|it| (path, it)))
                }
                _ => {} // Directories are never looked up.
            }
            if files.blobs.len() + files.links.len() > FILES_MAX {
                return Err(ImageError::TooManyEntries {
                    name: "the tarball".to_owned(),
                    n_max: FILES_MAX,
                });
            }
            Ok(())
        })?;
        Ok(files)
    }

    /// Looks up a file, following links. Old versions of `docker save` link duplicate layers.
    fn find(&self, name: &str) -> Option<&(Digest, u64)> {
        let mut path = clean_path(name.as_bytes()).ok()?;
        for _ in 0..LINKS_FOLLOWED_MAX {
            match (self.blobs.get(&path), self.links.get(&path)) {
                (Some(blob), _) => return Some(blob),
                (None, Some(target)) => path.clone_from(target),
                (None, None) => return None,
            }
        }
        None
    }

    fn require(&self, name: &str) -> Result<&(Digest, u64), ImageError> {
        self.find(name).ok_or_else(|| ImageError::NotAnImage {
            reason: format!(
                "the tarball references {:?} but does not contain it",
                name.chars().take(100).collect::<String>()
            ),
        })
    }

    fn read_json_file(&self, store: &ImageStore, name: &str) -> Result<Vec<u8>, ImageError> {
        store.read_json_blob(&self.require(name)?.0)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DockerImage {
    config: String,
    #[serde(default)]
    repo_tags: Option<Vec<String>>,
    #[serde(default)]
    layers: Vec<String>,
}

type TaggedManifest = (Digest, Vec<ImageReference>);

fn docker_images(
    store: &ImageStore,
    files: &TarballFiles,
) -> Result<Vec<TaggedManifest>, ImageError> {
    let bytes = files.read_json_file(store, "manifest.json")?;
    let images: Vec<DockerImage> = manifest::parse("manifest.json", &bytes)?;
    if images.len() > IMAGES_MAX {
        return Err(ImageError::TooManyEntries {
            name: "manifest.json".to_owned(),
            n_max: IMAGES_MAX,
        });
    }
    images.iter().map(|it| docker_image(store, files, it)).collect()
}

/// Creates an OCI manifest for a `docker save` image, which has none.
fn docker_image(
    store: &ImageStore,
    files: &TarballFiles,
    image: &DockerImage,
) -> Result<TaggedManifest, ImageError> {
    let describe = |media_type: &str, (digest, size): &(Digest, u64)| Descriptor {
        media_type: media_type.to_owned(),
        digest: digest.clone(),
        size: *size,
        annotations: BTreeMap::new(),
        platform: None,
    };
    let layers = image.layers.iter().map(|it| Ok(describe(LAYER_MEDIA_TYPE, files.require(it)?)));
    let manifest = ImageManifest {
        schema_version: 2,
        media_type: Some(MANIFEST_MEDIA_TYPE.to_owned()),
        config: describe(CONFIG_MEDIA_TYPE, files.require(&image.config)?),
        layers: layers.collect::<Result<_, ImageError>>()?,
    };
    let bytes = manifest::serialize(&manifest);
    let (digest, _) = store.write_blob("the manifest", bytes.as_slice(), None)?;
    let tags = image.repo_tags.iter().flatten();
    let names = tags.map(|it| ImageReference::from_str(it)).collect::<Result<_, _>>()?;
    Ok((digest, names))
}

fn oci_layout_images(
    store: &ImageStore,
    files: &TarballFiles,
) -> Result<Vec<TaggedManifest>, ImageError> {
    let index = files.read_json_file(store, "index.json")?;
    manifest::check_unambiguous("index.json", &index)?;
    let index: ImageIndex = manifest::parse("index.json", &index)?;
    let mut images: Vec<TaggedManifest> = Vec::new();
    let mut n_visited = 0;
    for entry in candidates(manifest::host_architecture(), &index.manifests) {
        let name = ["io.containerd.image.name", "org.opencontainers.image.ref.name"]
            .iter()
            .find_map(|it| entry.annotations.get(*it));
        // A bare tag such as `latest` names no repository. The image is still reachable by digest.
        let names: Vec<ImageReference> = match name.filter(|it| it.contains(['/', ':'])) {
            Some(name) => vec![name.parse()?],
            None => Vec::new(),
        };
        // Candidates are sorted best first, so keep the first image for each name.
        if !names.is_empty() && images.iter().any(|(_, existing_names)| *existing_names == names) {
            continue;
        }
        if let Some(manifest) =
            resolve_manifest(store, files, entry, INDEX_DEPTH_MAX, &mut n_visited)?
        {
            images.push((manifest, names));
        }
    }
    match images.len() {
        0 => Err(ImageError::NotAnImage {
            reason: "the tarball has no image for this platform".to_owned(),
        }),
        n if n > IMAGES_MAX => {
            Err(ImageError::TooManyEntries { name: "index.json".to_owned(), n_max: IMAGES_MAX })
        }
        _ => Ok(images),
    }
}

/// Resolves a descriptor to the manifest for this platform, through nested indexes.
fn resolve_manifest(
    store: &ImageStore,
    files: &TarballFiles,
    entry: &Descriptor,
    depth_remaining: usize,
    n_visited: &mut usize,
) -> Result<Option<Digest>, ImageError> {
    *n_visited += 1;
    if *n_visited > MANIFESTS_MAX {
        let name = "index.json with its nested indexes".to_owned();
        return Err(ImageError::TooManyEntries { name, n_max: MANIFESTS_MAX });
    }
    let name = format!("blobs/sha256/{}", entry.digest.hex());
    let (actual, _) = files.require(&name)?;
    if *actual != entry.digest {
        let expected = entry.digest.clone();
        return Err(ImageError::DigestMismatch { name, expected, actual: actual.clone() });
    }
    let bytes = store.read_json_blob(actual)?;
    manifest::check_unambiguous(&name, &bytes)?;
    if let Some(index) = manifest::parse_index(&bytes) {
        for entry in candidates(manifest::host_architecture(), &index.manifests) {
            if depth_remaining > 0
                && files.find(&blob_name(entry)).is_some() // Most tools omit the blobs of other platforms.
                && let Some(digest) = resolve_manifest(store, files, entry, depth_remaining - 1, n_visited)?
            {
                return Ok(Some(digest));
            }
        }
        return Ok(None);
    }
    let image: ImageManifest = manifest::parse("the manifest", &bytes)?;
    let config = store.read_json_blob(&files.require(&blob_name(&image.config))?.0)?;
    let config: ConfigBlob = manifest::parse("the config", &config)?;
    if entry.platform.is_none() && config.check_platform().is_err() {
        return Ok(None);
    }
    for layer in &image.layers {
        files.require(&blob_name(layer))?;
    }
    Ok(Some(entry.digest.clone()))
}

fn blob_name(descriptor: &Descriptor) -> String {
    format!("blobs/sha256/{}", descriptor.digest.hex())
}

#[cfg(test)]
mod tests;
