//! Tests of the harness itself: partitions, frozen processes and disks, full disks and clock jumps work as intended.

use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use kactor_tests::harness::TestHosts;
use kactor_tests::harness::hosts::{LinkProfile, LinkStats};

/// Whether one host can connect to another's API port.
fn can_connect(hosts: &TestHosts, from: usize, to: usize) -> bool {
    let server = hosts.all()[to].server().parse().unwrap();
    let dial = || TcpStream::connect_timeout(&server, Duration::from_secs(1)).is_ok();
    hosts.all()[from].in_netns(dial)
}

#[test]
fn partitions_one_direction_and_heals() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).start();
    hosts.host(1).start(); // A separate cluster; only its network matters here.
    let connectivity = |hosts: &TestHosts| [can_connect(hosts, 0, 1), can_connect(hosts, 1, 0)];
    assert_eq!(connectivity(&hosts), [true, true]);
    // TCP needs both directions, so a one-way partition breaks both; a datagram shows which direction still works.
    hosts.block_traffic(0, 1);
    assert_eq!(connectivity(&hosts), [false, false]);
    assert!(hosts.all()[1].can_reach(&hosts.all()[0]), "the other direction still works");
    assert!(!hosts.all()[0].can_reach(&hosts.all()[1]), "the blocked direction drops datagrams");
    let outside = TcpStream::connect_timeout(
        &hosts.all()[1].server().parse().unwrap(),
        Duration::from_secs(5),
    );
    assert!(outside.is_ok(), "external clients still reach the host: {outside:?}");
    hosts.heal();
    assert_eq!(connectivity(&hosts), [true, true]);
}

#[test]
fn frozen_and_killed_hosts_resume() {
    let Some(mut hosts) = TestHosts::new(1) else { return };
    hosts.host(0).start();
    let status = hosts.status(0).unwrap();
    hosts.host(0).freeze();
    assert!(hosts.running().next().is_none());
    hosts.host(0).thaw();
    assert_eq!(hosts.status(0).unwrap()["cluster"], status["cluster"]);
    hosts.host(0).kill();
    hosts.host(0).start();
    assert_eq!(hosts.status(0).unwrap()["cluster"], status["cluster"]);
    assert!(hosts.host(0).stop().success());
}

#[test]
fn loop_disk_fills_and_hangs() {
    let Some(mut hosts) = TestHosts::new(1) else { return };
    hosts.host(0).attach_disk(1024);
    hosts.host(0).start();
    let is_serving = |hosts: &TestHosts| hosts.all()[0].kactor(&["status"]).is_ok();
    assert!(is_serving(&hosts));
    hosts.host(0).disk().freeze();
    let data = hosts.host(0).data_dir();
    let file = data.join("probe");
    let (done, is_done) = std::sync::mpsc::sync_channel(1);
    #[expect(
        clippy::disallowed_methods,
        reason = "the write blocks on the frozen disk, so it needs its own thread"
    )]
    let writer = std::thread::spawn(move || {
        std::fs::write(file, "x").unwrap();
        done.send(()).unwrap();
    });
    assert!(is_done.recv_timeout(Duration::from_millis(300)).is_err(), "the disk hangs");
    hosts.host(0).disk().thaw();
    writer.join().unwrap();
    hosts.host(0).disk().fill();
    assert!(std::fs::write(data.join("more"), vec![0; 1 << 20]).is_err(), "the disk is full");
    hosts.host(0).disk().free_space();
    std::fs::write(data.join("more"), vec![0; 1 << 20]).unwrap();
    std::fs::remove_file(data.join("more")).unwrap();
    std::fs::remove_file(data.join("probe")).unwrap();
}

#[test]
fn clock_jump_affects_only_that_host() {
    // Far less than the lifetime of the certificates, which must stay valid on both clocks.
    const JUMP_SECONDS: u32 = 2 * 24 * 3600;
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).attach_clock();
    hosts.host(0).start();
    let after_jump = hosts.host(0).unix_time() + u64::from(JUMP_SECONDS);
    hosts.host(0).clock().set_offset(JUMP_SECONDS.into());
    assert!(hosts.host(0).unix_time() >= after_jump);
    assert!(hosts.host(1).unix_time() < after_jump);
    let result = hosts.host(0).kactor(&["status"]);
    assert!(result.is_ok(), "the host keeps serving: {}", result.combined());
}

/// Datagrams per burst; fewer than a device queue holds.
const BURST_SIZE: u16 = 200;
/// A burst is over after this long without a datagram. Much longer than any delay used here.
const RECEIVE_TIMEOUT: Duration = Duration::from_secs(2);

fn socket(hosts: &TestHosts, index: usize) -> UdpSocket {
    let host = &hosts.all()[index];
    let socket = host.in_netns(|| UdpSocket::bind((host.address(), 0))).unwrap();
    socket.set_read_timeout(Some(RECEIVE_TIMEOUT)).unwrap();
    socket
}

/// Sends numbered datagrams and returns the numbers in arrival order.
fn burst(from: &UdpSocket, to: &UdpSocket) -> Vec<u16> {
    for nth in 0..BURST_SIZE {
        from.send_to(&nth.to_be_bytes(), to.local_addr().unwrap()).unwrap();
    }
    let mut bytes = [0; 2];
    let received =
        std::iter::from_fn(|| to.recv(&mut bytes).ok().map(|_| u16::from_be_bytes(bytes)));
    received.collect()
}

#[test]
fn relay_delays_reorders_drops_and_duplicates_per_direction() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    let [one, two, three] = [0, 1, 2].map(|it| socket(&hosts, it));
    let sent: Vec<u16> = (0..BURST_SIZE).collect();
    hosts.set_link_profiles(LinkProfile::default());
    assert_eq!(burst(&one, &two), sent, "unchanged by default");

    let ms = Duration::from_millis;
    let reordering = LinkProfile {
        delay: ms(5),
        reordered_per_mille: 200,
        reorder_delay: ms(20),
        ..LinkProfile::default()
    };
    hosts.set_link_profile(0, 1, reordering);
    let mut received = burst(&one, &two);
    assert_ne!(received, sent, "some packets are reordered");
    received.sort_unstable();
    assert_eq!(received, sent, "reordered packets still arrive");
    assert_eq!(burst(&two, &one), sent, "the other direction is unaffected");

    hosts.set_link_profile(0, 1, LinkProfile { lost_per_mille: 200, ..LinkProfile::default() });
    let before = hosts.link_stats(0, 1);
    let received = burst(&one, &two);
    let LinkStats { total: total_after, lost, .. } = hosts.link_stats(0, 1);
    assert_eq!(total_after - before.total, u64::from(BURST_SIZE));
    assert_eq!(received.len() as u64, u64::from(BURST_SIZE) - (lost - before.lost));
    assert!(received.len() < sent.len() && received.is_sorted());

    hosts.set_link_profile(
        0,
        1,
        LinkProfile { duplicated_per_mille: 200, jitter: ms(5), ..LinkProfile::default() },
    );
    let mut received = burst(&one, &two);
    assert!(received.len() > sent.len() && received.is_sorted(), "jitter alone reorders nothing");
    received.dedup();
    assert_eq!(received, sent);

    // The datagram that is sent first uses the slow link, so it arrives last.
    hosts.set_link_profile(0, 2, LinkProfile { delay: ms(500), ..LinkProfile::default() });
    let to = three.local_addr().unwrap();
    one.send_to(b"slow", to).unwrap();
    two.send_to(b"fast", to).unwrap();
    let mut bytes = [0; 4];
    let mut next = || three.recv(&mut bytes).map(|_| bytes).unwrap();
    assert_eq!([&next(), &next()], [b"fast", b"slow"]);
}

#[test]
fn partition_applies_to_relayed_links() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.set_link_profiles(LinkProfile::default());
    assert!(hosts.all()[0].can_reach(&hosts.all()[1]));
    hosts.block_traffic(0, 1);
    assert!(!hosts.all()[0].can_reach(&hosts.all()[1]));
    assert!(hosts.all()[1].can_reach(&hosts.all()[0]));
    hosts.heal();
    assert!(hosts.all()[0].can_reach(&hosts.all()[1]));
}
