//! Tests of delay, loss, bandwidth and ordering on connections that stay up.
//!
//! The harness sends asks (requests) with the `Latency` priority and tells (one-way messages) with the `Bulk` priority.

use std::time::Duration;

use kactor_simulations::NetworkConditions;
use kactor_simulations::trace::{DeliveryOutcome, ParsedTrace, TraceEntry};

use crate::network::harness::{ReceivedItem, host, run};

const MS: Duration = Duration::from_millis(1);

#[test]
fn default_conditions_have_no_delay() {
    run(1, |net| async move {
        let (a, b) = (net.add_host("a"), net.add_host("b"));
        a.ask("b", 1, 5).await.unwrap();
        assert_eq!(net.world.now(), Duration::ZERO);
        assert_eq!(b.received(), [ReceivedItem::Ask(1)]);
    });
}

#[test]
fn each_direction_has_its_own_delay_and_jitter() {
    run(2, |net| async move {
        let a = net.add_host("a");
        let _b = net.add_host("b");
        let conditions =
            NetworkConditions { latency: 20 * MS, jitter: 30 * MS, ..NetworkConditions::default() };
        net.network.set_conditions_between(&host("a"), &host("b"), conditions);
        net.network.set_latency(&host("b"), &host("a"), 100 * MS);
        let mut times = Vec::new();
        for nth in 0..50 {
            let start = net.world.now();
            a.ask("b", nth, 5).await.unwrap();
            times.push(net.world.now() - start);
        }
        assert!(times.iter().all(|it| (120 * MS..=152 * MS).contains(it)), "{times:?}");
        times.sort();
        assert!(times[49] - times[0] > 20 * MS, "the round-trip times must vary: {times:?}");
    });
}

#[test]
fn packet_loss_delays_frames_without_losing_or_reordering_them() {
    for seed in 1..=10 {
        run(seed, |net| async move {
            let (a, b) = (net.add_host("a"), net.add_host("b"));
            net.network.set_conditions(NetworkConditions {
                lost_permille: 100,
                duplicated_permille: 100,
                ..NetworkConditions::LAN
            });
            for nth in 0..300 {
                a.tell("b", nth, 100).await.unwrap();
                net.world.sleep(MS).await;
            }
            net.wait_until("all messages arrive", || b.received_tells().len() == 300).await;
            assert_eq!(
                b.received_tells(),
                Vec::from_iter(0..300),
                "seed {seed}: in order, each once"
            );
            let traffic = net.network.traffic();
            assert!(traffic.retransmits > 10 && traffic.duplicated > 10, "{traffic:?}");
            let log = b.log.lock();
            let n_blocked = log.windows(2).filter(|it| it[0].0 == it[1].0).count();
            assert!(n_blocked > 50, "seed {seed}: {n_blocked} frames waited behind a late frame");
        });
    }
}

#[test]
fn latency_priority_does_not_wait_for_bulk() {
    run(4, |net| async move {
        let (a, b) = (net.add_host("a"), net.add_host("b"));
        net.network.set_conditions(NetworkConditions {
            bytes_per_second: Some(100_000),
            ..NetworkConditions::default()
        });
        for nth in 0..4 {
            a.tell("b", nth, 100_000).await.unwrap();
        }
        a.ask("b", 9, 5).await.unwrap();
        assert_eq!(
            b.received(),
            [ReceivedItem::Ask(9)],
            "the ask was sent last but must arrive first"
        );
        net.wait_until("all messages arrive", || b.received_tells().len() == 4).await;
        let elapsed = net.world.now();
        assert!(elapsed >= Duration::from_secs(4), "400 kB at 100 kB/s took {elapsed:?}");
        assert!(elapsed < Duration::from_secs(5), "400 kB at 100 kB/s took {elapsed:?}");
        assert_eq!(b.received_tells(), [0, 1, 2, 3]);
    });
}

#[test]
fn sender_waits_when_window_is_full() {
    run(5, |net| async move {
        let (a, b) = (net.add_host("a"), net.add_host("b"));
        net.network.partition_one_way(&host("a"), &host("b"));
        for nth in 0..6 {
            a.tell("b", nth, 4 << 20).await.unwrap();
        }
        let blocked = a.tell("b", 6, 4 << 20);
        let timeout = net.world.sleep(Duration::from_secs(1));
        let blocked = match futures::future::select(Box::pin(blocked), Box::pin(timeout)).await {
            futures::future::Either::Left(_) => panic!("28 MB were accepted without waiting"),
            futures::future::Either::Right((_, blocked)) => blocked,
        };
        net.network.heal_one_way(&host("a"), &host("b"));
        blocked.await.unwrap();
        net.wait_until("all messages arrive", || b.received_tells().len() == 7).await;
    });
}

#[test]
fn slow_host_delays_both_directions_for_all_peers() {
    run(6, |net| async move {
        let (a, b) = (net.add_host("a"), net.add_host("b"));
        let _c = net.add_host("c");
        net.network.add_host_latency(&host("c"), 400 * MS);
        for (from, to, min_ms) in [(&a, "c", 400), (&b, "c", 400), (&a, "b", 0)] {
            let start = net.world.now();
            from.ask(to, 1, 5).await.unwrap();
            let elapsed = net.world.now() - start;
            let (low, high) = (min_ms * MS, (2 * min_ms + 2) * MS);
            assert!((low..=high).contains(&elapsed), "to {to}: {elapsed:?}");
        }
        net.network.heal();
        let start = net.world.now();
        a.ask("c", 2, 5).await.unwrap();
        assert_eq!(net.world.now(), start);
    });
}

#[test]
fn trace_is_deterministic_per_seed() {
    let trace = |seed| {
        run(seed, |net| async move {
            let (a, b) = net.pair();
            net.network.set_conditions(NetworkConditions::LOSSY);
            for nth in 0..40 {
                a.tell("b", nth, 3000).await.unwrap();
                let _ = b.ask("a", nth, 1).await;
                if nth == 20 {
                    net.network.reset_connection(&host("a"), &host("b"), "for the test");
                    net.wait_until("the hosts reconnect", || {
                        net.network.is_connected(&host("a"), &host("b"))
                    })
                    .await;
                }
            }
            net.world.trace().to_string()
        })
    };
    let first = trace(7);
    assert_eq!(first, trace(7));
    assert_ne!(first, trace(8));
    for line in [
        "net a>b/recorder StreamData tell 3",
        "net b>a/recorder Heartbeats ask ",
        "net a/recorder>b Heartbeats reply ",
        " arrived\n",
        "a=b connected",
    ] {
        assert!(first.contains(line), "{line}: {first}");
    }
}

#[test]
fn trace_records_each_message_once_with_its_outcome() {
    let lost = (1..=10).map(|seed| {
        run(seed, |net| async move {
            let (a, b) = net.pair();
            net.network.set_conditions(NetworkConditions::LOSSY);
            for nth in 0..60 {
                let _ = a.tell("b", nth, 3000).await;
                let _ = b.ask("a", nth, 1).await;
                match nth {
                    20 => net.network.reset_connection(&host("a"), &host("b"), "for the test"),
                    40 => net.network.partition_pair(&host("a"), &host("b")),
                    50 => net.network.heal(),
                    _ => net.world.sleep(10 * MS).await,
                }
            }
            net.world.sleep(Duration::from_secs(20)).await;
            let trace = ParsedTrace::parse(&net.world.trace().to_string());
            assert_eq!(trace.invalid, [], "seed {seed}");
            let count = |predicate: fn(&DeliveryOutcome) -> bool| {
                let matching = trace.lines.iter().filter(|it| match &it.entry {
                    TraceEntry::Message(message) => {
                        assert!(message.sent_at <= it.at, "{it}");
                        predicate(&message.outcome)
                    }
                    TraceEntry::Event { .. } => false,
                });
                matching.count() as u64
            };
            let traffic = net.network.traffic();
            assert!(traffic.arrived > 50, "{traffic:?}");
            assert_eq!(count(|it| matches!(it, DeliveryOutcome::Arrived)), traffic.arrived);
            let n_failed = count(|it| !matches!(it, DeliveryOutcome::Arrived));
            assert_eq!(n_failed, traffic.lost + traffic.unreachable, "seed {seed}");
            traffic.lost
        })
    });
    assert!(lost.sum::<u64>() > 0, "broken connections lose some frames");
}

#[test]
fn frames_are_traced_only_on_request() {
    run(8, |net| async move {
        let a = net.add_host("a");
        let _b = net.add_host("b");
        net.network.trace_frames(None);
        let before = net.world.trace().to_string();
        a.ask("b", 1, 5).await.unwrap();
        assert_eq!(net.world.trace().to_string(), before);
    });
}
