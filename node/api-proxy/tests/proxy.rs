//! Tests the proxy with real sockets: forwarding, unreachable hosts and connection limits.

#![allow(clippy::disallowed_methods, reason = "threads act as control hosts")]
#![allow(clippy::unwrap_used, reason = "test helpers may panic too")]

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use kactor_api_proxy::{ApiProxy, ProxyLimits};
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

fn start_proxy(
    runtime: &HostRuntime,
    targets: &[SocketAddr],
    connections_max: u32,
) -> (ApiProxy, watch::Sender<Vec<SocketAddr>>) {
    let (targets_tx, targets_rx) = watch::channel(targets.to_vec());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let limits = ProxyLimits { connections_max, connect_timeout: Duration::from_secs(30) };
    (ApiProxy::start(runtime.env(), listener, targets_rx, limits).unwrap(), targets_tx)
}

fn connect(proxy: &ApiProxy) -> TcpStream {
    let stream = TcpStream::connect(proxy.address()).unwrap();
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
    let (proxy, _targets_tx) = start_proxy(&runtime, &[control_host("a")], 8);
    let mut stream = connect(&proxy);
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
    let (proxy, _targets_tx) = start_proxy(&runtime, &hosts, 16);
    let mut reached: Vec<String> = (0..8).map(|_| read_name(&mut connect(&proxy))).collect();
    reached.sort();
    reached.dedup();
    assert_eq!(reached, ["a", "b"]);
    let stats = proxy.stats();
    assert_eq!((stats.forwarded, stats.rejected), (8, 0));
    assert!(stats.connect_failures < 4, "a failed host is tried last: {stats:?}");
    runtime.stop();
}

#[test]
fn closes_only_connections_of_removed_host() {
    let runtime = HostRuntime::start();
    let (a, b) = (control_host("a"), control_host("b"));
    let (proxy, targets_tx) = start_proxy(&runtime, &[a, b], 8);
    let (mut one, mut other) = (connect(&proxy), connect(&proxy));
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
    assert_eq!(read_name(&mut connect(&proxy)), "b");
    // With no hosts left, new connections are closed instead of hanging.
    targets_tx.send(Vec::new()).unwrap();
    let rejected = connect(&proxy).read(&mut [0; 1]);
    assert!(matches!(rejected, Ok(0) | Err(_)), "{rejected:?}");
    assert_eq!(proxy.stats().rejected, 1);
    targets_tx.send(vec![a]).unwrap();
    assert_eq!(read_name(&mut connect(&proxy)), "a", "a host that is added again is used again");
    runtime.stop();
}

#[test]
fn connections_beyond_limit_wait_for_free_slot() {
    let runtime = HostRuntime::start();
    let (proxy, _targets_tx) = start_proxy(&runtime, &[control_host("a")], 2);
    let (mut one, mut two) = (connect(&proxy), connect(&proxy));
    assert_eq!([read_name(&mut one), read_name(&mut two)], ["a", "a"]);
    let mut three = connect(&proxy);
    three.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    let error = three.read(&mut [0; 1]).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::WouldBlock);
    assert_eq!((proxy.stats().open, proxy.stats().forwarded), (2, 2));
    drop(one);
    three.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    assert_eq!(read_name(&mut three), "a");
    runtime.stop();
}

#[test]
fn idle_client_loses_slot_when_control_host_closes() {
    let runtime = HostRuntime::start();
    let host = TcpListener::bind("127.0.0.1:0").unwrap();
    let (proxy, _targets_tx) = start_proxy(&runtime, &[host.local_addr().unwrap()], 1);
    let _idle_client = connect(&proxy);
    drop(host.accept().unwrap());
    std::thread::spawn(move || host.accept().unwrap().0.write_all(b"a").unwrap());
    assert_eq!(read_name(&mut connect(&proxy)), "a");
    runtime.stop();
}

#[test]
fn one_address_gets_at_most_half_of_connections() {
    let runtime = HostRuntime::start();
    let (proxy, _targets_tx) = start_proxy(&runtime, &[control_host("a")], 40);
    let mut open: Vec<TcpStream> = (0..20).map(|_| connect(&proxy)).collect();
    assert!(open.iter_mut().all(|it| read_name(it) == "a"));
    assert_eq!(connect(&proxy).read(&mut [0; 1]).unwrap(), 0);
    assert_eq!(proxy.stats().rejected, 1);
    runtime.stop();
}
