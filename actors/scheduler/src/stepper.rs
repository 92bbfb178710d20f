//! Sends the API writes of a scheduling step sequentially, without the scheduler actor. `kactor whatif` uses this to
//! preview a change on a copy of the cluster's state.

use kactor_api::Api;
use kactor_protocol::TraceId;
use kactor_protocol::store::Key;

use crate::api_client::SchedulerClient;
use crate::scheduler::{BindOutcome, BindRequest, PreBindRequest, Scheduler};

impl Scheduler {
    /// Sends the PreBind patches and the bindings, and handles their results. Returns the pods whose requests failed,
    /// with the errors.
    pub async fn send_bindings(
        &mut self,
        api: &Api,
        pre_binds: Vec<PreBindRequest>,
        binds: Vec<BindRequest>,
    ) -> Vec<(Key, String)> {
        self.is_sandbox = true;
        let client = SchedulerClient { api: api.clone(), leader_epoch: None, trace: TraceId::NONE };
        let mut failures = Vec::new();
        for mut request in pre_binds {
            match client.apply_patches(&request).await {
                Ok(revision) => self.finish_pre_bind(&request, Some(revision)),
                Err((n_applied, status)) => {
                    request.patches.drain(..n_applied);
                    self.finish_pre_bind(&request, None);
                    failures.push((request.pod, status.message));
                }
            }
        }
        for batch in binds.chunk_by(|a, b| a.node == b.node) {
            for (request, (outcome, error)) in batch.iter().zip(client.bind(batch).await) {
                // The next step retries a pod for which the transaction had no room.
                let is_retried = matches!(
                    outcome,
                    BindOutcome::Conflict { allocation } if allocation != request.allocation
                );
                if outcome != BindOutcome::Bound && !is_retried {
                    failures.push((request.pod.clone(), error));
                }
                self.finish_binding(request, outcome);
            }
        }
        failures
    }
}
