//! Benchmarks the connections between hosts: `cargo bench -p kactor-transport --bench between_hosts`.
//!
//! Runs two hosts' actors in this process over real QUIC on loopback, and measures requests per second and bulk
//! throughput. As a baseline, the same run measures an echo and a byte stream over TCP and TLS 1.3, without actors,
//! messages or deadlines. It prints one line per measurement and asserts nothing.

#![expect(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a benchmark runs outside `Env` and reports failures by panicking"
)]

#[path = "../tests/transport/echo_actor.rs"]
#[allow(dead_code, reason = "the integration tests use the rest")]
mod echo_actor;
#[path = "between_hosts/tcp_baseline.rs"]
mod tcp_baseline;
#[path = "../tests/transport/test_hosts.rs"]
#[allow(dead_code, reason = "the integration tests use the rest")]
mod test_hosts;

use std::time::{Duration, Instant};

use futures::future::join_all;
use kactor_protocol::message::PeerRole;
use kactor_protocol::node::{STREAM_CHUNK_BYTES_MAX, StreamChannel, StreamData, StreamId};
use kactor_runtime::env::HostRuntime;

use crate::echo_actor::{WAIT_TIMEOUT, proposal};
use crate::test_hosts::{TestHost, connected_pair};

/// The numbers of concurrent requests to measure.
const IN_FLIGHT: [usize; 3] = [1, 64, 1000];
/// The duration of each measurement.
const DURATION: Duration = Duration::from_secs(4);
/// The size of the bulk transfer.
const BULK_BYTES: usize = 100 << 20;
/// Roughly the size of a small message with its frame.
const ECHO_BYTES: usize = 128;

fn main() {
    let runtime = HostRuntime::start();
    runtime
        .block_on(async {
            let (a, b) =
                connected_pair(runtime.env(), [PeerRole::Control], [PeerRole::Control]).await;
            for n in IN_FLIGHT {
                let request_rate = asks_per_second(&a, n).await;
                let echo_rate = tcp_baseline::echoes_per_second(n, ECHO_BYTES, DURATION).await;
                println!(
                    "{n:>4} requests in flight: {request_rate:>8.0}/s; TCP and TLS echo \
                         {echo_rate:>8.0}/s; ratio {:.2}",
                    request_rate / echo_rate
                );
            }
            let (quic_rate, tcp_rate) = (
                bulk_bytes_per_second(&a, &b).await,
                tcp_baseline::bytes_per_second(BULK_BYTES).await,
            );
            println!(
                "bulk priority, 32 KiB messages: {:.0} MB/s; TCP and TLS {:.0} MB/s; ratio {:.2}",
                quic_rate / 1e6,
                tcp_rate / 1e6,
                quic_rate / tcp_rate
            );
        })
        .unwrap();
}

/// Runs `n` clients with one request in flight each.
async fn asks_per_second(a: &TestHost, n: usize) -> f64 {
    let start = Instant::now();
    let client = async || {
        let (echo, mut n_replies) = (a.echo_at("b"), 0_u64);
        while start.elapsed() < DURATION {
            let reply = echo.ask(proposal(1), a.deadline(WAIT_TIMEOUT)).await;
            reply.unwrap().unwrap();
            n_replies += 1;
        }
        n_replies
    };
    let n_replies: u64 = join_all((0..n).map(|_| client())).await.into_iter().sum();
    n_replies as f64 / start.elapsed().as_secs_f64()
}

/// Sends `BULK_BYTES` as messages and waits until the last one is handled. Returns bytes per second.
async fn bulk_bytes_per_second(a: &TestHost, b: &TestHost) -> f64 {
    let n = BULK_BYTES / STREAM_CHUNK_BYTES_MAX;
    let data = bytes::Bytes::from(vec![7; STREAM_CHUNK_BYTES_MAX]);
    let start = Instant::now();
    for nth in 0..n {
        let (stream, channel) = (StreamId(nth as u64), StreamChannel::Stdin);
        let message = StreamData { stream, channel, data: data.clone() };
        a.echo_at("b").tell(message).await.unwrap();
    }
    b.received.wait_until("all messages arrive", |it| it.tells.len() == n).await;
    BULK_BYTES as f64 / start.elapsed().as_secs_f64()
}
