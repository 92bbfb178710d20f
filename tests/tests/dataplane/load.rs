//! A steady load of DNS queries and HTTP requests that records every failure and never retries.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use kactor_tests::harness::{TestHosts, wait_until};
use parking_lot::Mutex;

pub const REQUEST: &str = "GET / HTTP/1.1\r\nhost: web.example.com\r\n\r\n";
/// A response that takes longer counts as lost.
const TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

pub fn connect(address: impl Into<IpAddr>) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&(address.into(), 80).into(), TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Sends `request`, expects the page of the pod `web`, and returns whether the connection may be used again.
pub fn exchange(mut stream: &TcpStream, request: &str) -> io::Result<bool> {
    stream.write_all(request.as_bytes())?;
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        if reader.read_line(&mut head)? == 0 {
            return Err(io::Error::other(format!("the connection was closed after {head:?}")));
        }
    }
    if !head.starts_with("HTTP/1.1 200 ") {
        return Err(io::Error::other(head));
    }
    let mut body = [0; 6];
    reader.read_exact(&mut body)?;
    if &body != b"hello\n" {
        return Err(io::Error::other(format!("unexpected body {body:?}")));
    }
    Ok(!head.to_lowercase().contains("connection: close"))
}

pub fn fetch(address: impl Into<IpAddr>) -> Result<(), String> {
    connect(address).and_then(|it| exchange(&it, REQUEST)).map(drop).map_err(|it| it.to_string())
}

/// Queries the cluster DNS of one host, from that host.
pub struct DnsClient(UdpSocket);

impl DnsClient {
    /// Call it in the host's network namespace.
    pub fn new() -> Self {
        Self(UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap())
    }

    /// Expects `address` as the only A record of the Service `web`.
    pub fn resolve(&self, address: Ipv4Addr, timeout: Duration) -> io::Result<()> {
        let header = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0";
        let question = b"\x03web\x07default\x03svc\x07cluster\x05local\0\0\x01\0\x01";
        self.0.set_read_timeout(Some(timeout))?;
        self.0.send_to(&[&header[..], question].concat(), "10.96.0.10:53")?;
        let mut response = [0; 512];
        let len = self.0.recv(&mut response)?;
        if response[6..8] == [0, 1] && response[..len].ends_with(&address.octets()) {
            return Ok(());
        }
        Err(io::Error::other(format!("unexpected response {:?}", &response[..len])))
    }
}

#[derive(Default)]
struct LoadState {
    is_stopped: AtomicBool,
    n_rounds: AtomicU64,
    failures: Mutex<Vec<String>>,
}

/// In each round, every host gets a DNS query, a request on a new connection and one on a keep-alive connection.
pub struct Load {
    state: Arc<LoadState>,
    thread: Option<JoinHandle<()>>,
}

impl Load {
    pub fn start(hosts: &TestHosts, service: Ipv4Addr) -> Self {
        let clients =
            hosts.all().iter().map(|it| (it.address(), it.in_netns(DnsClient::new), None));
        let mut clients: Vec<(Ipv4Addr, DnsClient, Option<TcpStream>)> = clients.collect();
        let state = Arc::new(LoadState::default());
        let shared = state.clone();
        let run = move || {
            while !shared.is_stopped.load(Ordering::SeqCst) {
                for (host, dns, keep_alive) in &mut clients {
                    let mut reuse = || -> io::Result<()> {
                        let stream = keep_alive.take().map_or_else(|| connect(*host), Ok)?;
                        *keep_alive = exchange(&stream, REQUEST)?.then_some(stream);
                        Ok(())
                    };
                    let errors = [
                        dns.resolve(service, TIMEOUT).err().map(|it| format!("DNS: {it}")),
                        fetch(*host).err().map(|it| format!("new connection: {it}")),
                        reuse().err().map(|it| format!("keep-alive connection: {it}")),
                    ];
                    let errors = errors.into_iter().flatten().map(|it| format!("{host}: {it}"));
                    shared.failures.lock().extend(errors);
                    std::thread::sleep(PAUSE);
                }
                shared.n_rounds.fetch_add(1, Ordering::SeqCst);
            }
        };
        #[expect(clippy::disallowed_methods, reason = "the test runs outside the cluster")]
        let thread = Some(std::thread::spawn(run));
        Self { state, thread }
    }

    /// Waits for a few complete rounds, and fails the test if anything has failed so far.
    #[track_caller]
    pub fn check(&self, situation: &str) {
        let target = self.state.n_rounds.load(Ordering::SeqCst) + 3;
        let failures = || self.state.failures.lock().clone();
        wait_until("the load continues", || {
            let is_done = self.state.n_rounds.load(Ordering::SeqCst) >= target;
            (is_done || !failures().is_empty()).then_some(()).ok_or_else(|| situation.to_owned())
        });
        assert_eq!(failures(), Vec::<String>::new(), "{situation}");
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.state.is_stopped.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
