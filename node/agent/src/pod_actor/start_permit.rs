//! Makes a pod wait for the host's `PodStartLimiter`, and holds the permit until the pod has reported its start.

use kactor_runtime::prelude::*;

use super::{PodActor, SyncState};
use crate::start_limiter::{PERMIT_TIME_MAX, PodStartLimiter};

impl PodActor {
    pub(super) fn begin_when_permitted(
        &mut self,
        limiter: PodStartLimiter,
        ctx: &mut Context<Self>,
    ) {
        // In this state, triggers only queue a sync.
        self.sync_state = SyncState::InFlight;
        ctx.spawn(limiter.acquire().into_actor(self).map(|permit, actor, ctx| {
            (actor.start_permit, actor.sync_state) = (Some(permit), SyncState::Idle);
            ctx.run_later(PERMIT_TIME_MAX, |actor, _| actor.start_permit = None);
            actor.begin(ctx);
        }));
    }

    pub(super) fn release_start_permit_if_idle(&mut self) {
        if self.sync_state == SyncState::Idle
            && self.observed.actions_in_flight.is_empty()
            && !self.is_status_write_in_flight
        {
            self.start_permit = None;
        }
    }
}
