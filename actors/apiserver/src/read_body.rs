//! Reads a request body within its size, memory and time limits.

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use kactor_api::Status;
use kactor_protocol::time::Deadline;
use kactor_protocol::work::RequestStage;
use kactor_runtime::work::enter_stage;

use crate::api_server::ApiServer;
use crate::http_request::HttpRequest;
use crate::user_limiter::SMALL_BODY_BYTES;

/// Maximum body size (Kubernetes' limit for an object).
pub const BODY_BYTES_MAX: usize = 3 * 1024 * 1024;

/// Memory reserved per byte of a large body, which is held both as text and as parsed JSON values while it is
/// processed.
const MEMORY_PER_BYTE: usize = 4;

impl HttpRequest {
    fn content_length(&self) -> Option<usize> {
        self.headers.get(http::header::CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
    }

    /// The memory to reserve for a body of known length. Zero for an oversized body, which is never read.
    pub(crate) fn body_memory(&self) -> usize {
        match self.content_length() {
            Some(len @ 0..=SMALL_BODY_BYTES) => len,
            Some(len @ 0..=BODY_BYTES_MAX) => len * MEMORY_PER_BYTE,
            _ => 0,
        }
    }
}

impl ApiServer {
    /// Reads the complete body, within the size limit and the request's deadline.
    pub(crate) async fn read_body(&self, request: &HttpRequest) -> Result<Bytes, Status> {
        self.read_body_within(request, BODY_BYTES_MAX, request.deadline).await
    }

    /// Reads a body that may exceed `BODY_BYTES_MAX`, for which no memory is reserved yet.
    pub(crate) async fn read_large_body(
        &self,
        request: &HttpRequest,
        bytes_max: usize,
    ) -> Result<Bytes, Status> {
        let is_large = |it: &usize| (BODY_BYTES_MAX + 1..=bytes_max).contains(it);
        if let Some(len) = request.content_length().filter(is_large) {
            request.reservation.reserve(len * MEMORY_PER_BYTE, request.deadline).await?;
        }
        self.read_body_within(request, bytes_max, request.deadline).await
    }

    pub(crate) async fn read_body_within(
        &self,
        request: &HttpRequest,
        bytes_max: usize,
        deadline: Deadline,
    ) -> Result<Bytes, Status> {
        if request.content_length().is_some_and(|it| it > bytes_max) {
            return Err(Status::request_too_large(bytes_max));
        }
        let Some(mut body) = request.body.take() else {
            return Ok(request.body.buffered.clone());
        };
        let _stage = enter_stage(RequestStage::RequestBody, "");
        let result = self.with_deadline(deadline, collect(request, &mut body, bytes_max)).await;
        // After a timeout, do not wait for the rest of the body.
        if result.as_ref().is_err_and(|it| it.code != 504) {
            request.body.put_back(body);
        }
        result
    }
}

async fn collect(
    request: &HttpRequest,
    body: &mut Incoming,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let mut is_reserved = request.content_length().is_some();
    let mut buffer = Vec::new();
    while let Some(frame) = body.frame().await {
        let truncated =
            |error| Status::bad_request(format!("the request body ended early: {error}"));
        let Ok(data) = frame.map_err(truncated)?.into_data() else { continue };
        let len = buffer.len() + data.len();
        if len > bytes_max {
            return Err(Status::request_too_large(bytes_max));
        }
        if len > SMALL_BODY_BYTES && !is_reserved {
            request.reservation.reserve(bytes_max * MEMORY_PER_BYTE, request.deadline).await?;
            is_reserved = true;
        }
        buffer.extend_from_slice(&data);
    }
    Ok(buffer.into())
}
