//! Downloads each part of a public image once, for all nodes and for later clusters.
//!
//! It has no credentials. A node whose request fails here asks the image's own registry, with the pod's secrets.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use kactor_images::registry::upstream::UpstreamRepository;
use kactor_images::{Digest, ImageReference};
use kactor_runtime::env::{Env, Executor};
use tokio::sync::{Mutex, MutexGuard};

use super::content::ContentStore;
use super::download::Download;

const N_LOCKS: usize = 64;
/// Beyond it, nodes ask the image's own registry.
const DOWNLOADS_MAX: usize = 64;

pub struct ImageCache {
    env: Env,
    store: ContentStore,
    /// Nodes that need the same manifest wait for one download.
    manifest_locks: [Mutex<()>; N_LOCKS],
    /// The blobs that are being downloaded, by their digest.
    downloads: parking_lot::Mutex<BTreeMap<String, Arc<Download>>>,
}

impl ImageCache {
    pub fn new(env: &Env, store: ContentStore) -> Arc<Self> {
        let manifest_locks = std::array::from_fn(|_| Mutex::new(()));
        Arc::new(Self { env: env.clone(), store, manifest_locks, downloads: Default::default() })
    }

    pub fn store(&self) -> &ContentStore {
        &self.store
    }

    async fn lock(&self, digest: &Digest) -> MutexGuard<'_, ()> {
        let number =
            usize::from_str_radix(&digest.hex()[..2], 16).expect("a digest is hexadecimal");
        self.manifest_locks[number % N_LOCKS].lock().await
    }

    /// A tag is looked up each time, because it may have moved. While its registry fails, it has its last value.
    pub async fn manifest(&self, image: &ImageReference) -> io::Result<Digest> {
        let upstream = UpstreamRepository::of(image);
        let tag = image.tag.as_deref().unwrap_or_default();
        let digest = match &image.digest {
            Some(digest) => digest.clone(),
            None => match upstream.resolve(tag).await {
                Ok(Some(digest)) => digest,
                Ok(None) => return self.store.put_manifest(image, &upstream.manifest(tag).await?),
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(error),
                Err(error) => return self.store.resolve(image).map_err(|_| error),
            },
        };
        let _download = self.lock(&digest).await;
        if !self.store.has(&digest) {
            let manifest = upstream.manifest(digest.as_str()).await?;
            self.store.put_manifest(&image.with_digest(&digest), &manifest)?;
        }
        if self.store.resolve(image).ok().as_ref() != Some(&digest) {
            self.store.tag(image, &digest)?;
        }
        Ok(digest)
    }

    /// Returns `None` if the store has the blob. A download goes on without its clients, for their next attempt.
    pub fn fetch_blob(
        self: &Arc<Self>,
        image: &ImageReference,
        digest: &Digest,
    ) -> io::Result<Option<Arc<Download>>> {
        let mut downloads = self.downloads.lock();
        let running = downloads.get(digest.as_str()).cloned();
        if running.is_some() || self.store.has(digest) {
            return Ok(running);
        }
        if downloads.len() >= DOWNLOADS_MAX {
            return Err(io::Error::other("the cache is busy with other downloads"));
        }
        let (id, lock) = self.store.begin_download(digest)?;
        let download = Arc::new(Download::new(self.store.open_upload(id)?));
        downloads.insert(digest.as_str().to_owned(), download.clone());
        let (cache, image, digest, running) =
            (self.clone(), image.clone(), digest.clone(), download.clone());
        self.env.spawn(Executor::Node, async move {
            let outcome = cache.copy_blob(&image, &digest, id, &running).await;
            // What has arrived is kept for the next attempt.
            if cache.store.upload_bytes(id).is_ok_and(|it| it == 0) {
                cache.store.cancel_upload(id);
            }
            drop(lock);
            cache.downloads.lock().remove(digest.as_str());
            running.finish(outcome);
        });
        Ok(Some(download))
    }

    async fn copy_blob(
        &self,
        image: &ImageReference,
        digest: &Digest,
        id: u64,
        download: &Download,
    ) -> io::Result<()> {
        let (n_bytes, file) = (self.store.upload_bytes(id)?, self.store.append_to(id)?);
        UpstreamRepository::of(image).copy_blob(digest, n_bytes, download.writer(file)).await?;
        self.store.finish_upload(id, digest)
    }
}
