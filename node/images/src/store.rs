//! The image store of a data directory: content by SHA-256, an index of names, and unpacked layers.
//!
//! Layout: `blobs/sha256/<hex>` (immutable), `layers/` (unpacked, for overlayfs), `index.json` (the names), `partial/`
//! (emptied on open), `downloads/` (resumable) and `grants/` (for other hosts). Content is synced before it gets its
//! final name, and anything that the index does not reference is garbage, so a crash or power cut only wastes space.
//! One process uses a store at a time. The index is behind a mutex that is never held while content is copied.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kactor_drivers::Image;
use kactor_runtime::env::{durable, tree};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, IoContext};
use crate::layer::LayerLimits;
use crate::manifest::{self, ConfigBlob, ImageManifest, JSON_BLOB_BYTES_MAX, validate};
use crate::reference::ImageReference;

mod damage;
mod downloads;
mod index_file;
mod layers;
mod parallel;
mod progress;
mod sharing;

pub(crate) use downloads::Download;
use downloads::{DigestLocks, Downloads};
pub(crate) use sharing::{Arrival, LayerSource, grant};

/// Size limits of an image store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageStoreLimits {
    pub blob_bytes_max: u64,
    pub layer: LayerLimits,
    /// Space that must remain free on the file system.
    pub free_bytes_min: u64,
}

impl Default for ImageStoreLimits {
    fn default() -> Self {
        Self {
            blob_bytes_max: 16 << 30,
            layer: LayerLimits { bytes_max: 32 << 30, entries_max: 2_000_000 },
            free_bytes_min: kactor_disk_budget::HOST_FILES_BYTES,
        }
    }
}

/// Free space is checked each time this many bytes of a blob have been written.
const SPACE_CHECK_INTERVAL_BYTES: u64 = 32 << 20;
const IMAGES_MAX: usize = 10_000;

pub struct ImageStore {
    root: PathBuf,
    limits: ImageStoreLimits,
    index: Mutex<StoreIndex>,
    next_partial_id: AtomicU64,
    /// The number of live `ImageGcGuard`s. Garbage collection holds this lock.
    n_gc_guards: Mutex<u32>,
    /// Whether a container uses an image that the index lacks, so that any unpacked layer may be in use. It is accessed
    /// with the index locked.
    is_lost_image_in_use: AtomicBool,
    /// The last damage that was found and has not been reported.
    damage: Mutex<Option<String>>,
    downloads: Downloads,
    active_pulls: progress::ActivePulls,
    arrivals: sharing::Arrivals,
    /// Each file that is open for another host has a reference.
    readers: Arc<()>,
    unpack_locks: DigestLocks<Mutex<()>>,
}

/// The images and their names. Unnamed manifests stay until `prune`, since containers may still use them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoreIndex {
    version: u32,
    manifests: BTreeSet<Digest>,
    /// Maps `registry/repository:tag` to a manifest.
    tags: BTreeMap<String, Digest>,
    /// Maps `registry/repository@sha256:…`, as pulled, to a manifest.
    digests: BTreeMap<String, Digest>,
    /// Manifests of images that only Go's lenient rules can parse. `index_file` hides them from version 0.2.0.
    #[serde(skip)]
    lenient: BTreeSet<Digest>,
}

/// Blocks garbage collection. It is held during a pull or import, whose blobs are unreferenced until it completes. It
/// is also held while a container is created, because the container does not count as using its image until its record
/// is written.
pub struct ImageGcGuard {
    store: Arc<ImageStore>,
}

impl Drop for ImageGcGuard {
    fn drop(&mut self) {
        *self.store.n_gc_guards.lock() -= 1;
    }
}

/// An image's manifest and config.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedImage {
    pub manifest_digest: Digest,
    pub manifest: ImageManifest,
    pub config: ConfigBlob,
}

impl ResolvedImage {
    /// Returns the config's digest, which Docker and Kubernetes call the image ID.
    pub fn id(&self) -> &Digest {
        &self.manifest.config.digest
    }
}

impl ImageStore {
    /// Opens or creates a store, and removes the leftovers of a crash.
    pub fn open(root: &Path, limits: ImageStoreLimits) -> Result<Self, ImageError> {
        let partial = root.join("partial");
        if partial.exists() {
            tree::remove(&partial).io_context(|| format!("emptying {}", partial.display()))?;
        }
        for dir in ["partial", "blobs/sha256", layers::DIR, downloads::DIR, sharing::DIR] {
            let dir = root.join(dir);
            durable::create_dir_all(&dir).io_context(|| format!("creating {}", dir.display()))?;
        }
        let (index, damage) = index_file::load(root)?;
        Ok(Self {
            root: root.to_owned(),
            limits,
            index: Mutex::new(index),
            next_partial_id: AtomicU64::new(0),
            n_gc_guards: Mutex::new(0),
            is_lost_image_in_use: AtomicBool::new(false),
            damage: Mutex::new(damage),
            downloads: Downloads::default(),
            active_pulls: progress::ActivePulls::default(),
            arrivals: sharing::Arrivals::default(),
            readers: Arc::default(),
            unpack_locks: DigestLocks::default(),
        })
    }

    /// Blocks garbage collection until the guard is dropped. Skipped work is done by the next `prune`. May block while
    /// a collection is running.
    pub fn block_gc(self: &Arc<Self>) -> ImageGcGuard {
        *self.n_gc_guards.lock() += 1;
        ImageGcGuard { store: self.clone() }
    }

    pub fn limits(&self) -> ImageStoreLimits {
        self.limits
    }

    /// Returns the free space above `free_bytes_min`, or an error if there is none.
    fn available_bytes(&self) -> Result<u64, ImageError> {
        let free_bytes = free_bytes(&self.root)?;
        match free_bytes.checked_sub(self.limits.free_bytes_min) {
            Some(available) if available > 0 => Ok(available),
            _ => Err(self.disk_full(free_bytes)),
        }
    }

    /// Fails unless `n_bytes` more can be stored.
    pub(crate) fn check_space(&self, n_bytes: u64) -> Result<(), ImageError> {
        match self.available_bytes()? {
            available if available >= n_bytes => Ok(()),
            available => Err(self.disk_full(available + self.limits.free_bytes_min)),
        }
    }

    fn disk_full(&self, free_bytes: u64) -> ImageError {
        ImageError::DiskFull { free_bytes, reserved_bytes: self.limits.free_bytes_min }
    }

    fn new_partial_path(&self) -> PathBuf {
        let n = self.next_partial_id.fetch_add(1, Ordering::Relaxed);
        self.root.join("partial").join(n.to_string())
    }

    pub fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.root.join("blobs/sha256").join(digest.hex())
    }

    pub fn has_blob(&self, digest: &Digest) -> bool {
        self.blob_path(digest).is_file()
    }

    /// Stores a stream as a blob. Fails if its digest differs from `expected`.
    pub fn write_blob(
        &self,
        name: &str,
        mut content: impl Read,
        expected: Option<&Digest>,
    ) -> Result<(Digest, u64), ImageError> {
        let mut blob = self.begin_blob(name)?;
        let mut buffer = vec![0_u8; 64 * 1024];
        loop {
            match content.read(&mut buffer) {
                Ok(0) => return blob.finish(expected),
                Ok(n) => blob.write(&buffer[..n])?,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(ImageError::io(format!("reading {name}"), error)),
            }
        }
    }

    /// Starts a blob that is written in chunks.
    pub fn begin_blob(&self, name: &str) -> Result<BlobWriter<'_>, ImageError> {
        self.available_bytes()?;
        let path = self.new_partial_path();
        let file = File::create_new(&path).io_context(|| format!("creating {}", path.display()))?;
        Ok(BlobWriter {
            store: self,
            name: name.to_owned(),
            path,
            file: Some(HashingStream::new(file)),
            len_at_last_space_check: 0,
        })
    }

    pub fn read_json_blob(&self, digest: &Digest) -> Result<Vec<u8>, ImageError> {
        let path = self.blob_path(digest);
        let mut bytes = Vec::new();
        let read = File::open(&path)
            .and_then(|it| it.take(JSON_BLOB_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.as_ref().is_err_and(damage::is_unreadable) {
            return Err(self.discard_damaged_blob(digest));
        }
        read.io_context(|| format!("reading {}", path.display()))?;
        match bytes.len() as u64 > JSON_BLOB_BYTES_MAX {
            true => Err(ImageError::TooLarge {
                name: digest.to_string(),
                bytes_max: JSON_BLOB_BYTES_MAX,
            }),
            false if Digest::of(&bytes) != *digest => Err(self.discard_damaged_blob(digest)),
            false => Ok(bytes),
        }
    }

    /// Version 0.2.0 ignored keys in another letter case, so it may have stored documents that Go rejects, as with
    /// `"user": 1`. Such an image is still listed and keeps its layers, but fails `check_config`.
    fn resolve(&self, manifest_digest: &Digest) -> Result<ResolvedImage, ImageError> {
        let bytes = self.read_json_blob(manifest_digest)?;
        let manifest: ImageManifest = manifest::parse("the manifest", &bytes)
            .or_else(|_| manifest::parse_exact("the manifest", &bytes))?;
        let config = manifest::parse_stored_config(&self.read_json_blob(&manifest.config.digest)?)?;
        Ok(ResolvedImage { manifest_digest: manifest_digest.clone(), manifest, config })
    }

    /// Fails if the config is malformed. A container must then not be created, because its user is unknown.
    pub(crate) fn check_config(&self, image: &ResolvedImage) -> Result<(), ImageError> {
        if image.config.config.is_none() {
            manifest::parse::<ConfigBlob>("the image's config", &self.read_json_blob(image.id())?)?;
        }
        Ok(())
    }

    /// Registers images under their names, all or none. Fails if any content is missing.
    pub fn register(
        &self,
        images: &[(Digest, Vec<ImageReference>)],
    ) -> Result<Vec<Image>, ImageError> {
        for (manifest, _) in images {
            self.check_complete(manifest)?;
        }
        let mut index = self.lock();
        let mut next = index.clone();
        next.version = 1;
        for (manifest, references) in images {
            if next.manifests.insert(manifest.clone()) && !self.is_strictly_valid(manifest)? {
                next.lenient.insert(manifest.clone());
            }
            for reference in references {
                // A tag next to a digest is not recorded, since it may point to a newer image by now.
                let name = reference.canonical().to_string();
                match reference.digest {
                    Some(_) => next.digests.insert(name, manifest.clone()),
                    None => next.tags.insert(name, manifest.clone()),
                };
            }
        }
        if next.manifests.len() > IMAGES_MAX {
            let name = "the image store".to_owned();
            return Err(ImageError::TooManyEntries { name, n_max: IMAGES_MAX });
        }
        self.save(&mut index, next)?;
        images.iter().map(|(manifest, _)| self.describe(&index, manifest)).collect()
    }

    fn is_strictly_valid(&self, digest: &Digest) -> Result<bool, ImageError> {
        let config = self.read_json_blob(self.resolve(digest)?.id())?;
        Ok(manifest::is_strictly_valid(&self.read_json_blob(digest)?, &config))
    }

    fn check_complete(&self, digest: &Digest) -> Result<(), ImageError> {
        let resolved = self.resolve(digest)?;
        self.check_config(&resolved)?;
        validate(&resolved.manifest, &resolved.config)?;
        for layer in &resolved.manifest.layers {
            if !self.has_blob(&layer.digest) {
                return Err(ImageError::NotAnImage {
                    reason: format!("layer {} is missing", layer.digest),
                });
            }
        }
        Ok(())
    }

    /// Finds an image by tag, `name@digest`, image ID or manifest digest.
    pub fn find(&self, reference: &str) -> Result<Option<ResolvedImage>, ImageError> {
        let manifest = find_in(&self.lock(), reference);
        if let Some(manifest) = manifest {
            return self.resolve_if_intact(&manifest);
        }
        let Ok(id) = reference.parse::<Digest>() else {
            return Ok(None);
        };
        let manifests = self.lock().manifests.clone();
        for manifest in manifests {
            let Some(resolved) = self.resolve_if_intact(&manifest)? else { continue };
            if *resolved.id() == id {
                return Ok(Some(resolved));
            }
        }
        Ok(None)
    }

    /// Describes an image. One that has lost a layer's blob counts as absent, so that it is pulled again.
    pub fn image(&self, reference: &str) -> Result<Option<Image>, ImageError> {
        let is_complete =
            |it: &ResolvedImage| it.manifest.layers.iter().all(|it| self.has_blob(&it.digest));
        match self.find(reference)?.filter(is_complete) {
            Some(it) => self.describe(&self.lock(), &it.manifest_digest).map(Some),
            None => Ok(None),
        }
    }

    /// Returns the `imageID` to report for a stored image.
    pub fn reported_image_id(&self, image: &ResolvedImage) -> Result<String, ImageError> {
        let described = self.describe(&self.lock(), &image.manifest_digest)?;
        Ok(reported_image_id(&described).to_owned())
    }

    /// Returns all intact images, sorted by ID.
    pub fn images(&self) -> Result<Vec<Image>, ImageError> {
        let index = self.lock().clone();
        let described = index.manifests.iter().map(|it| self.describe(&index, it));
        let described = described.filter(|it| !it.as_ref().is_err_and(damage::is_lost_blob));
        let mut images: Vec<Image> = described.collect::<Result<_, _>>()?;
        images.sort_by(|a, b| a.id.cmp(&b.id));
        Ok(images)
    }

    fn describe(&self, index: &StoreIndex, manifest: &Digest) -> Result<Image, ImageError> {
        let resolved = self.resolve(manifest)?;
        let names = |it: &BTreeMap<String, Digest>| -> Vec<String> {
            it.iter()
                .filter(|(_, target)| *target == manifest)
                .map(|(name, _)| name.clone())
                .collect()
        };
        let layer_bytes = resolved.manifest.layers.iter().map(|it| it.size).sum::<u64>();
        Ok(Image {
            id: resolved.id().to_string(),
            tags: names(&index.tags),
            digests: names(&index.digests),
            size_bytes: layer_bytes + resolved.manifest.config.size,
            config: resolved.config.to_image_config(),
        })
    }

    /// Removes a name, and also the image if that was its last name. `count_containers` returns the number of
    /// containers that use an image ID. The last name of an image in use cannot be removed.
    pub fn remove(
        &self,
        reference: &str,
        count_containers: &dyn Fn(&str) -> usize,
    ) -> Result<(), ImageError> {
        let not_found = || ImageError::NotFound { reference: reference.to_owned() };
        let resolved = self.find(reference)?.ok_or_else(not_found)?;
        let manifest = &resolved.manifest_digest;
        let mut index = self.lock();
        let mut next = index.clone();
        match reference.parse::<Digest>() {
            Ok(_) => {
                next.tags.retain(|_, target| target != manifest); // An ID removes all names of the image.
                next.digests.retain(|_, target| target != manifest);
            }
            Err(_) => {
                let name: ImageReference = reference.parse()?;
                let canonical = name.canonical().to_string();
                if name.digest.is_some() {
                    next.digests.remove(&canonical);
                } else {
                    next.tags.remove(&canonical);
                    // As in Docker, a repository's digests are removed with its last tag.
                    if !has_tag_of(&next, &name, manifest) {
                        let prefix = format!("{}@", name.name());
                        next.digests.retain(|pinned, target| {
                            target != manifest || !pinned.starts_with(&prefix)
                        });
                    }
                }
            }
        }
        let is_named =
            next.tags.values().chain(next.digests.values()).any(|target| target == manifest);
        if !is_named {
            let n_containers = count_containers(resolved.id().as_str());
            if n_containers > 0 {
                return Err(ImageError::InUse { reference: reference.to_owned(), n_containers });
            }
            next.manifests.remove(manifest);
        }
        self.save(&mut index, next)?;
        drop(index);
        self.collect_garbage()
    }

    /// Removes unnamed images that no container uses, unless garbage collection is blocked. `count_containers` returns
    /// the number of containers that use an image ID, and is called while no new container can be created.
    pub fn prune(&self, count_containers: &dyn Fn(&str) -> usize) -> Result<(), ImageError> {
        let n_guards = self.n_gc_guards.lock();
        if *n_guards > 0 {
            return Ok(());
        }
        let mut index = self.lock();
        let mut next = index.clone();
        let named: BTreeSet<Digest> =
            next.tags.values().chain(next.digests.values()).cloned().collect();
        let unnamed: Vec<Digest> = next.manifests.difference(&named).cloned().collect();
        for manifest in unnamed {
            if count_containers(self.resolve(&manifest)?.id().as_str()) == 0 {
                next.manifests.remove(&manifest);
            }
        }
        self.save(&mut index, next)?;
        drop(index);
        self.collect_garbage_locked()
    }

    /// Frees space at once: removes the images whose IDs `select` returns, and the content of failed pulls. `select` is
    /// called while no container can be created. Returns `None` if garbage collection is blocked, and otherwise whether
    /// any space was freed.
    pub fn evict(
        &self,
        select: impl FnOnce(&[Image]) -> BTreeSet<String>,
    ) -> Result<Option<bool>, ImageError> {
        let n_guards = self.n_gc_guards.lock();
        if *n_guards > 0 {
            return Ok(None);
        }
        let has_failed_pulls = !self.downloads.retained().is_empty();
        self.downloads.release_retained();
        let ids = select(&self.images()?);
        let mut index = self.lock();
        let mut next = index.clone();
        for manifest in &index.manifests {
            if ids.contains(self.resolve(manifest)?.id().as_str()) {
                next.manifests.remove(manifest);
                next.tags.retain(|_, target| target != manifest);
                next.digests.retain(|_, target| target != manifest);
            }
        }
        let has_removed = next != *index;
        self.save(&mut index, next)?;
        drop(index);
        self.collect_garbage_locked()?;
        // ext4 reports the space as free only after its next commit.
        durable::sync_file_system(&self.root)
            .io_context(|| "syncing the image store".to_owned())?;
        Ok(Some(has_removed || has_failed_pulls))
    }

    /// Removes all images and their content. Used by `purge` once no container is left.
    pub fn clear(&self) -> Result<(), ImageError> {
        let mut index = self.lock();
        self.save(&mut index, StoreIndex { version: 1, ..StoreIndex::default() })?;
        self.is_lost_image_in_use.store(false, Ordering::Relaxed);
        drop(index);
        self.collect_garbage()
    }

    /// Removes the blobs and layers that no image references.
    fn collect_garbage(&self) -> Result<(), ImageError> {
        // Images are removed to free space, so also release the content of failed pulls.
        self.downloads.release_retained();
        let n_guards = self.n_gc_guards.lock();
        if *n_guards > 0 {
            return Ok(());
        }
        self.collect_garbage_locked()
    }

    fn collect_garbage_locked(&self) -> Result<(), ImageError> {
        let index = self.lock();
        let mut blobs = self.downloads.retained();
        self.remove_unreferenced(downloads::DIR, &blobs)?;
        // Keep the OCI index of a multi-platform image, which saves a request on the next pull.
        let pinned = index.digests.keys().filter_map(|it| it.rsplit_once(':'));
        blobs.extend(pinned.map(|(_, hex)| hex.to_owned()));
        let mut layers = BTreeSet::new();
        for digest in &index.manifests {
            let resolved = self.resolve(digest)?;
            blobs.insert(digest.hex().to_owned());
            blobs.insert(resolved.id().hex().to_owned());
            blobs.extend(resolved.manifest.layers.iter().map(|it| it.digest.hex().to_owned()));
            let rootfs = &resolved.config.rootfs;
            layers.extend(rootfs.chain_ids().iter().flat_map(layers::entry_names));
            // Earlier versions named unpacked layers by diff ID, and their containers may still be running.
            layers.extend(rootfs.diff_ids.iter().map(|it| it.hex().to_owned()));
        }
        self.remove_unreferenced("blobs/sha256", &blobs)?;
        self.remove_unreferenced(sharing::DIR, &blobs)?;
        if self.is_lost_image_in_use.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.remove_unreferenced(layers::DIR, &layers)
    }

    fn remove_unreferenced(
        &self,
        dir: &str,
        referenced: &BTreeSet<String>,
    ) -> Result<(), ImageError> {
        let dir = self.root.join(dir);
        let context = || format!("cleaning up {}", dir.display());
        for entry in fs::read_dir(&dir).io_context(context)? {
            let entry = entry.io_context(context)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if referenced.contains(&name) {
                continue;
            }
            match entry.file_type().io_context(context)?.is_dir() {
                true => self.discard_tree(&entry.path()).io_context(context)?,
                false => fs::remove_file(entry.path()).io_context(context)?,
            }
        }
        Ok(())
    }

    /// Removes a tree so that a crash cannot leave a part of it under its name.
    fn discard_tree(&self, dir: &Path) -> io::Result<()> {
        let partial = self.new_partial_path();
        durable::rename_synced(dir, &partial)?;
        tree::remove(&partial)
    }

    fn lock(&self) -> MutexGuard<'_, StoreIndex> {
        // The index is never left half updated, because `save` replaces it as a whole.
        self.index.lock()
    }

    fn save(&self, index: &mut StoreIndex, mut next: StoreIndex) -> Result<(), ImageError> {
        next.lenient.retain(|it| next.manifests.contains(it));
        if *index == next {
            return Ok(());
        }
        index_file::save(&self.root, &next)?;
        *index = next;
        Ok(())
    }
}

/// Creates a directory with the default mode 0755, regardless of the umask.
pub(crate) fn create_root_dir(dir: &Path) -> Result<(), ImageError> {
    let context = || format!("creating {}", dir.display());
    fs::create_dir_all(dir).io_context(context)?;
    fs::set_permissions(dir, fs::Permissions::from_mode(0o755)).io_context(context)
}

/// Returns the pullable `repository@sha256:…`, or the image ID if the image was never pulled (containerd
/// internal/cri/server/container_status.go).
pub fn reported_image_id(image: &Image) -> &str {
    image.digests.first().unwrap_or(&image.id)
}

fn has_tag_of(index: &StoreIndex, name: &ImageReference, manifest: &Digest) -> bool {
    let prefix = format!("{}:", name.name());
    index.tags.iter().any(|(tag, target)| target == manifest && tag.starts_with(&prefix))
}

fn find_in(index: &StoreIndex, reference: &str) -> Option<Digest> {
    if let Ok(digest) = reference.parse::<Digest>() {
        return index.manifests.get(&digest).cloned();
    }
    let name: ImageReference = reference.parse().ok()?;
    let names = if name.digest.is_some() { &index.digests } else { &index.tags };
    names.get(&name.canonical().to_string()).cloned()
}

/// A blob that is being written. Dropping it before `finish` deletes the partial file.
pub struct BlobWriter<'a> {
    store: &'a ImageStore,
    name: String,
    path: PathBuf,
    file: Option<HashingStream<File>>,
    len_at_last_space_check: u64,
}

impl BlobWriter<'_> {
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), ImageError> {
        let file = self.file.as_mut().expect("only finish takes the file");
        let total = file.n_bytes() + bytes.len() as u64;
        let bytes_max = self.store.limits.blob_bytes_max;
        if total > bytes_max {
            return Err(ImageError::TooLarge { name: self.name.clone(), bytes_max });
        }
        if total - self.len_at_last_space_check > SPACE_CHECK_INTERVAL_BYTES {
            self.store.available_bytes()?;
            self.len_at_last_space_check = total;
        }
        file.write_all(bytes).io_context(|| format!("writing {}", self.name))
    }

    /// Durably moves the blob into the store, or discards it on error.
    pub fn finish(mut self, expected: Option<&Digest>) -> Result<(Digest, u64), ImageError> {
        let hashing = self.file.take().expect("only finish takes the file");
        let (digest, n_bytes, file) = hashing.finish();
        if let Some(expected) = expected.filter(|it| **it != digest) {
            let name = self.name.clone();
            return Err(ImageError::DigestMismatch {
                name,
                expected: expected.clone(),
                actual: digest,
            });
        }
        file.sync_all().io_context(|| format!("syncing {}", self.name))?;
        let destination = self.store.blob_path(&digest);
        durable::rename_synced(&self.path, &destination)
            .io_context(|| format!("storing {}", destination.display()))?;
        Ok((digest, n_bytes))
    }
}

impl Drop for BlobWriter<'_> {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path); // After `finish`, the file has already been moved.
    }
}

fn free_bytes(path: &Path) -> Result<u64, ImageError> {
    let context = || format!("checking the free space at {}", path.display());
    let file = File::open(path).io_context(context)?;
    let stat = rustix::fs::fstatvfs(&file).io_context(context)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

#[cfg(test)]
mod tests;
