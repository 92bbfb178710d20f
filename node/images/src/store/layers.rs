//! Unpacked layers, and the repair of those that were never synced.
//!
//! `layers/<hex of chain ID>` is a layer, and the file `<hex>.synced` says that it was durable before it was
//! used. Earlier versions did not sync layers, so a layer without that file is compared with its blob once. If it
//! differs, it is replaced, and kept as `<hex>.damaged` for the containers that may still run on it. An earlier version
//! removes these two entries as garbage, so they never describe a layer that it has unpacked.
//!
//! Version 0.2.0 left `<hex>.synced` empty, and unpacked sparse files and ACLs wrongly. Its layers are compared once
//! too. It only checks that the file exists, so it accepts the layers of later versions.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use kactor_runtime::env::{durable, tree};

use super::parallel::{for_each_layer, thread_count};
use super::{ImageStore, ResolvedImage, create_root_dir};
use crate::digest::{Digest, HashingStream};
use crate::error::{ImageError, IoContext};
use crate::layer::{OtherLayers, WhiteoutMode, is_unpacked, unpack_beside};

pub(super) const DIR: &str = "layers";
const SYNCED_EXTENSION: &str = "synced";
const DAMAGED_EXTENSION: &str = "damaged";
/// The content of `<hex>.synced`: the version of the rules by which the layer was unpacked or compared.
const UNPACK_VERSION: &[u8] = b"2\n";

/// Returns the names in [`DIR`] that belong to a layer.
pub(super) fn entry_names(chain_id: &Digest) -> [String; 3] {
    let hex = chain_id.hex();
    [hex.to_owned(), format!("{hex}.{SYNCED_EXTENSION}"), format!("{hex}.{DAMAGED_EXTENSION}")]
}

pub(super) fn is_synced(dir: &Path) -> bool {
    dir.is_dir()
        && fs::read(dir.with_extension(SYNCED_EXTENSION)).is_ok_and(|it| it == UNPACK_VERSION)
}

impl ImageStore {
    /// Returns an image's unpacked layers, lowest first, and unpacks those that are missing or damaged. They are named
    /// by chain ID, because the result depends on the lower layers.
    pub fn layer_dirs(&self, image: &ResolvedImage) -> Result<Vec<PathBuf>, ImageError> {
        let rootfs = &image.config.rootfs;
        let chain_ids = rootfs.chain_ids();
        let blobs = image.manifest.layers.iter().map(|it| &it.digest);
        let layers: Vec<_> = blobs.zip(&rootfs.diff_ids).zip(&chain_ids).collect();
        let dirs: Vec<PathBuf> =
            layers.iter().map(|(_, it)| self.root.join(DIR).join(it.hex())).collect();
        let n_missing = dirs.iter().filter(|it| !is_synced(it)).count();
        for_each_layer(self, layers.len(), thread_count(n_missing), &|nth, others| {
            let (((blob, diff_id), chain_id), dir) = (layers[nth], &dirs[nth]);
            // Containers that start together wait for one of them to unpack the layer. The holder of this lock waits
            // only for lower layers, so there is no cycle.
            let lock = self.unpack_locks.get(chain_id);
            let _guard = lock.lock();
            if is_synced(dir) {
                return Ok(());
            }
            if dir.is_dir() && self.matches_blob(blob, dir) {
                durable::sync_file_system(dir)
                    .io_context(|| format!("syncing {}", dir.display()))?;
            } else {
                self.unpack_layer(blob, diff_id, dir, &dirs[..nth], others)?;
            }
            // Without the file, the layer is only compared again.
            let _ = fs::write(dir.with_extension(SYNCED_EXTENSION), UNPACK_VERSION);
            Ok(())
        })?;
        Ok(dirs)
    }

    /// Has an image's unpacked layers compared with their blobs again, since the disk can damage a synced layer too.
    pub(crate) fn compare_layers_at_next_use(&self, manifest: &Digest) -> Result<(), ImageError> {
        for chain_id in self.resolve(manifest)?.config.rootfs.chain_ids() {
            let marker = self.root.join(DIR).join(chain_id.hex()).with_extension(SYNCED_EXTENSION);
            let _ = fs::remove_file(marker); // A layer that was never used has none.
        }
        Ok(())
    }

    /// A blob that cannot be read counts as a difference. Unpacking it then reports the cause.
    fn matches_blob(&self, blob: &Digest, dir: &Path) -> bool {
        File::open(self.blob_path(blob))
            .is_ok_and(|file| is_unpacked(file, dir, self.limits.layer).unwrap_or(false))
    }

    fn unpack_layer(
        &self,
        blob: &Digest,
        diff_id: &Digest,
        dir: &Path,
        lower_dirs: &[PathBuf],
        others: &dyn OtherLayers,
    ) -> Result<(), ImageError> {
        let partial = self.new_partial_path();
        create_root_dir(&partial)?;
        let result = self
            .unpack_blob(blob, diff_id, &partial, WhiteoutMode::Overlay(lower_dirs), others)
            .and_then(|()| {
                self.set_aside_if_present(dir)
                    .and_then(|()| durable::publish_tree(&partial, dir))
                    .io_context(|| format!("storing {}", dir.display()))
            });
        if result.is_err() {
            let _ = tree::remove(&partial); // On failure, the next `open` removes it.
        }
        result
    }

    fn set_aside_if_present(&self, dir: &Path) -> io::Result<()> {
        if !dir.exists() {
            return Ok(());
        }
        tracing::warn!(layer = %dir.display(), "an unpacked image layer is damaged or outdated; replacing it from its blob");
        let damaged = dir.with_extension(DAMAGED_EXTENSION);
        if damaged.exists() {
            self.discard_tree(&damaged)?;
        }
        durable::rename_synced(dir, &damaged)
    }

    /// Unpacks one layer's blob over `dir`. A blob that turns out to be damaged is removed, so that the next pull or
    /// import replaces it.
    pub(crate) fn unpack_blob(
        &self,
        blob: &Digest,
        diff_id: &Digest,
        dir: &Path,
        whiteouts: WhiteoutMode<'_>,
        others: &dyn OtherLayers,
    ) -> Result<(), ImageError> {
        let available = self.available_bytes()?;
        let mut limits = self.limits.layer;
        limits.bytes_max = limits.bytes_max.min(available);
        let path = self.blob_path(blob);
        let file = File::open(&path).io_context(|| format!("opening {}", path.display()))?;
        match unpack_beside(file, dir, diff_id, whiteouts, limits, others) {
            Ok(_) => Ok(()),
            Err(ImageError::TooLarge { bytes_max, .. })
                if bytes_max < self.limits.layer.bytes_max =>
            {
                Err(self.disk_full(available + self.limits.free_bytes_min))
            }
            Err(_) if file_digest(&path).is_ok_and(|it| it != *blob) => {
                Err(self.discard_damaged_blob(blob))
            }
            Err(error) => Err(error),
        }
    }
}

fn file_digest(path: &Path) -> io::Result<Digest> {
    let mut stream = HashingStream::new(File::open(path)?);
    io::copy(&mut stream, &mut io::sink())?;
    Ok(stream.finish().0)
}
