//! Tests of the log archive: lagging followers catch up from it, and whatever happens to it costs at most a snapshot.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use kactor_protocol::ids::ReplicaId;
use kactor_protocol::raft::InstallSnapshot;
use kactor_replica::BootstrapMode;
use kactor_replica::archive::{ArchiveConfig, ArchiveFault, ModelArchiveDb};
use kactor_sim_world::SimRng;
use parking_lot::Mutex;

use crate::cluster::harness::{ReplicaCluster, host_of, run};

const N_WRITES: usize = 150;
const BODY_BYTES: usize = 20_000;

/// The fault of each call to any host's archive.
type FaultSwitch = Arc<Mutex<Option<ArchiveFault>>>;

async fn start_three(cluster: &Rc<ReplicaCluster>) -> FaultSwitch {
    let switch = FaultSwitch::default();
    let fault = switch.clone();
    *cluster.new_archive.borrow_mut() = Box::new(move || {
        let fault = fault.clone();
        Some(ArchiveConfig::new(ModelArchiveDb::new(move || *fault.lock())))
    });
    cluster.start_three().await;
    switch
}

fn plain_body(nth: usize) -> Vec<u8> {
    vec![nth as u8; BODY_BYTES]
}

fn random_body(nth: usize) -> Vec<u8> {
    let rng = SimRng::new(nth as u64, "body");
    (0..BODY_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect()
}

/// Writes until the journals of `hosts` have released most of the new entries.
async fn write_burst(cluster: &Rc<ReplicaCluster>, hosts: &[u64], body: fn(usize) -> Vec<u8>) {
    let start = cluster.applied_index(hosts[0]);
    for nth in 0..N_WRITES {
        cluster.write(hosts[0], &format!("{start}-{nth}"), &body(nth)).await.unwrap();
    }
    for id in hosts {
        cluster.replica(*id).checkpoint().await.unwrap();
        let is_released = || cluster.store(*id).status().retained.journal_index > start + 50;
        cluster.wait_until("the journal has released entries", is_released).await;
    }
    cluster.world.sleep(Duration::from_secs(1)).await;
}

/// Restarts a host, and returns whether it needed a snapshot.
async fn catch_up(cluster: &Rc<ReplicaCluster>, id: u64, others: &[u64]) -> bool {
    let chunks = cluster.interceptor.record::<InstallSnapshot>();
    cluster.restart(id).await;
    cluster.assert_converged(&[others, &[id]].concat()).await;
    !chunks.lock().is_empty()
}

fn archive_bytes(cluster: &ReplicaCluster, id: u64) -> u64 {
    cluster.store(id).status().retained.archive_bytes
}

#[test]
fn follower_catches_up_without_a_snapshot_also_from_a_new_leader() {
    run(1, |cluster| async move {
        start_three(&cluster).await;
        cluster.crash(3).await;
        write_burst(&cluster, &[1, 2], plain_body).await;
        assert!(!catch_up(&cluster, 3, &[1, 2]).await);

        cluster.crash(3).await;
        write_burst(&cluster, &[1, 2], plain_body).await;
        cluster.crash(1).await;
        assert!(!catch_up(&cluster, 3, &[2]).await);
    });
}

#[test]
fn follower_that_restarts_with_a_full_journal_completes_the_quorum_of_a_new_leader() {
    run(6, |cluster| async move {
        start_three(&cluster).await;
        cluster.stalled_checkpoints.store(3, Ordering::Relaxed);
        write_burst(&cluster, &[1, 2], plain_body).await;
        assert!(cluster.store(3).status().journal_segments > 8);
        cluster.crash(3).await;
        cluster.crash(1).await;
        cluster.stalled_checkpoints.store(0, Ordering::Relaxed);
        assert!(!catch_up(&cluster, 3, &[2]).await);
        cluster.write(2, "after", b"1").await.unwrap();
    });
}

#[test]
fn new_member_starts_from_a_snapshot() {
    run(2, |cluster| async move {
        start_three(&cluster).await;
        write_burst(&cluster, &[1], plain_body).await;
        let chunks = cluster.interceptor.record::<InstallSnapshot>();
        cluster.bootstrap(4, BootstrapMode::Joining).await;
        cluster.replica(1).members().add_learner(ReplicaId(4), &host_of(4)).await.unwrap();
        cluster.assert_converged(&[1, 4]).await;
        assert!(!chunks.lock().is_empty());
    });
}

#[test]
fn data_that_does_not_compress_is_written_only_for_a_follower_that_lacks_it() {
    run(3, |cluster| async move {
        start_three(&cluster).await;
        write_burst(&cluster, &[1, 2, 3], random_body).await;
        assert_eq!([1, 2, 3].map(|id| archive_bytes(&cluster, id)), [0; 3]);
        cluster.crash(3).await;
        write_burst(&cluster, &[1, 2], random_body).await;
        assert_eq!(archive_bytes(&cluster, 2), 0);
        assert!(!catch_up(&cluster, 3, &[1, 2]).await);
    });
}

#[test]
fn each_fault_of_a_write_or_a_read_costs_a_snapshot() {
    for (fault, is_in_read) in
        ArchiveFault::ALL.into_iter().flat_map(|it| [(it, false), (it, true)])
    {
        run(4, |cluster| async move {
            let switch = start_three(&cluster).await;
            cluster.crash(3).await;
            *switch.lock() = (!is_in_read).then_some(fault);
            let began = cluster.world.now();
            write_burst(&cluster, &[1, 2], plain_body).await;
            assert!(
                cluster.world.now() - began < Duration::from_secs(10),
                "{fault:?} delays writes"
            );
            // Until a write that hangs has been given up, its entries are served from memory.
            cluster.world.sleep(Duration::from_secs(20)).await;
            *switch.lock() = is_in_read.then_some(fault);
            assert!(catch_up(&cluster, 3, &[1, 2]).await, "{fault:?}, in a read: {is_in_read}");
            assert!(cluster.is_leader(1), "{fault:?}");

            *switch.lock() = None;
            cluster.world.sleep(Duration::from_secs(60)).await;
            cluster.crash(3).await;
            write_burst(&cluster, &[1, 2], plain_body).await;
            assert!(!catch_up(&cluster, 3, &[1, 2]).await, "{fault:?} has lasting effects");
        });
    }
}

#[test]
fn archive_gives_way_to_age_and_to_a_filling_disk() {
    run(5, |cluster| async move {
        start_three(&cluster).await;
        write_burst(&cluster, &[1, 2, 3], plain_body).await;
        assert!([1, 2, 3].iter().all(|id| archive_bytes(&cluster, *id) > 0));
        // That is still more than the reserve.
        cluster.host(2).disk().set_free_bytes(Some(3 << 19));
        cluster.wait_until("host 2 has freed the space", || archive_bytes(&cluster, 2) == 0).await;
        assert!(archive_bytes(&cluster, 1) > 0);
        cluster.crash(2).await;
        cluster.crash(3).await;
        cluster.host(1).set_paused(true);
        cluster.world.sleep(Duration::from_secs(3600)).await;
        cluster.host(1).set_paused(false);
        cluster.wait_until("the entries have expired", || archive_bytes(&cluster, 1) == 0).await;
        let retained = cluster.store(1).status().retained;
        assert_eq!(retained.first_index, retained.journal_index);
    });
}
