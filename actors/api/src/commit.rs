//! The optimistic commit loop: plan a write against the local state, propose it to Raft, and plan again after a
//! conflict.
//!
//! A [`Transaction`] is a function from the current state to a `WritePlan` (preconditions and store writes) or an
//! error. It is retried in two cases: a precondition failed when the Raft entry was applied, or this host was behind
//! the leader when it planned a result that needs no log entry (an error, a dry run, or a write that changes nothing).
//! A write with the client's own resourceVersion is retried like any other, and the retry returns the correct 409. A
//! write is acknowledged only after it is committed.

use std::time::Duration;

use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::{Guard, Propose, ProposeError, Retry, Write, WriteEffect};
use kactor_protocol::time::Deadline;
use kactor_protocol::work::RequestStage;
use kactor_runtime::work::enter_stage;
use kactor_store::{ReadError, Store};

use crate::api::Api;
use crate::author;
use crate::request::{DryRun, Request};
use crate::stage;

mod full_disk;
mod store_limit;

/// Maximum number of attempts before the client gets a conflict. Losing a race for an object does not count until the
/// request's deadline: another write has succeeded, so a retry can too, and Kubernetes' clients do not repeat a patch.
const ATTEMPTS_MAX: u32 = 12;
/// The initial retry backoff, which doubles with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(20);

/// The store operations of one API write: preconditions on keys that it only reads, and the writes.
#[derive(Debug, Default)]
pub(crate) struct WritePlan {
    /// Preconditions on keys that the write reads but does not change, like the compares of an etcd transaction.
    pub guards: Vec<Guard>,
    /// Empty if nothing changes.
    pub writes: Vec<Write>,
}

/// The result of committing a plan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum CommitOutcome {
    /// Revisions of the writes, in order.
    Committed { revisions: Vec<Revision>, changed: WriteEffect },
    /// `dryRun`, or nothing to write.
    NotWritten,
}

impl CommitOutcome {
    /// Returns the revision of the first write, which is the object itself.
    pub fn first_revision(&self) -> Option<Revision> {
        match self {
            Self::Committed { revisions, .. } => revisions.first().copied(),
            Self::NotWritten => None,
        }
    }
}

/// A write as a function of the current state. It awaits only webhooks, and never repeats a webhook call.
pub(crate) trait Transaction: Sync {
    /// The result to return once the plan is committed.
    type Output: Send;

    fn plan(&self) -> impl Future<Output = Result<(WritePlan, Self::Output), Status>> + Send;
}

impl Api {
    /// Retries the transaction until it commits, or fails against state that is confirmed to be current.
    pub(crate) async fn commit<D: Transaction>(
        &self,
        request: &Request,
        kind: &Kind,
        transaction: &D,
    ) -> Result<(D::Output, CommitOutcome), Status> {
        let mut backoff = INITIAL_BACKOFF;
        let mut lock_guard = None;
        // Once this host has caught up, a result without a log entry is final. Otherwise constant writes by others could
        // cause endless retries.
        let mut has_caught_up = false;
        let mut is_disk_full = false;
        let is_dry_run = request.options.dry_run == DryRun::All;
        if is_dry_run {
            self.catch_up(request.deadline).await?;
            has_caught_up = true;
        }
        let mut n_attempts = 0;
        while n_attempts < ATTEMPTS_MAX {
            n_attempts += 1;
            let planned_at = self.store().revision();
            let (mut plan, output) = match transaction.plan().await {
                Ok(it) => it,
                Err(status) => {
                    if has_caught_up || !depends_on_state(&status) {
                        return Err(status);
                    }
                    // Writes that arrived while a webhook timed out are no reason to wait for it again.
                    let seen = if status.code < 500 { planned_at } else { self.store().revision() };
                    match self.is_behind(seen, request.deadline).await {
                        Ok(true) => has_caught_up = true,
                        Err(unconfirmed) if status.code < 500 => return Err(unconfirmed),
                        // A failure says nothing about the object. It keeps its cause, such as a webhook that has
                        // used up the request's time.
                        Ok(false) | Err(_) => return Err(status),
                    }
                    continue;
                }
            };
            self.converter().convert_to_stored(kind, &mut plan.writes).await?;
            if is_dry_run || plan.writes.is_empty() {
                // The object may already differ on the leader, in which case this request does change it.
                if !has_caught_up && self.is_behind(planned_at, request.deadline).await? {
                    has_caught_up = true;
                    continue;
                }
                return Ok((output, CommitOutcome::NotWritten));
            }
            self.check_store_limit(request, &plan)?;
            if lock_guard.is_none()
                && let Some(lock) = self.quota_locks().lock_for(&plan.writes)
            {
                lock_guard = lock.try_lock();
                if lock_guard.is_none() {
                    let _stage = enter_stage(RequestStage::QuotaLock, "");
                    lock_guard = Some(lock.lock().await);
                    if request.deadline.is_past(self.env().monotonic()) {
                        return Err(propose_error_status(
                            self.store(),
                            kind,
                            &ProposeError::Overloaded,
                        ));
                    }
                    continue; // Plan again, because other writes committed while this one waited for the lock.
                }
            }
            if is_disk_full && !self.mark_for_reserve(request, &mut plan) {
                return Err(propose_error_status(self.store(), kind, &ProposeError::Full));
            }
            let error = match self.propose(request, plan).await {
                Ok(outcome) => return Ok((output, outcome)),
                // Only a rejected write is examined, which costs a healthy cluster nothing.
                Err(ProposeError::Full) if !is_disk_full => {
                    is_disk_full = true;
                    continue;
                }
                Err(error) => error,
            };
            match error.retry() {
                Retry::AfterReread if error.outcome_is_unknown() => {
                    return Err(unknown_outcome_status(&error));
                }
                Retry::AfterReread => {
                    self.catch_up(request.deadline).await?;
                    has_caught_up = true;
                    if matches!(error, ProposeError::Conflict { .. })
                        && !request.deadline.is_past(self.env().monotonic())
                    {
                        n_attempts -= 1;
                    }
                }
                Retry::Now => {}
                Retry::After { ms }
                    if matches!(
                        error,
                        ProposeError::NotLeader { .. } | ProposeError::Overloaded
                    ) =>
                {
                    let wait = backoff.max(Duration::from_millis(ms.min(200)));
                    backoff *= 2;
                    if request.deadline.remaining(self.env().monotonic()) <= wait {
                        return Err(propose_error_status(self.store(), kind, &error));
                    }
                    self.env().sleep(wait).await;
                }
                Retry::After { .. } | Retry::Never => {
                    return Err(propose_error_status(self.store(), kind, &error));
                }
            }
        }
        let message = "too many concurrent modifications of the object; try again";
        Err(Status::conflict(kind, request.resource.name.as_deref().unwrap_or_default(), message))
    }

    pub(crate) async fn propose(
        &self,
        request: &Request,
        mut plan: WritePlan,
    ) -> Result<CommitOutcome, ProposeError> {
        stage::begin_next().await;
        plan.guards.extend(self.keyring().guard_for(&plan.writes)?);
        if self.records_authors() {
            author::add_tag(request, &mut plan.guards);
        }
        let proposal = Propose {
            leader_epoch: request.caller.leader_epoch,
            guards: plan.guards,
            writes: plan.writes,
            trace: request.caller.trace,
        };
        let committed = self.store().propose(proposal, request.deadline).await?;
        let has_changes = committed.outcomes.iter().any(|it| it.effect == WriteEffect::Changed);
        let revisions = committed.outcomes.iter().map(|it| it.revision).collect();
        let changed = if has_changes { WriteEffect::Changed } else { WriteEffect::Unchanged };
        Ok(CommitOutcome::Committed { revisions, changed })
    }

    /// Catches up with the leader, and returns whether `planned_at` is older than the leader's revision.
    pub(crate) async fn is_behind(
        &self,
        planned_at: Revision,
        deadline: Deadline,
    ) -> Result<bool, Status> {
        let current = self.store().read_index(deadline).await.map_err(read_error_status)?;
        Ok(current > planned_at)
    }

    /// After a conflict, waits until the conflicting write is applied locally.
    pub(crate) async fn catch_up(&self, deadline: Deadline) -> Result<(), Status> {
        self.store().read_index(deadline).await.map(drop).map_err(read_error_status)
    }
}

/// Whether newer state could have produced a different result. A webhook chooses its own code and reason, and a full
/// range of ports is a 500, so this excludes only the codes that ask the client to try again.
pub(crate) fn depends_on_state(status: &Status) -> bool {
    !matches!(status.code, 429 | 503 | 504)
}

fn unknown_outcome_status(error: &ProposeError) -> Status {
    Status::timeout(&format!("{error}; read the object to see whether it was written"), 1)
}

/// Converts a final proposal error to a `Status`.
pub(crate) fn propose_error_status(store: &Store, kind: &Kind, error: &ProposeError) -> Status {
    match error {
        ProposeError::NoQuorum if store.is_write_fenced() => Status::service_unavailable(
            "the write was not accepted because of a split brain: another cluster has the same keys; \
             `kactor status` shows how to resolve it",
        )
        .retry_after(1),
        ProposeError::TooLarge { .. } => {
            Status::request_too_large(kactor_protocol::store::OBJECT_BYTES_MAX)
        }
        ProposeError::StaleEpoch { .. } => Status::conflict(kind, "", &error.to_string()),
        ProposeError::Overloaded => Status::too_many_requests(error.to_string(), 1),
        ProposeError::Full => Status::service_unavailable(format!(
            "{error}; `kactor status` names the host, and `kactor volume list` shows the claims that you can \
             delete or move"
        ))
        .retry_after(5),
        ProposeError::NotLeader { .. } | ProposeError::NoQuorum => {
            Status::service_unavailable(format!("the write was not accepted: {error}"))
                .retry_after(1)
        }
        other => Status::internal(&other.to_string()),
    }
}

/// Converts a failed read-index request to a `Status`.
pub(crate) fn read_error_status(error: ReadError) -> Status {
    Status::service_unavailable(format!("the read could not be confirmed: {error}")).retry_after(1)
}
