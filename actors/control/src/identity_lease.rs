//! Keeps this API server's identity Lease in kube-system, and deletes the Leases of servers that are gone.
//!
//! Names, labels and duration are kube-apiserver's, so tools that count API servers find them. kube-apiserver renews
//! every ten seconds. A reader may rely only on the Lease not expiring, so kactor renews it four times per duration.

use std::time::Duration;

use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Resource, Status};
use kactor_json::{Value, json};
use kactor_objects::{json, meta};
use kactor_protocol::Timestamp;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskSpec};
use ring::digest;

const TASK: TaskSpec =
    TaskSpec::new("identity-lease", Executor::Control, "renews this API server's Lease").quiet();
const IDENTITY_LABEL: &str = "apiserver.kubernetes.io/identity";
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
const LABEL_VALUE_BYTES_MAX: usize = 63;
const COMPONENT: &str = "kube-apiserver";
const LEASE_SECONDS: u64 = 3600;
const RENEW_INTERVAL: Duration = Duration::from_secs(LEASE_SECONDS / 4);

/// `host` stands for the machine's host name, which several hosts may share.
pub(super) fn start(api: Api, host: String) {
    let env = api.env().clone();
    let name = lease_name(&host);
    let holder = format!("{name}_{}", env.random_uuid());
    env.start_task_fn(TASK, async move || {
        report::show("lease", name.as_str());
        let client = InternalClient { api: api.clone(), name: "apiserver", leader_epoch: None };
        let lease = build_lease(&name, &holder, &host, api.env().wall());
        let failed = TaskError::context("failed to renew the API server's identity Lease");
        client.apply(leases().named(&name), lease).await.map_err(failed)?;
        if let Err(status) = delete_expired(&client).await {
            tracing::debug!(%status, "failed to delete expired identity Leases; will retry");
            report::error("failed to delete expired identity Leases", status);
        }
        Ok(Next::After(RENEW_INTERVAL))
    });
}

fn leases() -> Resource {
    Resource::new("coordination.k8s.io", "v1", "leases").in_namespace("kube-system")
}

fn build_lease(name: &str, holder: &str, host: &str, now: Timestamp) -> Value {
    let mut lease = json!({
        "apiVersion": "coordination.k8s.io/v1",
        "kind": "Lease",
        "metadata": {"name": name},
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": now.rfc3339_micro()},
    });
    meta::set_label(&mut lease, IDENTITY_LABEL, COMPONENT);
    if host.len() <= LABEL_VALUE_BYTES_MAX {
        meta::set_label(&mut lease, HOSTNAME_LABEL, host);
    }
    lease
}

async fn delete_expired(client: &InternalClient) -> Result<(), Status> {
    let list = client.list(leases(), format!("{IDENTITY_LABEL}={COMPONENT}")).await?;
    let now = client.api.env().wall();
    let mut result = Ok(());
    for lease in json::list(&list, "items") {
        if is_expired(lease, now) {
            result =
                result.and(client.delete_unchanged(leases().named(meta::name(lease)), lease).await);
        }
    }
    result
}

/// As in Kubernetes, a Lease without a renewal time or a duration counts as expired.
fn is_expired(lease: &Value, now: Timestamp) -> bool {
    let seconds =
        json::integer(lease, "spec.leaseDurationSeconds").and_then(|it| u64::try_from(it).ok());
    let term = json::time(lease, "spec.renewTime").zip(seconds);
    term.is_none_or(|(renewed_at, seconds)| now.since(renewed_at) > Duration::from_secs(seconds))
}

/// `apiserver-` and 128 bits of a hash of the length-prefixed host and component names, in lowercase base32.
fn lease_name(host: &str) -> String {
    const ALPHABET: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
    let mut context = digest::Context::new(&digest::SHA256);
    for part in [host, COMPONENT] {
        context.update(&u16::try_from(part.len()).unwrap_or(u16::MAX).to_be_bytes());
        context.update(part.as_bytes());
    }
    let hash = context.finish();
    let mut bits =
        hash.as_ref()[..16].iter().fold(0_u128, |bits, it| (bits << 8) | u128::from(*it));
    let mut name = "apiserver-".to_owned();
    for _ in 0..u128::BITS.div_ceil(5) {
        name.push(char::from(ALPHABET[(bits >> (u128::BITS - 5)) as usize]));
        bits <<= 5;
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_the_one_that_kube_apiserver_derives() {
        assert_eq!(lease_name("host-a"), "apiserver-6zbmgnwmvuptjd3z3lqvqzcj5u");
    }

    #[test]
    fn lease_expires_after_its_duration_or_without_one() {
        let renewed_at = Timestamp::from_seconds(100);
        let lease = build_lease("a", "a_1", "host-a", renewed_at);
        for (seconds, expected) in
            [(0, false), (100 + LEASE_SECONDS, false), (101 + LEASE_SECONDS, true)]
        {
            assert_eq!(is_expired(&lease, Timestamp::from_seconds(seconds)), expected, "{seconds}");
        }
        for field in ["spec.renewTime", "spec.leaseDurationSeconds"] {
            let mut incomplete = lease.clone();
            json::remove(&mut incomplete, field);
            assert!(is_expired(&incomplete, renewed_at), "{field}");
        }
    }
}
