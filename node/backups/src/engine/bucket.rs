//! A repository in a folder of an S3 bucket.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_restic::{Store, StoredFile};
use kactor_runtime::env::Env;
use kactor_snapshots::listing::FileEntry;
use kactor_snapshots::s3::{S3Client, S3Config};
use parking_lot::Mutex;
use tokio::runtime::Runtime;

/// A new client reads the credentials again, because a backup can outlast short-lived ones.
const CLIENT_LIFETIME: Duration = Duration::from_secs(60);

pub(super) struct BucketStore {
    env: Env,
    /// With the time of its creation.
    client: Mutex<(Arc<S3Client>, Duration)>,
    /// Drives the connections. Requests are polled on the threads that make them.
    runtime: Runtime,
}

impl BucketStore {
    pub fn new(config: S3Config) -> anyhow::Result<Self> {
        let env = Env::host();
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let client = Mutex::new((Arc::new(S3Client::new(&env, &config)?), env.monotonic()));
        Ok(Self { env, client, runtime })
    }

    fn client(&self) -> Arc<S3Client> {
        let (mut client, now) = (self.client.lock(), self.env.monotonic());
        // While the credentials file is being replaced, the old client stays in use.
        if now.saturating_sub(client.1) > CLIENT_LIFETIME
            && let Ok(new) = client.0.reload()
        {
            *client = (Arc::new(new), now);
        }
        client.0.clone()
    }

    fn put(&self, path: &str, parts: &[Bytes], is_new: bool) -> io::Result<()> {
        let body = Bytes::from(parts.iter().map(|it| &it[..]).collect::<Vec<&[u8]>>().concat());
        self.runtime.block_on(self.client().put_bytes(path, body, is_new)).map_err(to_io)
    }
}

fn to_io(error: anyhow::Error) -> io::Error {
    io::Error::other(format!("{error:#}"))
}

impl Store for BucketStore {
    fn list(&self, dir: &str) -> io::Result<Vec<StoredFile>> {
        let entries = self.runtime.block_on(self.client().list_all(&format!("{dir}/")));
        let to_file = |entry: FileEntry| StoredFile {
            name: entry.name.rsplit('/').next().unwrap_or_default().to_owned(),
            bytes: entry.bytes,
        };
        Ok(entries.map_err(to_io)?.into_iter().map(to_file).collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let body = self.runtime.block_on(self.client().get_bytes(path, range)).map_err(to_io)?;
        body.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        self.put(path, parts, false)
    }

    fn write_new(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        self.put(path, parts, true)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.runtime.block_on(self.client().delete(path)).map_err(to_io)
    }
}
