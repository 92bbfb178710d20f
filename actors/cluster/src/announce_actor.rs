//! Runs on a worker: periodically announces the worker (its address and version) to a control host (a control plane
//! member), and passes the list of hosts in the response to a callback.
//!
//! The control host that responded last is tried first. A partitioned control host cannot supply stale addresses,
//! because it only responds once its records are confirmed by a quorum.

use std::sync::Arc;
use std::time::Duration;

use kactor_json::{Value, json};
use kactor_protocol::cluster::{AnnounceError, AnnounceHost, KnownHosts};
use kactor_protocol::{ActorAddress, ActorName, HostId, Incarnation};
use kactor_runtime::prelude::*;
use kactor_runtime::{report, watch};

use crate::host::{KnownHost, parse_peers};
use crate::hosts_actor::{HOSTS, HostInfo};

/// The actor's name in the registry.
pub const ANNOUNCE: &str = "announce";
/// How often a worker checks its own address and refreshes the list of control hosts.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(5);
/// The delay after no control host confirmed the announcement.
const RETRY_DELAY: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The callbacks through which the actor accesses its host.
#[derive(Clone)]
pub struct WorkerCallbacks {
    /// Returns the host's current address and version. Called for each announcement, because addresses may change.
    pub info: Arc<dyn Fn() -> HostInfo + Send + Sync>,
    /// Returns the known control hosts, connected ones first.
    pub control_hosts: Arc<dyn Fn() -> Vec<HostId> + Send + Sync>,
    /// Called with the hosts of every non-empty response.
    pub on_hosts: Arc<dyn Fn(Vec<KnownHost>) + Send + Sync>,
    /// Called with whether this host is still a member of the cluster.
    pub on_membership: Arc<dyn Fn(bool) + Send + Sync>,
    /// Called with the reason if the cluster rejects this host, which then cannot continue.
    pub on_rejected: Arc<dyn Fn(String) + Send + Sync>,
}

pub struct AnnounceActor {
    system: ActorSystem,
    hooks: WorkerCallbacks,
    /// The control host that responded last.
    preferred: Option<HostId>,
    n_announced: u64,
    last_failure: Option<String>,
    /// Publishes why a control host did not confirm this worker, or `None`.
    unconfirmed_reason: watch::Sender<Option<String>>,
}

/// The result of trying all control hosts once.
enum AnnounceResult {
    Confirmed(HostId, KnownHosts),
    /// This control host responded that the worker is leaving the cluster or is no longer a member.
    Left(HostId),
    Rejected(String),
    /// No control host confirmed, and one responded with this reason.
    Unconfirmed(String),
    Failed(String),
}

impl AnnounceActor {
    pub fn new(system: ActorSystem, hooks: WorkerCallbacks) -> Self {
        let unconfirmed_reason = watch::Sender::new(None);
        Self {
            system,
            hooks,
            preferred: None,
            n_announced: 0,
            last_failure: None,
            unconfirmed_reason,
        }
    }

    /// Makes the actor publish, after each round, why the control hosts that responded did not confirm this worker.
    pub fn with_unconfirmed_reason_sender(
        self,
        unconfirmed_reason: watch::Sender<Option<String>>,
    ) -> Self {
        Self { unconfirmed_reason, ..self }
    }

    fn announce(&mut self, ctx: &mut Context<Self>) {
        let mut candidates = (self.hooks.control_hosts)();
        candidates.sort_by_key(|it| Some(it) != self.preferred.as_ref()); // The sort is stable, so the others keep their order.
        let info = (self.hooks.info)();
        let announcement = AnnounceHost {
            host: self.system.host().clone(),
            address: info.address.to_string(),
            version: info.version,
            feature_level: info.feature_level,
            started_at: info.started_at,
        };
        let system = self.system.clone();
        let announce_future = async move {
            let result = try_control_hosts(&system, candidates, announcement).await;
            let failed =
                matches!(result, AnnounceResult::Failed(_) | AnnounceResult::Unconfirmed(_));
            let delay = if failed { RETRY_DELAY } else { ANNOUNCE_INTERVAL };
            (result, delay)
        };
        ctx.spawn(announce_future.into_actor(self).map(|(result, delay), actor, ctx| {
            actor.handle_result(result);
            let env = actor.system.env().clone();
            let delay_future = async move { env.sleep(delay).await };
            ctx.spawn(delay_future.into_actor(actor).map(|(), actor, ctx| actor.announce(ctx)));
        }));
    }

    fn handle_result(&mut self, result: AnnounceResult) {
        self.unconfirmed_reason.send_replace(match &result {
            AnnounceResult::Unconfirmed(reason) => Some(reason.clone()),
            _ => None,
        });
        match result {
            AnnounceResult::Confirmed(host, response) => {
                self.n_announced += 1;
                (self.preferred, self.last_failure) = (Some(host), None);
                (self.hooks.on_membership)(true);
                let hosts = parse_peers(&response.peers);
                // An empty list would disconnect this worker, so ignore it.
                if !hosts.is_empty() {
                    (self.hooks.on_hosts)(hosts);
                }
            }
            AnnounceResult::Left(host) => {
                self.last_failure = Some(format!("{host}: {}", AnnounceError::Left));
                (self.hooks.on_membership)(false);
            }
            AnnounceResult::Rejected(reason) => {
                self.last_failure = Some(reason.clone());
                (self.hooks.on_rejected)(reason);
            }
            AnnounceResult::Unconfirmed(reason) | AnnounceResult::Failed(reason) => {
                self.last_failure = Some(reason)
            }
        }
        report::attempt("failed to announce this host", self.last_failure.as_ref());
    }
}

async fn try_control_hosts(
    system: &ActorSystem,
    candidates: Vec<HostId>,
    announcement: AnnounceHost,
) -> AnnounceResult {
    let mut failure = "no control host is known".to_owned();
    let mut unconfirmed = None;
    for host in candidates {
        let name = ActorName::new(HOSTS).expect("a valid actor name");
        let address = ActorAddress { host: host.clone(), name, incarnation: Incarnation(0) };
        let remote = system.remote_request_sender::<AnnounceHost>(address);
        match remote.ask(announcement.clone(), system.deadline(REQUEST_TIMEOUT)).await {
            Ok(Ok(response)) => return AnnounceResult::Confirmed(host, response),
            Ok(Err(AnnounceError::Left)) => return AnnounceResult::Left(host),
            Ok(Err(AnnounceError::Rejected { reason })) => return AnnounceResult::Rejected(reason),
            Ok(Err(AnnounceError::Unavailable { reason })) => {
                unconfirmed.get_or_insert(format!("{host} reports: {reason}"));
            }
            Err(error) => failure = format!("{host}: {error}"),
        }
    }
    unconfirmed.map_or(AnnounceResult::Failed(failure), AnnounceResult::Unconfirmed)
}

impl Actor for AnnounceActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.announce(ctx);
    }
}

impl Inspect for AnnounceActor {
    const KIND: &'static str = "AnnounceHost";

    fn state(&self) -> Value {
        json!({
            // The number of confirmed announcements.
            "told": self.n_announced,
            // The control host that last confirmed an announcement.
            "answered_by": self.preferred,
            "last_failure": self.last_failure,
        })
    }
}
