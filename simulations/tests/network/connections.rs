//! Tests of broken connections: partitions, crashes, and the outcome of in-flight messages.

use std::time::Duration;

use kactor_protocol::frame::Rejection;
use kactor_simulations::NetworkConditions;

use crate::network::harness::{ReceivedItem, host, run};

const SECOND: Duration = Duration::from_secs(1);

fn is_lost<T: std::fmt::Debug>(result: Result<T, Rejection>) -> bool {
    matches!(result, Err(Rejection::Lost { .. }))
}

fn is_unreachable<T: std::fmt::Debug>(result: Result<T, Rejection>) -> bool {
    matches!(result, Err(Rejection::Unreachable { .. }))
}

#[test]
fn messages_survive_short_partition() {
    run(1, |net| async move {
        let (a, b) = net.pair();
        net.network.partition_pair(&host("a"), &host("b"));
        for nth in 0..5 {
            a.tell("b", nth, 10).await.unwrap();
        }
        net.world.sleep(2 * SECOND).await;
        assert_eq!(b.received(), []);
        net.network.heal();
        net.wait_until("all messages arrive", || b.received_tells().len() == 5).await;
        assert_eq!(b.received_tells(), [0, 1, 2, 3, 4]);
        assert_eq!(
            a.peer_down_times("b").len() + b.peer_down_times("a").len(),
            0,
            "no peer was reported down"
        );
    });
}

#[test]
fn long_partition_breaks_connection_until_healed() {
    for seed in 1..=10 {
        run(seed, |net| async move {
            let (a, b) = net.pair();
            net.network.partition_pair(&host("a"), &host("b"));
            let start = net.world.now();
            assert!(
                is_lost(a.ask("b", 1, 60).await),
                "the request was sent, and its outcome is unknown"
            );
            let elapsed = net.world.now() - start;
            assert!((4 * SECOND..=5 * SECOND).contains(&elapsed), "seed {seed}: {elapsed:?}");
            assert!(is_unreachable(a.ask("b", 2, 60).await), "the second request was not sent");
            net.world.sleep(2 * SECOND).await;
            assert_eq!((a.peer_down_times("b").len(), b.peer_down_times("a").len()), (1, 1));
            net.network.heal();
            net.wait_until("the hosts reconnect", || {
                net.network.is_connected(&host("a"), &host("b"))
            })
            .await;
            a.ask("b", 3, 60).await.unwrap();
            assert!(
                !b.received().contains(&ReceivedItem::Ask(1)),
                "the first request must be lost with its connection"
            );
        });
    }
}

#[test]
fn one_way_partition_is_detected_by_the_receiver_first() {
    run(3, |net| async move {
        let (a, b) = net.pair();
        net.network.partition_one_way(&host("b"), &host("a"));
        // The request arrives and is handled, but the reply is blocked.
        assert!(is_lost(a.ask("b", 1, 60).await));
        assert!(b.received().contains(&ReceivedItem::Ask(1)));
        net.wait_until("the other end notices", || !b.peer_down_times("a").is_empty()).await;
        let (first, second) = (a.peer_down_times("b")[0], b.peer_down_times("a")[0]);
        assert!(second - first >= 4 * SECOND, "{first:?} {second:?}");
        net.world.sleep(10 * SECOND).await;
        assert!(
            !net.network.is_connected(&host("a"), &host("b")),
            "a handshake needs both directions"
        );
    });
}

#[test]
fn partitioned_groups_reach_only_themselves() {
    run(4, |net| async move {
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|it| net.add_host(it));
        net.network.partition_groups(&[vec![host("a")], vec![host("b"), host("c")]]);
        assert!(b.ask("c", 1, 60).await.is_ok() && c.ask("b", 1, 60).await.is_ok());
        let (from_a, from_c) = futures::join!(a.ask("b", 1, 60), c.ask("a", 1, 60));
        assert!(is_lost(from_a) && is_lost(from_c));
        for other in ["a", "b", "c"] {
            d.ask(other, 1, 60).await.unwrap();
        }
    });
}

#[test]
fn connection_reset_leaves_outcome_unknown() {
    // The request, its handling and the reply take 20 ms each.
    for (reset_after_ms, was_handled) in [(10, false), (30, true), (50, true)] {
        run(5, |net| async move {
            let a = net.add_host("a");
            let b = net.add_slow_host("b", Duration::from_millis(20));
            let latency = Duration::from_millis(20);
            net.network
                .set_conditions(NetworkConditions { latency, ..NetworkConditions::default() });
            let (network, world) = (net.network.clone(), net.world.clone());
            let reset = async move {
                world.sleep(Duration::from_millis(reset_after_ms)).await;
                network.reset_connection(&host("a"), &host("b"), "for the test");
            };
            let (result, ()) = futures::join!(a.ask("b", 1, 60), reset);
            assert!(is_lost(result));
            net.world.sleep(SECOND).await;
            assert_eq!(
                b.received().contains(&ReceivedItem::Ask(1)),
                was_handled,
                "after {reset_after_ms} ms"
            );
        });
    }
}

#[test]
fn crash_is_detected_by_timeout_and_graceful_leave_immediately() {
    run(6, |net| async move {
        let [_b, _c, d] = ["b", "c", "d"].map(|it| net.add_host(it));
        d.watch("b");
        d.watch("c");
        net.network.detach(&host("b"));
        net.network.leave(&host("c"));
        net.world.sleep(Duration::from_millis(1)).await;
        assert_eq!((d.peer_down_times("b").len(), d.peer_down_times("c").len()), (0, 1));
        assert!(is_unreachable(d.ask("c", 1, 60).await));
        assert!(is_lost(d.ask("b", 1, 60).await));
        assert!(
            (4 * SECOND..=5 * SECOND).contains(&d.peer_down_times("b")[0]),
            "{:?}",
            d.peer_down_times("b")
        );
    });
}

#[test]
fn restarted_host_reconnects_whether_or_not_peers_noticed() {
    let (mut n_noticed, mut n_unnoticed) = (0, 0);
    for seed in 0..20 {
        let n_notifications = run(seed, |net| async move {
            let (a, old_process) = net.pair();
            net.network.detach(&host("b"));
            net.world.sleep(SECOND).await;
            let new_process = net.add_host("b");
            assert!(
                is_unreachable(old_process.tell("a", 1, 10).await),
                "the host's previous process cannot send"
            );
            let is_connected = || net.network.is_connected(&host("a"), &host("b"));
            net.wait_until("the hosts reconnect", || {
                is_connected() && net.network.is_connected(&host("b"), &host("a"))
            })
            .await;
            let n_peer_downs = a.peer_down_times("b").len();
            // Host `a` may still be using the old connection, on which nothing responds.
            while a.ask("b", 2, 10).await.is_err() {}
            new_process.ask("a", 3, 10).await.unwrap();
            n_peer_downs.max(a.peer_down_times("b").len())
        });
        if n_notifications == 0 { n_unnoticed += 1 } else { n_noticed += 1 }
    }
    assert!(n_noticed > 3 && n_unnoticed > 3, "{n_noticed} {n_unnoticed}");
}
