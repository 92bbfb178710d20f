//! Tests the relay with real sockets: forwarding, unreachable hosts and connection limits.
//!
//! The relay is the TCP proxy on a worker that forwards API connections to a control host.

#![allow(clippy::disallowed_methods, reason = "threads act as control hosts")]
#![allow(clippy::unwrap_used, reason = "test helpers may panic too")]

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use kactor_relay::{Relay, RelayLimits};
use kactor_runtime::env::HostRuntime;
use kactor_runtime::watch;

/// A fake control host that sends `name`, reads until EOF and echoes what it received.
fn control_host(name: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            std::thread::spawn(move || {
                let mut stream = stream;
                stream.write_all(name.as_bytes()).unwrap();
                let mut received = Vec::new();
                if stream.read_to_end(&mut received).is_ok() {
                    let _ = stream.write_all(&received);
                }
            });
        }
    });
    addr
}

/// Returns a socket that is bound but not listening, so that connections are refused and no other test can take the
/// port.
fn closed_port() -> tokio::net::TcpSocket {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    socket
}

fn start_relay(
    runtime: &HostRuntime,
    targets: &[SocketAddr],
    connections_max: u32,
) -> (Relay, watch::Sender<Vec<SocketAddr>>) {
    let (targets_tx, targets_rx) = watch::channel(targets.to_vec());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let limits = RelayLimits { connections_max, connect_timeout: Duration::from_secs(30) };
    (Relay::start(runtime.env(), listener, targets_rx, limits).unwrap(), targets_tx)
}

fn connect(relay: &Relay) -> TcpStream {
    let stream = TcpStream::connect(relay.address()).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream
}

/// Reads the name of the host at the other end.
fn read_name(stream: &mut TcpStream) -> String {
    let mut name = [0; 1];
    stream.read_exact(&mut name).unwrap();
    String::from_utf8_lossy(&name).into_owned()
}

#[test]
fn forwards_both_directions_and_propagates_half_close() {
    let runtime = HostRuntime::start();
    let (relay, _targets_tx) = start_relay(&runtime, &[control_host("a")], 8);
    let mut stream = connect(&relay);
    assert_eq!(read_name(&mut stream), "a");
    let sent: Vec<u8> = (0..300_000_u32).map(|it| (it % 251) as u8).collect();
    stream.write_all(&sent).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut echoed = Vec::new();
    stream.read_to_end(&mut echoed).unwrap();
    assert!(echoed == sent, "{} bytes were echoed", echoed.len());
    runtime.stop();
}

#[test]
fn spreads_connections_and_skips_unreachable_host() {
    let runtime = HostRuntime::start();
    let closed = closed_port();
    let hosts = [control_host("a"), closed.local_addr().unwrap(), control_host("b")];
    let (relay, _targets_tx) = start_relay(&runtime, &hosts, 16);
    let mut reached: Vec<String> = (0..8).map(|_| read_name(&mut connect(&relay))).collect();
    reached.sort();
    reached.dedup();
    assert_eq!(reached, ["a", "b"]);
    let stats = relay.stats();
    assert_eq!((stats.forwarded, stats.rejected), (8, 0));
    assert!(stats.connect_failures < 4, "a failed host is tried last: {stats:?}");
    runtime.stop();
}

#[test]
fn closes_only_connections_of_removed_host() {
    let runtime = HostRuntime::start();
    let (a, b) = (control_host("a"), control_host("b"));
    let (relay, targets_tx) = start_relay(&runtime, &[a, b], 8);
    let (mut one, mut other) = (connect(&relay), connect(&relay));
    let names = [read_name(&mut one), read_name(&mut other)];
    let (mut to_a, mut to_b) = if names[0] == "a" { (one, other) } else { (other, one) };
    targets_tx.send(vec![b]).unwrap();
    let result = to_a.read(&mut [0; 1]);
    assert!(matches!(result, Ok(0) | Err(_)), "{result:?}");
    to_b.write_all(b"still here").unwrap();
    to_b.shutdown(Shutdown::Write).unwrap();
    let mut echoed = String::new();
    to_b.read_to_string(&mut echoed).unwrap();
    assert_eq!(echoed, "still here");
    assert_eq!(read_name(&mut connect(&relay)), "b");
    // With no hosts left, new connections are closed instead of hanging.
    targets_tx.send(Vec::new()).unwrap();
    let rejected = connect(&relay).read(&mut [0; 1]);
    assert!(matches!(rejected, Ok(0) | Err(_)), "{rejected:?}");
    assert_eq!(relay.stats().rejected, 1);
    targets_tx.send(vec![a]).unwrap();
    assert_eq!(read_name(&mut connect(&relay)), "a", "a host that is added again is used again");
    runtime.stop();
}

#[test]
fn connections_beyond_limit_wait_for_free_slot() {
    let runtime = HostRuntime::start();
    let (relay, _targets_tx) = start_relay(&runtime, &[control_host("a")], 2);
    let (mut one, mut two) = (connect(&relay), connect(&relay));
    assert_eq!([read_name(&mut one), read_name(&mut two)], ["a", "a"]);
    let mut three = connect(&relay);
    three.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let error = three.read(&mut [0; 1]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
    assert_eq!((relay.stats().open, relay.stats().forwarded), (2, 2));
    drop(one);
    three.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    assert_eq!(read_name(&mut three), "a");
    runtime.stop();
}

#[test]
fn idle_client_loses_slot_when_control_host_closes() {
    let runtime = HostRuntime::start();
    let host = TcpListener::bind("127.0.0.1:0").unwrap();
    let (relay, _targets_tx) = start_relay(&runtime, &[host.local_addr().unwrap()], 1);
    let _idle_client = connect(&relay);
    drop(host.accept().unwrap());
    std::thread::spawn(move || host.accept().unwrap().0.write_all(b"a").unwrap());
    assert_eq!(read_name(&mut connect(&relay)), "a");
    runtime.stop();
}

#[test]
fn one_address_gets_at_most_half_of_connections() {
    let runtime = HostRuntime::start();
    let (relay, _targets_tx) = start_relay(&runtime, &[control_host("a")], 40);
    let mut open: Vec<TcpStream> = (0..20).map(|_| connect(&relay)).collect();
    assert!(open.iter_mut().all(|it| read_name(it) == "a"));
    assert_eq!(connect(&relay).read(&mut [0; 1]).unwrap(), 0);
    assert_eq!(relay.stats().rejected, 1);
    runtime.stop();
}
