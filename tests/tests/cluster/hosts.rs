//! Tests of the harness itself: partitions, frozen processes and disks, full disks and clock jumps work as intended.

use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use kactor_tests::harness::hosts::{LinkProfile, LinkStats};
use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{TestHosts, wait_until};

/// Whether one host can connect to another's API port.
fn can_connect(hosts: &TestHosts, from: usize, to: usize, timeout: Duration) -> bool {
    let server = hosts.all()[to].server().parse().unwrap();
    let dial = || TcpStream::connect_timeout(&server, timeout).is_ok();
    hosts.all()[from].in_netns(dial)
}

/// Waits until a datagram from one host reaches another. A single try times out if the machine stalls.
#[track_caller]
fn wait_reachable(hosts: &TestHosts, from: usize, to: usize) {
    wait_until(&format!("a datagram from host {from} reaches host {to}"), || {
        let has_arrived = hosts.all()[from].can_reach(&hosts.all()[to]);
        if has_arrived { Ok(()) } else { Err("it did not arrive".to_owned()) }
    });
}

#[test]
fn partitions_one_direction_and_heals() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.host(0).start();
    hosts.host(1).start(); // A separate cluster; only its network matters here.
    let connectivity =
        |timeout| [can_connect(&hosts, 0, 1, timeout), can_connect(&hosts, 1, 0, timeout)];
    assert_eq!(connectivity(WAIT_TIMEOUT), [true, true]);
    // TCP needs both directions, so a one-way partition breaks both; a datagram shows which direction still works.
    hosts.block_traffic(0, 1);
    assert_eq!(connectivity(Duration::from_secs(1)), [false, false]);
    wait_reachable(&hosts, 1, 0);
    assert!(!hosts.all()[0].can_reach(&hosts.all()[1]), "the blocked direction drops datagrams");
    let outside =
        TcpStream::connect_timeout(&hosts.all()[1].server().parse().unwrap(), WAIT_TIMEOUT);
    assert!(outside.is_ok(), "external clients still reach the host: {outside:?}");
    hosts.heal();
    assert_eq!(connectivity(WAIT_TIMEOUT), [true, true]);
}

#[test]
fn frozen_and_killed_hosts_resume() {
    let Some(mut hosts) = TestHosts::new(1) else { return };
    hosts.host(0).start();
    let cluster_id =
        |hosts: &TestHosts| wait_until("the host responds", || hosts.status(0))["cluster"].clone();
    let before = cluster_id(&hosts);
    hosts.host(0).freeze();
    assert!(hosts.running().next().is_none());
    hosts.host(0).thaw();
    assert_eq!(cluster_id(&hosts), before);
    hosts.host(0).kill();
    hosts.host(0).start();
    assert_eq!(cluster_id(&hosts), before);
    assert!(hosts.host(0).stop().success());
}

#[test]
fn loop_disk_fills_and_hangs() {
    let Some(mut hosts) = TestHosts::new(1) else { return };
    hosts.host(0).attach_disk(1024);
    hosts.host(0).start();
    wait_until("the host is serving", || {
        let result = hosts.all()[0].kactor(&["status"]);
        if result.is_ok() { Ok(()) } else { Err(result.combined()) }
    });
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
    // A running kactor could free space between the fill and the write.
    hosts.host(0).freeze();
    hosts.host(0).disk().fill();
    assert!(std::fs::write(data.join("more"), vec![0; 1 << 20]).is_err(), "the disk is full");
    hosts.host(0).disk().free_space();
    hosts.host(0).thaw();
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

/// Datagrams per burst. With their duplicates, they fit into a device queue and a socket's receive buffer.
const BURST_SIZE: u16 = 100;
/// How long to listen for unexpected extra datagrams. It exceeds any delay that the relay (the harness's network
/// emulator) adds to a burst.
const SURPLUS_TIMEOUT: Duration = Duration::from_millis(200);

fn socket(hosts: &TestHosts, index: usize) -> UdpSocket {
    let host = &hosts.all()[index];
    let socket = host.in_netns(|| UdpSocket::bind((host.address(), 0))).unwrap();
    socket.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    socket
}

/// Sends numbered datagrams and returns the numbers in arrival order.
fn burst(hosts: &mut TestHosts, from_host: usize, to_host: usize) -> Vec<u16> {
    let (from, to) = (socket(hosts, from_host), socket(hosts, to_host));
    let before = hosts.link_stats(from_host, to_host);
    for nth in 0..BURST_SIZE {
        from.send_to(&nth.to_be_bytes(), to.local_addr().unwrap()).unwrap();
    }
    let after = wait_until("the relay has read the burst", || {
        let stats = hosts.link_stats(from_host, to_host);
        let is_complete = stats.total - before.total >= u64::from(BURST_SIZE);
        if is_complete { Ok(stats) } else { Err(format!("{stats:?}")) }
    });
    let n_forwarded =
        u64::from(BURST_SIZE) + (after.duplicated - before.duplicated) - (after.lost - before.lost);
    let mut bytes = [0; 2];
    let mut receive = || to.recv(&mut bytes).ok().map(|_| u16::from_be_bytes(bytes));
    let mut received: Vec<u16> = (0..n_forwarded).map_while(|_| receive()).collect();
    to.set_read_timeout(Some(SURPLUS_TIMEOUT)).unwrap();
    received.extend(std::iter::from_fn(receive));
    received
}

#[test]
fn relay_delays_reorders_drops_and_duplicates_per_direction() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    let [one, two, three] = [0, 1, 2].map(|it| socket(&hosts, it));
    let sent: Vec<u16> = (0..BURST_SIZE).collect();
    hosts.set_link_profiles(LinkProfile::default());
    assert_eq!(burst(&mut hosts, 0, 1), sent, "unchanged by default");

    let ms = Duration::from_millis;
    let reordering = LinkProfile {
        delay: ms(5),
        reordered_per_mille: 200,
        reorder_delay: ms(20),
        ..LinkProfile::default()
    };
    hosts.set_link_profile(0, 1, reordering);
    let mut received = burst(&mut hosts, 0, 1);
    assert_ne!(received, sent, "some packets are reordered");
    received.sort_unstable();
    assert_eq!(received, sent, "reordered packets still arrive");
    assert_eq!(burst(&mut hosts, 1, 0), sent, "the other direction is unaffected");

    hosts.set_link_profile(0, 1, LinkProfile { lost_per_mille: 200, ..LinkProfile::default() });
    let before = hosts.link_stats(0, 1);
    let received = burst(&mut hosts, 0, 1);
    let LinkStats { total: total_after, lost, .. } = hosts.link_stats(0, 1);
    assert_eq!(total_after - before.total, u64::from(BURST_SIZE));
    assert_eq!(received.len() as u64, u64::from(BURST_SIZE) - (lost - before.lost));
    assert!(received.len() < sent.len() && received.is_sorted());

    hosts.set_link_profile(
        0,
        1,
        LinkProfile { duplicated_per_mille: 200, jitter: ms(5), ..LinkProfile::default() },
    );
    let mut received = burst(&mut hosts, 0, 1);
    assert!(received.len() > sent.len() && received.is_sorted(), "jitter alone reorders nothing");
    received.dedup();
    assert_eq!(received, sent);

    hosts.set_link_profile(0, 2, LinkProfile { delay: ms(500), ..LinkProfile::default() });
    let to = three.local_addr().unwrap();
    let mut bytes = [0; 4];
    let mut next = || three.recv(&mut bytes).map(|_| bytes).unwrap();
    let too_early = PollTimeout::new(ms(250));
    one.send_to(b"slow", to).unwrap();
    assert_eq!(&next(), b"slow");
    assert!(too_early.is_expired(), "the datagram is delayed");

    // A datagram on a slow link does not hold up a later one on another link. The delay is long enough that the order
    // holds even if the test machine stalls.
    hosts.set_link_profile(
        0,
        2,
        LinkProfile { delay: 10 * WAIT_TIMEOUT, ..LinkProfile::default() },
    );
    one.send_to(b"slow", to).unwrap();
    two.send_to(b"fast", to).unwrap();
    assert_eq!(&next(), b"fast");
}

#[test]
fn partition_applies_to_relayed_links() {
    let Some(mut hosts) = TestHosts::new(2) else { return };
    hosts.set_link_profiles(LinkProfile::default());
    wait_reachable(&hosts, 0, 1);
    hosts.block_traffic(0, 1);
    assert!(!hosts.all()[0].can_reach(&hosts.all()[1]));
    wait_reachable(&hosts, 1, 0);
    hosts.heal();
    wait_reachable(&hosts, 0, 1);
}
