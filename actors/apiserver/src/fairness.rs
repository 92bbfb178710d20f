//! API Priority and Fairness: each request occupies seats of its priority level until its response is sent. If none are
//! free, it waits or is rejected.
//!
//! `levels` makes the decisions, without a clock or any waiting; this module implements the waiting. Streams hold no
//! seat once they have started. The cluster's own components (nodes, controllers, the scheduler) call the API without
//! HTTP, so they are not subject to these limits.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};
use http::{HeaderMap, HeaderName, HeaderValue};
use kactor_api::{Api, DigestTarget, FlowClassification, FlowControlConfig, RequestDigest, Status};
use kactor_metrics::MetricsPage;
use kactor_protocol::time::Deadline;
use kactor_protocol::work::RequestStage;
use kactor_runtime::env::Env;
use kactor_runtime::work::enter_stage;
use parking_lot::{Mutex, MutexGuard};

use crate::classify::RequestClass;
use crate::http_request::HttpRequest;
use crate::request_audit;
use crate::route::ApiRoute;
use crate::user_limiter::UserLimits;

mod levels;
mod metrics;
mod queues;
mod shuffle_sharding;
mod work_estimator;

use levels::{PriorityLevels, SeatDecision, SeatTicket};
use metrics::{LevelMetrics, RejectReason};
pub(crate) use shuffle_sharding::hash;
pub(crate) use work_estimator::WorkEstimator;

/// The sum of Kubernetes' defaults: 400 reads and 200 writes.
const DEFAULT_SEATS: u32 = 600;
/// A request waits for its seat for at most its remaining time divided by this.
const WAIT_TIME_DIVISOR: u32 = 4;
const RETRY_AFTER_SECONDS: u32 = 1;

static SCHEMA_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-flowschema-uid");
static LEVEL_UID: HeaderName = HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid");

/// The concurrency and per-user limits of one host.
#[derive(Debug, Clone, Copy)]
pub struct ApiServerLimits {
    /// Shared by all priority levels except the exempt one.
    pub seats: u32,
    pub user: UserLimits,
}

impl Default for ApiServerLimits {
    fn default() -> Self {
        Self { seats: DEFAULT_SEATS, user: UserLimits::default() }
    }
}

type SeatWaker = oneshot::Sender<()>;

/// Allocates seats to requests.
pub(crate) struct PriorityAndFairness(Arc<FairnessState>);

struct FairnessState {
    env: Env,
    levels: Mutex<PriorityLevels<SeatWaker>>,
}

impl FairnessState {
    fn levels(&self) -> MutexGuard<'_, PriorityLevels<SeatWaker>> {
        self.levels.lock()
    }
}

/// The seats that a request needs from its priority level.
struct SeatRequest<'a> {
    flow: &'a FlowClassification,
    distinguisher: &'a str,
    seats: u32,
    /// When the request stops waiting.
    deadline: Deadline,
}

/// A request's seats, or its position in a queue while it waits. Released on drop.
pub(crate) struct Seat {
    shared: Arc<FairnessState>,
    ticket: SeatTicket,
    started_at: Duration,
}

impl Drop for Seat {
    fn drop(&mut self) {
        let elapsed = self.shared.env.monotonic().saturating_sub(self.started_at);
        let wakers = self.shared.levels().leave(&self.ticket, elapsed);
        wake(wakers);
    }
}

/// Wakes the requests that got seats. A request that was canceled in the meantime releases its seat when it is dropped.
fn wake(wakers: Vec<SeatWaker>) {
    for it in wakers {
        let _ = it.send(());
    }
}

fn too_many_requests() -> Status {
    Status::too_many_requests("Too many requests, please try again later.", RETRY_AFTER_SECONDS)
}

impl PriorityAndFairness {
    pub fn new(env: &Env, limits: ApiServerLimits) -> Self {
        let levels = Mutex::new(PriorityLevels::new(limits.seats));
        Self(Arc::new(FairnessState { env: env.clone(), levels }))
    }

    /// Waits for seats. Returns `None` if the level is exempt.
    async fn acquire(
        &self,
        flow_control: &FlowControlConfig,
        request: &SeatRequest<'_>,
    ) -> Result<Option<Seat>, Status> {
        let Some(limit) = request.flow.level.limit else { return Ok(None) };
        let hash = shuffle_sharding::hash(&request.flow.schema.name, request.distinguisher);
        let (waker, seat_granted) = oneshot::channel();
        let (wakers, decision) = {
            let mut levels = self.0.levels();
            let wakers = levels.configure(flow_control.generation, &flow_control.levels);
            (wakers, levels.enter(request.flow, &limit, (hash, request.seats), waker))
        };
        wake(wakers);
        let seat = |ticket| {
            let (shared, started_at) = (self.0.clone(), self.0.env.monotonic());
            Seat { shared, ticket, started_at }
        };
        let ticket = match decision {
            SeatDecision::Seated(ticket) => return Ok(Some(seat(ticket))),
            SeatDecision::Queued(ticket) => ticket,
            SeatDecision::Rejected => return Err(too_many_requests()),
        };
        let _stage = enter_stage(RequestStage::FairnessQueue, &request.flow.level.name);
        let mut seat = seat(ticket);
        let timeout = self.0.env.clock.sleep_until(request.deadline.at());
        if let Either::Left((Ok(()), _)) = select(seat_granted, timeout).await {
            seat.started_at = self.0.env.monotonic();
            return Ok(Some(seat));
        }
        self.0.levels().record_rejected(request.flow, RejectReason::TimeOut);
        Err(too_many_requests())
    }

    /// Adds the flow control metrics to a metrics page.
    pub fn render(&self, flow_control: &FlowControlConfig, page: &mut MetricsPage) {
        // Exempt requests take no seat, so no request may have applied this configuration yet.
        let wakers = self.0.levels().configure(flow_control.generation, &flow_control.levels);
        wake(wakers);
        let level_metrics: BTreeMap<String, LevelMetrics> = self.0.levels().metrics();
        metrics::render(&level_metrics, page);
    }
}

/// The seats that a request needs, and its priority level.
pub(crate) struct SeatClaim {
    flow_control: Arc<FlowControlConfig>,
    pub flow: FlowClassification,
    distinguisher: String,
    seats: u32,
}

impl SeatClaim {
    /// Returns `None` if the request needs no seat.
    pub fn new(
        api: &Api,
        estimator: &WorkEstimator,
        request: &HttpRequest,
        route: &ApiRoute,
        class: &RequestClass,
    ) -> Option<Self> {
        let seats = estimator.seats_for(class, &request.query)?;
        let method;
        let (verb, target) = match route {
            ApiRoute::Resource { resource, .. } => {
                let is_watch = class.labels.verb == "WATCH";
                (
                    request_audit::verb(&request.method, resource, is_watch),
                    DigestTarget::Resource(resource),
                )
            }
            _ => {
                method = request.method.as_str().to_ascii_lowercase();
                (method.as_str(), DigestTarget::Path(&request.path))
            }
        };
        let digest = RequestDigest { user: &request.caller.user, verb, target };
        let flow_control = api.flow_control();
        let flow = flow_control.classify(&digest).clone();
        let distinguisher = flow.schema.distinguisher(&digest).to_owned();
        Some(Self { flow_control, flow, distinguisher, seats })
    }
}

impl PriorityAndFairness {
    /// Waits for the seats. Returns `None` if none are needed or the level is exempt.
    pub async fn acquire_seat(
        &self,
        claim: Option<&SeatClaim>,
        deadline: Deadline,
    ) -> Result<Option<Seat>, Status> {
        let Some(SeatClaim { flow_control, flow, distinguisher, seats }) = claim else {
            return Ok(None);
        };
        let now = self.0.env.monotonic();
        let deadline = Deadline::after(now, deadline.remaining(now) / WAIT_TIME_DIVISOR);
        self.acquire(flow_control, &SeatRequest { flow, distinguisher, seats: *seats, deadline })
            .await
    }
}

/// Adds the response headers that identify the request's FlowSchema and priority level.
pub(crate) fn add_flow_headers(flow: &FlowClassification, headers: &mut HeaderMap) {
    for (name, uid) in [(&SCHEMA_UID, &flow.schema.uid), (&LEVEL_UID, &flow.level.uid)] {
        if let Ok(value) = HeaderValue::from_str(uid) {
            headers.insert(name, value);
        }
    }
}
