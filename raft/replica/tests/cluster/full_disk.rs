//! Tests that deletions and reads work on almost full disks, and that writes resume once there is space.

use std::path::Path;
use std::time::Duration;

use kactor_protocol::store::{Precondition, Propose, ProposeError, Write};
use kactor_replica::BootstrapMode;
use kactor_replica::journal::Journal;
use kactor_store::ReservePriority::{self, Deletion, Recovery, Upkeep};
use kactor_store::WriteState;

use crate::cluster::harness::{ReplicaCluster, key, put, run};

/// Builds deletions with long names, so that a few of them fill half a journal (WAL) segment.
fn deletions(nth: usize) -> Propose {
    let delete = |it| {
        let key = key(&format!("{}-{nth}-{it}", "x".repeat(200)));
        Write::Delete { key, precondition: Precondition::None }
    };
    Propose { writes: (0..100).map(delete).collect(), ..Propose::single_write(delete(100)) }
}

/// A checkpoint waits for space while no segment can be allocated. The segment that it then recycles must clear the
/// disk-full condition.
#[test]
fn recycled_segment_clears_disk_full_state() {
    for nth in 0..10 {
        run(nth, |cluster| async move {
            cluster.bootstrap(1, BootstrapMode::NewCluster).await;
            cluster.wait_until("host 1 is the leader", || cluster.is_leader(1)).await;
            for nth in 0..40 {
                cluster.write(1, &format!("a{nth}"), &[b'x'; 20_000]).await.unwrap();
            }
            let store = cluster.store(1);
            assert!(
                store.status().journal_segments > 2,
                "the journal has segments that can be freed"
            );
            cluster.host(1).disk().set_free_bytes(Some(0));
            cluster.world.sleep(Duration::from_millis(20)).await;
            // Deletions are accepted on a full disk until the active segment is half full and a new one is needed.
            for nth in 0.. {
                if store.propose(deletions(nth), cluster.deadline(1, 5)).await.is_err() {
                    break;
                }
            }
            let replica = cluster.replica(1);
            let free_space = async {
                cluster.world.sleep(Duration::from_millis(2000 + nth * 100)).await;
                cluster.host(1).disk().set_free_bytes(None);
            };
            let (result, ()) = futures::join!(replica.checkpoint(), free_space);
            result.unwrap();
            let is_open = || store.status().write_state == WriteState::Open;
            cluster.wait_until("writes are accepted again", is_open).await;
            cluster.write(1, "after", b"1").await.unwrap();
        });
    }
}

/// The harness reserves 1 MiB, of which a follower keeps a quarter for deletions.
#[test]
fn quorum_on_almost_full_disks_commits_deletions_and_confirms_reads() {
    for (full_hosts, free_bytes) in
        [(&[1, 2, 3][..], 800 << 10), (&[2, 3][..], 800 << 10), (&[1, 2, 3][..], 100 << 10)]
    {
        run(1, |cluster| async move {
            let case = format!("{free_bytes} bytes free on {full_hosts:?}");
            cluster.start_three().await;
            cluster.write(1, "old", b"1").await.unwrap();
            cluster.assert_converged(&[1, 2, 3]).await;
            full_hosts
                .iter()
                .for_each(|it| cluster.host(*it).disk().set_free_bytes(Some(free_bytes)));
            // A leader with a full disk hands over, so the next leader's first entries need the reserve too.
            cluster.world.sleep(Duration::from_secs(15)).await;
            let propose = async |write: Write| {
                cluster.store(3).propose(Propose::single_write(write), cluster.deadline(3, 5)).await
            };
            if !full_hosts.contains(&1) {
                // This write is how the leader learns that its followers are short of space.
                propose(put("first", Precondition::Absent, b"1")).await.unwrap();
            }
            let created = propose(put("new", Precondition::Absent, b"1")).await;
            assert_eq!(created, Err(ProposeError::Full), "{case}");
            propose(Write::Delete { key: key("old"), precondition: Precondition::None })
                .await
                .expect(&case);
            for host in 1..=3 {
                cluster.store(host).read_index(cluster.deadline(host, 5)).await.expect(&case);
                assert_eq!(cluster.body(host, "old"), None, "{case}");
            }
            full_hosts.iter().for_each(|it| cluster.host(*it).disk().set_free_bytes(None));
            cluster.world.sleep(Duration::from_secs(15)).await;
            propose(put("new", Precondition::Absent, b"1")).await.expect(&case);
        });
    }
}

/// Returns how many writes of this priority the host accepts, in bursts, before it rejects them for good.
async fn exhaust(cluster: &ReplicaCluster, host: u64, priority: ReservePriority) -> usize {
    let mut proposal = Propose::single_write(put("marked", Precondition::None, &[b'x'; 4000]));
    priority.mark(&mut proposal.guards);
    let (store, mut n_accepted) = (cluster.store(host), 0);
    for _ in 0..4 {
        let burst = (0..100).map(|_| store.propose(proposal.clone(), cluster.deadline(host, 5)));
        for result in futures::future::join_all(burst).await {
            assert!(matches!(result, Ok(_) | Err(ProposeError::Full)), "{result:?}");
            n_accepted += usize::from(result.is_ok());
        }
        cluster.world.sleep(Duration::from_secs(3)).await;
    }
    assert_eq!(store.propose(proposal, cluster.deadline(host, 5)).await, Err(ProposeError::Full));
    n_accepted
}

/// The writes leave the journal just before it allocates a spare segment, or at the end of its active one.
#[test]
fn each_priority_has_space_on_a_disk_without_a_free_byte() {
    for n_writes in [6, 12] {
        run(1, |cluster| async move {
            cluster.bootstrap(1, BootstrapMode::NewCluster).await;
            cluster.wait_until("host 1 is the leader", || cluster.is_leader(1)).await;
            for nth in 0..n_writes {
                cluster.write(1, &format!("a{nth}"), &[b'x'; 20_000]).await.unwrap();
            }
            cluster.host(1).disk().set_free_bytes(Some(0));
            cluster.world.sleep(Duration::from_secs(1)).await;
            for priority in [Upkeep, Deletion, Recovery] {
                assert!(exhaust(&cluster, 1, priority).await > 0, "{priority:?} after {n_writes}");
            }
            cluster.store(1).read_index(cluster.deadline(1, 5)).await.unwrap();
            cluster.host(1).disk().set_free_bytes(None);
            let is_open = || cluster.store(1).status().write_state == WriteState::Open;
            cluster.wait_until("writes are accepted again", is_open).await;
            cluster.write(1, "after", b"1").await.unwrap();
        });
    }
}

#[test]
fn followers_without_a_free_byte_forward_and_store_marked_writes() {
    run(1, |cluster| async move {
        cluster.start_three().await;
        for nth in 0..5 {
            cluster.write(1, &format!("a{nth}"), &[b'x'; 20_000]).await.unwrap();
        }
        cluster.assert_converged(&[1, 2, 3]).await;
        (1..=3).for_each(|it| cluster.host(it).disk().set_free_bytes(Some(100 << 10)));
        // Each leader with a full disk hands over once.
        cluster.world.sleep(Duration::from_secs(15)).await;
        (1..=3).for_each(|it| cluster.host(it).disk().set_free_bytes(Some(0)));
        let follower = cluster.wait_for_leader(&[1, 2, 3]).await % 3 + 1;
        assert_eq!(exhaust(&cluster, follower, Upkeep).await, 0);
        assert!(exhaust(&cluster, follower, Deletion).await > 0);
        let mut proposal = Propose::single_write(put("last", Precondition::Absent, b"1"));
        Recovery.mark(&mut proposal.guards);
        cluster.store(follower).propose(proposal, cluster.deadline(follower, 5)).await.unwrap();
        let is_everywhere = || (1..=3).all(|it| cluster.body(it, "last").is_some());
        cluster.wait_until("every host has the last write", is_everywhere).await;
    });
}

#[test]
fn journal_keeps_its_spare_segment_when_it_is_opened_again() {
    run(1, |cluster| async move {
        let disk = cluster.host(1).env().disk.clone();
        let open = || Journal::open(disk.clone(), Path::new("/journal"), 4096, None);
        open().await.unwrap().0.prepare_spare().unwrap();
        assert_eq!(open().await.unwrap().0.bytes(), 2 * 4096);
    });
}
