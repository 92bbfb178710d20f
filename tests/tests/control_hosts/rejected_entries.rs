//! An administrator can reject a Raft log entry that no kactor can apply, but no other entry.
//!
//! In the output of `kactor status -o json`, the field `wrong` is the summary of the host's problems.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kactor_protocol::ids::{Revision, Uid};
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Deadline;
use kactor_replica::data_dir::read_identity;
use kactor_replica::state_db::{CheckpointMeta, FileStateDb, StateDb};
use kactor_replica::{NoPeers, Replica, ReplicaConfig};
use kactor_runtime::env::{Env, HostRuntime};
use kactor_state::{ClusterState, MetaRecord};

use super::recovery::assert_fails;
use super::*;

/// The number of revisions left before the counter overflows, so that a larger transaction cannot be applied.
const REVISIONS_LEFT: u64 = 125;

fn put(name: &str) -> Write {
    let value = StoreValue { storage_version: 1, flags: 0, uid: Uid::from("u"), body: "{}".into() };
    let key = Key::new("", "configmaps", "default", name).unwrap();
    Write::Put { key, precondition: Precondition::None, value, expires_at: None }
}

fn open(dir: &Path) -> FileStateDb {
    FileStateDb::open(&dir.join("applied")).unwrap()
}

async fn start(env: &Env, dir: &Path) -> Replica {
    let identity = read_identity(env.disk.as_ref(), dir).unwrap().unwrap();
    let config = ReplicaConfig::new(identity, dir.to_owned());
    let state_db = Box::new(open(dir));
    Replica::start(env.clone(), config, state_db, Arc::new(NoPeers)).await.unwrap()
}

/// Appends to a stopped host's log an entry that no replica can apply, and returns the entry's index.
async fn append_unappliable_entry(env: &Env, dir: &Path) -> u64 {
    let replica = start(env, dir).await;
    replica.checkpoint().await.unwrap();
    replica.stop().await;
    {
        let mut state_db = open(dir);
        let loaded = state_db.load().unwrap().unwrap();
        let revision = Revision(u64::MAX - REVISIONS_LEFT);
        let meta = MetaRecord { revision, ..loaded.state.meta_record() };
        let state = ClusterState::from_records(meta.clone(), loaded.state.version_records());
        state_db.replace(&state.unwrap(), &CheckpointMeta { state: meta, ..loaded.meta }).unwrap();
    }
    let replica = start(env, dir).await;
    let deadline = || Deadline::after(env.monotonic(), Duration::from_secs(60));
    replica.store().propose(Propose::single_write(put("kept")), deadline()).await.unwrap();
    let writes = (0..=REVISIONS_LEFT).map(|nth| put(&format!("lost-{nth}"))).collect();
    let large = Propose { writes, ..Propose::single_write(put("lost")) };
    replica.store().propose(large, deadline()).await.unwrap_err();
    let apply_failure = replica.store().status().apply_failure.unwrap();
    replica.stop().await;
    apply_failure.index
}

/// Appends such an entry to the log in a stopped host's data directory, and returns its index.
pub fn break_log(data_dir: &Path) -> u64 {
    let runtime = HostRuntime::start();
    let (env, dir) = (runtime.env().clone(), data_dir.join("store"));
    runtime.block_on(async move { append_unappliable_entry(&env, &dir).await }).unwrap()
}

#[test]
fn only_an_unappliable_entry_can_be_rejected() {
    let mut host = TestCluster::start(NodeRuntime::None);
    host.kill();
    let index = break_log(&host.data_dir());
    let reject = |host: &TestCluster, index: u64, extra_args: &[&str]| {
        host.kactor(&[&["recover", "--reject-entry", &index.to_string()], extra_args].concat())
    };
    let file = host.dir().join("all.snapshot");
    let save =
        |host: &TestCluster| host.kactor(&["snapshot", "save", "--force", file.to_str().unwrap()]);
    let stop_message = format!("stopped because it failed to apply entry {index}");
    let saved = save(&host).combined();
    assert!(saved.contains(&stop_message) && saved.contains("may be missing"), "{saved}");
    assert_fails(&reject(&host, index - 1, &["--yes"]), &["can apply entry", "kactor up"]);
    assert_fails(&reject(&host, index + 1000, &["--yes"]), &["no entry", "its log ends at"]);
    assert_fails(&reject(&host, 1, &["--yes"]), &["already applied on this host"]);
    assert_fails(&reject(&host, index, &[]), &["not a terminal", "--yes"]);

    host.spawn();
    let advice = format!("stop one control host and run `kactor recover --reject-entry {index}`");
    wait_until("status names the entry", || match status(&host)?["wrong"].to_string() {
        problem if problem.contains(&advice) => Ok(()),
        problem => Err(problem),
    });
    host.kill();
    let rejected = reject(&host, index, &["--yes"]);
    assert!(rejected.is_ok(), "{}", rejected.combined());
    assert!(!rejected.combined().contains("panicked"), "{}", rejected.combined());
    assert!(rejected.stdout.contains("put configmaps default/lost-0"), "{}", rejected.stdout);
    assert_fails(&reject(&host, index, &["--yes"]), &["already rejected"]);
    let saved = save(&host);
    assert!(saved.is_ok() && !saved.combined().contains("may be missing"), "{}", saved.combined());

    host.restart();
    block_on(write(&host, "after")).unwrap();
    assert!(block_on(read(&host, "lost-0")).is_err());
    let problem = status(&host).unwrap()["wrong"].to_string();
    assert!(!problem.contains("entry"), "{problem}");
}
