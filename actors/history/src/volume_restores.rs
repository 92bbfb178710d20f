//! Undoes `kactor volume restore` and `kactor volume use`: orders the host that has the replaced data to put it back.
//!
//! That order is a restore too, so it can be undone in turn.

use kactor_api::{Author, Status};
use kactor_json::{Value, json};
use kactor_model::well_known::{HOLD_ANNOTATION, RESTORE_ANNOTATION, TRANSFER_ANNOTATION};
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_volume_model::identity::GenerationId;
use kactor_volume_model::records::{RestoreOrder, claim_of, host_of};
use kactor_volume_model::report::{HostSummary, SUMMARY_ANNOTATION};

use crate::actions::ReadAccess;
use crate::frame::{ChangeKind, ChangeRecord};
use crate::history::History;
use crate::queries::{MATCHES_MAX, is_by_system};
use crate::render::without_unrecorded_fields;
use crate::response::{HistoryOperation, OrderedRestore, UndoStep};
use crate::segments::{MatchLimit, SegmentEntry};
use crate::undo_plan::{PlannedWrite, UndoPlan, UndoRequest, WriteBody};

impl PlannedWrite {
    pub(crate) fn ordered_restore(&self) -> Option<OrderedRestore> {
        let WriteBody::Patch { patch, seen, .. } = &self.body else { return None };
        let is_volume = self.key.as_str().starts_with("//persistentvolumes/");
        let order = RestoreOrder::of(patch).filter(|_| is_volume)?;
        let (volume, job) = (self.key.name().to_owned(), order.job(self.key.name()));
        Some(OrderedRestore { claim: claim_of(seen), volume, host: order.host, job })
    }
}

impl History {
    /// Whether the change has put an order on a PV.
    pub(crate) fn is_restore(&self, entry: &SegmentEntry) -> bool {
        let change = &entry.change;
        let attempt = |body| Some(RestoreOrder::of(&self.load(entry, body).ok()??)?.attempt);
        change.kind == ChangeKind::Update
            && change.key.as_str().starts_with("//persistentvolumes/")
            && attempt(change.after) > attempt(change.before)
    }

    /// The last restore of the claim's volume by a user, if the caller may read it.
    pub(crate) async fn last_restore(
        &self,
        request: &UndoRequest,
        claim: &Value,
    ) -> Result<Option<SegmentEntry>, Status> {
        let key = Key::new("", "persistentvolumes", "", json::text(claim, "spec.volumeName")).ok();
        let key = key.filter(|it| {
            self.current(it)
                .is_some_and(|it| json::text(&it, "spec.claimRef.uid") == meta::uid(claim))
        });
        let Some(key) = key else { return Ok(None) };
        let matches =
            |it: &ChangeRecord| it.key == key && !is_by_system(&Author::decode(&it.author));
        let found = self.reader().search(MatchLimit::Newest(MATCHES_MAX), &matches).await;
        let last = Vec::from_iter(found.entries.into_iter().rfind(|it| self.is_restore(it)));
        let mut access = ReadAccess::new(self, &request.caller, request.deadline);
        Ok(access.filter(last).await?.pop())
    }

    pub(crate) fn plan_restore_undo(
        &self,
        plan: &mut UndoPlan,
        entry: &SegmentEntry,
    ) -> Result<(), Status> {
        let (key, env) = (&entry.change.key, self.api.env());
        let before = self.load(entry, entry.change.before)?.unwrap_or_default();
        let Some(volume) = self.current(key) else { return Ok(()) };
        let (claim, current_host) = (claim_of(&volume), host_of(&volume));
        let is_busy = [HOLD_ANNOTATION, RESTORE_ANNOTATION, TRANSFER_ANNOTATION]
            .iter()
            .any(|it| meta::annotation(&volume, it).is_some());
        if is_busy {
            return Err(Status::bad_request(format!(
                "the volume of {claim} is being restored or moved; repeat the undo afterward, or stop a restore with \
                 `kactor volume restore PVC --cancel`"
            )));
        }
        let generation = GenerationId::from_random(env.random_u64());
        let Some(order) = RestoreOrder::back_to(&before, &volume, generation, env.wall()) else {
            let reason = "its restore has failed, is already undone, or was made by a host of 0.2; `kactor volume \
                          list` shows its copies";
            plan.skip(key, reason.to_owned());
            return Ok(());
        };
        let host = order.host.as_str();
        let node = Key::new("", "nodes", "", host)
            .ok()
            .and_then(|it| self.current(&it))
            .unwrap_or_default();
        let is_ready = json::list(&node, "status.conditions")
            .iter()
            .any(|it| json::text(it, "type") == "Ready" && json::text(it, "status") == "True");
        if host != current_host && !is_ready {
            return Err(Status::bad_request(format!(
                "the data that {claim} had before the restore was on {host}, which is down or has left the cluster; \
                 repeat the undo when it is back"
            )));
        }
        let summary =
            HostSummary::parse(meta::annotation(&node, SUMMARY_ANNOTATION)).unwrap_or_default();
        let wanted = order.local.as_ref().and_then(|it| it.identity.as_ref());
        if !wanted.is_some_and(|it| summary.has_replaced(it)) {
            return Err(Status::bad_request(format!(
                "{host} does not report the data that {claim} had before the restore; if `kactor volume list` shows \
                 it, `kactor volume use` brings it back"
            )));
        }
        let fate = match host == current_host {
            true => format!("goes to the trash of {host}"),
            false => format!(
                "stays on {current_host} as an orphan. The volume returns to {host}; if {current_host} is \
                 unreachable, make sure that it is off"
            ),
        };
        let warnings = vec![format!(
            "{claim} gets the data back that the restore has replaced, and its current data {fate}. Its pods are \
             deleted, also those that no controller creates again. If it has backups, make one afterward, or a \
             rebuild may take the data that you reject now"
        )];
        let patch =
            json!({ "metadata": { "annotations": { RESTORE_ANNOTATION: order.to_annotation() } } });
        let managers = json::list(&before, "metadata.managedFields").to_vec();
        let body = WriteBody::Patch { patch, seen: without_unrecorded_fields(volume), managers };
        plan.add(
            key,
            "v1",
            body,
            UndoStep { operation: HistoryOperation::Update, warnings, ..UndoStep::default() },
        );
        Ok(())
    }
}
