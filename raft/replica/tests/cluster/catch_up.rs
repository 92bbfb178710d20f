//! Tests of a restarted host catching up: over a slow network, under write load, with broken connections or a full
//! disk, and with its progress visible in the status.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use kactor_protocol::store::{Precondition, Propose};
use kactor_sim_world::NetworkConditions;
use kactor_store::{ReadError, TransferDirection};

use crate::cluster::harness::{FillPoint, ReplicaCluster, host_of, put, run};

const OBJECTS: usize = 300;
const OBJECT_BYTES: usize = 20_000;
const STATE_BYTES: u64 = (OBJECTS * OBJECT_BYTES) as u64;

/// Crashes host 3 and writes enough that it needs a snapshot.
async fn make_host_3_fall_behind(cluster: &Rc<ReplicaCluster>) {
    cluster.start_three().await;
    cluster.crash(3).await;
    write_many(cluster, "f", OBJECTS, Duration::ZERO).await;
    cluster.replica(1).checkpoint().await.unwrap();
    let is_purged = || cluster.store(1).status().journal_segments <= 3;
    cluster.wait_until("the journal is purged", is_purged).await;
}

async fn write_many(cluster: &Rc<ReplicaCluster>, name: &str, n: usize, delay: Duration) {
    for nth in 0..n {
        let body = vec![b'a' + (nth % 20) as u8; OBJECT_BYTES];
        cluster.write(1, &format!("{name}{nth}"), &body).await.unwrap();
        cluster.world.sleep(delay).await;
    }
}

/// Limits the bandwidth between the leader and host 3.
fn limit_bandwidth(cluster: &Rc<ReplicaCluster>, bytes_per_second: u64) {
    let path = NetworkConditions {
        bytes_per_second: Some(bytes_per_second),
        ..NetworkConditions::default()
    };
    cluster.net.set_conditions_between(&host_of(1), &host_of(3), path);
}

/// Returns how many bytes of the snapshot have reached host 3.
fn snapshot_bytes_sent(cluster: &Rc<ReplicaCluster>) -> Option<u64> {
    let transfers = cluster.store(1).transfers();
    transfers.iter().find(|it| it.direction == TransferDirection::Outgoing).map(|it| it.bytes)
}

/// A chunk takes longer than a heartbeat timeout while the log keeps growing. The snapshot is sent only once, and later
/// entries are retained.
#[test]
fn catches_up_over_slow_network_under_write_load() {
    run(1, |cluster| async move {
        make_host_3_fall_behind(&cluster).await;
        limit_bandwidth(&cluster, 2_000_000);
        let before = cluster.net.traffic().bytes;
        cluster.restart(3).await;
        // Write at a third of the available bandwidth, for longer than the transfer takes.
        let n_written = 300;
        write_many(&cluster, "g", n_written, Duration::from_millis(30)).await;
        cluster.wait_until("host 3 has the last write", || cluster.body(3, "g299").is_some()).await;
        cluster.assert_converged(&[1, 2, 3]).await;
        assert!(cluster.is_leader(1), "the transfer must not delay heartbeats");
        let written = (n_written * OBJECT_BYTES) as u64;
        let transferred = cluster.net.traffic().bytes - before;
        let limit = STATE_BYTES * 2 + 3 * written;
        assert!(
            transferred < limit,
            "{transferred} bytes for a state of {STATE_BYTES} bytes and {written} bytes of writes"
        );
        assert_eq!(cluster.store(1).transfers(), []);
    });
}

#[test]
fn transfer_resumes_after_connection_failure() {
    run(2, |cluster| async move {
        make_host_3_fall_behind(&cluster).await;
        limit_bandwidth(&cluster, 1_000_000);
        let before = cluster.net.traffic().bytes;
        cluster.restart(3).await;
        for part in 1..4 {
            let target_bytes = STATE_BYTES * part / 5;
            cluster
                .wait_until("part of the snapshot is sent", || {
                    snapshot_bytes_sent(&cluster).is_some_and(|it| it > target_bytes)
                })
                .await;
            cluster.net.partition_and_reset(&host_of(1), &host_of(3));
            cluster.world.sleep(Duration::from_secs(5)).await;
            cluster.net.heal();
            limit_bandwidth(&cluster, 1_000_000);
        }
        cluster.wait_until("host 3 has the last write", || cluster.body(3, "f299").is_some()).await;
        let transferred = cluster.net.traffic().bytes - before;
        assert!(transferred < STATE_BYTES * 2, "{transferred} bytes for a state of {STATE_BYTES}");
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}

#[test]
fn status_reports_snapshot_progress() {
    run(3, |cluster| async move {
        make_host_3_fall_behind(&cluster).await;
        limit_bandwidth(&cluster, 500_000);
        cluster.restart(3).await;
        cluster
            .wait_until("part of the snapshot is sent", || {
                snapshot_bytes_sent(&cluster).is_some_and(|it| it > 1 << 20)
            })
            .await;
        let problem = cluster.store(1).status().problem.unwrap();
        let prefix = "replica 3 on h3 is far behind and is receiving a snapshot: ";
        assert!(problem.starts_with(prefix), "{problem}");
        let report = kactor_json::json!(kactor_replica::build_report(&cluster.store(1)));
        let transfer = &report["transfers"][0];
        assert_eq!((&transfer["direction"], &transfer["host"]), (&"to".into(), &"h3".into()));
        assert!(transfer["bytes_total"].as_u64() > transfer["bytes"].as_u64(), "{transfer}");
        let incoming = cluster.store(3).transfers();
        assert_eq!(
            (incoming[0].direction, incoming[0].replica.0),
            (TransferDirection::Incoming, 1)
        );
        // A consistent read fails promptly instead of waiting.
        let read = cluster.store(3).read_index(cluster.deadline(3, 3600)).await;
        let Err(ReadError::Behind { reason }) = read else { panic!("{read:?}") };
        assert!(reason.contains("receiving a snapshot"), "{reason}");
        cluster.net.heal();
        cluster.wait_until("host 3 has the last write", || cluster.body(3, "f299").is_some()).await;
        cluster.assert_converged(&[1, 2, 3]).await;
        assert_eq!(cluster.store(1).status().problem, None);
        assert_eq!(cluster.store(3).transfers(), []);
    });
}

/// The deadline is an hour away, so the requests must not depend on a timeout.
#[test]
fn follower_with_full_disk_forwards_writes_and_rejects_consistent_reads() {
    run(4, |cluster| async move {
        cluster.start_three().await;
        cluster.write(3, "before", b"1").await.unwrap();
        cluster.host(3).disk().set_capacity(1);
        let is_reported = || cluster.store(3).status().problem.is_some();
        cluster.wait_until("the host reports the full disk", is_reported).await;
        let results = Rc::new(RefCell::new(None));
        let requests = async {
            let (store, deadline) = (cluster.store(3), cluster.deadline(3, 3600));
            let write = Propose::single_write(put("after", Precondition::Absent, b"1"));
            let written = store.propose(write, deadline).await;
            let read = store.read_index(deadline).await;
            *results.borrow_mut() = Some((written, read));
        };
        let wait = cluster.wait_until("both requests complete", || results.borrow().is_some());
        futures::join!(requests, wait);
        let (written, read) = results.borrow_mut().take().unwrap();
        written.expect("the leader committed the write");
        assert_eq!(cluster.body(1, "after").unwrap().as_ref(), b"1");
        let Err(ReadError::Behind { reason }) = read else { panic!("{read:?}") };
        assert!(reason.contains("almost full"), "{reason}");
        assert_eq!(cluster.body(3, "before").unwrap().as_ref(), b"1", "stale reads still work");
        let problem = cluster.store(3).status().problem.unwrap();
        assert!(problem.contains("consistent reads are rejected"), "{problem}");
        let is_reported_by_leader =
            || cluster.store(1).status().problem.is_some_and(|it| it.contains("rejects entries"));
        cluster.wait_until("the leader reports the follower", is_reported_by_leader).await;
        let problem = cluster.store(1).status().problem.unwrap();
        assert!(
            problem.contains("replica 3 on h3") && problem.contains("almost full"),
            "{problem}"
        );
        cluster.host(3).disk().set_capacity(1 << 40);
        cluster.wait_until("host 3 catches up", || cluster.body(3, "after").is_some()).await;
        cluster.store(3).read_index(cluster.deadline(3, 60)).await.unwrap();
        assert_eq!(cluster.store(1).status().problem, None);
    });
}

/// The disk fills up after the free-space check has passed.
#[test]
fn snapshot_install_waits_when_disk_fills_up() {
    for (seed, fill_point) in [(6, FillPoint::BeforePrepare), (7, FillPoint::BeforeReplace)] {
        run(seed, |cluster| async move {
            make_host_3_fall_behind(&cluster).await;
            cluster.fill_disk(3, fill_point);
            cluster.restart(3).await;
            let is_reported = || {
                let problem = cluster.store(3).status().problem;
                problem.is_some_and(|it| it.contains("almost full"))
            };
            cluster.wait_until("the host reports the full disk", is_reported).await;
            cluster.world.sleep(Duration::from_secs(600)).await;
            assert!(is_reported() && cluster.body(3, "f299").is_none(), "{fill_point:?}");
            cluster.host(3).disk().set_capacity(1 << 40);
            let freed_at = cluster.world.now();
            cluster
                .wait_until("host 3 has the last write", || cluster.body(3, "f299").is_some())
                .await;
            let elapsed = cluster.world.now() - freed_at;
            assert!(
                elapsed < Duration::from_secs(10),
                "{fill_point:?}: resumed only after {elapsed:?}"
            );
            cluster.assert_converged(&[1, 2, 3]).await;
            cluster.write(3, "after", b"1").await.unwrap();
            assert_eq!(cluster.store(3).status().problem, None, "{fill_point:?}");
        });
    }
}

/// There is enough space for writes, but not for a second copy of the state.
#[test]
fn reports_space_needed_to_install_snapshot() {
    run(8, |cluster| async move {
        make_host_3_fall_behind(&cluster).await;
        cluster.host(3).disk().set_free_bytes(Some(STATE_BYTES * 3 / 2));
        cluster.restart(3).await;
        let problem = || cluster.store(3).status().problem.unwrap_or_default();
        let is_reported = || problem().contains("MiB free on the data directory's disk");
        cluster.wait_until("the host reports the space needed", is_reported).await;
        cluster.host(3).disk().set_free_bytes(None);
        cluster.wait_until("host 3 has the last write", || cluster.body(3, "f299").is_some()).await;
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}

/// The leader normally spools a snapshot to a file before sending it, but must also be able to send without one.
#[test]
fn leader_sends_snapshot_without_space_for_spool_file() {
    run(5, |cluster| async move {
        make_host_3_fall_behind(&cluster).await;
        cluster.host(1).disk().set_free_bytes(Some(STATE_BYTES));
        limit_bandwidth(&cluster, 2_000_000);
        cluster.restart(3).await;
        cluster.wait_until("host 3 has the last write", || cluster.body(3, "f299").is_some()).await;
        cluster.host(1).disk().set_free_bytes(None);
        cluster.assert_converged(&[1, 2, 3]).await;
    });
}
