//! A controller without its type: what the actor and `kactor whatif` need to run it.

use std::any::Any;
use std::sync::Arc;

use kactor_cache::watches::Watches;
use kactor_cache::{ClusterCache, ObjectChange};
use kactor_protocol::store::Key;

use crate::controller::{Controller, ReconcileContext};
use crate::plan::Plan;

/// When `kactor whatif` runs a controller. Earlier stages take precedence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WhatIfStage {
    /// The admission of other objects depends on the controller's writes.
    Admission,
    /// The controller creates pods, directly or through another controller.
    Workloads,
    /// The scheduling or eviction of pods depends on the controller's writes.
    Placement,
}

/// A registered controller: one entry in the list of controllers.
#[derive(Clone)]
pub(crate) struct ControllerEntry {
    /// The actor's name.
    pub(crate) name: &'static str,
    pub(crate) service_account: &'static str,
    pub(crate) reporter: &'static str,
    pub(crate) watches: Watches,
    pub(crate) has_timers: bool,
    pub(crate) controller: Arc<dyn DynController>,
    /// `None` if `kactor whatif` does not run the controller.
    pub(crate) what_if_stage: Option<WhatIfStage>,
}

impl ControllerEntry {
    pub(crate) fn new<C: Controller>(name: &'static str, controller: C) -> Self {
        Self {
            name,
            service_account: C::NAME,
            reporter: C::REPORTER,
            watches: C::WATCHES,
            has_timers: C::HAS_TIMERS,
            controller: Arc::new(controller),
            what_if_stage: None,
        }
    }

    pub(crate) fn in_what_if(self, stage: WhatIfStage) -> Self {
        Self { what_if_stage: Some(stage), ..self }
    }
}

/// A type-erased [`Controller`], so that the actor is compiled once instead of once per controller.
pub(crate) trait DynController: Send + Sync {
    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key>;
    fn new_state(&self) -> DynState;
    fn reconcile(&self, input: &ReconcileContext<'_>, state: &mut DynState) -> Plan;
    fn observe(&self, input: &ReconcileContext<'_>, state: &mut DynState);
}

/// A type-erased `Controller::KeyState`.
pub(crate) type DynState = Box<dyn Any + Send>;

impl<C: Controller> DynController for C {
    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        Controller::affected_keys(self, change, cache)
    }

    fn new_state(&self) -> DynState {
        Box::new(C::KeyState::default())
    }

    fn reconcile(&self, input: &ReconcileContext<'_>, state: &mut DynState) -> Plan {
        Controller::reconcile(self, input, downcast::<C>(state))
    }

    fn observe(&self, input: &ReconcileContext<'_>, state: &mut DynState) {
        Controller::observe(self, input, downcast::<C>(state));
    }
}

fn downcast<C: Controller>(state: &mut DynState) -> &mut C::KeyState {
    state.downcast_mut().expect("the state was created by this controller's `new_state`")
}
