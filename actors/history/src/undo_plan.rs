//! Planning for `kactor undo`: chooses the recorded change to revert and builds the API writes, without sending them.

use kactor_api::{Author, Caller, Status, StatusReason};
use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_protocol::{Deadline, Timestamp};

use crate::actions::{ActionFilter, ReadAccess};
use crate::claims;
use crate::drift::changed_lines;
use crate::frame::{ChangeKind, ChangeRecord};
use crate::history::History;
use crate::own_access::revoke_last;
use crate::queries::{MATCHES_MAX, coverage, describe, is_by_system};
use crate::removal::update_deletes_data;
use crate::render::{unified_diff, without_unrecorded_fields};
use crate::response::{HistoryOperation, UndoResponse, UndoStep};
use crate::restore::{self, merge_patch_between, without_assigned_fields};
use crate::revert::{NOT_RESTORED, Overlaps, revert};
use crate::segments::{MatchLimit, SegmentEntry};
use crate::target::{OWNERS, display_name, is_crd, is_namespace};
use crate::undo_changes::{OMITTED_WARNING, check_version, is_by_undo};

#[derive(Clone)]
pub(crate) struct UndoRequest {
    pub caller: Caller,
    pub target: UndoTarget,
    /// Whether the undo may make writes that delete the data of volumes.
    pub deletes_volumes: bool,
    pub deadline: Deadline,
}

#[derive(Clone)]
pub(crate) enum UndoTarget {
    Object(ObjectTarget),
    /// The action with this ID, or else the newest one that matches the filter.
    Action(Option<Revision>, ActionFilter),
    Since(Timestamp, ActionFilter),
}

#[derive(Clone)]
pub(crate) struct ObjectTarget {
    pub key: Key,
    pub visible_from: Revision,
    /// The change to undo. By default, the deletion or else the last change by a user.
    pub revision: Option<Revision>,
}

pub(crate) enum WriteBody {
    /// `old_metadata` has the UID, the owners and the field managers of the deleted object.
    Create {
        object: Value,
        old_metadata: Value,
    },
    /// `seen` is the object that the plan is based on, and `managers` get the patched fields.
    Patch {
        patch: Value,
        seen: Value,
        managers: Vec<Value>,
    },
    /// Gives an existing object the owners in `old_metadata` back.
    Link {
        old_metadata: Value,
    },
    Delete {
        seen: Value,
    },
}

/// A planned write. Its body may hold a decrypted Secret, so it is never sent to the client.
pub(crate) struct PlannedWrite {
    /// The index of its step in the response.
    pub step: usize,
    pub key: Key,
    pub api_version: String,
    pub body: WriteBody,
}

#[derive(Default)]
pub(crate) struct UndoPlan {
    pub response: UndoResponse,
    pub writes: Vec<PlannedWrite>,
}

impl UndoPlan {
    pub fn add(&mut self, key: &Key, api_version: &str, body: WriteBody, step: UndoStep) {
        let (index, api_version) = (self.response.steps.len(), api_version.to_owned());
        self.writes.push(PlannedWrite { step: index, key: key.clone(), api_version, body });
        self.response.steps.push(UndoStep { object: display_name(key), ..step });
    }

    pub fn warn(&mut self, warning: &str) {
        if !self.response.warnings.iter().any(|it| it == warning) {
            self.response.warnings.push(warning.to_owned());
        }
    }

    pub fn fail(&mut self, key: &Key, error: String) {
        let (object, error) = (display_name(key), Some(error));
        self.response.steps.push(UndoStep { object, error, ..UndoStep::default() });
    }

    pub fn skip(&mut self, key: &Key, reason: String) {
        let (object, warnings) = (display_name(key), vec![reason]);
        self.response.steps.push(UndoStep { object, warnings, ..UndoStep::default() });
    }
}

/// A change without an author may be a controller's, so it is chosen only if there is no other candidate.
fn last_change_by_user(entries: &[SegmentEntry], name: &str) -> Result<Option<usize>, Status> {
    let authors = entries.iter().map(|it| Author::decode(&it.change.author)).enumerate();
    let mut candidates = authors.rev().filter(|(_, author)| !is_by_system(author));
    let Some((index, author)) = candidates.next() else { return Ok(None) };
    if author.user.is_empty() && candidates.next().is_some() {
        return Err(Status::bad_request(format!(
            "the author of revision {} of {name} is unknown and may be a controller; choose a change \
             from `kactor history {name}` and pass it with --revision",
            entries[index].change.revision
        )));
    }
    Ok(Some(index))
}

/// The change of an existing object that is undone by default.
fn default_change(entries: &[SegmentEntry], key: &Key) -> Result<Option<usize>, Status> {
    let by_user = last_change_by_user(entries, &display_name(key))?;
    // Without a session, which an older version does not record, two undos cannot be told apart.
    let is_one_undo =
        |it: &&ChangeRecord| is_by_undo(it) && Author::decode(&it.author).session.is_some();
    // An undo adds the owners of what it creates in a second write, which is part of the creation.
    let creation = by_user.map(|it| &entries[it].change).filter(is_one_undo).and_then(|last| {
        entries
            .iter()
            .rposition(|it| it.change.kind == ChangeKind::Create && it.change.author == last.author)
    });
    // A controller may have deleted a claim and created it again, without the data.
    let deletion =
        entries.iter().rposition(|it| claims::is_claim(key) && it.change.kind.is_deletion());
    Ok(creation.or(by_user).max(deletion))
}

/// Returns the position of the change to undo in `entries`, which are those of one object, oldest first.
fn select(entries: &[SegmentEntry], request: &ObjectTarget, exists: bool) -> Result<usize, Status> {
    let name = display_name(&request.key);
    let (found, wanted) = match request.revision {
        Some(revision) => (
            entries.iter().position(|it| it.change.revision == revision),
            format!("change with revision {revision}"),
        ),
        None if exists => (default_change(entries, &request.key)?, "change by a user".to_owned()),
        None => {
            (entries.iter().rposition(|it| it.change.kind.is_deletion()), "deletion".to_owned())
        }
    };
    let mut index = found.ok_or_else(|| {
        let message = format!("the history of {name} has no {wanted}; see `kactor history {name}`");
        Status::new(StatusReason::NotFound, message)
    })?;
    if entries[index].change.kind == ChangeKind::Create {
        // For a recreated object, go back to the deletion of the earlier object with the same name.
        index = index.checked_sub(1).filter(|it| entries[*it].change.kind.is_deletion()).ok_or_else(|| {
            Status::bad_request(format!(
                "{name} has no earlier version, because the change to undo created it; to remove it, undo \
                 the action that `kactor history` lists"
            ))
        })?;
    }
    if entries[index].change.kind == ChangeKind::Delete {
        // Before the deletion was requested, the object still had its finalizers.
        let previous = entries[..index].iter().rposition(|it| it.change.kind != ChangeKind::Update);
        index = previous
            .filter(|it| entries[*it].change.kind == ChangeKind::MarkDeleted)
            .unwrap_or(index);
    }
    Ok(index)
}

impl History {
    pub(crate) async fn plan_undo(&self, request: &UndoRequest) -> Result<UndoPlan, Status> {
        let mut plan = UndoPlan::default();
        match &request.target {
            UndoTarget::Object(target) => self.plan_one_change(&mut plan, request, target).await?,
            UndoTarget::Action(id, filter) => {
                self.plan_action(&mut plan, request, *id, filter).await?;
            }
            UndoTarget::Since(time, filter) => {
                self.plan_since(&mut plan, request, *time, filter).await?;
            }
        }
        if !matches!(request.target, UndoTarget::Object(_)) {
            revoke_last(&mut plan, &request.caller.user);
        }
        let parts = plan.response.steps.iter().map(|it| {
            // Only a warning shows that a Secret was changed again. Those of a creation follow a volume's progress.
            let warnings = (it.operation != HistoryOperation::Create).then_some(&it.warnings);
            format!("{} {:?} {} {warnings:?}", it.object, it.operation, changed_lines(&it.diff))
        });
        let checksum = parts.fold(0, |sum, it| crc32c::crc32c_append(sum, it.as_bytes()));
        plan.response.plan = format!("{}-{checksum:08x}", plan.response.change.revision);
        Ok(plan)
    }

    async fn plan_action(
        &self,
        plan: &mut UndoPlan,
        request: &UndoRequest,
        id: Option<Revision>,
        filter: &ActionFilter,
    ) -> Result<(), Status> {
        let mut access = ReadAccess::new(self, &request.caller, request.deadline);
        let (action, found) = self.find_action(&mut access, id, filter).await?;
        let first = &action.entries[0].change;
        plan.response.change = describe(first);
        plan.response.coverage = coverage(&found, first.time, None);
        plan.response.action = Some(action.summary());
        if action.is_partial {
            plan.warn(OMITTED_WARNING);
        }
        if found.is_truncated {
            plan.warn(&format!("only the user's newest {MATCHES_MAX} changes are considered"));
        }
        self.warn_about_unknown_authors(plan, &mut access, first.time, filter).await?;
        self.plan_changes(plan, request, action.entries, None).await
    }

    async fn plan_since(
        &self,
        plan: &mut UndoPlan,
        request: &UndoRequest,
        since: Timestamp,
        filter: &ActionFilter,
    ) -> Result<(), Status> {
        let matches = |it: &ChangeRecord| {
            it.time >= since && filter.matches_key(&it.key) && filter.matches_author(it)
        };
        let found = self.reader().search(MatchLimit::Newest(MATCHES_MAX), &matches).await;
        if found.is_truncated {
            return Err(Status::bad_request("there are too many changes; use a later time"));
        }
        plan.response.since = Some(since.rfc3339_micro());
        plan.response.coverage = coverage(&found, since, None);
        if since < found.start {
            plan.warn(&format!("the history begins at {}; earlier changes stay", found.start));
        }
        let mut access = ReadAccess::new(self, &request.caller, request.deadline);
        let n_found = found.entries.len();
        let entries = access.filter(found.entries.into()).await?;
        if let Some(first) = entries.first() {
            plan.response.change = describe(&first.change);
            if entries.len() < n_found {
                plan.warn(OMITTED_WARNING);
            }
        }
        self.warn_about_unknown_authors(plan, &mut access, since, filter).await?;
        self.plan_changes(plan, request, entries, None).await
    }

    /// A change without an author may be a controller's, so it belongs to no action.
    async fn warn_about_unknown_authors(
        &self,
        plan: &mut UndoPlan,
        access: &mut ReadAccess<'_>,
        since: Timestamp,
        filter: &ActionFilter,
    ) -> Result<(), Status> {
        let matches = |it: &ChangeRecord| {
            it.time >= since && it.author.is_empty() && filter.matches_key(&it.key)
        };
        let found = self.reader().search(MatchLimit::Oldest(MATCHES_MAX), &matches).await;
        if !access.filter(found.entries.into()).await?.is_empty() {
            plan.warn(
                "this host does not know who made some changes since then, and leaves them alone; see \
                 `kactor diff`, or try another control host",
            );
        }
        Ok(())
    }

    async fn plan_one_change(
        &self,
        plan: &mut UndoPlan,
        request: &UndoRequest,
        target: &ObjectTarget,
    ) -> Result<(), Status> {
        let (key, name) = (&target.key, display_name(&target.key));
        let current = self.current(key).filter(|it| !claims::is_replaceable(&self.api, key, it));
        if current.as_ref().is_some_and(meta::is_terminating) {
            return Err(Status::bad_request(format!(
                "{name} is still being deleted, and a deletion cannot be stopped; try again when it is \
                 gone (`kactor why {name}` shows what it waits for){}",
                claims::advice_before_waiting(&self.api, key)
            )));
        }
        let matches = |it: &ChangeRecord| it.key == *key && it.revision >= target.visible_from;
        let mut found = self.reader().search(MatchLimit::Newest(MATCHES_MAX), &matches).await;
        let entries = Vec::from(std::mem::take(&mut found.entries));
        // The request that confirms the plan names the restore's revision, which is one of the PV.
        let is_wanted = |restore: Revision| match target.revision {
            Some(revision) => revision == restore,
            None => entries.iter().all(|it| {
                it.change.revision < restore || is_by_system(&Author::decode(&it.change.author))
            }),
        };
        if let Some(claim) = current.as_ref().filter(|_| claims::is_claim(key))
            && let Some(restore) = self.last_restore(request, claim).await?
            && is_wanted(restore.change.revision)
        {
            plan.response.change = describe(&restore.change);
            plan.response.coverage = coverage(&found, restore.change.time, None);
            return self.plan_restore_undo(plan, &restore);
        }
        let index = select(&entries, target, current.is_some())?;
        let (entry, change) = (&entries[index], &entries[index].change);
        let old = self.load(entry, change.before)?.unwrap_or_default();
        plan.response.change = describe(change);
        plan.response.coverage = coverage(&found, change.time, None);
        let has_contents = (is_namespace(key) || is_crd(key)) && change.kind.is_deletion();
        match &current {
            None => self.plan_create(plan, key, &old, !has_contents),
            Some(_) if has_contents => {}
            Some(_) if self.is_restore(entry) => self.plan_restore_undo(plan, entry)?,
            Some(current) if change.kind == ChangeKind::Update => {
                let mut overlaps = Overlaps::default();
                let result =
                    self.revert_all(&entries[index..=index], current, &mut overlaps).await?;
                self.plan_update(
                    plan,
                    request,
                    key,
                    [&old, current, &result],
                    overlaps.warnings(),
                )?;
            }
            Some(current) if claims::is_displaced(&self.api, key, &old, current)? => {
                self.plan_create(plan, key, &old, true);
            }
            Some(current) => {
                let [before, after] =
                    [&old, current].map(|it| without_assigned_fields(key, it.clone()));
                let versions = [&before, &after, &without_unrecorded_fields(current.clone())];
                let result = revert(None, versions, &mut Overlaps::default());
                let warning = "it was created again; this reverts all changes since its deletion";
                let warnings = vec![warning.to_owned()];
                self.plan_update(plan, request, key, [&old, current, &result], warnings)?;
            }
        }
        self.plan_changes(plan, request, Vec::new(), Some(change.clone())).await?;
        if !has_contents {
            // Claims and Secrets precede their owner, whose controller would create new ones in their place.
            plan.writes.sort_by_key(|it| {
                let is_data = it.key.group().is_empty() && restore::creation_rank(&it.key) < 2;
                !(is_data && matches!(it.body, WriteBody::Create { .. }))
            });
        }
        Ok(())
    }

    pub(crate) fn current(&self, key: &Key) -> Option<Value> {
        self.decode(&self.api.store().get(key)?)
    }

    /// Plans to patch `current` into `result`, and to give the patched fields to the managers of `old`.
    pub(crate) fn plan_update(
        &self,
        plan: &mut UndoPlan,
        request: &UndoRequest,
        key: &Key,
        [old, current, result]: [&Value; 3],
        mut warnings: Vec<String>,
    ) -> Result<(), Status> {
        let mut result = result.clone();
        if json::list(&result, OWNERS) != json::list(current, OWNERS)
            && let Some(Value::Array(owners)) = json::find_mut(&mut result, OWNERS)
        {
            let mut followed: Vec<Value> = Vec::new();
            for owner in owners.iter().filter_map(|it| self.follow_owner(key, it)) {
                if !followed.contains(&owner) {
                    followed.push(owner);
                }
            }
            *owners = followed;
        }
        let diff = unified_diff(Some(current), Some(&result));
        if diff.is_empty() {
            if let Some(reason) = warnings.into_iter().find(|it| it.starts_with(NOT_RESTORED)) {
                plan.skip(key, reason);
            }
            return Ok(());
        }
        check_version(key, old, current)?;
        if update_deletes_data(key, current, &result) {
            if !request.deletes_volumes {
                let reason = "it is left alone, because reverting it can delete the data of volumes; \
                              --delete-volumes allows that";
                plan.skip(key, reason.to_owned());
                return Ok(());
            }
            warnings.push("this can delete the data of volumes".to_owned());
        }
        let seen = without_unrecorded_fields(current.clone());
        let patch = merge_patch_between(&seen, &result);
        let managers = json::list(old, "metadata.managedFields").to_vec();
        let step =
            UndoStep { operation: HistoryOperation::Update, diff, warnings, ..UndoStep::default() };
        plan.add(key, meta::api_version(current), WriteBody::Patch { patch, seen, managers }, step);
        Ok(())
    }

    /// `is_single_object` is false if the object's owners may be restored too.
    pub(crate) fn plan_create(
        &self,
        plan: &mut UndoPlan,
        key: &Key,
        old: &Value,
        is_single_object: bool,
    ) {
        let (mut object, mut warnings) = restore::prepare(key, old);
        warnings.extend(claims::plan(&self.api, key, old, &mut object));
        if let Some(crd) = self.crd_if_version_unserved(plan, key, old) {
            restore::use_served_version(&mut object, &crd);
        }
        // The garbage collector would delete an object whose owners are gone.
        if let Some(Value::Array(owners)) = json::find_mut(&mut object, "metadata.ownerReferences")
        {
            owners.retain_mut(|it| {
                let followed = self.follow_owner(key, it);
                let exists = followed.is_some();
                let owner = format!("{} {}", json::text(it, "kind"), json::text(it, "name"));
                if is_single_object && !exists {
                    warnings.push(format!(
                        "its owner, {owner}, no longer exists; the owner reference is removed"
                    ));
                } else if is_single_object && it["controller"] == true {
                    warnings.push(format!("{owner} controls it, and may delete it again"));
                }
                if let Some(followed) = followed {
                    *it = followed;
                }
                exists
            });
        }
        // The diff is part of the plan's ID, so a replacement is never made without confirmation.
        let diff = match claims::replaced_by(&self.api, key, &object) {
            Some((current, warning)) => {
                warnings.push(warning);
                unified_diff(Some(&current), Some(&object))
            }
            None if is_single_object => unified_diff(None, Some(&object)),
            None => String::new(),
        };
        let step =
            UndoStep { operation: HistoryOperation::Create, diff, warnings, ..UndoStep::default() };
        let api_version = meta::api_version(&object).to_owned();
        let body = WriteBody::Create { object, old_metadata: old["metadata"].clone() };
        plan.add(key, &api_version, body, step);
    }

    /// Returns the CRD of a custom resource whose version is not served. The CRD may be only planned.
    fn crd_if_version_unserved(&self, plan: &UndoPlan, key: &Key, object: &Value) -> Option<Value> {
        if self.api.kinds().by_api_version(meta::api_version(object), meta::kind(object)).is_some()
        {
            return None;
        }
        let name = format!("{}.{}", key.resource(), key.group());
        let crd_key =
            Key::new("apiextensions.k8s.io", "customresourcedefinitions", "", &name).ok()?;
        let planned = plan.writes.iter().find(|it| it.key == crd_key);
        match planned.map(|it| &it.body) {
            Some(WriteBody::Create { object, .. }) => Some(object.clone()),
            _ => self.current(&crd_key),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use kactor_protocol::Timestamp;

    use super::*;

    #[test]
    fn change_without_author_is_chosen_only_without_alternative() {
        let entry = |author: &&str| {
            let change = ChangeRecord {
                revision: Revision(1),
                time: Timestamp::EPOCH,
                key: Key::parse("/apps/deployments/default/web").unwrap(),
                kind: ChangeKind::Update,
                author: (*author).to_owned(),
                before: None,
                after: None,
            };
            SegmentEntry { change, path: Path::new("").into(), bodies_offset: 0 }
        };
        let (user, node) = ("jane|kubectl|", "system:node:a||");
        for (authors, expected) in [
            ([user, "", node], Err(true)),
            (["", "", node], Err(true)),
            (["", user, node], Ok(Some(1))),
            ([node, node, ""], Ok(Some(2))),
            ([node, node, node], Ok(None)),
        ] {
            let entries: Vec<SegmentEntry> = authors.iter().map(entry).collect();
            let found = last_change_by_user(&entries, "deploy/web");
            assert_eq!(
                found.map_err(|it| it.message.contains("--revision")),
                expected,
                "{authors:?}"
            );
        }
    }
}
