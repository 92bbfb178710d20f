//! Tests that the leader sends appends before earlier ones are acknowledged.

use std::time::Duration;

use futures::future::{join, join_all};
use kactor_protocol::raft::AppendEntries;

use crate::cluster::harness::{ReplicaCluster, host_of, run};
use crate::cluster::interceptor::Interception;

/// Starts a write on the leader every 10 ms, and waits for all of them.
async fn write_steadily(cluster: &ReplicaCluster, n_writes: u64, body: &[u8]) {
    let write = async |nth| {
        cluster.world.sleep(Duration::from_millis(10 * nth)).await;
        cluster.write(1, &format!("a{nth}"), body).await.unwrap();
    };
    join_all((0..n_writes).map(write)).await;
}

#[test]
fn unacknowledged_appends_are_limited_by_number_and_size() {
    for (body_len, expected) in [(10, 8), (100_000, 3), (300_000, 1)] {
        run(1, |cluster| async move {
            cluster.segment_bytes.set(8 << 20);
            cluster.start_three().await;
            cluster.world.sleep(Duration::from_secs(1)).await;
            // Without a quorum nothing is committed, so no append only carries a commit index.
            for id in [2, 3] {
                cluster.net.set_latency(&host_of(id), &host_of(1), Duration::from_millis(200));
            }
            let appends = cluster.interceptor.record::<AppendEntries>();
            let count_appends = async {
                cluster.world.sleep(Duration::from_millis(150)).await;
                let appends = appends.lock();
                appends.iter().filter(|it| it.0 == host_of(3) && !it.1.entries.is_empty()).count()
            };
            let body = vec![b'x'; body_len];
            let ((), n_appends) = join(write_steadily(&cluster, 12, &body), count_appends).await;
            assert_eq!(n_appends, expected, "bodies of {body_len} bytes");
            cluster.assert_converged(&[1, 2, 3]).await;
        });
    }
}

/// A follower of an earlier release may handle appends out of order. It then reports a conflict at an entry that it
/// acknowledges a moment later, which looks as if it had lost that entry.
#[test]
fn append_that_overtakes_another_is_retried() {
    for seed in 0..3 {
        run(seed, |cluster| async move {
            cluster.start_three().await;
            let mut n_appends = 0;
            cluster.interceptor.on(move |_, request: &AppendEntries| {
                n_appends += usize::from(!request.entries.is_empty());
                match !request.entries.is_empty() && n_appends % 3 == 0 {
                    true => Interception::Delay(Duration::from_millis(35)),
                    false => Interception::Pass,
                }
            });
            write_steadily(&cluster, 50, b"1").await;
            assert_eq!(cluster.store(1).status().problem, None);
            cluster.assert_converged(&[1, 2, 3]).await;
        });
    }
}

/// The first late acknowledgment commits the entry, so the leader queues an empty append for the other follower. The
/// second one must not count as the answer to that.
#[test]
fn late_acknowledgments_do_not_confirm_a_later_read() {
    for seed in 0..3 {
        run(seed, |cluster| async move {
            cluster.start_three().await;
            cluster.write(1, "a", b"old").await.unwrap();
            cluster.world.sleep(Duration::from_secs(1)).await;
            for (id, ms) in [(2, 1_700), (3, 1_750)] {
                cluster.net.set_latency(&host_of(id), &host_of(1), Duration::from_millis(ms));
            }
            let read_from_deposed_leader = async {
                cluster.world.sleep(Duration::from_millis(20)).await;
                for id in [2, 3] {
                    cluster.net.partition_one_way(&host_of(1), &host_of(id));
                }
                let leader = cluster.wait_for_leader(&[2, 3]).await;
                cluster.write(leader, "a", b"new").await.unwrap();
                assert_eq!(
                    cluster.body(1, "other"),
                    None,
                    "the acknowledgments are still on their way"
                );
                // A read gives up after an election timeout and is then retried, so several start at different times.
                let read = async |nth: u64| {
                    cluster.world.sleep(Duration::from_millis(50 * nth)).await;
                    if cluster.store(1).read_index(cluster.deadline(1, 2)).await.is_ok() {
                        assert_eq!(cluster.body(1, "a").unwrap().as_ref(), b"new");
                    }
                };
                join_all((0..20).map(read)).await;
            };
            let _ = join(cluster.write(1, "other", b"1"), read_from_deposed_leader).await;
        });
    }
}
