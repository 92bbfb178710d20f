//! Proves that this control host's key files are the cluster's before it writes with them.
//!
//! A record in the store holds the fingerprints of the cluster's keys. Clusters from earlier versions have no record,
//! and one of their hosts may already have other keys. So each control host first claims its own fingerprints, and
//! those that a majority claims become the cluster's for good. A restore or a recovery starts a new record.
//!
//! Verified keys get a copy (`data_dir/copies.rs`), which vouches for them at later starts.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use kactor_api::{Api, INTERNAL_GROUP, KeyTrust};
use kactor_cluster::host::KeyHash;
use kactor_cluster::records::ClusterRecords;
use kactor_data_dir::DataDir;
use kactor_data_dir::copies::{Copies, ProtectedFile};
use kactor_data_dir::integrity::CLUSTER_KEY_REMEDY;
use kactor_pki::Pki;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Deadline;
use kactor_protocol::{ErrorChain, HostId};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};
use kactor_runtime::watch;
use kactor_store::StoredObject;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

const TASK: TaskSpec = TaskSpec::new(
    "key-proof",
    Executor::Control,
    "compares the host's keys with the cluster's, and keeps their copies",
)
.quiet();
/// The format of the record, stored in `storage_version`.
const FORMAT: u16 = 1;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const COPY_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The fingerprint of each key, by the name of its file.
type Fingerprints = BTreeMap<String, KeyHash>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct KeyRecord {
    cluster: String,
    agreed: Option<Fingerprints>,
    /// By host; empty once there is an agreement.
    claims: BTreeMap<String, Fingerprints>,
}

impl KeyRecord {
    fn with_claim(mut self, host: &str, own: &Fingerprints, control_hosts: &[String]) -> Self {
        self.claims.retain(|it, _| control_hosts.contains(it));
        self.claims.insert(host.to_owned(), own.clone());
        let n_hosts = control_hosts.iter().filter(|it| *it != host).count() + 1;
        if 2 * self.claims.values().filter(|it| *it == own).count() > n_hosts {
            (self.agreed, self.claims) = (Some(own.clone()), BTreeMap::new());
        }
        self
    }
}

/// The names of the files whose keys differ.
fn differing_files<'a>(own: &'a Fingerprints, other: &Fingerprints) -> Vec<&'a str> {
    let differs =
        |(name, hash): &(&String, &KeyHash)| other.get(*name).is_some_and(|it| it != *hash);
    own.iter().filter(differs).map(|it| it.0.as_str()).collect()
}

/// The keys that a host has loaded, with the files that they came from.
pub struct LoadedKeys {
    fingerprints: Fingerprints,
    files: Vec<(ProtectedFile, Vec<u8>)>,
}

impl LoadedKeys {
    /// `pki` must be the one of `ca.key`, before any rotation. `ca.crt` must match that key anyway.
    pub fn new(dir: &DataDir, pki: &Pki, secrets_key: &[u8]) -> anyhow::Result<Self> {
        let fingerprint = |(file, key): (ProtectedFile, &[u8])| {
            (
                file.name().to_owned(),
                KeyHash::of(&[&b"kactor key fingerprint, 1"[..], key].concat()),
            )
        };
        let keys: [(ProtectedFile, &[u8]); 3] = [
            (ProtectedFile::CaKey, &pki.keyring_key()),
            (ProtectedFile::TokenKey, &pki.token_key_pkcs8()),
            (ProtectedFile::SecretsKey, secrets_key),
        ];
        let read = |file: ProtectedFile| {
            let path = file.path(dir);
            let content = std::fs::read(&path);
            Ok((file, content.with_context(|| format!("failed to read {}", path.display()))?))
        };
        let files = ProtectedFile::CLUSTER_KEYS.into_iter().map(read);
        let files = files.collect::<anyhow::Result<_>>()?;
        Ok(Self { fingerprints: keys.into_iter().map(fingerprint).collect(), files })
    }
}

pub struct KeyProof {
    api: Api,
    records: ClusterRecords,
    dir: DataDir,
    host: HostId,
    keys: LoadedKeys,
    /// Whether the keys were verified at an earlier start, or were created with the cluster just now.
    is_vouched_for: bool,
    problem: Mutex<Option<String>>,
    /// Why the record was not written, until the task reports it.
    write_error: Mutex<Option<TaskError>>,
}

/// The result of one comparison with the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProofState {
    /// The store could not be read.
    Unknown,
    /// The cluster has not agreed on its keys yet.
    Pending,
    Verified,
}

struct KeyProofTask {
    proof: Arc<KeyProof>,
    fatal_error: watch::Sender<Option<String>>,
    state: ProofState,
}

impl Task for KeyProofTask {
    async fn activate(&mut self) -> TaskResult {
        if self.state == ProofState::Verified {
            // The check of the files leaves these copies alone, because it cannot tell a wrong key.
            self.proof.save_copies().await;
            return Ok(Next::After(COPY_CHECK_INTERVAL));
        }
        match self.proof.step().await {
            Ok(state) => self.state = state,
            Err(error) => {
                self.fatal_error.send_replace(Some(format!("{error:#}")));
                return Ok(Next::Stop);
            }
        }
        let is_verified = self.state == ProofState::Verified;
        if let Some(error) = self.proof.write_error.lock().take().filter(|_| !is_verified) {
            return Err(error.retry_after(RETRY_INTERVAL));
        }
        Ok(Next::After(if is_verified { COPY_CHECK_INTERVAL } else { RETRY_INTERVAL }))
    }

    fn state(&self) -> kactor_json::Value {
        kactor_json::json!({ "proof": format!("{:?}", self.state), "problem": self.proof.problem() })
    }
}

impl KeyProof {
    /// Keeps the API from using the keys, unless they are known to be the cluster's.
    pub fn new(
        api: &Api,
        records: &ClusterRecords,
        (dir, host): (&DataDir, &HostId),
        keys: LoadedKeys,
        is_new_cluster: bool,
    ) -> Arc<Self> {
        let (copies, cluster) = (Copies::lock(dir), Some(records.cluster()));
        let has_copies =
            keys.files.iter().all(|(file, it)| copies.read(*file, cluster).as_ref() == Some(it));
        let is_vouched_for = is_new_cluster || has_copies;
        if !is_vouched_for {
            api.set_key_trust(KeyTrust::Unverified);
        }
        let (api, records, dir, host) = (api.clone(), records.clone(), dir.clone(), host.clone());
        Arc::new(Self {
            api,
            records,
            dir,
            host,
            keys,
            is_vouched_for,
            problem: Mutex::default(),
            write_error: Mutex::default(),
        })
    }

    /// Completes once the keys have been compared with what the cluster knows. Fails if they are not the cluster's.
    pub async fn compare(self: &Arc<Self>) -> anyhow::Result<()> {
        while self.step().await? == ProofState::Unknown && !self.is_vouched_for {
            self.api.env().sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until the cluster has agreed on its keys, and then keeps their copies intact. If they are not this host's,
    /// `fatal_error` gets the reason.
    pub fn maintain(self: Arc<Self>, fatal_error: watch::Sender<Option<String>>) {
        self.api.env().clone().start_task(TASK, move || KeyProofTask {
            proof: self.clone(),
            fatal_error: fatal_error.clone(),
            state: ProofState::Unknown,
        });
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    /// Fails if a snapshot with this host's key files might not decrypt its own Secrets. The store must be current.
    pub fn ensure_restorable(&self) -> anyhow::Result<()> {
        let record = self.read_record()?.0;
        if let Some(agreed) = &record.agreed {
            let files = differing_files(&self.keys.fingerprints, agreed).join(" and ");
            ensure!(files.is_empty(), "the key in {files} is not the cluster's");
        } else if self.api.decrypts_no_secret() {
            bail!(self.describe_doubt());
        } else if let Some(disagreement) = self.describe_disagreement(&record) {
            bail!(disagreement);
        }
        // This decrypts the rotated keys.
        self.api.unfinished_rotations().map_err(|it| anyhow!("{}", it.message))?;
        // A key without a copy is not restored when its file changes.
        for (file, loaded) in &self.keys.files {
            let path = file.path(&self.dir);
            ensure!(
                std::fs::read(&path).is_ok_and(|it| it == *loaded),
                "{} has changed since kactor started; {CLUSTER_KEY_REMEDY}",
                path.display()
            );
        }
        Ok(())
    }

    async fn step(self: &Arc<Self>) -> anyhow::Result<ProofState> {
        let store = self.api.store();
        let deadline = Deadline::after(self.api.env().monotonic(), REQUEST_TIMEOUT);
        // An agreement never changes, so only its absence needs a current store.
        if self.read_record()?.0.agreed.is_none() && store.read_index(deadline).await.is_err() {
            return Ok(ProofState::Unknown);
        }
        let (mut record, stored) = self.read_record()?;
        let is_in_doubt = record.agreed.is_none() && self.api.decrypts_no_secret();
        let control_hosts = self.control_hosts();
        // Among several hosts the majority decides: the only Secret may be one that a host with a wrong key wrote.
        if record.agreed.is_none() && (!is_in_doubt || control_hosts.len() > 1) {
            let claimed = record.clone().with_claim(
                self.host.as_str(),
                &self.keys.fingerprints,
                &control_hosts,
            );
            if claimed != record && self.write_record(&claimed, stored, deadline).await {
                record = claimed;
            }
        }
        let (state, trust, problem) = match &record.agreed {
            Some(agreed) => {
                self.ensure_equal(agreed)?;
                self.save_copies().await;
                (ProofState::Verified, KeyTrust::Trusted, None)
            }
            None if is_in_doubt => {
                (ProofState::Pending, KeyTrust::SecretsKeyInDoubt, Some(self.describe_doubt()))
            }
            None => {
                (ProofState::Pending, KeyTrust::Unconfirmed, self.describe_disagreement(&record))
            }
        };
        self.api.set_key_trust(trust);
        let mut current = self.problem.lock();
        if let Some(problem) = problem.as_ref().filter(|_| *current != problem) {
            tracing::error!("{problem}");
        }
        *current = problem;
        Ok(state)
    }

    fn ensure_equal(&self, agreed: &Fingerprints) -> anyhow::Result<()> {
        let files = differing_files(&self.keys.fingerprints, agreed);
        if files.is_empty() {
            return Ok(());
        }
        self.api.set_key_trust(KeyTrust::Unverified);
        // A copy would undo the remedy.
        let copies = Copies::lock(&self.dir);
        ProtectedFile::CLUSTER_KEYS.into_iter().try_for_each(|it| copies.discard(it))?;
        let paths: Vec<String> =
            files.iter().map(|it| self.dir.root().join(it).display().to_string()).collect();
        bail!("the key in {} is not the cluster's; {CLUSTER_KEY_REMEDY}", paths.join(" and "))
    }

    fn describe_doubt(&self) -> String {
        format!(
            "{} decrypts none of the stored Secrets, so this host writes no Secrets; {CLUSTER_KEY_REMEDY}. If the \
             key is lost everywhere, delete the Secrets that cannot be decrypted",
            ProtectedFile::SecretsKey.path(&self.dir).display()
        )
    }

    fn describe_disagreement(&self, record: &KeyRecord) -> Option<String> {
        record.claims.iter().filter(|it| it.0 != self.host.as_str()).find_map(|(host, claim)| {
            let files = differing_files(&self.keys.fingerprints, claim).join(" and ");
            (!files.is_empty()).then(|| {
                format!(
                    "{} and {host} have different keys in {files}; on the host with the wrong ones and \
                     {CLUSTER_KEY_REMEDY}",
                    self.host
                )
            })
        })
    }

    fn control_hosts(&self) -> Vec<String> {
        let hosts = self.records.hosts();
        let control = hosts.iter().filter(|(_, it)| {
            it.is_control_of(self.records.cluster()) && !it.leaving && !it.is_pending
        });
        control.map(|it| it.0.to_string()).collect()
    }

    async fn save_copies(self: &Arc<Self>) {
        let proof = self.clone();
        let save = async move {
            let (copies, cluster) = (Copies::lock(&proof.dir), proof.records.cluster());
            for (file, content) in &proof.keys.files {
                if copies.read(*file, Some(cluster)).as_ref() != Some(content) {
                    copies.save(*file, cluster, content);
                }
            }
        };
        self.api.env().run_on(Executor::Blocking, save).await;
    }

    fn read_record(&self) -> anyhow::Result<(KeyRecord, Option<StoredObject>)> {
        let empty =
            KeyRecord { cluster: self.records.cluster().to_owned(), ..KeyRecord::default() };
        let Some(stored) = self.api.store().get(&record_key()) else { return Ok((empty, None)) };
        let format = stored.value.storage_version;
        let record = serde_json::from_slice(&stored.value.body).ok().filter(|_| format <= FORMAT);
        let record: KeyRecord = record.with_context(|| {
            format!("failed to read the record of the cluster's keys, which has format {format}; upgrade kactor")
        })?;
        Ok((if record.cluster == empty.cluster { record } else { empty }, Some(stored)))
    }

    /// Returns whether the record was written. A host must also start on a full disk.
    async fn write_record(
        &self,
        record: &KeyRecord,
        replaced: Option<StoredObject>,
        deadline: Deadline,
    ) -> bool {
        let (uid, precondition) = match replaced {
            Some(it) => (it.value.uid, Precondition::Revision(it.modified)),
            None => (self.api.env().random_uuid().into(), Precondition::Absent),
        };
        let body = serde_json::to_vec(record).expect("the record serializes to JSON").into();
        let value = StoreValue { storage_version: FORMAT, flags: 0, uid, body };
        let write = Write::Put { key: record_key(), precondition, value, expires_at: None };
        let written = self.api.store().propose(Propose::single_write(write), deadline).await;
        *self.write_error.lock() = written.as_ref().err().map(|it| {
            TaskError::new(format_args!(
                "failed to record the key fingerprints: {}",
                ErrorChain(it)
            ))
        });
        written.is_ok()
    }
}

fn record_key() -> Key {
    Key::new(INTERNAL_GROUP, "cluster", "", "key-fingerprints").expect("the key is valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprints(byte: u8) -> Fingerprints {
        Fingerprints::from([("pki/secrets.key".to_owned(), KeyHash([byte; 32]))])
    }

    #[test]
    fn majority_of_control_hosts_decides() {
        for (hosts, claims, expected) in [
            (&[][..], &[("a", 1)][..], Some(1)),
            (&["a"], &[("a", 1)], Some(1)),
            (&["a", "b"], &[("a", 1), ("b", 2)], None),
            (&["a", "b"], &[("a", 1), ("b", 2), ("b", 1)], Some(1)),
            (&["a", "b", "c"], &[("c", 2), ("c", 2)], None),
            (&["a", "b", "c"], &[("c", 2), ("a", 1)], None),
            (&["a", "b", "c"], &[("c", 2), ("a", 1), ("b", 1)], Some(1)),
            (&["a", "b", "c"], &[("removed", 1), ("a", 1)], None),
        ] {
            let hosts: Vec<String> = hosts.iter().map(|it| (*it).to_owned()).collect();
            let record = claims.iter().fold(KeyRecord::default(), |record, (host, key)| {
                record.with_claim(host, &fingerprints(*key), &hosts)
            });
            assert_eq!(record.agreed, expected.map(fingerprints), "{claims:?} of {hosts:?}");
        }
    }

    #[test]
    fn reads_and_writes_first_format() {
        let golden = include_str!("formats/key-fingerprints.1.json").trim();
        let record = KeyRecord {
            cluster: "c".to_owned(),
            agreed: Some(fingerprints(0x11)),
            claims: BTreeMap::from([("a".to_owned(), fingerprints(0x22))]),
        };
        assert_eq!(serde_json::to_string(&record).unwrap(), golden);
        assert_eq!(serde_json::from_str::<KeyRecord>(golden).unwrap(), record);
    }
}
