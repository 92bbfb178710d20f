//! A closed-loop load generator: each client has its own connection and sends its next request after the previous
//! response.

use std::sync::Arc;
use std::time::{Duration, Instant};

use kactor_tests::harness::rest::{ClientAccess, RestConnection, RestRequest};

pub struct Throughput {
    pub n_succeeded: u32,
    elapsed: Duration,
}

impl Throughput {
    /// The successful requests per second.
    pub fn rate(&self) -> f64 {
        f64::from(self.n_succeeded) / self.elapsed.as_secs_f64()
    }
}

/// Like `run`, but returns only the rate.
pub async fn measure(
    access: &ClientAccess,
    clients: usize,
    build_request: impl Fn(usize, u64) -> RestRequest + Send + Sync + 'static,
) -> f64 {
    run(access, clients, build_request).await.rate()
}

/// Runs `clients` clients for the configured time. `build_request` builds request number `step` of a client.
pub async fn run(
    access: &ClientAccess,
    clients: usize,
    build_request: impl Fn(usize, u64) -> RestRequest + Send + Sync + 'static,
) -> Throughput {
    let mut connections = Vec::with_capacity(clients);
    for _ in 0..clients {
        connections
            .push(RestConnection::open(access).await.expect("the server accepts connections"));
    }
    let build_request = Arc::new(build_request);
    let start = Instant::now();
    let tasks: Vec<_> = connections
        .into_iter()
        .enumerate()
        .map(|(client, connection)| {
            let build_request = build_request.clone();
            let deadline = start + crate::load_duration();
            tokio::spawn(async move {
                run_client(connection, deadline, |step| build_request(client, step)).await
            })
        })
        .collect();
    let (mut n_succeeded, mut n_failed) = (0, 0);
    for task in tasks {
        let (succeeded, failed) = task.await.expect("a client does not panic");
        n_succeeded += succeeded;
        n_failed += failed;
    }
    if n_failed > 0 {
        println!("  {n_failed} requests of {clients} clients failed; {n_succeeded} succeeded");
    }
    Throughput { n_succeeded, elapsed: start.elapsed() }
}

/// Returns the numbers of successful and of failed requests.
async fn run_client(
    mut connection: RestConnection,
    deadline: Instant,
    build_request: impl Fn(u64) -> RestRequest,
) -> (u32, u32) {
    let (mut succeeded, mut failed) = (0, 0);
    for step in (0..).take_while(|_| Instant::now() < deadline) {
        match connection.send(&build_request(step)).await {
            Ok(reply) if reply.is_ok() => succeeded += 1,
            Ok(_) => failed += 1,
            Err(_) => return (succeeded, failed + 1),
        }
    }
    (succeeded, failed)
}

/// Sends `n` requests, 64 at a time, and asserts that all succeed.
pub async fn send_all(
    access: &ClientAccess,
    n: usize,
    build_request: impl Fn(usize) -> RestRequest,
) {
    const CONCURRENCY: usize = 64;
    let build_request = &build_request;
    let clients = (0..CONCURRENCY.min(n)).map(|client| async move {
        let mut connection = RestConnection::open(access).await.unwrap();
        for nth in (client..n).step_by(CONCURRENCY) {
            let reply = connection.send(&build_request(nth)).await.unwrap();
            assert!(reply.is_ok(), "{}", reply.text());
        }
    });
    futures::future::join_all(clients).await;
}
