//! Bootstraps the default objects and publishes the API server endpoints.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{Api, Endpoint, Status};
use kactor_cluster::host::HostRecord;
use kactor_cluster::maintenance::Maintenance;
use kactor_cluster::records::ClusterRecords;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, HostId, LeaderEpoch};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, TaskError, TaskSpec};
use kactor_runtime::{report, watch};
use kactor_store::{Store, WriteState};

const TASK: TaskSpec = TaskSpec::new(
    "api-endpoints",
    Executor::Control,
    "publishes the endpoints of the API, on the leader",
)
.with_start_delay(PUBLISH_INTERVAL)
.with_backoff(PUBLISH_INTERVAL, PUBLISH_INTERVAL)
.quiet();
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
const BOOTSTRAP_RETRY_DELAY: Duration = Duration::from_millis(50);
/// Each attempt writes about 300 objects, so repeated failures (such as on a full disk) back off.
const BOOTSTRAP_RETRY_DELAY_MAX: Duration = Duration::from_secs(3);
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the leader checks which control hosts are serving.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// The source of the current API server endpoints.
#[derive(Clone)]
pub struct ApiEndpoints {
    pub records: ClusterRecords,
    /// The currently connected hosts.
    pub connected_hosts: watch::Receiver<Arc<BTreeSet<HostId>>>,
    pub host: HostId,
    /// This host's endpoint at startup.
    pub local: Endpoint,
}

impl ApiEndpoints {
    /// Returns the endpoints of the reachable control hosts, starting with this one.
    pub fn endpoints(&self) -> Vec<Endpoint> {
        let connected = self.connected_hosts.borrow().clone();
        let hosts = self.records.hosts();
        let maintenance = self.records.maintenance();
        let is_serving = |(host, it): &(&HostId, &HostRecord)| {
            **host != self.host
                && it.is_control_of(self.records.cluster())
                && !it.leaving
                && it.next_role.is_none()
                && maintenance.get(*host) != Some(&Maintenance::ShuttingDown)
                && connected.contains(*host)
        };
        let endpoint = |(_, it): (&HostId, &HostRecord)| Endpoint {
            address: it.address.ip(),
            port: it.address.port(),
        };
        let others = hosts.iter().filter(is_serving).map(endpoint);
        // The host record tracks address changes. It holds the loopback address while the host has no other.
        let current =
            hosts.get(&self.host).map(|it| it.address.ip()).filter(|it| !it.is_loopback());
        let local = Endpoint { address: current.unwrap_or(self.local.address), ..self.local };
        std::iter::once(local).chain(others).collect()
    }
}

/// Waits, without a timeout, until the default objects exist. The leader writes them.
pub async fn bootstrap(api: &Api, endpoints: &ApiEndpoints) {
    let mut leadership = api.store().leadership();
    let mut delay = BOOTSTRAP_RETRY_DELAY;
    loop {
        match try_bootstrap(api, endpoints).await {
            Ok(true) => return,
            Ok(false) => delay = BOOTSTRAP_RETRY_DELAY,
            Err(status) => {
                let previous = delay;
                delay = (delay * 2).min(BOOTSTRAP_RETRY_DELAY_MAX);
                let message = "failed to write the cluster's bootstrap objects; will retry";
                // A lasting cause, such as an admission rule, needs the operator. Warn once, when the backoff peaks.
                if delay == BOOTSTRAP_RETRY_DELAY_MAX && previous < delay {
                    tracing::warn!(%status, "{message}");
                } else {
                    tracing::info!(%status, "{message}");
                }
            }
        }
        tokio::select! {
            biased;
            _ = leadership.changed() => {}
            () = api.env().sleep(delay) => {}
        }
    }
}

async fn try_bootstrap(api: &Api, endpoints: &ApiEndpoints) -> Result<bool, Status> {
    let store = api.store();
    let deadline_in = |timeout| Deadline::after(api.env().monotonic(), timeout);
    if store.leadership().current().local_epoch.is_some() {
        let result = api
            .bootstrap_with_endpoints(&endpoints.endpoints(), deadline_in(BOOTSTRAP_TIMEOUT))
            .await;
        // On a full disk, use the objects from the last start; `publish_endpoints` updates them once there is space.
        let is_full = matches!(store.status().write_state, WriteState::Full { .. });
        return if is_full && has_default_objects(store) {
            Ok(true)
        } else {
            result.map(|()| true)
        };
    }
    // This replica may be stale, or empty if the host just joined.
    let is_current = store.read_index(deadline_in(READ_TIMEOUT)).await.is_ok();
    Ok(is_current && has_default_objects(store))
}

fn has_default_objects(store: &Store) -> bool {
    // The `kubernetes` Service is written last, so if it exists the other objects do too.
    let service = Key::new("", "services", "default", "kubernetes").ok();
    service.is_some_and(|it| store.get(&it).is_some())
}

/// While this host is the leader, keeps the `kubernetes` Service pointing at the serving control hosts. A new leader
/// also writes the default objects that its version adds.
pub fn publish_endpoints(api: Api, endpoints: ApiEndpoints) {
    let mut published = None;
    api.env().clone().start_task_fn(TASK, async move || {
        let epoch = api.store().leadership().current().local_epoch;
        let desired = epoch.map(|it| (it, endpoints.endpoints()));
        let deadline = Deadline::after(api.env().monotonic(), BOOTSTRAP_TIMEOUT);
        let result = match plan_write(published.as_ref(), desired.as_ref()) {
            None => Ok(()),
            Some(EndpointWrite::Endpoints(it)) => api.publish_endpoints(it, deadline).await,
            Some(EndpointWrite::WithDefaultObjects(it)) => {
                api.bootstrap_with_endpoints(it, deadline).await
            }
        };
        result.map_err(TaskError::context(
            "failed to update the endpoints of the `kubernetes` Service",
        ))?;
        published = desired;
        report::show("isPublisher", published.is_some());
        Ok(Next::After(PUBLISH_INTERVAL))
    });
}

type Publication = (LeaderEpoch, Vec<Endpoint>);

#[derive(Debug, PartialEq)]
enum EndpointWrite<'a> {
    Endpoints(&'a [Endpoint]),
    WithDefaultObjects(&'a [Endpoint]),
}

/// `desired` is `None` on a follower.
fn plan_write<'a>(
    published: Option<&Publication>,
    desired: Option<&'a Publication>,
) -> Option<EndpointWrite<'a>> {
    let (epoch, endpoints) = desired.filter(|_| published != desired)?;
    Some(match published.is_some_and(|it| it.0 == *epoch) {
        true => EndpointWrite::Endpoints(endpoints),
        false => EndpointWrite::WithDefaultObjects(endpoints),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leader_writes_everything_and_then_only_changes() {
        let at = |epoch, port| {
            Some((LeaderEpoch(epoch), vec![Endpoint { address: [192, 0, 2, 1].into(), port }]))
        };
        let endpoints = at(2, 1).unwrap().1;
        for (published, desired, expected) in [
            (at(2, 1), None, None),
            (at(2, 1), at(2, 1), None),
            (at(2, 9), at(2, 1), Some(EndpointWrite::Endpoints(&endpoints))),
            (at(1, 1), at(2, 1), Some(EndpointWrite::WithDefaultObjects(&endpoints))),
            (None, at(2, 1), Some(EndpointWrite::WithDefaultObjects(&endpoints))),
        ] {
            assert_eq!(plan_write(published.as_ref(), desired.as_ref()), expected);
        }
    }
}
