//! Batches small writes from many callers into one Raft proposal. Each write is planned separately, with its own
//! caller's identity.
//!
//! This is for writes that every node makes, such as renewing its Lease: a thousand nodes cost a few log entries every
//! ten seconds instead of a thousand. Each request is authorized, admitted, validated and audited on its own, and a
//! rejected request does not affect the others. After a conflict, the entire batch is planned again.

use std::pin::pin;
use std::sync::Arc;

use futures::future::{BoxFuture, join_all};
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_protocol::store::{ProposeError, Retry, WRITES_PER_TRANSACTION_MAX};

use crate::api::Api;
use crate::commit::{CommitOutcome, WritePlan, depends_on_state, propose_error_status};
use crate::dispatch::{authorization_attributes, check_scope};
use crate::fields::{self, ManagedFieldsOperation};
use crate::request::{Operation, PatchType, Request, Response};
use crate::write::{PlannedObject, WriteContext};

/// Maximum attempts for a batch. Giving up is harmless, because the next renewal follows soon.
const ATTEMPTS_MAX: u32 = 4;

/// One request in a batch.
struct BatchEntry {
    kind: Arc<Kind>,
    planned: PlannedObject,
    /// The index of this request's first write in the combined plan.
    first_write: usize,
    n_writes: usize,
}

impl BatchEntry {
    /// Appends the request's plan to the combined plan.
    fn append_to(self, combined: &mut WritePlan, plan: WritePlan) -> Self {
        let (first_write, n_writes) = (combined.writes.len(), plan.writes.len());
        combined.guards.extend(plan.guards);
        combined.writes.extend(plan.writes);
        Self { first_write, n_writes, ..self }
    }
}

/// Whether the request's result comes from this host's state alone, without a precondition in the log.
fn is_decided_locally(entry: &Result<BatchEntry, Status>) -> bool {
    entry.as_ref().map_or_else(depends_on_state, |it| it.n_writes == 0)
}

impl Api {
    /// Applies merge patches to distinct objects, with one proposal per `WRITES_PER_TRANSACTION_MAX` requests. Returns
    /// the responses in order.
    pub fn merge_patch_batch<'a>(
        &'a self,
        requests: &'a [Request],
    ) -> BoxFuture<'a, Vec<Result<Response, Status>>> {
        Box::pin(async move {
            let started_at = self.env().wall();
            let mut responses = Vec::with_capacity(requests.len());
            for chunk in requests.chunks(WRITES_PER_TRANSACTION_MAX) {
                let tracked = self.track(chunk.first());
                responses.extend(tracked.run(pin!(self.commit_batch(chunk))).await);
            }
            for (request, response) in requests.iter().zip(&responses) {
                self.record_outcome(started_at, request, None, response);
            }
            responses
        })
    }

    async fn commit_batch(&self, requests: &[Request]) -> Vec<Result<Response, Status>> {
        let Some(first) = requests.first() else { return Vec::new() };
        let (mut attempt, mut has_caught_up, mut is_disk_full) = (0, false, false);
        loop {
            attempt += 1;
            let planned_at = self.store().revision();
            // Planning completes immediately unless a webhook is involved.
            let mut planning = Vec::with_capacity(requests.len());
            for request in requests {
                planning.push(self.plan_entry(request));
            }
            let mut combined = WritePlan::default();
            let mut entries = Vec::with_capacity(requests.len());
            for planned in join_all(planning).await {
                entries.push(planned.map(|(entry, plan)| entry.append_to(&mut combined, plan)));
            }
            if !has_caught_up && entries.iter().any(is_decided_locally) {
                has_caught_up = true;
                match self.is_behind(planned_at, first.deadline).await {
                    Ok(true) => continue,
                    Ok(false) => {}
                    Err(status) => return requests.iter().map(|_| Err(status.clone())).collect(),
                }
            }
            if combined.writes.is_empty() {
                return self.batch_responses(requests, entries, &Ok(CommitOutcome::NotWritten));
            }
            if is_disk_full && !self.mark_for_reserve(first, &mut combined) {
                return self.batch_responses(requests, entries, &Err(ProposeError::Full));
            }
            let outcome = self.propose(first, combined).await;
            if !is_disk_full && outcome == Err(ProposeError::Full) {
                is_disk_full = true;
                continue;
            }
            let should_retry = outcome.as_ref().is_err_and(|it| {
                attempt < ATTEMPTS_MAX
                    && it.retry() == Retry::AfterReread
                    && !it.outcome_is_unknown()
            });
            if !should_retry || self.catch_up(first.deadline).await.is_err() {
                return self.batch_responses(requests, entries, &outcome);
            }
        }
    }

    /// Authorizes and plans one request.
    async fn plan_entry(&self, request: &Request) -> Result<(BatchEntry, WritePlan), Status> {
        self.check_access(&request.caller, authorization_attributes(request), request.deadline)
            .await?;
        let shared_kind = self.local_kind(&request.resource)?;
        let kind = &*shared_kind;
        check_scope(kind, request)?;
        if request.operation != Operation::Patch(PatchType::Merge) {
            return Err(Status::bad_request("only merge patches can be batched"));
        }
        let context = WriteContext::new(self, request, kind, None);
        let body_kind = context.body_kind();
        let patch = fields::decode_patch(request, PatchType::Merge, body_kind)?;
        let key = self.object_key(request, kind)?;
        let current = self.store().get(&key).ok_or_else(|| Status::not_found(kind, key.name()))?;
        let apply_patch = |old: &kactor_json::Value| Ok(patch.apply_to(old, request, body_kind)?.0);
        let change =
            context.prepare_update(&current, apply_patch, ManagedFieldsOperation::Update)?;
        let (plan, planned) = context.plan_update(&current, change).await?;
        Ok((BatchEntry { kind: shared_kind.clone(), planned, first_write: 0, n_writes: 0 }, plan))
    }

    fn batch_responses(
        &self,
        requests: &[Request],
        entries: Vec<Result<BatchEntry, Status>>,
        outcome: &Result<CommitOutcome, ProposeError>,
    ) -> Vec<Result<Response, Status>> {
        let respond = |(request, entry): (&Request, Result<BatchEntry, Status>)| {
            let BatchEntry { kind, planned, first_write, n_writes } = entry?;
            let entry_outcome = match outcome {
                Ok(CommitOutcome::Committed { revisions, changed }) if n_writes > 0 => {
                    let revisions =
                        revisions.iter().skip(first_write).take(n_writes).copied().collect();
                    CommitOutcome::Committed { revisions, changed: *changed }
                }
                Ok(_) => CommitOutcome::NotWritten,
                Err(_) if n_writes == 0 => CommitOutcome::NotWritten,
                Err(error) => return Err(propose_error_status(self.store(), &kind, error)),
            };
            let context = WriteContext::new(self, request, &kind, None);
            Ok(context.response((planned, entry_outcome), Vec::new()))
        };
        requests.iter().zip(entries).map(respond).collect()
    }
}
