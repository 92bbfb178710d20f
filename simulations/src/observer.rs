//! Reports the events of a control host to the oracles (invariant checkers). It has two parts: an observer of its state
//! machine, and a store wrapper that records client calls.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use async_trait::async_trait;
use kactor_protocol::store::ProposeError;
use kactor_protocol::time::Deadline;
use kactor_runtime::env::Env;
use kactor_state::{ApplyResult, ClusterState, Command, CommandOutcome};
use kactor_store::{ApplyObserver, Log, LogStatus, ReadError, Store};

use crate::events::{
    AppliedEntry, ClientOp, ClientResult, InstalledState, ObservedEvent, SimEvent,
};
use crate::oracle::OracleRunner;

/// Emits one host's events. Clones share the call counter.
#[derive(Clone)]
pub struct HostObserver {
    oracles: OracleRunner,
    host: Arc<str>,
    env: Env,
    next_call_id: Arc<AtomicU64>,
    /// Set while the host belongs to a cluster that a restore has replaced. No invariants apply to that store.
    is_superseded: Arc<AtomicBool>,
}

impl HostObserver {
    /// `env` provides the time. `next_call_id` generates call IDs and is shared by all hosts.
    pub fn new(oracles: OracleRunner, host: &str, env: Env, next_call_id: Arc<AtomicU64>) -> Self {
        Self { oracles, host: host.into(), env, next_call_id, is_superseded: Arc::default() }
    }

    /// Sets whether this host's store events are emitted.
    pub fn set_enabled(&self, is_enabled: bool) {
        self.is_superseded.store(!is_enabled, Ordering::Release);
    }

    pub fn record(&self, event: SimEvent) {
        let is_host_event = matches!(event, SimEvent::HostStarted | SimEvent::HostCrashed);
        if self.is_superseded.load(Ordering::Acquire) && !is_host_event {
            return;
        }
        self.oracles.record(&ObservedEvent::new(self.env.monotonic(), self.host.clone(), event));
    }

    /// Records the start of a client call and returns its ID for `record_return`.
    pub fn record_call(&self, client: u64, op: ClientOp) -> u64 {
        let call = self.next_call_id.fetch_add(1, Ordering::Relaxed);
        self.record(SimEvent::CallStarted { client, call, op });
        call
    }

    pub fn record_return(&self, call: u64, result: ClientResult) {
        self.record(SimEvent::CallReturned { call, result });
    }

    /// Wraps the store so that its proposals are recorded as calls of `client`.
    pub fn observe_store(&self, store: &Store, client: u64) -> Store {
        let log = ObservedLog { store: store.clone(), observer: self.clone(), client };
        Store::new(store.env().clone(), store.shared_state().clone(), Arc::new(log))
    }
}

impl fmt::Debug for HostObserver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HostObserver({})", self.host)
    }
}

impl ApplyObserver for HostObserver {
    fn applied(&self, command: &Command, result: &ApplyResult, state: &ClusterState) {
        let entry = AppliedEntry::new(command, result, state);
        self.record(SimEvent::EntryApplied(Arc::new(entry)));
    }

    fn skipped(&self, state: &ClusterState) {
        self.record(SimEvent::EntryApplied(Arc::new(AppliedEntry::blank(state))));
    }

    fn installed(&self, state: &ClusterState) {
        self.record(SimEvent::StateInstalled(Arc::new(InstalledState::new(state))));
    }
}

/// Converts a proposal's outcome to a client result. The outcome is unknown only after `Timeout` or `Stopped`.
pub fn client_result(outcome: &Result<CommandOutcome, ProposeError>) -> ClientResult {
    match outcome {
        Ok(CommandOutcome::Committed(committed)) => ClientResult::Committed(committed.clone()),
        Ok(CommandOutcome::Rejected(error)) | Err(error) if error.outcome_is_unknown() => {
            ClientResult::Unknown
        }
        Ok(CommandOutcome::Rejected(error)) | Err(error) => ClientResult::Rejected(error.clone()),
        Ok(_) => ClientResult::Unknown, // Not a transaction outcome.
    }
}

struct ObservedLog {
    store: Store,
    observer: HostObserver,
    client: u64,
}

/// Records an unknown outcome if the caller is dropped while waiting.
struct CallGuard<'a> {
    observer: &'a HostObserver,
    call: Option<u64>,
}

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.call {
            self.observer.record_return(call, ClientResult::Unknown);
        }
    }
}

#[async_trait]
impl Log for ObservedLog {
    async fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> Result<CommandOutcome, ProposeError> {
        let Command::Transact { proposal, .. } = &command else {
            return self.store.submit(command, deadline).await;
        };
        let call =
            self.observer.record_call(self.client, ClientOp::Propose(Arc::new(proposal.clone())));
        let mut guard = CallGuard { observer: &self.observer, call: Some(call) };
        let outcome = self.store.submit(command, deadline).await;
        guard.call = None;
        self.observer.record_return(call, client_result(&outcome));
        outcome
    }

    async fn read_index(&self, deadline: Deadline) -> Result<u64, ReadError> {
        self.store.read_index(deadline).await?;
        Ok(self.store.shared_state().read().applied_index())
    }

    fn status(&self) -> LogStatus {
        self.store.status()
    }
}
