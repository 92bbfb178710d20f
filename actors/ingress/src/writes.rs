//! The API writes of one reconcile and their outcome, as messages to and from the actor that sends the controller's
//! API requests.

use std::fmt;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use kactor_api::{Api, Status};
use kactor_cache::leader::{BatchItem, LeaderRequest};
use kactor_json::Value;
use kactor_protocol::TraceId;
use kactor_protocol::ids::LeaderEpoch;
use kactor_protocol::store::Key;

use crate::requests;
use crate::shared_address::{self, ObjectWrite};

/// Limits the time spent on status writes, so that routes keep updating even if a webhook or a lost quorum blocks them.
const STATUS_WRITE_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct StatusPatch {
    pub key: Key,
    pub version: String,
    pub body: Value,
}

/// Writes that are sent one at a time, until `STATUS_WRITE_TIMEOUT`.
pub(crate) struct SendWrites {
    pub api: Api,
    /// Fences `objects` if the leader planned them, because its deletions have no precondition.
    pub leader_epoch: Option<LeaderEpoch>,
    pub objects: Vec<ObjectWrite>,
    pub patches: Vec<StatusPatch>,
}

#[derive(Default)]
pub(crate) struct WritesFinished {
    n_planned: usize,
    n_succeeded: usize,
    /// The object whose status write was attempted last; that write may have hung.
    pub last_attempted: Option<Key>,
    pub status_errors: Vec<(Key, Status)>,
}

impl WritesFinished {
    /// Why no write succeeded, unless a single object or a rejection explains it.
    pub(crate) fn failure(&self) -> Option<String> {
        let errors = || self.status_errors.iter().map(|it| &it.1);
        let n_rejected = errors().filter(|it| it.code < 500).count();
        (self.n_succeeded == 0 && self.n_planned > n_rejected + 1).then(|| {
            let cause = errors().find(|it| it.code >= 500);
            cause.map_or_else(|| "each write failed or timed out".to_owned(), Status::to_string)
        })
    }
}

impl SendWrites {
    /// Updates `outcome` at each step, because the timeout can cancel this future.
    async fn write_all(self, trace: TraceId, outcome: &mut WritesFinished) {
        for write in self.objects {
            if shared_address::write(&self.api, trace, self.leader_epoch, write).await {
                outcome.n_succeeded += 1;
            }
        }
        for StatusPatch { key, version, body } in self.patches {
            outcome.last_attempted = Some(key.clone());
            let target = requests::resource(&key, &version);
            match requests::patch_status(&self.api, trace, target, body).await {
                Ok(()) => outcome.n_succeeded += 1,
                Err(status) => outcome.status_errors.push((key, status)),
            }
        }
    }
}

impl LeaderRequest for SendWrites {
    type Outcome = WritesFinished;

    fn send(self, trace: TraceId) -> LocalBoxFuture<'static, WritesFinished> {
        Box::pin(async move {
            let n_planned = self.objects.len() + self.patches.len();
            let mut outcome = WritesFinished { n_planned, ..WritesFinished::default() };
            let timeout = self.api.env().sleep(STATUS_WRITE_TIMEOUT);
            tokio::select! {
                biased;
                () = self.write_all(trace, &mut outcome) => {}
                () = timeout => tracing::debug!("timed out writing status; will retry"),
            }
            outcome
        })
    }
}

impl BatchItem for SendWrites {
    const MESSAGE_NAME: &'static str = "SendWrites";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "status patches: {}, other writes: {}", self.patches.len(), self.objects.len())
    }
}

impl BatchItem for WritesFinished {
    const MESSAGE_NAME: &'static str = "WritesFinished";

    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {} succeeded", self.n_succeeded, self.n_planned)
    }
}
