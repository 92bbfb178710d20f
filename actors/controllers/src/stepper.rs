//! Runs controllers without actors or timers, one request at a time, so that a caller can run a change until it
//! converges. `kactor whatif` uses it on a sandbox API, which writes to a private copy of the cluster.
//!
//! Reconciling an object's key returns a plan: the API requests that the controller wants to send.

use std::collections::{BTreeMap, BTreeSet};

use kactor_api::Api;
use kactor_cache::{ClusterCache, ObjectChange};
use kactor_protocol::TraceId;
use kactor_protocol::store::Key;

use crate::api_client::{ControllerClient, PlanResults};
use crate::controller::ReconcileContext;
use crate::controller_entry::{ControllerEntry, WhatIfStage};
use crate::plan::{ObjectEvent, Observations, Plan, RequestVerb};
use crate::table;

/// An index into `controllers`, and the key of the object to reconcile.
type WorkItem = (usize, Key);

pub struct ControllerStepper {
    api: Api,
    controllers: Vec<ControllerEntry>,
    queue: BTreeMap<WorkItem, Observations>,
    in_flight: Option<PlanInFlight>,
    /// The first error of each key whose last plan failed.
    failures: BTreeMap<WorkItem, String>,
    /// The keys that were already requeued with their plan's GET results. A key is requeued this way only once
    /// per change, so that it cannot loop forever.
    observed: BTreeSet<WorkItem>,
}

struct PlanInFlight {
    item: WorkItem,
    /// The index of the next request.
    next: usize,
    plan: Plan,
    results: PlanResults,
}

/// What one call of [`ControllerStepper::step`] did.
pub enum ControllerStep {
    Idle,
    /// Holds the Event that the controller would record.
    Progress(Option<ObjectEvent>),
}

impl ControllerStepper {
    /// The controllers whose writes the admission of other objects depends on.
    pub fn for_admission(api: &Api) -> Self {
        Self::new(api, &[WhatIfStage::Admission])
    }

    /// The controllers that create pods, and those that the scheduling and eviction of pods depend on.
    pub fn for_workloads(api: &Api) -> Self {
        Self::new(api, &[WhatIfStage::Workloads, WhatIfStage::Placement])
    }

    fn new(api: &Api, stages: &[WhatIfStage]) -> Self {
        let controllers = table::what_if_controllers(api, stages);
        let (queue, failures, observed) = Default::default();
        Self { api: api.clone(), controllers, queue, in_flight: None, failures, observed }
    }

    /// Enqueues the keys that the change affects.
    pub fn enqueue(&mut self, change: &ObjectChange, cache: &ClusterCache) {
        for (index, entry) in self.controllers.iter().enumerate() {
            for key in entry.controller.affected_keys(change, cache) {
                self.observed.remove(&(index, key.clone()));
                self.queue.entry((index, key)).or_default();
            }
        }
    }

    pub fn retry_failures(&mut self) {
        for item in self.failures.keys() {
            self.queue.entry(item.clone()).or_default();
        }
    }

    /// Returns the keys whose last plan failed, with the errors.
    pub fn failures(&self) -> impl Iterator<Item = (&Key, &str)> {
        self.failures.iter().map(|((_, key), error)| (key, error.as_str()))
    }

    /// Reconciles one key, or sends the next request of its plan. `cache` must include all writes so far.
    pub async fn step(&mut self, cache: &ClusterCache) -> ControllerStep {
        let Some(PlanInFlight { item, next, plan, mut results }) = self.in_flight.take() else {
            return self.reconcile_next(cache);
        };
        // After a failure, skip the remaining creates, as slow start does. Otherwise a rejected pod template would be
        // sent once for each replica.
        let has_failed = self.failures.contains_key(&item);
        let mut remaining = plan.requests.iter().enumerate().skip(next);
        let found =
            remaining.find(|it| !has_failed || it.1.operation.verb() != RequestVerb::Create);
        let Some((index, request)) = found else {
            let has_reads = results.outcomes.iter().any(|it| it.1.verb == RequestVerb::Get);
            if has_reads && self.observed.insert(item.clone()) {
                let outcomes = results.outcomes.into_iter().map(|it| it.1).collect();
                let query_results = results.query_results;
                self.queue.insert(item, Observations { outcomes, query_results, last_seen: None });
            }
            return ControllerStep::Progress(None);
        };
        let client = ControllerClient {
            api: self.api.clone(),
            name: self.controllers[item.0].service_account,
            leader_epoch: None,
            trace: TraceId::NONE,
            sign: None,
        };
        let result = client.send_one(request, cache.version_of(&request.key)).await;
        if let Err(failure) = &result
            && request.operation.verb() != RequestVerb::Get
        {
            self.failures.entry(item.clone()).or_insert_with(|| failure.message.clone());
        }
        let event = request.success_event.clone().filter(|_| result.is_ok());
        results.push(index, request, result);
        self.in_flight = Some(PlanInFlight { item, next: index + 1, plan, results });
        ControllerStep::Progress(event)
    }

    fn reconcile_next(&mut self, cache: &ClusterCache) -> ControllerStep {
        let Some((item, observations)) = self.queue.pop_first() else {
            return ControllerStep::Idle;
        };
        self.failures.remove(&item);
        let now = self.api.env().wall();
        let ctx = ReconcileContext { cache, key: &item.1, observations: &observations, now };
        // Start from fresh per-object state: its backoffs and throttles would only delay the result.
        let controller = &self.controllers[item.0].controller;
        let plan = controller.reconcile(&ctx, &mut controller.new_state());
        self.in_flight =
            Some(PlanInFlight { item, next: 0, plan, results: PlanResults::default() });
        ControllerStep::Progress(None)
    }
}
