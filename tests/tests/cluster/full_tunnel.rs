//! Three control hosts whose encrypted tunnels carry all that they can.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use kactor_tests::harness::wait::{PollTimeout, WAIT_TIMEOUT};
use kactor_tests::harness::{TestHost, TestHosts, process, wait_until};

use super::scenarios::{CLIENTS, verify};
use super::slow_network::leader_epoch;
use super::workload::Workload;

/// Many election timeouts.
const FLOOD_TIME_MIN: Duration = Duration::from_secs(5);
/// More than all queues on the way can hold.
const FLOOD_BYTES_MIN: usize = 64 << 20;
const CHUNK_BYTES: usize = 256 << 10;
/// A busy machine alone can cause an election.
const ATTEMPTS: usize = 3;

#[test]
fn full_tunnel_causes_no_election() {
    let Some(mut hosts) = TestHosts::new(3) else { return };
    (0..3).for_each(|it| hosts.host(it).set_runtime("embedded"));
    hosts.host(0).spawn_with(&["--pod-encryption", "on"]);
    hosts.host(0).wait_ready();
    (1..3).for_each(|it| hosts.join(it, "any"));
    hosts.wait_voters(3);
    let load = Workload::start(&hosts, CLIENTS);
    let has_kept_leader = (0..ATTEMPTS).any(|_| {
        let ring = [0_usize, 1, 2].map(|it| connect(&hosts.all()[it], &hosts.all()[(it + 1) % 3]));
        let (epoch, n_writes) = (leader_epoch(&hosts), load.acknowledged());
        std::thread::scope(|scope| {
            for (mut sender, receiver) in ring {
                scope.spawn(move || receive_flood(receiver));
                scope.spawn(move || {
                    let chunk = vec![0_u8; CHUNK_BYTES];
                    while sender.write_all(&chunk).is_ok() {}
                });
            }
        });
        let has_written = load.acknowledged() >= n_writes + 50;
        load.wait_for_writes(50); // An election that has begun is over after this.
        has_written && leader_epoch(&hosts) == epoch
    });
    assert!(has_kept_leader, "each of {ATTEMPTS} floods caused an election or stopped the writes");
    verify("full tunnel", load);
}

/// Returns the host's own address in the pod network, once that network is routed into the tunnel.
fn gateway_of(host: &TestHost) -> Ipv4Addr {
    wait_until("a route leads into the tunnel", || {
        let routes = host.in_netns(|| process::run(Command::new("ip").arg("route"), "")).stdout;
        // The name of the device for encrypted pod traffic starts with `ke`.
        let route = routes.lines().find(|it| it.contains(" dev ke")).unwrap_or_default();
        let source = route.split(' ').skip_while(|it| *it != "src").nth(1);
        source.and_then(|it| it.parse::<Ipv4Addr>().ok()).ok_or_else(|| routes.clone())
    })
}

fn connect(from: &TestHost, to: &TestHost) -> (TcpStream, TcpStream) {
    let [source, destination] = [from, to].map(gateway_of);
    let listener = to.in_netns(|| TcpListener::bind((destination, 0))).unwrap();
    let address = listener.local_addr().unwrap();
    let sender = wait_until("the tunnel is connected", || {
        let dial = || TcpStream::connect_timeout(&address, WAIT_TIMEOUT);
        from.in_netns(dial).map_err(|it| it.to_string())
    });
    let (receiver, peer) = listener.accept().unwrap();
    assert_eq!(peer.ip(), source);
    sender.set_write_timeout(Some(WAIT_TIMEOUT)).unwrap();
    receiver.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    (sender, receiver)
}

/// Closes the connection in the end, which stops the sender.
fn receive_flood(mut stream: TcpStream) {
    let period = PollTimeout::new(FLOOD_TIME_MIN);
    let (mut chunk, mut n_bytes) = (vec![0_u8; CHUNK_BYTES], 0);
    while n_bytes < FLOOD_BYTES_MIN || !period.is_expired() {
        stream.read_exact(&mut chunk).unwrap();
        n_bytes += CHUNK_BYTES;
    }
}
