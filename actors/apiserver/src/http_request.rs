//! The parsed and authenticated request that handlers receive.

use std::sync::Arc;

use http::{HeaderMap, Method, Request};
use kactor_api::{Caller, Status};
use kactor_protocol::time::Deadline;

use crate::listener::ConnectionInfo;
use crate::query::Query;
use crate::request_audit::RequestAudit;
use crate::request_body::RequestBody;
use crate::user_limiter::UserReservation;

/// A parsed and authenticated request.
pub(crate) struct HttpRequest {
    pub method: Method,
    pub path: String,
    pub query: Query,
    pub headers: HeaderMap,
    pub caller: Caller,
    pub deadline: Deadline,
    pub connection: Arc<ConnectionInfo>,
    pub body: RequestBody,
    /// This request's part of the per-user limits. An upgraded connection holds it until it closes.
    pub reservation: Arc<UserReservation>,
    /// Held until the request is complete.
    pub audit: Option<Arc<RequestAudit>>,
    /// The original request without its headers, which is needed to upgrade the connection.
    pub http: Request<()>,
}

pub(crate) fn method_not_allowed() -> Status {
    Status::new(
        kactor_api::StatusReason::MethodNotAllowed,
        "the server does not allow this method on the requested resource",
    )
}
