//! Sends the clients' requests and records them with their answers and times.

use std::time::{Duration, Instant};

use kactor_tests::harness::RestRequest;
use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;

use super::encoding::CollectionCodec;
use super::endpoint::{HostEndpoint, SendFailure};
use crate::cluster::checker::history::{
    ApiAnswer, ApiCall, ApiOperation, ClientHistory, KEYS, ObjectState, RunTime,
};

/// A write that got a 5xx status or no response.
#[derive(Debug, Clone)]
pub struct FailedWrite {
    /// The HTTP status code, if there was a response.
    pub code: Option<u16>,
    pub duration: Duration,
    pub error: String,
}

/// An object as a client last saw it. Preconditions are taken from it.
#[derive(Clone)]
pub struct KnownObject {
    pub state: ObjectState,
    pub full_uid: String,
}

#[derive(Default)]
pub struct Recording {
    pub history: ClientHistory,
    /// By collection and key.
    pub known: Vec<[Option<KnownObject>; KEYS]>,
    pub acknowledged_at: Vec<RunTime>,
    pub failed_writes: Vec<FailedWrite>,
}

pub struct CallRecorder {
    pub hosts: Vec<HostEndpoint>,
    pub collections: Vec<CollectionCodec>,
    pub request_timeout: Duration,
    pub start: Instant,
    pub recording: Mutex<Recording>,
}

impl CallRecorder {
    pub fn now(&self) -> RunTime {
        RunTime(self.start.elapsed().as_micros() as u64)
    }

    pub fn recording(&self) -> MutexGuard<'_, Recording> {
        self.recording.lock()
    }

    /// See [`CollectionCodec::request`] for `full_uid`.
    pub async fn call(
        &self,
        host_index: usize,
        collection: usize,
        operation: ApiOperation,
        full_uid: Option<&str>,
    ) -> ApiAnswer {
        let (endpoint, codec) = (&self.hosts[host_index], self.collections[collection]);
        let request = codec.request(operation, full_uid);
        let (host, called) = (endpoint.identity(), self.now());
        let result = self.send_for_all_pages(endpoint, &request).await;
        let returned = self.now();
        let answer = match &result {
            // The host was replaced meanwhile, so it is not known which one answered.
            Ok(_) if endpoint.identity() != host => ApiAnswer::Unknown(None),
            Ok((code, body)) => codec.answer(operation, *code, body),
            Err(SendFailure { is_sent: true, .. }) => ApiAnswer::Unknown(None),
            Err(_) => ApiAnswer::NotSent,
        };
        let mut recording = self.recording();
        if let (Some(key), Ok((_, body))) = (operation.key(), &result) {
            let is_dry_run = matches!(operation, ApiOperation::Write { is_dry_run: true, .. });
            let known = &mut recording.known[collection][key];
            match answer {
                ApiAnswer::Object(state) if !is_dry_run => {
                    let full_uid = body["metadata"]["uid"].as_str().unwrap_or_default().to_owned();
                    *known = Some(KnownObject { state, full_uid });
                }
                ApiAnswer::NotFound => *known = None,
                _ => {}
            }
        }
        if operation.real_write().is_some() && answer.is_success() {
            recording.acknowledged_at.push(returned);
        }
        if operation.real_write().is_some()
            && matches!(answer, ApiAnswer::Unknown(_) | ApiAnswer::NotSent)
        {
            let duration = Duration::from_micros(returned.0 - called.0);
            let (code, error) = match result {
                Ok((code, body)) => (Some(code), body["message"].to_string()),
                Err(failure) => (None, failure.cause),
            };
            recording.failed_writes.push(FailedWrite { code, duration, error });
        }
        let call = ApiCall { host, called, returned, operation, answer: answer.clone() };
        recording.history.collections[collection].calls.push(call);
        answer
    }

    /// Joins the pages of a list into its first page.
    async fn send_for_all_pages(
        &self,
        endpoint: &HostEndpoint,
        request: &RestRequest,
    ) -> Result<(u16, Value), SendFailure> {
        let (code, mut body) = endpoint.send(request, self.request_timeout).await?;
        let mut token = body["metadata"]["continue"].clone();
        while let Some(text) = token.as_str().filter(|it| code == 200 && !it.is_empty()) {
            let escaped: String = text.bytes().map(|it| format!("%{it:02X}")).collect();
            let next = RestRequest::get(&format!("{}&continue={escaped}", request.path));
            let (code, page) = endpoint.send(&next, self.request_timeout).await?;
            if code != 200 {
                return Ok((code, page));
            }
            let items =
                [&body, &page].map(|it| it["items"].as_array().cloned().unwrap_or_default());
            body["items"] = items.concat().into();
            token = page["metadata"]["continue"].clone();
        }
        Ok((code, body))
    }
}
