//! The request pipeline: authenticates, authorizes, routes, responds and records metrics.
//!
//! stale state gate → authn → impersonation → authorization → per-user memory limit → API Priority and Fairness → read
//! the body and run the handler (`resources`).
//!
//! Requests without a body to read (`discovery`, `watch`, `upgrade`) are authorized while they hold
//! their APF seat. Nothing here knows about specific kinds. Every outcome is a [`Reply`] with an audit ID. A panic
//! while handling a request fails only that request with a 500, never the others on its connection.
//!
//! Each request allocates and copies the pipeline's future, which is as large as its largest branch. Rare branches are
//! therefore boxed, and large futures are pinned before they are wrapped.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Version};
use hyper::body::Incoming;
use kactor_api::request::{GROUP_NODES, USER_ANONYMOUS};
use kactor_api::{
    Attributes, Caller, ClientSession, FlowClassification, Resource, Status, User,
    parse_go_duration,
};
use kactor_protocol::fnv;
use kactor_protocol::time::Deadline;
use kactor_runtime::work::TrackedRequest;
use tracing::Instrument;

use crate::api_server::ApiServer;
use crate::authn;
use crate::classify::{RequestClass, classify};
use crate::cluster_handler;
use crate::embedded_registry;
use crate::fairness::{self, Seat, SeatClaim, WorkEstimator};
use crate::http_request::HttpRequest;
use crate::in_flight::RequestKind;
use crate::listener::{ConnectionInfo, HttpHandler, SendLimit, SendPolicy};
use crate::metrics::{RequestLabels, RequestMetrics};
use crate::proxy::aggregated;
use crate::query::Query;
use crate::reply::{self, Reply, ReplyBody};
use crate::request_audit::{self, RequestAudit};
use crate::request_body::RequestBody;
use crate::resources;
use crate::route::{ApiRoute, SystemEndpoint, UiEndpoint, parse_route};
use crate::stale_state_gate;
use crate::tls::ClientIdentity;
use crate::ui;
use crate::user_limiter::{LimitedResource, SMALL_BODY_BYTES, UserReservation};

/// The default and maximum timeout of a request that is not a stream.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Extra time after the deadline in which a handler can return its own, more specific error. After that, the request
/// is aborted.
const DEADLINE_GRACE: Duration = Duration::from_secs(2);

/// The minimum size that is reserved for a response: its task, headers and buffers.
const RESPONSE_OVERHEAD_BYTES: usize = 4096;

const KUBECTL_SESSION: &str = "kubectl-session";

/// Identifies the command that a write belongs to. kubectl sends a header that is unique to each run. Helm and most
/// other programs send nothing of the kind, but use one connection.
fn client_session(http: &Request<()>, connection: &ConnectionInfo) -> Option<ClientSession> {
    if http.method() == Method::GET {
        return None;
    }
    if let Some(header) = http.headers().get(KUBECTL_SESSION) {
        return Some(ClientSession::Command(fnv::hash_64(header.as_bytes())));
    }
    let host = match connection.address.ip() {
        std::net::IpAddr::V4(ip) => fnv::hash_64(&ip.octets()),
        std::net::IpAddr::V6(ip) => fnv::hash_64(&ip.octets()),
    };
    Some(ClientSession::Connection(fnv::extend_64(host, &connection.address.port().to_be_bytes())))
}

/// What a request has acquired in the pipeline, and hands over to its response.
#[derive(Default)]
struct RequestResources {
    flow: OnceLock<FlowClassification>,
    reservation: OnceLock<Arc<UserReservation>>,
    seat: OnceLock<Seat>,
    send_limit: OnceLock<SendLimit>,
}

impl ApiServer {
    /// Handles a request for objects whose body the caller has already read.
    pub fn handle_buffered(
        self: &Arc<Self>,
        request: Request<()>,
        body: bytes::Bytes,
        connection: Arc<ConnectionInfo>,
    ) -> Pin<Box<dyn Future<Output = Reply> + Send>> {
        self.clone().handle_boxed((request, RequestBody::from_bytes(body)), connection)
    }

    fn handle_boxed(
        self: Arc<Self>,
        request: (Request<()>, RequestBody),
        connection: Arc<ConnectionInfo>,
    ) -> Pin<Box<dyn Future<Output = Reply> + Send>> {
        Box::pin(async move { self.handle_request(request, connection).await })
    }

    pub(crate) async fn handle_request(
        self: &Arc<Self>,
        (http, request_body): (Request<()>, RequestBody),
        connection: Arc<ConnectionInfo>,
    ) -> Reply {
        let started_at = self.env.monotonic();
        let audit_id = self.audit_id(http.headers());
        let executor = connection.executor;
        let route = parse_route(http.uri().path());
        let query = Query::parse(http.uri().query().unwrap_or_default());
        let find = |it: &Resource| self.api.local_kind(it).ok();
        let class = classify(find, http.method(), &route, &query);
        let deprecation_warning = match &route {
            ApiRoute::Resource { resource, .. } => {
                find(resource).and_then(|it| it.deprecation_warning())
            }
            _ => None,
        };
        let request_headers = http.headers().clone();
        let version = http.version();
        if class.kind == RequestKind::LongRunning {
            self.metrics.stream_started(&class.labels);
        }
        let (is_full_list, acquired) =
            (WorkEstimator::is_full_list(&class, &query), RequestResources::default());
        let context = (&*audit_id, &class, &acquired);
        let outcome = {
            let work = pin!(self.authenticate_and_dispatch(
                (http, request_body.clone()),
                connection,
                (route, query),
                context
            ));
            AssertUnwindSafe(work).catch_unwind().await
        };
        let mut reply = match outcome {
            Ok(Ok(reply)) => {
                if is_full_list && reply.status() == StatusCode::OK {
                    self.work_estimator.record_list_size(&class.labels, reply.body().bytes_len());
                }
                reply
            }
            Ok(Err(status)) => {
                let mut reply = resources::error_reply(&status, &request_headers);
                // A client that is not authorized must not learn anything about a CRD.
                if !matches!(status.code, 401 | 403 | 429) {
                    reply::add_warnings(&mut reply, deprecation_warning.as_slice());
                }
                reply
            }
            Err(_) => {
                tracing::error!(%audit_id, "request handler panicked; returning 500");
                reply::status(&Status::internal(
                    "the request caused a server panic; search the log for its audit ID",
                ))
            }
        };
        if let Some(flow) = acquired.flow.get() {
            fairness::add_flow_headers(flow, reply.headers_mut());
        }
        self.record_metrics(&class.labels, class.kind, &mut reply, started_at);
        // A client that waits for "100 Continue" has sent no body yet, and HTTP/2 resets only the stream, not the
        // connection.
        let may_be_sending_body =
            !request_headers.contains_key(http::header::EXPECT) && version < Version::HTTP_2;
        if may_be_sending_body && reply.status() != StatusCode::SWITCHING_PROTOCOLS {
            request_body.discard(&self.env, executor);
        }
        let send_policy = self.send_policy(reply.body(), acquired);
        reply.extensions_mut().insert(send_policy);
        reply = reply::compress(reply, &request_headers);
        if let Ok(value) = HeaderValue::from_str(&audit_id) {
            reply.headers_mut().insert(&reply::AUDIT_ID, value);
        }
        reply
    }

    /// Returns the time limit for sending the response, and what it holds until it is sent: its memory reservation
    /// and, for a large response, its APF seats.
    fn send_policy(&self, body: &ReplyBody, acquired: RequestResources) -> SendPolicy {
        // Requests that failed to authenticate count as one user.
        let reservation = acquired
            .reservation
            .into_inner()
            .unwrap_or_else(|| self.user_limiter.new_reservation("").into());
        reservation.set_bytes(body.bytes_len().max(RESPONSE_OVERHEAD_BYTES));
        // A response from an aggregated API is a stream with a deadline.
        let is_proxied =
            body.is_stream() && matches!(acquired.send_limit.get(), Some(SendLimit::Until(_)));
        let seat = acquired
            .seat
            .into_inner()
            .filter(|_| is_proxied || body.bytes_len() > SMALL_BODY_BYTES);
        let now = self.env.monotonic();
        let limit_after = |at: Duration| SendLimit::Until(Deadline::after(at, DEADLINE_GRACE));
        let limit = match acquired.send_limit.into_inner() {
            // Small responses are never rejected, so a user who is over the memory limit gets only a short time to read
            // them; otherwise they would pile up.
            _ if !body.is_stream() && reservation.is_exhausted() => limit_after(now),
            Some(SendLimit::Until(deadline)) => limit_after(deadline.at().max(now)),
            Some(limit) if body.is_stream() => limit,
            _ => limit_after(now + REQUEST_TIMEOUT),
        };
        SendPolicy { limit, held: Arc::new((reservation, seat)) }
    }

    /// Records the request's metrics. The end of a stream is recorded when its body is dropped.
    fn record_metrics(
        &self,
        labels: &RequestLabels,
        kind: RequestKind,
        reply: &mut Reply,
        started_at: Duration,
    ) {
        let code = reply.status().as_u16();
        if kind != RequestKind::LongRunning {
            let elapsed = self.env.monotonic().saturating_sub(started_at);
            return self.metrics.record_request(labels, code, Some(elapsed));
        }
        self.metrics.record_request(labels, code, None);
        let end_guard =
            StreamEndGuard { metrics: Arc::clone(&self.metrics), labels: labels.clone() };
        let body = std::mem::replace(reply.body_mut(), ReplyBody::empty());
        *reply.body_mut() = body.hold_until_end(end_guard);
    }

    /// Uses the client's audit ID if it is well-formed, so that its log can be correlated with ours.
    fn audit_id(&self, headers: &HeaderMap) -> String {
        let from_client = headers.get(&reply::AUDIT_ID).and_then(|it| it.to_str().ok());
        let is_well_formed = |it: &&str| {
            !it.is_empty()
                && it.len() <= 64
                && it.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        };
        from_client.filter(is_well_formed).map_or_else(|| self.env.random_uuid(), str::to_owned)
    }

    async fn authenticate_and_dispatch(
        self: &Arc<Self>,
        (mut http, body): (Request<()>, RequestBody),
        connection: Arc<ConnectionInfo>,
        (route, query): (ApiRoute, Query),
        (audit_id, class, acquired): (&str, &RequestClass, &RequestResources),
    ) -> Result<Reply, Status> {
        let kind = class.kind;
        let origin = request_audit::origin(&self.api, &http, &connection);
        if let ClientIdentity::Verified { not_after, .. } = &connection.peer {
            self.metrics.record_client_certificate(not_after.since(self.env.wall()));
        }
        let deadline = Deadline::after(self.env.monotonic(), REQUEST_TIMEOUT);
        if stale_state_gate::is_closed(&self.api, &connection.peer, http.method(), &route) {
            let deadline = self.deadline(&query, kind).unwrap_or(deadline);
            Box::pin(stale_state_gate::wait_until_open(&self.api, &query, deadline)).await?;
        }
        let ui_token = ui::take_token(&mut http, &route, &connection);
        let authenticated = match &ui_token {
            Some(token) => Box::pin(self.authenticate_ui(token, &http, &route)).await,
            None => {
                let credentials = (&connection.peer, http.headers_mut());
                authn::authenticate(&self.api, &*self.cluster_handler, credentials, deadline).await
            }
        };
        // Joining hosts have no credentials yet, and their requests bypass authorization.
        let allows_anonymous = || route.is_public() || self.api.allows_anonymous(http.uri().path());
        let (user, auth_error) = match authenticated {
            Ok(user) if user.name == USER_ANONYMOUS && !allows_anonymous() => {
                (User::default(), Some(Status::unauthorized()))
            }
            Ok(user) if ui_token.is_some() => (user, ui::check_session_scope(&http, &route).err()),
            Ok(user) => (user, None),
            Err(status) => (User::default(), Some(status)),
        };
        let needs_sandbox = ui::may_share_origin(&user, http.headers());
        let agent = http.headers().get(http::header::USER_AGENT).and_then(|it| it.to_str().ok());
        let mut caller = Caller {
            user,
            impersonator: None,
            field_manager: query.get_non_empty("fieldManager"),
            user_agent: agent.unwrap_or_default().to_owned(),
            audit_id: audit_id.to_owned(),
            origin,
            trace: self.next_trace_id(),
            leader_epoch: None,
            is_in_process: false,
            session: client_session(&http, &connection),
        };
        // The query string is not logged, because for exec requests it contains the command.
        let span = tracing::debug_span!(
            "http_request",
            verb = class.labels.verb,
            resource = class.labels.resource,
            path = http.uri().path(),
            user = caller.user.name.as_str(),
            audit_id,
            trace = %caller.trace,
            status = tracing::field::Empty,
        );
        let request_line = (http.method(), http.uri().path());
        let audit_guard = RequestAudit::start(&self.api, &caller, request_line, (&route, &query));
        let audit = audit_guard.clone();
        let tracked = self.track(&caller, http.method(), &route, class);
        let work = async {
            if let Some(status) = auth_error {
                return Err(status);
            }
            let impersonated = match authn::impersonated_user(http.headers())? {
                Some(target_user) => {
                    let request = authn::attributes(&caller.user, &http, &route, &query);
                    Some(
                        Box::pin(self.api.impersonate_for(
                            &caller,
                            &request,
                            &target_user,
                            deadline,
                        ))
                        .await?,
                    )
                }
                None => None,
            };
            let _counted = self.in_flight.enter(kind);
            if let Some(impersonated) = impersonated {
                audit.iter().for_each(|it| it.set_impersonated(&impersonated));
                caller.impersonator = Some(std::mem::replace(&mut caller.user, impersonated));
            }
            let reservation =
                Arc::new(self.reserve_for_user(&caller.user, &connection, &route, class)?);
            let _ = acquired.reservation.set(Arc::clone(&reservation));
            let request = Box::new(HttpRequest {
                method: http.method().clone(),
                path: http.uri().path().to_owned(),
                deadline: self.deadline(&query, kind)?,
                query,
                headers: std::mem::take(http.headers_mut()),
                caller,
                connection,
                body,
                reservation,
                audit,
                http,
            });
            // kactor's own endpoints, such as an image import, have no time limit.
            let is_bounded =
                kind != RequestKind::LongRunning && !matches!(route, ApiRoute::SystemEndpoint(_));
            let _ = acquired.send_limit.set(match class.labels.verb {
                "WATCH" => SendLimit::Stall(request.deadline.remaining(self.env.monotonic())),
                _ if is_bounded => SendLimit::Until(request.deadline),
                _ => SendLimit::None,
            });
            let claim = SeatClaim::new(&self.api, &self.work_estimator, &request, &route, class);
            if let Some(claim) = &claim {
                let _ = acquired.flow.set(claim.flow.clone());
            }
            let hard_deadline = Deadline::after(request.deadline.at(), DEADLINE_GRACE);
            let work = pin!(self.dispatch_with_seat(route, request, claim, &acquired.seat));
            if is_bounded { self.with_deadline(hard_deadline, work).await } else { work.await }
        };
        let mut outcome = tracked.run(pin!(work)).instrument(span.clone()).await;
        if let Err(status) = &outcome {
            // The message may quote a Secret. For its own rejections, the API has recorded a redacted one.
            tracked.record_failure(status.code, status.reason.as_str());
        }
        if needs_sandbox {
            outcome.iter_mut().for_each(ui::sandbox_stream);
        }
        if let Some(token) = ui_token {
            outcome = outcome.map(|it| self.bind_to_session(it, token));
        }
        span.record(
            "status",
            outcome.as_ref().map_or_else(|it| it.code, |it| it.status().as_u16()),
        );
        match audit_guard {
            Some(it) => it.finish(outcome, kind),
            None => outcome,
        }
    }

    /// Lists a request of the Kubernetes API in `kactor requests`, until its response begins.
    fn track(
        &self,
        caller: &Caller,
        method: &Method,
        route: &ApiRoute,
        class: &RequestClass,
    ) -> TrackedRequest {
        let (verb, resource) = match route {
            ApiRoute::Resource { resource, .. } => {
                (request_audit::verb(method, resource, class.labels.verb == "WATCH"), resource)
            }
            ApiRoute::Discovery(_) => ("discovery", &Resource::default()),
            ApiRoute::SystemEndpoint(_) | ApiRoute::Unknown => return TrackedRequest::default(),
        };
        self.env.work.track_request(&caller.request_facts(verb, resource))
    }

    /// Creates the request's reservation under the per-user limits. Fails if the user has too many watches or streams
    /// open.
    fn reserve_for_user(
        &self,
        user: &User,
        connection: &ConnectionInfo,
        route: &ApiRoute,
        class: &RequestClass,
    ) -> Result<UserReservation, Status> {
        if *route == ApiRoute::SystemEndpoint(SystemEndpoint::Join) {
            let address = cluster_handler::client_key(connection.address.ip());
            return self
                .user_limiter
                .new_reservation(&format!("address {address}"))
                .counted_as(LimitedResource::Join);
        }
        let reservation = self.user_limiter.new_reservation(&user.name);
        match (class.kind, class.labels.verb) {
            (RequestKind::LongRunning, "WATCH") => reservation.counted_as(LimitedResource::Watch),
            (RequestKind::LongRunning, _) => reservation.counted_as(LimitedResource::Stream),
            _ if is_why_endpoint(route) => reservation.counted_as(LimitedResource::Stream),
            _ => Ok(reservation),
        }
    }

    /// A request for objects is authorized and reserves its memory before it takes a seat.
    async fn dispatch_with_seat(
        self: &Arc<Self>,
        route: ApiRoute,
        request: Box<HttpRequest>,
        claim: Option<SeatClaim>,
        seat: &OnceLock<Seat>,
    ) -> Result<Reply, Status> {
        let prepared = match resources::object_resource(self, &request, &route) {
            Some(resource) => Some(resources::prepare(self, &request, resource).await?),
            None => None,
        };
        // Join requests are unauthenticated, and would hold the seat while sending their body.
        let claim = claim.filter(|_| route != ApiRoute::SystemEndpoint(SystemEndpoint::Join));
        let claim = claim.filter(|_| !is_why_endpoint(&route));
        if let Some(acquired_seat) =
            self.fairness.acquire_seat(claim.as_ref(), request.deadline).await?
        {
            let _ = seat.set(acquired_seat);
        }
        if let Some(prepared) = prepared {
            return resources::handle(self, &request, prepared).await;
        }
        let (reservation, is_read) =
            (Arc::clone(&request.reservation), request.method == Method::GET);
        let reply = Box::pin(self.dispatch(route, *request)).await?;
        // The size of a discovery or OpenAPI response is not known until it is generated.
        if is_read && !reply.body().is_stream() {
            reservation.try_set_bytes(reply.body().bytes_len())?;
        }
        Ok(reply)
    }

    /// `?timeout=10s` can shorten a request's timeout, but never extend it.
    fn deadline(&self, query: &Query, kind: RequestKind) -> Result<Deadline, Status> {
        let requested =
            match query.get("timeout").filter(|it| !it.is_empty()).map(parse_go_duration) {
                // For a proxied request the parameter may mean anything.
                Some(None) if kind != RequestKind::LongRunning => {
                    return Err(Status::bad_request(
                        "invalid timeout specified in the request URL",
                    ));
                }
                requested => requested.flatten().filter(|it| !it.is_zero()),
            };
        let timeout = requested.unwrap_or(REQUEST_TIMEOUT).min(REQUEST_TIMEOUT);
        Ok(Deadline::after(self.env.monotonic(), timeout))
    }

    async fn dispatch(
        self: &Arc<Self>,
        route: ApiRoute,
        request: HttpRequest,
    ) -> Result<Reply, Status> {
        match route {
            ApiRoute::Resource { resource, prefixed_watch, rest } => {
                if let Some(it) = self.api.aggregated_api(&resource.group, &resource.version) {
                    return aggregated::serve(self, request, &it, (resource, prefixed_watch)).await;
                }
                resources::serve(self, request, resource, prefixed_watch, &rest).await
            }
            ApiRoute::Discovery(endpoint) => {
                self.authorize_path(&request).await?;
                if let Some(it) = self.discovery.aggregated_api_for(&endpoint) {
                    return aggregated::forward_with_deadline(self, request, &it).await;
                }
                self.discovery.serve(&endpoint, &request.headers, &request.query).await
            }
            // A joining host has no identity yet. The token is its authorization, and the CA certificate is public.
            ApiRoute::SystemEndpoint(system @ (SystemEndpoint::Ca | SystemEndpoint::Join)) => {
                self.serve_unauthenticated(system, request).await
            }
            ApiRoute::SystemEndpoint(SystemEndpoint::Ui(endpoint)) => {
                Box::pin(self.serve_ui(endpoint, request)).await
            }
            // The host that has an image decides who gets it.
            ApiRoute::SystemEndpoint(SystemEndpoint::Registry { kind, digest })
                if matches!(request.method, Method::GET | Method::HEAD) =>
            {
                if !request.caller.user.is_in_group(GROUP_NODES) {
                    return Err(Status::path_not_found());
                }
                Box::pin(embedded_registry::serve(self, &request, kind, digest.as_deref())).await
            }
            // The backend authorizes each object, so the path needs no permission of its own.
            ApiRoute::SystemEndpoint(SystemEndpoint::History(endpoint)) => {
                self.serve_history(endpoint, request).await
            }
            ApiRoute::SystemEndpoint(SystemEndpoint::Evidence(endpoint)) => {
                Box::pin(self.serve_evidence(endpoint, request)).await
            }
            // The handler authorizes the path, or else one namespace.
            ApiRoute::SystemEndpoint(SystemEndpoint::WhatIf) => {
                Box::pin(self.serve_what_if(request)).await
            }
            ApiRoute::SystemEndpoint(system) => {
                self.authorize_path(&request).await?;
                self.serve_system(system, request).await
            }
            ApiRoute::Unknown => {
                self.authorize_path(&request).await?;
                Err(Status::path_not_found())
            }
        }
    }

    /// Authorizes the path against RBAC's `nonResourceURLs`.
    pub(crate) async fn authorize_path(&self, request: &HttpRequest) -> Result<(), Status> {
        let verb = request.method.as_str().to_ascii_lowercase();
        let verb = if verb == "head" { "get" } else { &verb };
        let attributes = Attributes::path(&request.caller.user, verb, &request.path);
        self.api.check_access(&request.caller, attributes, request.deadline).await
    }
}

/// Whether this is the web UI's root cause analysis endpoint (`why`). It sends subrequests that need APF seats, so it
/// holds no seat itself and counts against the user's stream limit instead.
fn is_why_endpoint(route: &ApiRoute) -> bool {
    matches!(route, ApiRoute::SystemEndpoint(SystemEndpoint::Ui(UiEndpoint::Why)))
}

/// Records the end of a stream when it is dropped with the stream's body.
struct StreamEndGuard {
    metrics: Arc<RequestMetrics>,
    labels: RequestLabels,
}

impl Drop for StreamEndGuard {
    fn drop(&mut self) {
        self.metrics.stream_ended(&self.labels);
    }
}

impl HttpHandler for ApiServer {
    fn handle_http(
        self: Arc<Self>,
        request: Request<Incoming>,
        connection: Arc<ConnectionInfo>,
    ) -> Pin<Box<dyn Future<Output = Reply> + Send>> {
        let (parts, body) = request.into_parts();
        self.handle_boxed((Request::from_parts(parts, ()), RequestBody::new(body)), connection)
    }
}
