//! A closed-loop load generator: each client has its own connection and sends its next request after the previous
//! response.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kactor_tests::harness::rest::{ClientAccess, RestConnection, RestRequest};

/// The result of a load test.
#[derive(Debug, Clone, Copy)]
pub struct LoadResult {
    pub per_second: f64,
    pub p50: Duration,
    pub p99: Duration,
    pub n_failed: usize,
}

impl fmt::Display for LoadResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |it: Duration| it.as_secs_f64() * 1e3;
        write!(
            f,
            "{:.0}/s, p50 {:.2} ms, p99 {:.2} ms",
            self.per_second,
            ms(self.p50),
            ms(self.p99)
        )?;
        match self.n_failed {
            0 => Ok(()),
            n => write!(f, ", {n} failed"),
        }
    }
}

/// Runs `clients` clients for `duration`. `build_request` builds request number `step` of a client.
pub async fn measure(
    access: &ClientAccess,
    clients: usize,
    duration: Duration,
    build_request: impl Fn(usize, u64) -> RestRequest + Send + Sync + 'static,
) -> LoadResult {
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
            let deadline = start + duration;
            tokio::spawn(async move {
                run_client(connection, deadline, |step| build_request(client, step)).await
            })
        })
        .collect();
    let (mut latencies, mut n_failed) = (Vec::new(), 0);
    for task in tasks {
        let (client_latencies, failed) = task.await.expect("a client does not panic");
        latencies.extend(client_latencies);
        n_failed += failed;
    }
    let elapsed = start.elapsed();
    latencies.sort();
    let percentile = |share: f64| {
        latencies.get((latencies.len() as f64 * share) as usize).copied().unwrap_or_default()
    };
    LoadResult {
        per_second: latencies.len() as f64 / elapsed.as_secs_f64(),
        p50: percentile(0.5),
        p99: percentile(0.99),
        n_failed,
    }
}

/// Returns the latencies of successful requests and the number of failures.
async fn run_client(
    mut connection: RestConnection,
    deadline: Instant,
    build_request: impl Fn(u64) -> RestRequest,
) -> (Vec<Duration>, usize) {
    let (mut latencies, mut failed) = (Vec::new(), 0);
    for step in 0.. {
        let request = build_request(step);
        let start = Instant::now();
        if start >= deadline {
            break;
        }
        match connection.send(&request).await {
            Ok(reply) if reply.is_ok() => latencies.push(start.elapsed()),
            Ok(_) => failed += 1,
            Err(_) => {
                failed += 1;
                break;
            }
        }
    }
    (latencies, failed)
}
