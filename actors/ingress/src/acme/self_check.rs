//! Checks that every serving host answers a challenge, before the CA is told to validate it.
//!
//! The hosts are asked at their own addresses. The public name is not used, because it often does not work from inside
//! the cluster's network, and because a tenant chooses where it points.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use http::Request;
use http::header::HOST;
use http_body_util::Empty;
use kactor_runtime::env::{Env, Executor};
use kactor_runtime::http::connect_http1;
use tokio::net::TcpStream;

use super::transport::read_body;
use crate::config::challenges::SELF_CHECK_HOST;
use crate::route_table::ACME_PATH;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const ANSWER_BYTES_MAX: usize = 512;
/// A host that is down or behind a firewall must not block all certificates. One that is up needs about a second.
const UNREACHABLE_WAIT: Duration = Duration::from_secs(10);
/// On a host that the object's status does not list, another program may be using the port.
const UNLISTED_WAIT: Duration = Duration::from_secs(60);
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProbeResult {
    Correct,
    Wrong,
    Unreachable,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CheckVerdict {
    Passed,
    Retry,
    Failed(String),
}

/// `listed` are the addresses in the status of the objects that ask for the certificate.
pub(super) fn judge(
    results: &[(SocketAddr, ProbeResult)],
    listed: &BTreeSet<IpAddr>,
    elapsed: Duration,
) -> CheckVerdict {
    // With a virtual IP, the status does not tell which hosts serve.
    let lists_hosts = results.iter().any(|it| listed.contains(&it.0.ip()));
    let has_answer = results.iter().any(|it| it.1 == ProbeResult::Correct);
    let blocker = results.iter().find(|(address, result)| match result {
        ProbeResult::Correct => false,
        _ if !has_answer => true,
        ProbeResult::Unreachable => elapsed < UNREACHABLE_WAIT,
        ProbeResult::Wrong => {
            elapsed < UNLISTED_WAIT || !lists_hosts || listed.contains(&address.ip())
        }
    });
    match blocker {
        None => CheckVerdict::Passed,
        Some(_) if elapsed < CHECK_TIMEOUT => CheckVerdict::Retry,
        Some((address, _)) => CheckVerdict::Failed(format!(
            "the host at {address} does not answer the challenge, so the CA was not asked to validate it; check \
             that this port belongs to kactor's proxy, and that all hosts run the same version"
        )),
    }
}

async fn fetch(env: &Env, address: SocketAddr, answer: &str) -> Option<bool> {
    let token = answer.split('.').next()?;
    let request = Request::get(format!("{ACME_PATH}{token}")).header(HOST, SELF_CHECK_HOST);
    let request = request.body(Empty::<Bytes>::new()).ok()?;
    let stream = TcpStream::connect(address).await.ok()?;
    let mut connection = connect_http1(env, Executor::Control, stream, drop).await.ok()?;
    let response = connection.send_request(request).await.ok()?;
    let body = read_body(response.into_body(), ANSWER_BYTES_MAX).await;
    Some(body.is_ok_and(|it| it == answer.as_bytes()))
}

async fn probe(env: &Env, address: SocketAddr, answer: &str) -> (SocketAddr, ProbeResult) {
    let is_correct = tokio::select! {
        biased;
        is_correct = fetch(env, address, answer) => is_correct,
        () = env.sleep(PROBE_TIMEOUT) => None,
    };
    let result = match is_correct {
        Some(true) => ProbeResult::Correct,
        Some(false) => ProbeResult::Wrong,
        None => ProbeResult::Unreachable,
    };
    (address, result)
}

/// Requests one challenge from all hosts at once.
pub(super) async fn probe_all(
    env: &Env,
    addresses: BTreeSet<SocketAddr>,
    answer: &str,
) -> Vec<(SocketAddr, ProbeResult)> {
    let mut probes = Vec::new();
    for address in addresses {
        probes.push(probe(env, address, answer));
    }
    join_all(probes).await
}
