//! Checks that every serving host answers a challenge, before the CA is told to validate it.
//!
//! The hosts are asked at their own addresses. The public name is not used, because it often does not work from inside
//! the cluster's network, and because a tenant chooses where it points.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;
use kactor_runtime::env::Env;

use super::network::AcmeNetwork;
use crate::config::challenges::SELF_CHECK_HOST;

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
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

/// Requests one challenge from all hosts at once.
pub(super) async fn probe_all(
    env: &Env,
    network: &dyn AcmeNetwork,
    addresses: BTreeSet<SocketAddr>,
    answer: &str,
) -> Vec<(SocketAddr, ProbeResult)> {
    let token = answer.split('.').next().unwrap_or_default();
    let probe = |address| async move {
        let body = tokio::select! {
            biased;
            body = network.fetch_answer(address, SELF_CHECK_HOST, token) => body,
            () = env.sleep(PROBE_TIMEOUT) => None,
        };
        let result = match body {
            Some(it) if it == answer.as_bytes() => ProbeResult::Correct,
            Some(_) => ProbeResult::Wrong,
            None => ProbeResult::Unreachable,
        };
        (address, result)
    };
    join_all(addresses.into_iter().map(probe)).await
}
