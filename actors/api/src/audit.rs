//! Audit records: the stages of each request, with as much of its objects as the policy requires.
//!
//! The API records the requests that it handles, since only it has the objects. The HTTP layer (kactor-apiserver)
//! records all other HTTP requests, including those rejected earlier. [`HttpOrigin`] tracks whether the API has
//! recorded a request. A sink receives borrowed records and evaluates the policy immediately, so a request that matches
//! no rule costs a few comparisons.

use std::collections::BTreeMap;
use std::sync::Arc;

use kactor_objects::status::Status;
use kactor_protocol::time::Timestamp;
use kactor_runtime::env::Env;

use crate::activity::NullSink;
use crate::authorize::decision::AuthorizationDecision;
use crate::request::{ApiResponseBody, Body, Caller, Resource};

mod event;
pub(crate) mod origin;
mod policy;
mod webhook;

pub use origin::HttpOrigin;
pub use policy::AuditPolicy;
pub use webhook::{AuditBatchConfig, AuditWebhook};

/// An audit stage, as in Kubernetes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditStage {
    RequestReceived,
    /// Only for long-running requests: watch, logs, exec.
    ResponseStarted,
    ResponseComplete,
    Panic,
}

impl AuditStage {
    pub const ALL: [Self; 4] =
        [Self::RequestReceived, Self::ResponseStarted, Self::ResponseComplete, Self::Panic];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::RequestReceived => "RequestReceived",
            Self::ResponseStarted => "ResponseStarted",
            Self::ResponseComplete => "ResponseComplete",
            Self::Panic => "Panic",
        }
    }
}

/// One stage of one request.
#[derive(Clone, Copy)]
pub struct AuditRecord<'a> {
    pub stage: AuditStage,
    /// The request's audit ID, which is the same in all stages.
    pub audit_id: &'a str,
    pub started_at: Timestamp,
    pub stage_time: Timestamp,
    pub caller: &'a Caller,
    pub verb: &'a str,
    /// `None` for a non-resource URL.
    pub resource: Option<&'a Resource>,
    pub decision: Option<&'a AuthorizationDecision>,
    pub body: Option<&'a Body>,
    pub response: AuditResponse<'a>,
    /// Audit annotations from admission, such as `pod-security.kubernetes.io/audit-violations`.
    pub annotations: Option<&'a BTreeMap<String, String>>,
}

/// The response to a request, if known.
#[derive(Clone, Copy)]
pub enum AuditResponse<'a> {
    Unknown,
    Code(u16),
    Object(u16, &'a ApiResponseBody),
    Error(&'a Status),
}

impl<'a> AuditRecord<'a> {
    /// Returns the record for the `RequestReceived` stage.
    pub fn received(
        started_at: Timestamp,
        caller: &'a Caller,
        verb: &'a str,
        resource: Option<&'a Resource>,
    ) -> Self {
        Self {
            stage: AuditStage::RequestReceived,
            audit_id: &caller.audit_id,
            started_at,
            stage_time: started_at,
            caller,
            verb,
            resource,
            decision: None,
            body: None,
            response: AuditResponse::Unknown,
            annotations: None,
        }
    }
}

/// Receives audit records. Must not block, and must bound its buffer.
pub trait AuditSink: Send + Sync {
    fn record(&self, record: &AuditRecord<'_>);

    /// Whether auditing is enabled.
    fn is_enabled(&self) -> bool {
        true
    }
}

impl AuditSink for NullSink {
    fn record(&self, _: &AuditRecord<'_>) {}

    fn is_enabled(&self) -> bool {
        false
    }
}

/// The audit context of a running watch.
pub(crate) struct WatchAudit {
    pub started_at: Timestamp,
    pub caller: Caller,
    pub resource: Resource,
    pub decision: AuthorizationDecision,
}

/// Completes the records of the requests that the API handles, and passes them to the sink.
pub(crate) struct Auditor {
    env: Env,
    sink: Arc<dyn AuditSink>,
}

impl Auditor {
    pub fn new(env: Env, sink: Arc<dyn AuditSink>) -> Self {
        Self { env, sink }
    }

    /// Records the `RequestReceived` stage of an in-process request and assigns it an audit ID. For HTTP requests, the
    /// HTTP layer has already done so.
    pub fn record_received(
        &self,
        started_at: Timestamp,
        caller: &mut Caller,
        verb: &str,
        resource: &Resource,
    ) {
        let sink = &self.sink;
        if !sink.is_enabled() || caller.origin.is_some() {
            return;
        }
        if caller.audit_id.is_empty() {
            caller.audit_id = self.env.random_uuid();
        }
        sink.record(&AuditRecord::received(started_at, caller, verb, Some(resource)));
    }

    /// Records the response, and marks the request so that the HTTP layer does not record it again.
    pub fn record_response(&self, record: AuditRecord<'_>) {
        if let Some(origin) = &record.caller.origin {
            origin.mark_recorded();
        }
        let generated = match record.audit_id {
            "" => self.env.random_uuid(),
            _ => String::new(),
        };
        let audit_id = if generated.is_empty() { record.audit_id } else { generated.as_str() };
        let stage_time = self.env.wall();
        self.sink.record(&AuditRecord { audit_id, stage_time, ..record });
    }

    pub fn record_watch(&self, audit: &WatchAudit, stage: AuditStage, response: AuditResponse<'_>) {
        let WatchAudit { started_at, caller, resource, decision } = audit;
        self.record_response(AuditRecord {
            stage,
            decision: Some(decision),
            response,
            ..AuditRecord::received(*started_at, caller, "watch", Some(resource))
        });
    }
}
