//! A repository in a folder of an S3 bucket.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_restic::{Store, StoredFile};
use kactor_runtime::env::Env;
use kactor_snapshots::listing::FileEntry;
use kactor_snapshots::s3::{FirstContact, S3Client, S3Config, error_kind};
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
    pub fn new(env: &Env, config: &S3Config, first_contact: FirstContact) -> anyhow::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let client = S3Client::new(env, config)?.outlasting_outages(first_contact);
        Ok(Self {
            env: env.clone(),
            client: Mutex::new((Arc::new(client), env.monotonic())),
            runtime,
        })
    }

    pub fn is_failing(&self) -> bool {
        self.client.lock().0.is_failing()
    }

    fn call<T>(&self, request: impl Fn(&S3Client) -> anyhow::Result<T>) -> io::Result<T> {
        let client = self.client();
        let result = request(&client).or_else(|error| {
            // The credentials may have expired while the request waited for the end of an outage.
            let is_outage = error_kind(&error) == io::ErrorKind::TimedOut;
            let current = self.client();
            if is_outage || Arc::ptr_eq(&client, &current) { Err(error) } else { request(&current) }
        });
        result.map_err(|it| io::Error::new(error_kind(&it), format!("{it:#}")))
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
        self.call(|it| self.runtime.block_on(it.put_bytes(path, body.clone(), is_new)))
    }
}

impl Store for BucketStore {
    fn list(&self, dir: &str) -> io::Result<Vec<StoredFile>> {
        let entries = self.call(|it| self.runtime.block_on(it.list_all(&format!("{dir}/"))));
        let to_file = |entry: FileEntry| StoredFile {
            name: entry.name.rsplit('/').next().unwrap_or_default().to_owned(),
            bytes: entry.bytes,
        };
        Ok(entries?.into_iter().map(to_file).collect())
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Vec<u8>> {
        let body = self.call(|it| self.runtime.block_on(it.get_bytes(path, range.clone())))?;
        body.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn write(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        self.put(path, parts, false)
    }

    fn write_new(&self, path: &str, parts: &[Bytes]) -> io::Result<()> {
        self.put(path, parts, true)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.call(|it| self.runtime.block_on(it.delete(path)))
    }
}
