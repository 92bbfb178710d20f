//! Records the writes that were acknowledged to clients, and checks that they still exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_tests::harness::cluster::TestCluster;
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{ClientAccess, RestConnection, RestRequest};
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;

use crate::control_hosts::block_on;

/// The number of objects that share one retry timeout.
const RETRY_BATCH_SIZE: usize = 500;
/// The page size of list requests.
const PAGE_SIZE: usize = 100;
/// The number of concurrent writers.
const WRITERS: usize = 8;

/// The newest acknowledged version of each object, by name.
type Versions = BTreeMap<String, u64>;

/// The acknowledged writes. A clone is an independent snapshot.
#[derive(Debug, Default)]
pub struct AcknowledgedWrites {
    namespace: String,
    /// Updated as soon as a response arrives.
    acknowledged: Arc<Mutex<Versions>>,
}

impl Clone for AcknowledgedWrites {
    fn clone(&self) -> Self {
        self.snapshot_fn()()
    }
}

impl AcknowledgedWrites {
    pub fn new() -> Self {
        Self::from_names("default", [])
    }

    /// Creates a record of objects that were acknowledged elsewhere.
    pub fn from_names(namespace: &str, names: impl IntoIterator<Item = String>) -> Self {
        let acknowledged: Versions = names.into_iter().map(|it| (it, 0)).collect();
        let acknowledged = Arc::new(Mutex::new(acknowledged));
        Self { namespace: namespace.to_owned(), acknowledged }
    }

    /// Returns a function that takes a snapshot, even while writes are in progress.
    pub fn snapshot_fn(&self) -> impl Fn() -> Self + Send + use<> {
        let (namespace, acknowledged) = (self.namespace.clone(), self.acknowledged.clone());
        move || {
            let versions = acknowledged.lock().clone();
            Self { namespace: namespace.clone(), acknowledged: Arc::new(Mutex::new(versions)) }
        }
    }

    fn versions(&self) -> MutexGuard<'_, Versions> {
        self.acknowledged.lock()
    }

    fn path(&self) -> String {
        format!("/api/v1/namespaces/{}/configmaps", self.namespace)
    }

    /// Writes one version of an object. `Err` means that the write was not acknowledged.
    async fn put(
        &self,
        connection: &mut RestConnection,
        (name, version): (&str, u64),
        n_bytes: usize,
    ) -> Result<(), String> {
        let text = format!("{version} {}", "x".repeat(n_bytes));
        let body = json!({"metadata": {"name": name}, "data": {"text": text}});
        let request = match version {
            0 => RestRequest::post(&self.path(), &body),
            _ => RestRequest::put(&format!("{}/{name}", self.path()), &body),
        };
        let reply = connection.send(&request).await.map_err(|it| format!("{it:#}"))?;
        // A 409 on create means that an earlier, unacknowledged attempt succeeded.
        if reply.is_ok() || (version == 0 && reply.code == 409) {
            Ok(())
        } else {
            Err(reply.text())
        }
    }

    /// Creates objects of `n_bytes` each, stopping at the first that is not acknowledged.
    pub fn write(
        &mut self,
        host: &TestCluster,
        n_objects: usize,
        n_bytes: usize,
    ) -> Result<(), String> {
        self.create(host, &self.next_names(n_objects), n_bytes)
    }

    /// Creates objects of `n_bytes` each, retrying those that are not acknowledged.
    pub fn write_all(
        &mut self,
        host: &TestCluster,
        n_objects: usize,
        n_bytes: usize,
    ) -> Result<(), String> {
        for batch in self.next_names(n_objects).chunks(RETRY_BATCH_SIZE) {
            retry(|| {
                let mut missing = batch.to_vec();
                missing.retain(|it| !self.versions().contains_key(it));
                self.create(host, &missing, n_bytes)
            })?;
        }
        Ok(())
    }

    fn next_names(&self, n_objects: usize) -> Vec<String> {
        let first = self.versions().len();
        (first..first + n_objects).map(|it| format!("o{it}")).collect()
    }

    fn create(&self, host: &TestCluster, names: &[String], n_bytes: usize) -> Result<(), String> {
        let objects_per_writer = names.len().div_ceil(WRITERS).max(1);
        let access = access(host)?;
        let writers = names.chunks(objects_per_writer).map(async |names| {
            let connection = RestConnection::open(&access).await;
            let mut connection = connection.map_err(|it| format!("{it:#}"))?;
            for name in names {
                self.put(&mut connection, (name, 0), n_bytes).await?;
                self.versions().insert(name.clone(), 0);
            }
            Ok::<(), String>(())
        });
        block_on(futures::future::join_all(writers)).into_iter().collect()
    }

    /// Updates one object repeatedly, stopping at the first version that is not acknowledged.
    pub fn update(
        &mut self,
        host: &TestCluster,
        n_times: u64,
        n_bytes: usize,
    ) -> Result<(), String> {
        const NAME: &str = "updated";
        let access = access(host)?;
        block_on(async {
            let mut connection =
                RestConnection::open(&access).await.map_err(|it| format!("{it:#}"))?;
            for _ in 0..n_times {
                let version = self.versions().get(NAME).map_or(0, |it| it + 1);
                self.put(&mut connection, (NAME, version), n_bytes).await?;
                self.versions().insert(NAME.to_owned(), version);
            }
            Ok(())
        })
    }

    /// Creates one more object, retrying until the host accepts it.
    pub fn write_one(&mut self, host: &TestCluster) -> Result<(), String> {
        retry(|| self.write(host, 1, 100))
            .map_err(|error| format!("the host accepts no writes: {error}"))
    }

    /// Lists the stored version of each object, in pages.
    async fn stored_versions(
        &self,
        access: &ClientAccess,
    ) -> Result<BTreeMap<String, u64>, String> {
        let mut connection = RestConnection::open(access).await.map_err(|it| format!("{it:#}"))?;
        let (mut stored_versions, mut continue_token) = (BTreeMap::new(), String::new());
        loop {
            let page = format!("{}?limit={PAGE_SIZE}&continue={continue_token}", self.path());
            let reply =
                connection.send(&RestRequest::get(&page)).await.map_err(|it| format!("{it:#}"))?;
            if !reply.is_ok() {
                return Err(reply.text());
            }
            let list = reply.json();
            let items = list["items"].as_array().ok_or("the list response has no items")?.iter();
            stored_versions.extend(items.filter_map(|it| {
                let text = it["data"]["text"].as_str().unwrap_or("0");
                let version = text.split(' ').next()?.parse().unwrap_or(0);
                Some((it["metadata"]["name"].as_str()?.to_owned(), version))
            }));
            continue_token = list["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
            if continue_token.is_empty() {
                return Ok(stored_versions);
            }
        }
    }

    /// Checks that the host has every acknowledged write.
    pub fn check(&self, host: &TestCluster) -> Result<(), String> {
        let stored = retry(|| block_on(self.stored_versions(&access(host)?)))
            .map_err(|error| format!("the host serves no reads: {error}"))?;
        let is_lost = |it: &(&String, &u64)| {
            stored.get(it.0).is_none_or(|stored_version| stored_version < it.1)
        };
        let versions = self.versions();
        let lost: Vec<&String> = versions.iter().filter(is_lost).map(|it| it.0).collect();
        match lost.first() {
            None => Ok(()),
            Some(first) => Err(format!(
                "{} of {} acknowledged objects are lost; the first is {first}",
                lost.len(),
                versions.len()
            )),
        }
    }

    /// Whether the host has the most recently created object.
    pub fn has_latest_object(&self, host: &TestCluster) -> bool {
        let Some(access) = access(host).ok() else { return false };
        let last = format!("{}/o{}", self.path(), self.versions().len() - 1);
        block_on(async {
            let Ok(mut connection) = RestConnection::open(&access).await else { return false };
            connection.send(&RestRequest::get(&last)).await.is_ok_and(|it| it.is_ok())
        })
    }
}

fn access(host: &TestCluster) -> Result<ClientAccess, String> {
    ClientAccess::from_kubeconfig(&host.kubeconfig())
        .map_err(|it| format!("failed to read the kubeconfig: {it:#}"))
}

fn retry<T>(mut attempt: impl FnMut() -> Result<T, String>) -> Result<T, String> {
    let timeout = PollTimeout::new(WAIT_TIMEOUT);
    loop {
        match attempt() {
            Err(_) if !timeout.is_expired() => timeout.pause(),
            result => return result,
        }
    }
}
