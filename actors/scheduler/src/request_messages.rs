//! The messages between the scheduler and its request actor: requests to send, and their outcomes.

use std::fmt;
use std::pin::pin;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use kactor_api::{Api, Status};
use kactor_cache::events::ObjectEvent;
use kactor_cache::leader::{BatchItem, LeaderRequest};
use kactor_protocol::store::Key;
use kactor_protocol::{LeaderEpoch, Revision, Timestamp, TraceId, Uid};
use kactor_runtime::work::for_queue_item;
use serde_json::Value;

use crate::api_client::SchedulerClient;
use crate::extender_api::ExtenderResult;
use crate::plugin::dry_run::PreemptionCandidate;
use crate::scheduler::{
    BindOutcome, BindRequest, ExtenderQuery, PreBindRequest, PreemptRequest, PreemptionQuery,
};

/// The name of the scheduler's actor.
pub(crate) const ACTOR_NAME: &str = "scheduler";

/// A request that the request actor sends to the API for one pod, or for a batch of bindings.
pub(crate) struct SendRequest {
    pub request: PodRequest,
    pub api: Api,
    pub leader_epoch: Option<LeaderEpoch>,
    /// How often the scheduler had been reset when it made the request. The outcome is ignored after another reset.
    pub generation: u64,
}

pub(crate) enum PodRequest {
    /// The bindings of one transaction. `started_at` is the start of the scheduling pass that chose the node.
    Bind {
        requests: Vec<BindRequest>,
        started_at: Duration,
    },
    PreBind(PreBindRequest),
    /// Evicts the victims of a preemption.
    Preempt {
        request: PreemptRequest,
        now: Timestamp,
    },
    CallExtenders(ExtenderQuery),
    CallPreemptExtenders(PreemptionQuery),
    /// Patches the status of the event's pod, unless `status` is `None` because it is up to date.
    ReportUnschedulable {
        uid: Uid,
        status: Option<Value>,
        event: ObjectEvent,
    },
}

/// The outcome of a `SendRequest`.
pub(crate) struct RequestFinished {
    pub outcome: PodOutcome,
    pub generation: u64,
}

/// Each variant is the outcome of the `PodRequest` of the same name.
pub(crate) enum PodOutcome {
    Bind {
        requests: Vec<BindRequest>,
        started_at: Duration,
        /// The outcome and error message of each request.
        results: Vec<(BindOutcome, String)>,
    },
    /// After a failure, `request` has only the patches that were not applied.
    PreBind {
        request: PreBindRequest,
        result: Result<Revision, Status>,
    },
    Preempt {
        request: PreemptRequest,
        evicted: Vec<Key>,
        failure: Option<Status>,
    },
    CallExtenders {
        query: ExtenderQuery,
        response: Result<ExtenderResult, String>,
    },
    CallPreemptExtenders {
        query: PreemptionQuery,
        response: Result<Vec<PreemptionCandidate>, String>,
    },
    ReportUnschedulable {
        event: ObjectEvent,
        result: Result<(), Status>,
    },
}

impl PodRequest {
    pub(crate) fn pod(&self) -> &Key {
        match self {
            Self::Bind { requests, .. } => &requests[0].pod,
            Self::PreBind(request) => &request.pod,
            Self::Preempt { request, .. } => &request.pod,
            Self::CallExtenders(query) => &query.pod,
            Self::CallPreemptExtenders(query) => &query.pod,
            Self::ReportUnschedulable { event, .. } => &event.object,
        }
    }

    async fn send(self, client: SchedulerClient) -> PodOutcome {
        match self {
            Self::Bind { requests, started_at } => {
                let results = client.bind(&requests).await;
                PodOutcome::Bind { requests, started_at, results }
            }
            Self::PreBind(mut request) => {
                let result = client.apply_patches(&request).await;
                let result = result.map_err(|(n_applied, status)| {
                    request.patches.drain(..n_applied);
                    status
                });
                PodOutcome::PreBind { request, result }
            }
            Self::Preempt { request, now } => {
                let (evicted, failure) = client.preempt(&request, &now.to_string()).await;
                PodOutcome::Preempt { request, evicted, failure }
            }
            Self::CallExtenders(query) => {
                let response = client.call_extenders(&query).await;
                PodOutcome::CallExtenders { query, response }
            }
            Self::CallPreemptExtenders(query) => {
                let response = client.call_preempt_extenders(&query).await;
                PodOutcome::CallPreemptExtenders { query, response }
            }
            Self::ReportUnschedulable { uid, status, event } => {
                let result = match status {
                    Some(status) => client.patch_status(&event.object, &uid, status).await,
                    None => Ok(()),
                };
                PodOutcome::ReportUnschedulable { event, result }
            }
        }
    }
}

impl LeaderRequest for SendRequest {
    type Outcome = RequestFinished;

    fn send(self, trace: TraceId) -> LocalBoxFuture<'static, RequestFinished> {
        let Self { request, api, leader_epoch, generation } = self;
        let client = SchedulerClient { api, leader_epoch, trace };
        Box::pin(async move {
            let pod = request.pod().clone();
            let (outcome, _) = for_queue_item(ACTOR_NAME, pod, pin!(request.send(client))).await;
            RequestFinished { outcome, generation }
        })
    }
}

impl BatchItem for SendRequest {
    const MESSAGE_NAME: &'static str = "SendRequests";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pod = self.request.pod();
        match &self.request {
            PodRequest::Bind { requests, .. } => match requests.len() - 1 {
                0 => write!(f, "bind {pod} to {}", requests[0].node),
                n_more => write!(f, "bind {pod} to {}, and {n_more} more", requests[0].node),
            },
            PodRequest::PreBind(_) => write!(f, "pre-bind {pod}"),
            PodRequest::Preempt { request, .. } => {
                write!(f, "preempt pods on {} for {pod}", request.node)
            }
            PodRequest::CallExtenders(_) | PodRequest::CallPreemptExtenders(_) => {
                write!(f, "call the extenders for {pod}")
            }
            PodRequest::ReportUnschedulable { .. } => write!(f, "report {pod} as unschedulable"),
        }
    }
}

impl BatchItem for RequestFinished {
    const MESSAGE_NAME: &'static str = "RequestsFinished";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (operation, pod, is_ok) = match &self.outcome {
            PodOutcome::Bind { requests, results, .. } => {
                ("binding", &requests[0].pod, results[0].0 == BindOutcome::Bound)
            }
            PodOutcome::PreBind { request, result } => ("pre-bind", &request.pod, result.is_ok()),
            PodOutcome::Preempt { request, failure, .. } => {
                ("preemption", &request.pod, failure.is_none())
            }
            PodOutcome::CallExtenders { query, response } => {
                ("extender call", &query.pod, response.is_ok())
            }
            PodOutcome::CallPreemptExtenders { query, response } => {
                ("extender call", &query.pod, response.is_ok())
            }
            PodOutcome::ReportUnschedulable { event, result } => {
                ("status update", &event.object, result.is_ok())
            }
        };
        write!(f, "{operation} {} for {pod}", if is_ok { "succeeded" } else { "failed" })
    }
}
