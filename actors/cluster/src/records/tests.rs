//! Tests for the host and join token records on an in-memory store, including concurrent writers.

use std::sync::atomic::Ordering;

use kactor_runtime::env::Env;
use kactor_store::{Command, CommandOutcome, Log, LogStatus};

use super::*;
use crate::token::TTL_MAX;

/// Higher than the feature level (the version of the Raft log commands) of any cluster in these tests.
const LEVEL: u32 = 100;
const TIMEOUT: Duration = Duration::from_secs(5);

fn records() -> ClusterRecords {
    ClusterRecords::new(Store::in_memory(Env::host()), "c".to_owned())
}

fn deadline(records: &ClusterRecords) -> Deadline {
    Deadline::after(records.store.env().monotonic(), TIMEOUT)
}

async fn token(records: &ClusterRecords, role: TokenRole, uses: u32) -> Token {
    let spec = (role, Duration::from_secs(60), uses);
    records.create_token(KeyHash::of(b"ca"), spec, deadline(records)).await.unwrap()
}

fn joining_host(name: &str, token: &Token) -> JoiningHost {
    let port = 6000 + name.bytes().map(u16::from).sum::<u16>();
    JoiningHost {
        host: HostId::new(name).unwrap(),
        key_hash: KeyHash::of(name.as_bytes()),
        secret_hash: token.secret_hash(),
        address: ([192, 0, 2, 1], port).into(),
        version: "0.1.0".into(),
        feature_level: LEVEL,
        worker_unsupported: None,
    }
}

async fn join(
    records: &ClusterRecords,
    name: &str,
    token: &Token,
) -> Result<HostRecord, RecordError> {
    let voters = [FIRST_REPLICA].into();
    records.join(&joining_host(name, token), &token.id, &voters, deadline(records)).await
}

#[tokio::test]
async fn concurrent_joins_get_distinct_replica_ids() {
    let records = records();
    let token = token(&records, TokenRole::Control, 10).await;
    let (b, c) = tokio::join!(join(&records, "b", &token), join(&records, "c", &token));
    let ids = [b.unwrap().replica.unwrap().0, c.unwrap().replica.unwrap().0];
    assert_eq!(BTreeSet::from(ids), BTreeSet::from([2, 3]), "ID 1 belongs to the first host");
    assert_eq!(records.hosts().len(), 2);
    let error = join(&records, "d", &token).await.unwrap_err().to_string();
    assert!(error.contains("(b, c)") && error.contains("kactor leave"), "{error}");
}

#[tokio::test]
async fn single_use_token_admits_one_of_many_concurrent_joins() {
    let records = records();
    let token = token(&records, TokenRole::Worker, 1).await;
    let joins = ["a", "b", "c", "d"].map(|name| join(&records, name, &token));
    let outcomes = futures::future::join_all(joins).await;
    assert_eq!(outcomes.iter().filter(|it| it.is_ok()).count(), 1, "{outcomes:?}");
    assert_eq!(records.hosts().len(), 1);
    let (_, stored) = records.tokens().pop().unwrap();
    assert_eq!(stored.used_by.len(), 1);
    assert_eq!(stored.secret_hash, token.secret_hash(), "only the hash of the secret is stored");
}

#[tokio::test]
async fn revoked_token_is_rejected_and_unknown_token_cannot_be_revoked() {
    let records = records();
    let token = token(&records, TokenRole::Any, 10).await;
    assert!(records.revoke_token(&token.id, deadline(&records)).await.unwrap());
    assert!(!records.revoke_token("00000000", deadline(&records)).await.unwrap());
    let error = join(&records, "b", &token).await.unwrap_err();
    assert!(matches!(error, RecordError::Rejected(JoinRejection::RevokedToken)), "{error}");
}

#[tokio::test]
async fn rejects_tokens_with_invalid_ttl_or_uses() {
    let records = records();
    let create = |ttl, uses| {
        let spec = (TokenRole::Any, ttl, uses);
        let (records, deadline_at) = (records.clone(), deadline(&records));
        async move { records.create_token(KeyHash::of(b"ca"), spec, deadline_at).await }
    };
    for (ttl, uses) in [(Duration::ZERO, 1), (TTL_MAX + TIMEOUT, 1), (TIMEOUT, 0), (TIMEOUT, 1001)]
    {
        assert!(create(ttl, uses).await.is_err(), "{ttl:?} {uses}");
    }
    assert!(records.tokens().is_empty());
}

#[tokio::test]
async fn update_host_skips_no_op_writes_and_rejects_unknown_hosts() {
    let records = records();
    let token = token(&records, TokenRole::Any, 10).await;
    let host = HostId::new("b").unwrap();
    let new_address = ([192, 0, 2, 99], 6443).into();
    let unknown =
        records.update_host(&host, |it| it.address = new_address, None, deadline(&records));
    assert!(unknown.await.is_err());
    join(&records, "b", &token).await.unwrap();
    for _ in 0..2 {
        let updated =
            records.update_host(&host, |it| it.address = new_address, None, deadline(&records));
        updated.await.unwrap();
    }
    assert_eq!(records.host(&host).unwrap().address, new_address);
    let before = records.store.revision();
    records
        .update_host(&host, |it| it.address = new_address, None, deadline(&records))
        .await
        .unwrap();
    assert_eq!(records.store.revision(), before, "a no-op update must not write");
}

#[tokio::test]
async fn last_control_host_cannot_leave_and_only_leader_deletes_hosts() {
    let records = records();
    let token = token(&records, TokenRole::Any, 10).await;
    join(&records, "b", &token).await.unwrap();
    let (b, c) = (HostId::new("b").unwrap(), HostId::new("c").unwrap());
    let error = records.leave(&b, deadline(&records)).await.unwrap_err().to_string();
    assert!(error.contains("only control host"), "{error}");
    join(&records, "c", &token).await.unwrap();
    records.leave(&b, deadline(&records)).await.unwrap();
    assert!(records.host(&b).unwrap().leaving);
    assert!(records.leave(&c, deadline(&records)).await.is_err(), "b is no longer counted");
    let old = LeaderEpoch(records.store.leader_epoch().0 - 1);
    assert!(
        records.delete_host(&b, old, deadline(&records)).await.is_err(),
        "a deposed leader must not delete hosts"
    );
    records.delete_host(&b, records.store.leader_epoch(), deadline(&records)).await.unwrap();
    assert_eq!(records.host(&b), None);
}

#[tokio::test]
async fn min_host_level_blocks_older_hosts_but_keeps_existing_ones() {
    let records = records();
    let token = token(&records, TokenRole::Worker, 10).await;
    let deadline_at = deadline(&records);
    let level = records.store.shared_state().read().feature_level();
    let older = |name: &str| JoiningHost { feature_level: level - 1, ..joining_host(name, &token) };
    let newer = |name: &str| JoiningHost { feature_level: level + 1, ..joining_host(name, &token) };
    let voters = BTreeSet::from([FIRST_REPLICA]);
    let error = records.join(&older("a"), &token.id, &voters, deadline_at).await.unwrap_err();
    assert!(error.to_string().contains("upgrade it"), "{error}");
    records.join(&newer("a"), &token.id, &voters, deadline_at).await.unwrap();
    let racing = joining_host("b", &token);
    records
        .join(&JoiningHost { feature_level: level, ..racing }, &token.id, &voters, deadline_at)
        .await
        .unwrap();
    let epoch = records.store.leadership().current().local_epoch.unwrap();
    records.set_min_host_level(level + 1, epoch, deadline_at).await.unwrap();
    assert_eq!(records.min_host_level(), level + 1);
    let (a, b) = (HostId::new("a").unwrap(), HostId::new("b").unwrap());
    let error = records
        .update_host(&a, |it| it.feature_level = level, None, deadline_at)
        .await
        .unwrap_err();
    assert!(matches!(error, RecordError::Rejected(JoinRejection::TooOld { .. })), "{error}");
    let updated =
        records.update_host(&b, |it| it.version = "0.1.1".into(), None, deadline_at).await.unwrap();
    assert_eq!((updated.feature_level, updated.version.as_str()), (level, "0.1.1"));
    let late = JoiningHost { feature_level: level, ..joining_host("c", &token) };
    records.join(&late, &token.id, &voters, deadline_at).await.unwrap_err();
    records.set_min_host_level(level, epoch, deadline_at).await.unwrap();
    records.join(&late, &token.id, &voters, deadline_at).await.unwrap();
}

#[tokio::test]
async fn readmit_assigns_new_replica_id_each_time() {
    let records = records();
    let token = token(&records, TokenRole::Control, 10).await;
    let joined = join(&records, "b", &token).await.unwrap();
    let restored = ClusterRecords::new(records.store().clone(), "new-cluster".to_owned());
    let host = HostId::new("b").unwrap();
    let info = HostInfo {
        address: joined.address,
        version: "0.2.0".into(),
        feature_level: joined.feature_level,
        started_at: Timestamp(7),
    };
    let cluster_level = records.store().shared_state().read().feature_level();
    let older = HostInfo { feature_level: cluster_level - 1, ..info.clone() };
    let error = restored.readmit(&host, &older, deadline(&records)).await.unwrap_err();
    assert!(matches!(error, RecordError::Rejected(JoinRejection::TooOld { .. })), "{error}");
    let first = restored.readmit(&host, &info, deadline(&records)).await.unwrap();
    // Retry, as if the response had been lost.
    let second = restored.readmit(&host, &info, deadline(&records)).await.unwrap();
    assert!(joined.replica.unwrap() < first && first < second, "{first:?} {second:?}");
    let record = restored.host(&host).unwrap();
    assert_eq!((record.replica, record.cluster.as_str()), (Some(second), "new-cluster"));
    assert_eq!((record.key_hash, record.version.as_str()), (joined.key_hash, "0.2.0"));
    let unknown = HostId::new("z").unwrap();
    let error = restored.readmit(&unknown, &info, deadline(&records)).await.unwrap_err();
    assert!(matches!(error, RecordError::Invalid { .. }), "{error}");
    let name = HostId::new("a").unwrap();
    let error = restored.leave(&name, deadline(&records)).await.unwrap_err().to_string();
    assert!(error.contains("a is not a member"), "{error}");
}

/// Writes a record in a newer format.
async fn write_newer(records: &ClusterRecords, key: &Key, body: &str) {
    let uid = records.store.get(key).map_or("new".to_owned().into(), |it| it.value.uid);
    let body = Bytes::from(body.to_owned());
    let value = StoreValue { storage_version: FORMAT + 1, flags: 0, uid, body };
    let write =
        Write::Put { key: key.clone(), precondition: Precondition::None, value, expires_at: None };
    records.commit(None, Vec::new(), vec![write], deadline(records)).await.unwrap();
}

#[tokio::test]
async fn newer_records_are_preserved_and_errors_name_required_version() {
    let records = records();
    let token = token(&records, TokenRole::Worker, 10).await;
    join(&records, "b", &token).await.unwrap();
    let (b, deadline_at) = (HostId::new("b").unwrap(), deadline(&records));
    let key = HostRecord::key(&b).unwrap();
    let newer_body = r#"{"version":"0.9.0","role":"witness"}"#;
    write_newer(&records, &key, newer_body).await;
    assert!(records.unreadable_hosts().contains_key(&b));
    assert!(records.hosts().contains_key(&b), "connections to the host must be kept");
    let epoch = records.store.leader_epoch();
    let new_address = ([192, 0, 2, 99], 6443).into();
    for error in [
        join(&records, "b", &token).await.err(),
        records.update_host(&b, |it| it.address = new_address, None, deadline_at).await.err(),
        records.leave(&b, deadline_at).await.err(),
        records.delete_host(&b, epoch, deadline_at).await.err(),
    ] {
        let message = error.unwrap().to_string();
        assert!(message.contains("format 2") && message.contains("use kactor 0.9.0"), "{message}");
    }
    assert_eq!(records.store.get(&key).unwrap().value.body, newer_body);
    // A replica ID counter in a newer format is not overwritten either, because an ID must never be reused.
    write_newer(&records, &next_replica_key().unwrap(), r#"{"after":7}"#).await;
    let error = join(&records, "c", &token).await.unwrap_err().to_string();
    assert!(error.contains("use a newer kactor"), "{error}");
    // A record that becomes readable again is no longer excluded.
    let body = serde_json::to_vec(&cached_record(&records, "b")).unwrap();
    let uid = records.store.get(&key).unwrap().value.uid;
    let value = StoreValue { storage_version: FORMAT, flags: 0, uid, body: Bytes::from(body) };
    let write = Write::Put { key, precondition: Precondition::None, value, expires_at: None };
    records.commit(None, Vec::new(), vec![write], deadline_at).await.unwrap();
    assert!(records.unreadable_hosts().is_empty());
}

/// Returns the last readable version of the record.
fn cached_record(records: &ClusterRecords, name: &str) -> HostRecord {
    records.hosts()[&HostId::new(name).unwrap()].clone()
}

#[tokio::test]
async fn host_is_pending_until_it_announces_itself() {
    let records = records();
    let token = token(&records, TokenRole::Worker, 1).await;
    let joined = join(&records, "b", &token).await.unwrap();
    assert!(joined.is_pending);
    let info = HostInfo {
        address: joined.address,
        version: joined.version.clone(),
        feature_level: joined.feature_level,
        started_at: joined.started_at,
    };
    let (host, deadline_at) = (HostId::new("b").unwrap(), deadline(&records));
    let updated =
        records.update_host(&host, |it| info.write_to(it), None, deadline_at).await.unwrap();
    assert!(!updated.is_pending);
}

/// What a leader that steps down has done with the write whose reply is lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LostWrite {
    Dropped,
    Committed,
    HostRemoved,
}

/// Loses the reply to the first write.
struct SteppingDownLog {
    inner: ClusterRecords,
    lost: LostWrite,
    has_stepped_down: AtomicBool,
}

#[async_trait::async_trait]
impl Log for SteppingDownLog {
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        let (records, store) = (&self.inner, &self.inner.store);
        if self.has_stepped_down.swap(true, Ordering::Relaxed) {
            return store.submit(command, deadline).await;
        }
        if self.lost != LostWrite::Dropped {
            store.submit(command, deadline).await?;
        }
        if self.lost == LostWrite::HostRemoved {
            let key = HostRecord::key(&HostId::new("b").unwrap()).unwrap();
            let writes = vec![Write::Delete { key, precondition: Precondition::None }];
            records.commit(None, Vec::new(), writes, deadline).await?;
        }
        Err(ProposeError::Timeout)
    }

    async fn read_index(&self, _: Deadline) -> Result<u64, ReadError> {
        Ok(self.inner.store.shared_state().read().applied_index())
    }

    fn status(&self) -> LogStatus {
        self.inner.store.status()
    }
}

#[tokio::test]
async fn host_leaves_although_the_leader_steps_down_before_its_reply() {
    for lost in [LostWrite::Dropped, LostWrite::Committed, LostWrite::HostRemoved] {
        let inner = records();
        let token = token(&inner, TokenRole::Control, 2).await;
        for name in ["b", "c"] {
            join(&inner, name, &token).await.unwrap();
        }
        let (env, state) = (inner.store.env().clone(), inner.store.shared_state().clone());
        let log = SteppingDownLog { inner, lost, has_stepped_down: AtomicBool::new(false) };
        let records = ClusterRecords::new(Store::new(env, state, Arc::new(log)), "c".to_owned());
        let host = HostId::new("b").unwrap();
        records.leave(&host, deadline(&records)).await.unwrap();
        let is_leaving = records.find_host(&host).unwrap().map(|it| it.leaving);
        assert_eq!(is_leaving, (lost != LostWrite::HostRemoved).then_some(true), "{lost:?}");
    }
}
