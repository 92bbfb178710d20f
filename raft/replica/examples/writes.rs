//! Measures the durable writes per second of one in-process replica, with 1, 64 and 1,000 clients writing 512 bytes
//! each.
//!
//! Run `cargo run --release -p kactor-replica --example writes -- DIR`. The network benchmarks are in `tests/benches`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kactor_protocol::ids::Uid;
use kactor_protocol::store::{Key, Precondition, Propose, StoreValue, Write};
use kactor_protocol::time::Deadline;
use kactor_replica::data_dir::ReplicaIdentity;
use kactor_replica::state_db::FileStateDb;
use kactor_replica::{NoPeers, Replica, ReplicaConfig};
use kactor_runtime::env::{Env, HostRuntime};
use kactor_store::Store;

const RUN_DURATION: Duration = Duration::from_secs(5);

fn put(client: usize, nth: u64) -> Propose {
    Propose::single_write(Write::Put {
        key: Key::new("", "bench", "default", &format!("c{client}-{}", nth % 100))
            .expect("the key is valid"),
        precondition: Precondition::None,
        value: StoreValue {
            storage_version: 1,
            flags: 0,
            uid: Uid::from("u"),
            body: Bytes::from(nth.to_le_bytes().repeat(64)),
        },
        expires_at: None,
    })
}

async fn client(env: &Env, store: &Store, nth: usize) -> u64 {
    let run_until = env.monotonic() + RUN_DURATION;
    let mut n_done = 0;
    while env.monotonic() < run_until {
        let deadline = Deadline::after(env.monotonic(), Duration::from_secs(30));
        store.propose(put(nth, n_done), deadline).await.expect("the write succeeds");
        n_done += 1;
    }
    n_done
}

fn main() {
    let dir = std::env::args().nth(1).expect("usage: writes DIR");
    let dir = std::path::PathBuf::from(dir);
    let runtime = HostRuntime::with_http_executors(1);
    let env = runtime.env().clone();
    let bench = async {
        let state_db =
            Box::new(FileStateDb::open(&dir.join("applied")).expect("the database opens"));
        let identity = ReplicaIdentity { cluster: "bench".into(), replica: 1 };
        let config = ReplicaConfig::new(identity, dir.clone());
        let replica = Replica::start(env.clone(), config, state_db, Arc::new(NoPeers)).await;
        let replica = replica.expect("the replica starts");
        let mut leadership = replica.store().leadership();
        // Wait until the replica is the leader.
        while leadership.current().local_epoch.is_none() {
            leadership.changed().await;
        }
        for n_clients in [1, 64, 1000] {
            let syncs_before = replica.store().status().n_syncs;
            let clients = (0..n_clients).map(|nth| client(&env, replica.store(), nth));
            let n_writes: u64 = futures::future::join_all(clients).await.into_iter().sum();
            let syncs = replica.store().status().n_syncs - syncs_before;
            println!(
                "{n_clients:>5} clients: {:>8} writes/s, {syncs} syncs",
                n_writes / RUN_DURATION.as_secs()
            );
        }
        replica.stop().await;
    };
    runtime.block_on(bench).expect("the event loop starts");
}
