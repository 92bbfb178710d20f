//! Plans the undo of a set of changes: for each object, the one write that takes it back to its state before them.
//!
//! Planning compares with the current objects and skips what is already undone, so an interrupted undo can be repeated.

use std::collections::{BTreeMap, BTreeSet};

use kactor_api::{Author, Status};
use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_store::StoredObject;

use crate::actions::ReadAccess;
use crate::claims;
use crate::frame::{ChangeKind, ChangeRecord};
use crate::history::History;
use crate::queries::{MATCHES_MAX, describe, is_by_system};
use crate::removal::{RemovalCheck, RemovalRisk};
use crate::render::without_unrecorded_fields;
use crate::response::{HistoryOperation, UndoStep};
use crate::restore::{self, without_assigned_fields};
use crate::revert::{Overlaps, revert};
use crate::scale_down::may_scale;
use crate::segments::{MatchLimit, SegmentEntry};
use crate::target::{OWNERS, display_name, is_crd, is_namespace};
use crate::undo::FIELD_MANAGER;
use crate::undo_plan::{UndoPlan, UndoRequest, WriteBody};

/// Limits of one undo. Repeating the undo does the rest.
const RESTORED_BYTES_MAX: usize = 32 << 20;
const RESTORED_OBJECTS_MAX: usize = 5000;

pub(crate) const OMITTED_WARNING: &str =
    "some objects are omitted, because you lack permission to get them";

/// One object's part of an undo.
#[derive(Default)]
struct ObjectChanges {
    /// Oldest first, and never empty.
    undone: Vec<SegmentEntry>,
    /// The changes by users since the first undone one, which are not undone.
    later: Vec<ChangeRecord>,
    /// The object before `later` was searched. Only this version may be deleted without a check, because a newer one
    /// may have a change that no warning names.
    searched: Option<StoredObject>,
    /// False if only a cascade touched the object.
    is_direct: bool,
}

pub(crate) fn is_by_undo(change: &ChangeRecord) -> bool {
    Author::decode(&change.author).client == FIELD_MANAGER
}

/// Objects are written in this order, and deleted in the opposite one.
fn write_rank(key: &Key) -> u8 {
    match (key.group(), key.resource()) {
        _ if is_namespace(key) || is_crd(key) => 0,
        ("", "persistentvolumes")
        | ("storage.k8s.io" | "scheduling.k8s.io" | "node.k8s.io", _)
        | ("rbac.authorization.k8s.io", "clusterroles") => 1,
        // A webhook would reject the other writes until its pods run.
        ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _) => u8::MAX,
        _ => 2 + restore::creation_rank(key),
    }
}

/// What is planned once all objects are known.
#[derive(Default)]
struct DeferredSteps {
    /// Existing objects, with the earlier version whose owners they should have.
    links: Vec<(Key, Value)>,
    /// Objects to delete, with their warnings.
    removals: Vec<(StoredObject, Vec<String>)>,
}

impl History {
    /// Adds the undo of `entries`, and of everything that their deletions cascaded to. `planned_root` is a change
    /// that the plan already covers, except for its cascade.
    pub(crate) async fn plan_changes(
        &self,
        plan: &mut UndoPlan,
        request: &UndoRequest,
        entries: Vec<SegmentEntry>,
        planned_root: Option<ChangeRecord>,
    ) -> Result<(), Status> {
        let mut objects: BTreeMap<Key, ObjectChanges> = BTreeMap::new();
        for entry in entries {
            let object = objects.entry(entry.change.key.clone()).or_default();
            object.is_direct = true;
            object.undone.push(entry);
        }
        let mut updates = BTreeSet::from_iter(
            planned_root.iter().filter(|it| may_scale(it)).map(|it| it.revision),
        );
        let mut roots = Vec::from_iter(planned_root.filter(|it| it.kind.is_deletion()));
        for ObjectChanges { undone, .. } in objects.values() {
            if undone[0].change.kind != ChangeKind::Create {
                let deletion = undone.iter().find(|it| it.change.kind.is_deletion());
                roots.extend(deletion.map(|it| it.change.clone()));
                let scalings = undone.iter().filter(|it| may_scale(&it.change));
                updates.extend(scalings.map(|it| it.change.revision));
            }
        }
        let mut cascade = self.find_cascade(&roots, request.deadline).await?;
        cascade.deletions.extend(self.find_scaled_down_claims(&updates, request.deadline).await?);
        if cascade.is_truncated {
            let warning = format!("only the first {MATCHES_MAX} deletions are considered");
            plan.response.warnings.push(warning);
        }
        let mut access = ReadAccess::new(self, &request.caller, request.deadline);
        let n_deletions = cascade.deletions.len();
        let deletions = access.filter(cascade.deletions).await?;
        if deletions.len() < n_deletions {
            plan.warn(OMITTED_WARNING);
        }
        for entry in deletions {
            let undone = &mut objects.entry(entry.change.key.clone()).or_default().undone;
            let by_revision = |it: &SegmentEntry| it.change.revision;
            if let Err(index) = undone.binary_search_by_key(&entry.change.revision, by_revision) {
                undone.insert(index, entry);
            }
        }
        self.find_later_changes(plan, &mut objects).await;
        let mut deferred = DeferredSteps::default();
        for entry in access.filter(cascade.orphans).await? {
            if let Ok(Some(old)) = self.load(&entry, entry.change.before)
                && !restore::is_recreated_by_controller(&entry.change.key, &old)
            {
                deferred.links.push((entry.change.key, old["metadata"].clone()));
            }
        }
        let mut objects = Vec::from_iter(objects);
        objects.sort_by_key(|(key, _)| write_rank(key));
        let mut n_bytes = 0;
        for (key, changes) in &objects {
            self.yield_until(request.deadline).await?;
            let n_writes = plan.writes.len() + deferred.removals.len();
            if n_bytes > RESTORED_BYTES_MAX || n_writes >= RESTORED_OBJECTS_MAX {
                plan.warn("there are too many objects for one undo; repeat it for the rest");
                break;
            }
            let planning = self.plan_object(plan, request, key, changes, &mut deferred);
            if let Err(status) = planning.await {
                plan.fail(key, status.message);
            }
            if plan.writes.len() + deferred.removals.len() > n_writes {
                let first = &changes.undone[0].change;
                n_bytes += first.before.or(first.after).map_or(0, |it| it.len as usize);
            }
        }
        self.plan_links(plan, deferred.links);
        self.plan_removals(plan, request, deferred.removals).await;
        self.warn_about_dependents(plan, request).await
    }

    async fn find_later_changes(
        &self,
        plan: &mut UndoPlan,
        objects: &mut BTreeMap<Key, ObjectChanges>,
    ) {
        if objects.is_empty() {
            return;
        }
        for (key, object) in objects.iter_mut() {
            object.searched = self.api.store().get(key);
        }
        let known: &BTreeMap<Key, ObjectChanges> = objects;
        let matches = |change: &ChangeRecord| {
            let Some(object) = known.get(&change.key) else { return false };
            let by_revision = |it: &SegmentEntry| -> Revision { it.change.revision };
            let position = object.undone.binary_search_by_key(&change.revision, by_revision);
            position.is_err_and(|it| it > 0) && !is_by_system(&Author::decode(&change.author))
        };
        let found = self.reader().search(MatchLimit::Newest(MATCHES_MAX), &matches).await;
        if found.is_truncated {
            plan.warn("these objects were changed later, too often to list each change");
        }
        for SegmentEntry { change, .. } in found.entries {
            if let Some(object) = objects.get_mut(&change.key) {
                object.later.push(change);
            }
        }
    }

    async fn plan_object(
        &self,
        plan: &mut UndoPlan,
        request: &UndoRequest,
        key: &Key,
        changes: &ObjectChanges,
        deferred: &mut DeferredSteps,
    ) -> Result<(), Status> {
        let undone = &changes.undone[..];
        let Some(origin) = self.load(&undone[0], undone[0].change.before)? else {
            return self.defer_removal(plan, key, changes, deferred);
        };
        let current = self.current(key);
        let deletion = undone.iter().position(|it| it.change.kind.is_deletion());
        if meta::is_terminating(&origin)
            || (deletion.is_some() && restore::is_recreated_by_controller(key, &origin))
        {
            return Ok(());
        }
        let mut overlaps = Overlaps::default();
        let is_replaceable = |it: &Value| claims::is_replaceable(&self.api, key, it);
        let Some(current) = current.filter(|it| deletion.is_none() || !is_replaceable(it)) else {
            let Some(index) = deletion else {
                plan.skip(key, "it was deleted later; undo that deletion first".to_owned());
                return Ok(());
            };
            let old = self.load(&undone[index], undone[index].change.before)?.unwrap_or_default();
            if restore::has_finished(key, &old) {
                plan.skip(key, "it had finished; undo it separately to run it again".to_owned());
                return Ok(());
            }
            let mut reverted = self.revert_all(&undone[..index], &old, &mut overlaps).await?;
            json::copy(&mut reverted, &origin, "metadata.managedFields");
            self.plan_create(plan, key, &reverted, false);
            if let Some(step) = plan.response.steps.last_mut() {
                step.warnings.extend(overlaps.warnings());
            }
            return Ok(());
        };
        if meta::is_terminating(&current) {
            let advice = claims::advice_before_waiting(&self.api, key);
            let message =
                format!("it is still being deleted; repeat the undo when it is gone{advice}");
            return Err(Status::bad_request(message));
        }
        if let Some(index) = deletion {
            let is_recreated = undone.iter().any(|it| it.change.kind == ChangeKind::Create);
            let is_restored = changes.later.iter().any(is_by_undo);
            if is_restored && changes.later.iter().all(is_by_undo) {
                deferred.links.push((key.clone(), origin["metadata"].clone()));
            }
            let since = undone[index + 1..].iter().map(|it| &it.change).chain(&changes.later);
            let was_undone = since.filter(|it| it.kind == ChangeKind::Create).any(is_by_undo);
            if !was_undone && claims::is_displaced(&self.api, key, &origin, &current)? {
                if changes.later.iter().any(|it| it.kind == ChangeKind::Create) {
                    return Err(Status::bad_request(format!(
                        "a user has created it again; to get its earlier data back, run `kactor undo {} \
                         --revision {}`",
                        display_name(key),
                        undone[index].change.revision
                    )));
                }
                self.plan_create(plan, key, &origin, false);
                return Ok(());
            }
            if !is_recreated && !is_restored {
                if changes.is_direct {
                    plan.skip(key, "it was created again later, and is left alone".to_owned());
                }
                return Ok(());
            }
        }
        let result = self.revert_all(undone, &current, &mut overlaps).await?;
        let n_writes = plan.writes.len();
        self.plan_update(plan, request, key, [&origin, &current, &result], overlaps.warnings())?;
        match undone.iter().find(|it| self.is_restore(it)) {
            Some(_) if plan.writes.len() > n_writes => {
                plan.warn("repeat the undo to reverse the restore of a volume too")
            }
            Some(entry) => self.plan_restore_undo(plan, entry)?,
            None => {}
        }
        Ok(())
    }

    /// Reverts the changes of one object on top of `object`, newest first. A deletion and a creation that follows it
    /// count as one update, unless an undo made that creation.
    pub(crate) async fn revert_all(
        &self,
        entries: &[SegmentEntry],
        object: &Value,
        overlaps: &mut Overlaps,
    ) -> Result<Value, Status> {
        let mut result = without_unrecorded_fields(object.clone());
        let mut recreated = None;
        for (index, entry) in entries.iter().enumerate().rev() {
            tokio::task::yield_now().await;
            let change = &entry.change;
            if change.kind == ChangeKind::Create {
                recreated = self.load(entry, change.after)?.filter(|_| !is_by_undo(change));
                continue;
            }
            // An undo that creates an object adds its owners in a second write.
            let previous = index.checked_sub(1).map(|it| &entries[it].change);
            let is_link = previous.is_some_and(|it| {
                it.kind == ChangeKind::Create && it.author == change.author && is_by_undo(it)
            });
            let before = self.load(entry, change.before)?.unwrap_or_default();
            if is_link || meta::is_terminating(&before) {
                continue;
            }
            let [before, after] = if change.kind == ChangeKind::Update {
                let after = self.load(entry, change.after)?.unwrap_or_default();
                let versions = [before, after].map(without_unrecorded_fields);
                versions
                    .map(|it| restore::without_volume_operations(&change.key, it))
                    .map(|it| restore::without_rollout_revision(&change.key, it))
            } else if let Some(after) = recreated.take() {
                [before, after].map(|it| without_assigned_fields(&change.key, it))
            } else {
                continue;
            };
            check_version(&change.key, &before, object)?;
            result = self.revert_change([&before, &after, &result], overlaps);
        }
        Ok(result)
    }

    fn revert_change(&self, versions: [&Value; 3], overlaps: &mut Overlaps) -> Value {
        let kinds = self.api.kinds();
        let kind = kinds.by_api_version(meta::api_version(versions[2]), meta::kind(versions[2]));
        revert(kind.and_then(|it| it.schema()).map(|it| it.root()), versions, overlaps)
    }

    fn defer_removal(
        &self,
        plan: &mut UndoPlan,
        key: &Key,
        changes: &ObjectChanges,
        deferred: &mut DeferredSteps,
    ) -> Result<(), Status> {
        let Some(stored) = &changes.searched else { return Ok(()) };
        let Some(current) = self.decode(stored).filter(|it| !meta::is_terminating(it)) else {
            return Ok(());
        };
        let creation = changes.undone.iter().rfind(|it| it.change.kind == ChangeKind::Create);
        let Some(creation) = creation else { return Ok(()) };
        let created = self.load(creation, creation.change.after)?.unwrap_or_default();
        let recreation = changes.later.iter().rfind(|it| it.kind == ChangeKind::Create);
        if meta::uid(&created) != meta::uid(&current) && !recreation.is_some_and(is_by_undo) {
            if recreation.is_some() {
                plan.skip(key, "it was created again later, and is left alone".to_owned());
            }
            return Ok(());
        }
        let later = changes.later.iter().rfind(|it| it.kind == ChangeKind::Update).map(describe);
        let warning = later.map(|it| {
            format!("this also removes a later change by {} (revision {})", it.user, it.revision)
        });
        deferred.removals.push((stored.clone(), Vec::from_iter(warning)));
        Ok(())
    }

    /// `links` holds the metadata of earlier versions.
    fn plan_links(&self, plan: &mut UndoPlan, links: Vec<(Key, Value)>) {
        let mut restored_uids = BTreeSet::new();
        for write in &plan.writes {
            if let WriteBody::Create { old_metadata, .. } = &write.body {
                restored_uids.insert(json::text(old_metadata, "uid").to_owned());
            }
        }
        for (key, old_metadata) in links {
            let Some(current) = self.current(&key) else { continue };
            let owners = json::list(&old_metadata, "ownerReferences");
            if owners.iter().any(|it| restored_uids.contains(json::text(it, "uid")))
                || !self.missing_owners(&key, owners, &current).is_empty()
            {
                let warnings = vec!["it gets its earlier owners back".to_owned()];
                let operation = HistoryOperation::Update;
                let step = UndoStep { operation, warnings, ..UndoStep::default() };
                plan.add(&key, meta::api_version(&current), WriteBody::Link { old_metadata }, step);
            }
        }
    }

    async fn plan_removals(
        &self,
        plan: &mut UndoPlan,
        request: &UndoRequest,
        removals: Vec<(StoredObject, Vec<String>)>,
    ) {
        if removals.is_empty() {
            return;
        }
        let mut check = RemovalCheck::new(self).await;
        let (n_steps, n_writes) = (plan.response.steps.len(), plan.writes.len());
        // A namespace or CRD is checked last, so keeping it can overturn the deletion of its owners.
        loop {
            let n_kept = check.kept.uids.len();
            self.add_removals(plan, request, &removals, &mut check).await;
            if check.kept.uids.len() == n_kept {
                return;
            }
            plan.response.steps.truncate(n_steps);
            plan.writes.truncate(n_writes);
            check.removed.clear();
        }
    }

    async fn add_removals(
        &self,
        plan: &mut UndoPlan,
        request: &UndoRequest,
        removals: &[(StoredObject, Vec<String>)],
        check: &mut RemovalCheck<'_>,
    ) {
        for (stored, warnings) in removals.iter().rev() {
            tokio::task::yield_now().await;
            let Some(current) = self.decode(stored) else { continue };
            let (key, mut warnings) = (stored.key.clone(), warnings.clone());
            match check.risk(&key, &current) {
                RemovalRisk::None => {}
                RemovalRisk::VolumeData if request.deletes_volumes => {
                    warnings.push("this deletes the data of volumes".to_owned());
                }
                RemovalRisk::VolumeData => {
                    let reason = "it is kept, because deleting it would delete the data of volumes; \
                                  --delete-volumes allows that";
                    plan.skip(&key, reason.to_owned());
                    continue;
                }
                RemovalRisk::OtherObjects => {
                    let reason =
                        "it is kept, because it has objects that this undo does not delete";
                    plan.skip(&key, reason.to_owned());
                    check.kept.add(self, &key, current);
                    continue;
                }
            }
            if key.group().contains('.') && !is_crd(&key) && !meta::finalizers(&current).is_empty()
            {
                let warning = "it has finalizers; its controller may delete data that it manages";
                warnings.push(warning.to_owned());
            }
            if key.as_str().starts_with("//pods/") && json::list(&current, OWNERS).is_empty() {
                warnings.push("its files, logs and emptyDir volumes are lost".to_owned());
            }
            let operation = HistoryOperation::Delete;
            let step = UndoStep { operation, warnings, ..UndoStep::default() };
            let api_version = meta::api_version(&current).to_owned();
            let body = WriteBody::Delete { seen: without_unrecorded_fields(current) };
            plan.add(&key, &api_version, body, step);
            check.removed.insert(key);
        }
    }
}

/// Fails if two versions of an object cannot be compared.
pub(crate) fn check_version(key: &Key, old: &Value, current: &Value) -> Result<(), Status> {
    if meta::api_version(old) == meta::api_version(current) {
        return Ok(());
    }
    Err(Status::bad_request(format!(
        "the earlier version of {} is {}, but it is now stored as {}; print it with `kactor get --at` \
         and apply that",
        display_name(key),
        meta::api_version(old),
        meta::api_version(current)
    )))
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::fixture::Fixture;

    /// The writer checks who has changed an object only if it differs from `seen`.
    #[test]
    fn deletion_does_not_cover_an_update_after_the_search_for_later_changes() {
        Fixture::run(async |fixture| {
            let (history, request) = (&fixture.history, &fixture.request);
            let key = Key::parse("//configmaps/default/a").unwrap();
            fixture.write(&key, json!({ "data": { "mode": "created" } })).await;
            let undone = fixture.changes(&[&key]).await;
            let changes = ObjectChanges { undone, ..ObjectChanges::default() };
            let mut objects = BTreeMap::from([(key.clone(), changes)]);
            let (mut plan, mut deferred) = (UndoPlan::default(), DeferredSteps::default());
            history.find_later_changes(&mut plan, &mut objects).await;
            fixture.write(&key, json!({ "data": { "mode": "updated" } })).await;
            history
                .plan_object(&mut plan, request, &key, &objects[&key], &mut deferred)
                .await
                .unwrap();
            history.plan_removals(&mut plan, request, deferred.removals).await;
            let WriteBody::Delete { seen } = &plan.writes[0].body else { panic!("not a deletion") };
            assert_eq!(json::text(seen, "data.mode"), "created");
        });
    }
}
