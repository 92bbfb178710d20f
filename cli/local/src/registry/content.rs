//! A directory of blobs and tags. Several processes may use one, so every file is verified before it gets its name.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kactor_images::digest::HashingStream;
use kactor_images::{Digest, ImageReference};
use kactor_runtime::env::{Env, durable};
use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};

/// The OCI distribution specification asks registries to accept this much.
pub const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// An upload that has not grown for this long is abandoned.
const UPLOAD_LIFETIME: Duration = Duration::from_secs(3600);

pub struct ContentStore {
    root: PathBuf,
    env: Env,
}

/// A file that becomes a blob. Writing fails before the disk is full.
pub struct Upload(File);

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let disk = rustix::fs::fstatvfs(&self.0)?;
        if disk.f_bavail.saturating_mul(disk.f_frsize) < kactor_disk_budget::HOST_FILES_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl ContentStore {
    pub fn new(env: &Env, root: PathBuf) -> Self {
        Self { root, env: env.clone() }
    }

    fn upload_path(&self, id: u64) -> PathBuf {
        self.root.join(format!("uploads/{id}"))
    }

    fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.root.join("blobs").join(digest.hex())
    }

    fn tag_path(&self, image: &ImageReference) -> PathBuf {
        self.root.join("tags").join(Digest::of(image.to_string().as_bytes()).hex())
    }

    pub fn begin_upload(&self) -> io::Result<u64> {
        for dir in ["uploads", "blobs", "tags"] {
            DirBuilder::new().recursive(true).mode(0o700).create(self.root.join(dir))?;
        }
        let id = self.env.random_u64();
        let now = File::create_new(self.upload_path(id))?.metadata()?.modified()?;
        for (_, _, path) in
            list(&self.root.join("uploads")).iter().filter(|it| it.0 + UPLOAD_LIFETIME < now)
        {
            let _ = fs::remove_file(path); // Another process may have been faster.
        }
        Ok(id)
    }

    pub fn append_to(&self, id: u64) -> io::Result<Upload> {
        File::options().append(true).open(self.upload_path(id)).map(Upload)
    }

    pub fn upload_bytes(&self, id: u64) -> io::Result<u64> {
        Ok(self.upload_path(id).metadata()?.len())
    }

    pub fn cancel_upload(&self, id: u64) {
        let _ = fs::remove_file(self.upload_path(id)); // It may have been finished.
    }

    pub fn finish_upload(&self, id: u64, expected: &Digest) -> io::Result<()> {
        let mut content = HashingStream::new(io::BufReader::new(File::open(self.upload_path(id))?));
        io::copy(&mut content, &mut io::sink())?;
        let actual = content.finish().0;
        if actual != *expected {
            self.cancel_upload(id);
            let message = format!("the content has the digest {actual}, not {expected}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        durable::publish_file(&self.upload_path(id), &self.blob_path(expected))
    }

    pub fn has(&self, digest: &Digest) -> bool {
        self.blob_path(digest).exists()
    }

    /// Also marks the blob as recently used.
    pub fn open(&self, digest: &Digest) -> io::Result<File> {
        let file = File::open(self.blob_path(digest))?;
        let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
        let _ = futimens(&file, &Timestamps { last_access: now, last_modification: now });
        Ok(file)
    }

    pub fn read_manifest(&self, digest: &Digest) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.open(digest)?.take(MANIFEST_BYTES_MAX as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    /// Stores the manifest under the image's digest, which it must have, or else under its tag.
    pub fn put_manifest(&self, image: &ImageReference, bytes: &[u8]) -> io::Result<Digest> {
        let digest = image.digest.clone().unwrap_or_else(|| Digest::of(bytes));
        self.finish_upload(self.upload(bytes)?, &digest)?;
        if image.digest.is_none() {
            self.tag(image, &digest)?;
        }
        Ok(digest)
    }

    pub fn tag(&self, image: &ImageReference, digest: &Digest) -> io::Result<()> {
        let id = self.upload(digest.as_str().as_bytes())?;
        durable::publish_file(&self.upload_path(id), &self.tag_path(image))
    }

    fn upload(&self, bytes: &[u8]) -> io::Result<u64> {
        let id = self.begin_upload()?;
        self.append_to(id)?.write_all(bytes).map(|()| id)
    }

    pub fn resolve(&self, image: &ImageReference) -> io::Result<Digest> {
        match &image.digest {
            Some(digest) => Ok(digest.clone()),
            None => fs::read_to_string(self.tag_path(image))?.parse().map_err(io::Error::other),
        }
    }

    /// Removes the blobs that were used longest ago, but never the newest.
    pub fn shrink_to(&self, bytes_max: u64) {
        let mut blobs = list(&self.root.join("blobs"));
        blobs.sort_by(|a, b| b.cmp(a));
        let mut total = 0;
        for (index, (_, n_bytes, path)) in blobs.iter().enumerate() {
            total += n_bytes;
            if index > 0 && total > bytes_max {
                let _ = fs::remove_file(path); // Another process may have been faster.
            }
        }
    }
}

fn list(dir: &Path) -> Vec<(std::time::SystemTime, u64, PathBuf)> {
    let describe = |entry: fs::DirEntry| {
        let metadata = entry.metadata().ok()?;
        Some((metadata.modified().ok()?, metadata.len(), entry.path()))
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifies_content_and_evicts_what_was_used_longest_ago() {
        let temp = tempfile::tempdir().unwrap();
        let store = ContentStore::new(&Env::host(), temp.path().to_owned());
        let image: ImageReference = "localhost/a:1".parse().unwrap();
        let old = store.put_manifest(&image, b"old").unwrap();
        let new = store.put_manifest(&image, b"new").unwrap();
        assert_eq!(store.resolve(&image).unwrap(), new);
        assert!(store.put_manifest(&image.with_digest(&new), b"forged").is_err());
        assert_eq!(store.read_manifest(&new).unwrap(), b"new");
        assert!(list(&temp.path().join("uploads")).is_empty());

        store.open(&old).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        store.shrink_to(1);
        assert!(store.has(&new) && !store.has(&old));
    }
}
