//! A directory of blobs and tags. Several processes may use one, so every file is verified before it gets its name.
//!
//! Each addition removes what exceeds the limits. A push or a pull asks for every layer, which keeps shared ones.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use kactor_images::digest::HashingStream;
use kactor_images::{Digest, ImageReference};
use kactor_runtime::env::{Env, durable};
use rustix::fs::{Timespec, Timestamps, UTIME_NOW, futimens};

/// The OCI distribution specification asks registries to accept this much.
pub const MANIFEST_BYTES_MAX: usize = 4 << 20;
/// An upload that has not grown for this long is abandoned.
const UPLOAD_LIFETIME: Duration = Duration::from_secs(3600);
/// For the blobs, and again for the tags. The number of files bounds the time that listing them takes.
const LIMITS: Limits = Limits { n_bytes: 20 << 30, n_files: 10_000 };

#[derive(Debug, Clone, Copy)]
struct Limits {
    n_bytes: u64,
    n_files: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct StoredFile {
    used_at: SystemTime,
    n_bytes: u64,
    path: PathBuf,
}

pub struct ContentStore {
    root: PathBuf,
    limits: Limits,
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
        Self { root, limits: LIMITS, env: env.clone() }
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

    /// Holds the image's name, which the hashed name of its tag's file does not show.
    fn name_path(&self, image: &ImageReference) -> PathBuf {
        self.root.join("names").join(Digest::of(image.to_string().as_bytes()).hex())
    }

    pub fn begin_upload(&self) -> io::Result<u64> {
        for dir in ["uploads", "blobs", "tags", "names"] {
            DirBuilder::new().recursive(true).mode(0o700).create(self.root.join(dir))?;
        }
        let id = self.env.random_u64();
        let now = File::create_new(self.upload_path(id))?.metadata()?.modified()?;
        let uploads = list(&self.root.join("uploads"));
        uploads.iter().filter(|it| it.used_at + UPLOAD_LIFETIME < now).for_each(remove);
        Ok(id)
    }

    /// Returns the upload that an earlier download of the blob has left, and a lock on it. If another cluster is
    /// downloading the same blob, it is a new one.
    pub fn begin_download(&self, digest: &Digest) -> io::Result<(u64, File)> {
        let new_id = self.begin_upload()?;
        let id = u64::from_str_radix(&digest.hex()[..16], 16).expect("a digest is hexadecimal");
        let lock = File::options().append(true).create(true).open(self.upload_path(id))?;
        if lock.try_lock().is_err() {
            return Ok((new_id, self.open_upload(new_id)?));
        }
        self.cancel_upload(new_id);
        Ok((id, lock))
    }

    pub fn append_to(&self, id: u64) -> io::Result<Upload> {
        File::options().append(true).open(self.upload_path(id)).map(Upload)
    }

    pub fn open_upload(&self, id: u64) -> io::Result<File> {
        File::open(self.upload_path(id))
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
        durable::publish_file(&self.upload_path(id), &self.blob_path(expected))?;
        self.evict();
        Ok(())
    }

    pub fn has(&self, digest: &Digest) -> bool {
        self.blob_path(digest).exists()
    }

    /// Also marks the blob as recently used.
    pub fn open(&self, digest: &Digest) -> io::Result<File> {
        open_as_used(&self.blob_path(digest))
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
        durable::publish_file(&self.upload_path(id), &self.tag_path(image))?;
        let id = self.upload(image.to_string().as_bytes())?;
        durable::publish_file(&self.upload_path(id), &self.name_path(image))?;
        self.evict();
        Ok(())
    }

    /// Returns the sorted tags of the image's repository. Those that 0.3 has stored have no name, and are left out.
    pub fn tags(&self, repository: &ImageReference) -> Vec<String> {
        let read =
            |file: &StoredFile| fs::read_to_string(&file.path).ok()?.parse::<ImageReference>().ok();
        let mut images = Vec::from_iter(list(&self.root.join("names")).iter().filter_map(read));
        images.retain(|it| {
            it.registry == repository.registry && it.repository == repository.repository
        });
        let mut tags = Vec::from_iter(images.into_iter().filter_map(|it| it.tag));
        tags.sort();
        tags
    }

    fn upload(&self, bytes: &[u8]) -> io::Result<u64> {
        let id = self.begin_upload()?;
        self.append_to(id)?.write_all(bytes).map(|()| id)
    }

    pub fn resolve(&self, image: &ImageReference) -> io::Result<Digest> {
        match &image.digest {
            Some(digest) => Ok(digest.clone()),
            None => read_tag(open_as_used(&self.tag_path(image))?),
        }
    }

    /// Removes what exceeds the limits, and the tags of removed manifests.
    fn evict(&self) {
        let [blobs, tags] = ["blobs", "tags"].map(|it| self.root.join(it));
        let evicted = excess(list(&blobs), self.limits);
        evicted.iter().for_each(remove);
        excess(list(&tags), self.limits).iter().for_each(remove);
        if !evicted.is_empty() {
            let target = |tag: &StoredFile| File::open(&tag.path).and_then(read_tag);
            let is_dangling = |tag: &&StoredFile| target(tag).is_ok_and(|it| !self.has(&it));
            list(&tags).iter().filter(is_dangling).for_each(remove);
        }
        let has_tag =
            |name: &StoredFile| name.path.file_name().is_some_and(|it| tags.join(it).exists());
        list(&self.root.join("names")).iter().filter(|it| !has_tag(it)).for_each(remove);
    }
}

/// Returns the files that were used longest ago and exceed the limits, but never the newest.
fn excess(mut files: Vec<StoredFile>, limits: Limits) -> Vec<StoredFile> {
    files.sort_by(|a, b| b.cmp(a));
    let totals = files.iter().scan(0, |total, it| {
        *total += it.n_bytes;
        Some(*total)
    });
    let n_kept = totals.take(limits.n_files).take_while(|it| *it <= limits.n_bytes).count();
    files.into_iter().skip(n_kept.max(1)).collect()
}

fn open_as_used(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    let _ = futimens(&file, &Timestamps { last_access: now, last_modification: now });
    Ok(file)
}

fn read_tag(file: File) -> io::Result<Digest> {
    io::read_to_string(file)?.parse().map_err(io::Error::other)
}

fn remove(file: &StoredFile) {
    let _ = fs::remove_file(&file.path); // Another process may have been faster.
}

fn list(dir: &Path) -> Vec<StoredFile> {
    let describe = |entry: fs::DirEntry| {
        let metadata = entry.metadata().ok()?;
        let (used_at, n_bytes) = (metadata.modified().ok()?, metadata.len());
        Some(StoredFile { used_at, n_bytes, path: entry.path() })
    };
    fs::read_dir(dir).into_iter().flatten().flatten().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verifies_content() {
        let temp = tempfile::tempdir().unwrap();
        let store = ContentStore::new(&Env::host(), temp.path().to_owned());
        let image: ImageReference = "localhost/a:1".parse().unwrap();
        store.put_manifest(&image, b"old").unwrap();
        let new = store.put_manifest(&image, b"new").unwrap();
        assert_eq!(store.resolve(&image).unwrap(), new);
        assert!(store.put_manifest(&image.with_digest(&new), b"forged").is_err());
        assert_eq!(store.read_manifest(&new).unwrap(), b"new");
        assert!(list(&temp.path().join("uploads")).is_empty());
    }

    #[test]
    fn what_was_used_longest_ago_exceeds_the_limits() {
        // The sizes are in the order of use.
        for (sizes, expected) in [
            (&[][..], &[][..]),
            (&[4, 6], &[]),
            (&[1, 5, 6], &[5, 1]),
            (&[1, 2, 3, 4], &[1]),
            (&[1, 99], &[1]),
        ] {
            let files = sizes.iter().zip(0..).map(|(&n_bytes, second)| StoredFile {
                used_at: SystemTime::UNIX_EPOCH + Duration::from_secs(second),
                n_bytes,
                path: PathBuf::new(),
            });
            let evicted = excess(files.collect(), Limits { n_bytes: 10, n_files: 3 });
            assert_eq!(Vec::from_iter(evicted.iter().map(|it| it.n_bytes)), expected, "{sizes:?}");
        }
    }

    #[test]
    fn additions_evict_blobs_with_their_tags_and_surplus_tags() {
        let temp = tempfile::tempdir().unwrap();
        let mut store = ContentStore::new(&Env::host(), temp.path().to_owned());
        store.limits.n_files = 2;
        let image = |tag: u8| format!("localhost/a:{tag}").parse::<ImageReference>().unwrap();
        let old = store.put_manifest(&image(0), b"old").unwrap();
        store.open(&old).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let new = store.put_manifest(&image(1), b"new").unwrap();
        store.finish_upload(store.upload(b"layer").unwrap(), &Digest::of(b"layer")).unwrap();
        assert!(!store.has(&old) && store.resolve(&image(0)).is_err());
        assert_eq!(store.resolve(&image(1)).unwrap(), new);
        (2..9).for_each(|it| store.tag(&image(it), &new).unwrap());
        assert_eq!(list(&temp.path().join("tags")).len(), 2);
        assert_eq!(store.tags(&image(0)).len(), 2);
        assert!(store.tags(&"localhost/b".parse().unwrap()).is_empty());
    }
}
