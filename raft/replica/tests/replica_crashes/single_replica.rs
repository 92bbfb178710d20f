//! Crash-point test: one replica writes, checkpoints and compacts, and loses power at each disk operation in turn.
//!
//! Each time it must restart, repeatedly, with all acknowledged writes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

use futures::future::{Either, select};
use kactor_protocol::store::Propose;
use kactor_protocol::time::{Deadline, Timestamp};
use kactor_replica::state_db::InMemoryStateDb;
use kactor_replica::{NoPeers, Replica, ReplicaStartError};
use kactor_runtime::env::Env;
use kactor_sim_world::SimWorld;
use kactor_state::Command;

use crate::replica_crashes::power_switch::PowerSwitch;
use crate::replica_crashes::{config, key, put};

const FAR_DEADLINE: Deadline = Deadline(u64::MAX >> 1);
const KEYS: u64 = 5;

/// The last acknowledged and the last attempted value of each key.
type WriteHistory = RefCell<BTreeMap<u64, (Option<String>, String)>>;

async fn start(env: &Env, state_db: &InMemoryStateDb) -> Result<Replica, ReplicaStartError> {
    let mut config = config("c1");
    config.segment_bytes = 16 << 10;
    let state_db = Box::new(state_db.clone());
    let replica = Replica::start(env.clone(), config, state_db, Arc::new(NoPeers)).await?;
    let mut leadership = replica.store().leadership();
    // Wait until the replica is the leader.
    while leadership.current().local_epoch.is_none() {
        if leadership.changed().await.is_none() {
            std::future::pending::<()>().await; // The disk failed; the test aborts this task.
        }
    }
    Ok(replica)
}

/// Overwrites a few keys, so that compaction and journal purging have work to do.
async fn run_workload(env: &Env, state_db: &InMemoryStateDb, history: &WriteHistory) {
    let Ok(replica) = start(env, state_db).await else { return };
    let store = replica.store();
    for round in 0..24_u64 {
        let (key_id, text) = (round % KEYS, format!("{round}-{}", "x".repeat(2000)));
        history.borrow_mut().entry(key_id).or_default().1.clone_from(&text);
        if store.propose(Propose::single_write(put(key_id, &text)), FAR_DEADLINE).await.is_err() {
            return;
        }
        history.borrow_mut().insert(key_id, (Some(text.clone()), text));
        if round % 6 == 5 {
            let compact = Command::Compact { now: Timestamp(round), revision: store.revision() };
            if store.submit(compact, FAR_DEADLINE).await.is_err()
                || replica.checkpoint().await.is_err()
            {
                return;
            }
        }
    }
    replica.stop().await;
}

/// Cuts the power at operation `crash_point`. Returns the number of operations if that point was never reached.
fn run_with_crash_at(crash_point: u64) -> Option<u64> {
    SimWorld::run(crash_point, |world| async move {
        let host = world.host("n1");
        let (power, state_db, history) =
            (PowerSwitch::new(), InMemoryStateDb::default(), WriteHistory::default());
        let env = power.wrap_env(host.env());
        power.cut_after(crash_point);
        let completed =
            match select(pin!(run_workload(&env, &state_db, &history)), pin!(power.wait_off()))
                .await
            {
                Either::Left(_) => !power.is_off(),
                Either::Right(_) => false,
            };
        let n_operations = power.n_operations();
        for restart in 0..2 {
            host.crash().await;
            power.restore();
            let replica = start(&env, &state_db).await;
            let replica =
                replica.unwrap_or_else(|e| panic!("operation {crash_point}, start {restart}: {e}"));
            for (key_id, (acknowledged, attempted)) in history.borrow().iter() {
                let found = replica.store().get(&key(*key_id));
                let found = found.map(|it| String::from_utf8(it.value.body.to_vec()).unwrap());
                let is_present = found == *acknowledged || found.as_ref() == Some(attempted);
                assert!(
                    is_present,
                    "operation {crash_point}, start {restart}: p{key_id} is {found:?}"
                );
            }
            let write = put(restart, "written after restart");
            replica.store().propose(Propose::single_write(write), FAR_DEADLINE).await.unwrap();
            let text = "written after restart".to_owned();
            history.borrow_mut().insert(restart, (Some(text.clone()), text));
        }
        completed.then_some(n_operations)
    })
}

#[test]
fn survives_power_loss_at_every_disk_operation() {
    let n_operations = run_with_crash_at(u64::MAX - 1).expect("the baseline run completes");
    assert!(n_operations > 100, "only {n_operations} operations, too few to be meaningful");
    for crash_point in 0..n_operations {
        assert_eq!(
            run_with_crash_at(crash_point),
            None,
            "power loss before operation {crash_point} of {n_operations}"
        );
    }
}
