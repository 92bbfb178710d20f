//! Applies the writes that `kactor undo` has planned in order to restore an object's earlier state. They are normal API
//! requests made as the caller, with authorization, admission and audit.
//!
//! It runs on the server, so that the values of Secrets are never sent to the client. The server keeps no plan: it
//! plans again, and applies the result only if it is the plan that the user confirmed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_api::{
    Api, Body, Caller, ClientSession, DeletionPropagation, DryRun, Operation, Options, PatchType,
    Preconditions, Request, Status, StatusReason,
};
use kactor_json::{Value, json};
use kactor_objects::registry::split_api_version;
use kactor_objects::{json, meta};
use kactor_protocol::Deadline;
use kactor_protocol::ids::Revision;
use kactor_protocol::store::Key;
use kactor_runtime::env::Executor;

use crate::claims::{ClaimWriter, is_claim};
use crate::drift::has_same_effect;
use crate::frame::Position;
use crate::history::History;
use crate::removal::{Owners, RemovalCheck, RemovalRisk};
use crate::render::without_unrecorded_fields;
use crate::response::UndoResponse;
use crate::restore::remove_service_addresses;
use crate::target::{OWNERS, belongs_to, is_crd, is_namespace, resource_of};
use crate::undo_plan::{PlannedWrite, UndoPlan, UndoRequest, UndoTarget, WriteBody};

pub(crate) const FIELD_MANAGER: &str = "kactor-undo";
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(15);
const ESTABLISH_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A change of status between reading and writing is a conflict, which reading again resolves. A rollout makes many.
const ATTEMPTS_MAX: u32 = 20;
const DRY_RUNS_MAX: usize = 200;

/// Returns the plan, or applies it if `confirmed` is its ID.
pub(crate) async fn run(
    history: &Arc<History>,
    request: UndoRequest,
    confirmed: Option<&str>,
) -> Result<UndoResponse, Status> {
    let (api, env) = (&history.api, history.api.env());
    let (planner, planned_request) = (history.clone(), request.clone());
    let permit = history.searches.acquire(env, &request.caller, request.deadline).await?;
    let planning = async move {
        let _permit = permit;
        let planned_at = planner.reader().end;
        planner.plan_undo(&planned_request).await.map(|it| (it, planned_at))
    };
    let (mut plan, planned_at) = env.run_on(Executor::Blocking, planning).await?;
    if confirmed.is_some_and(|it| it != plan.response.plan) {
        let message = "an object has changed since the plan was shown; run the command again";
        return Err(Status::new(StatusReason::Conflict, message));
    }
    // With a session of its own, the undo is one action, which can be undone in turn.
    let session = Some(ClientSession::Command(env.random_u64()));
    let caller =
        Caller { field_manager: Some(FIELD_MANAGER.to_owned()), session, ..request.caller };
    let dry_run = if confirmed.is_some() { DryRun::No } else { DryRun::All };
    let deletes_volumes = request.deletes_volumes;
    let writer = UndoWriter { history, api, caller, dry_run, deletes_volumes, planned_at };
    match (confirmed, &request.target) {
        (None, _) => writer.check(&mut plan).await,
        (Some(_), UndoTarget::Object(target)) => writer.apply(&mut plan, Some(&target.key)).await,
        (Some(_), _) => writer.apply(&mut plan, None).await,
    }
    Ok(plan.response)
}

struct UndoWriter<'a> {
    history: &'a Arc<History>,
    api: &'a Api,
    caller: Caller,
    dry_run: DryRun,
    deletes_volumes: bool,
    /// The plan covers all changes up to here.
    planned_at: Position,
}

/// How far an undo has come.
struct Progress<'a> {
    planned: &'a [PlannedWrite],
    /// The patches and deletions of objects with owners that are still to come, by their step.
    dependents: BTreeMap<usize, &'a PlannedWrite>,
    deleted: BTreeSet<Key>,
    failed: Vec<Key>,
    /// The owners of the objects in `failed`.
    kept: Owners,
}

impl<'a> Progress<'a> {
    fn new(planned: &'a [PlannedWrite]) -> Self {
        let has_owners = |write: &&PlannedWrite| match &write.body {
            WriteBody::Patch { seen, .. } | WriteBody::Delete { seen } => {
                !json::list(seen, OWNERS).is_empty()
            }
            WriteBody::Create { .. } | WriteBody::Link { .. } => false,
        };
        let dependents = planned.iter().filter(has_owners).map(|it| (it.step, it)).collect();
        Self {
            planned,
            dependents,
            deleted: BTreeSet::new(),
            failed: Vec::new(),
            kept: Owners::default(),
        }
    }
}

impl UndoWriter<'_> {
    /// Tries the writes in a dry run. A creation after the first step may depend on an earlier one, so it is left out.
    async fn check(&self, plan: &mut UndoPlan) {
        let first_step = plan.writes.iter().map(|it| it.step).min();
        for write in plan.writes.iter().take(DRY_RUNS_MAX) {
            if Some(write.step) == first_step || !matches!(write.body, WriteBody::Create { .. }) {
                let step = &mut plan.response.steps[write.step];
                step.error = self.write(write, &mut step.warnings).await.err().map(|it| it.message);
            }
        }
    }

    /// A failed write does not stop the others, unless it is that of `root`, whose deletion cascaded to them.
    async fn apply(&self, plan: &mut UndoPlan, root: Option<&Key>) {
        let (mut new_crds, mut created) = (BTreeSet::<String>::new(), Vec::new());
        let mut progress = Progress::new(&plan.writes);
        for write in &plan.writes {
            let (key, step) = (&write.key, &mut plan.response.steps[write.step]);
            let crd = format!("{}.{}", key.resource(), key.group());
            if new_crds.remove(&crd) && !self.wait_until_served(key).await {
                let warning =
                    "its CRD is not served yet; check its conditions, then repeat the undo";
                step.warnings.push(warning.to_owned());
            }
            progress.dependents.remove(&write.step);
            let result = match &write.body {
                WriteBody::Delete { seen } => self.delete(write, seen, &mut progress).await,
                _ => self.write(write, &mut step.warnings).await,
            };
            if let Err(status) = result {
                step.error = Some(status.message);
                if root == Some(key) {
                    return;
                }
                if let Some(current) = self.history.current(key) {
                    progress.failed.push(key.clone());
                    progress.kept.add(self.history, key, current);
                }
            } else if let WriteBody::Create { old_metadata, .. } = &write.body {
                created.push((write, old_metadata));
                if is_crd(key) {
                    new_crds.insert(key.name().to_owned());
                }
            } else {
                step.restore = write.ordered_restore();
            }
            plan.response.applied = true;
        }
        // Dependents may be created before their owners, so that an owner's controller does not generate new ones.
        for (write, old_metadata) in created {
            if !json::list(old_metadata, "ownerReferences").is_empty()
                && let Err(status) = self.link(write, old_metadata).await
            {
                let error = format!("failed to restore its ownerReferences: {}", status.message);
                plan.response.steps[write.step].error = Some(error);
            }
        }
    }

    async fn delete(
        &self,
        write: &PlannedWrite,
        seen: &Value,
        progress: &mut Progress<'_>,
    ) -> Result<(), Status> {
        let (key, env) = (&write.key, self.api.env());
        let kept = |reason: &str| {
            Err(Status::new(StatusReason::Conflict, format!("it is kept, because {reason}")))
        };
        let _ = self.api.store().read_index(Deadline::after(env.monotonic(), WRITE_TIMEOUT)).await;
        if (is_namespace(key) || is_crd(key)) && self.has_contents(key, progress).await {
            return kept("it now has objects that this undo has not deleted");
        }
        if self.owns_kept_object(seen, progress).await {
            return kept("it owns an object that this undo has not reverted; repeat the undo");
        }
        if !self.deletes_volumes && self.owns_new_data(key, seen).await {
            return kept("it now owns the data of volumes; --delete-volumes allows deleting that");
        }
        self.modify(write, None).await?;
        progress.deleted.insert(key.clone());
        Ok(())
    }

    /// Whether the garbage collector would delete an object that was left alone, or will be when its turn comes.
    async fn owns_kept_object(&self, owner: &Value, progress: &Progress<'_>) -> bool {
        if progress.kept.contains(owner) {
            return true;
        }
        for write in progress.dependents.values() {
            let Some(stored) = self.api.store().get(&write.key) else { continue };
            // An object that is yet to be patched existed before the undone changes.
            let is_deleted = matches!(write.body, WriteBody::Delete { .. });
            if is_deleted && stored.modified <= self.planned_at.revision {
                continue;
            }
            let Some(current) = self.history.decode(&stored) else { continue };
            let mut owners = Owners::default();
            owners.add(self.history, &write.key, current.clone());
            if owners.contains(owner)
                && (!is_deleted || self.check_drift(write, &current).await.is_err())
            {
                return true;
            }
        }
        false
    }

    /// Whether the object owns a claim that was bound since the plan, or other data that the plan does not know.
    async fn owns_new_data(&self, key: &Key, object: &Value) -> bool {
        let (history, key, since) = (self.history.clone(), key.clone(), self.planned_at.revision);
        let scan = async move { history.data_owners(key.namespace(), since).await };
        self.api.env().run_on(Executor::Blocking, scan).await.is_none_or(|it| it.contains(object))
    }

    /// Whether deleting a namespace or a CRD would take along what was left alone, or was created since the plan.
    async fn has_contents(&self, key: &Key, progress: &Progress<'_>) -> bool {
        if progress.failed.iter().any(|it| belongs_to(it, key)) {
            return true;
        }
        let (env, mut removed) = (self.api.env(), progress.deleted.clone());
        // Roles and the caller's bindings are deleted after their namespace.
        for write in progress.planned.iter().filter(|it| belongs_to(&it.key, key)) {
            if let WriteBody::Delete { seen } = &write.body
                && self
                    .history
                    .current(&write.key)
                    .is_some_and(|it| without_unrecorded_fields(it) == *seen)
            {
                removed.insert(write.key.clone());
            }
        }
        let (history, key) = (self.history.clone(), key.clone());
        let scan = async move {
            let mut check = RemovalCheck::new(&history).await;
            check.removed = removed;
            history.current(&key).map_or(RemovalRisk::None, |it| check.risk(&key, &it))
        };
        match env.run_on(Executor::Blocking, scan).await {
            RemovalRisk::None => false,
            RemovalRisk::VolumeData => !self.deletes_volumes,
            RemovalRisk::OtherObjects => true,
        }
    }

    /// Waits until the CRD of this custom resource is established. Returns false on timeout.
    async fn wait_until_served(&self, key: &Key) -> bool {
        let env = self.api.env();
        let deadline = env.monotonic() + ESTABLISH_TIMEOUT;
        while self.api.kinds().by_group_resource(key.group(), key.resource()).is_none() {
            if env.monotonic() >= deadline {
                return false;
            }
            env.sleep(ESTABLISH_POLL_INTERVAL).await;
        }
        true
    }

    async fn write(&self, write: &PlannedWrite, warnings: &mut Vec<String>) -> Result<(), Status> {
        match &write.body {
            WriteBody::Create { object, old_metadata } => {
                self.create(write, object, json::list(old_metadata, "managedFields"), warnings)
                    .await
            }
            WriteBody::Link { old_metadata } => self.link(write, old_metadata).await,
            WriteBody::Patch { .. } | WriteBody::Delete { .. } => self.modify(write, None).await,
        }
    }

    async fn create(
        &self,
        write: &PlannedWrite,
        object: &Value,
        managers: &[Value],
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        if is_claim(&write.key) {
            let (api, caller, dry_run) = (self.api, &self.caller, self.dry_run);
            let writer = ClaimWriter {
                api,
                caller,
                dry_run,
                deletes_volumes: self.deletes_volumes,
                managers,
            };
            return writer.create(&write.key, object, warnings).await;
        }
        let options = || Options { former_managers: Some(managers.to_vec()), ..Options::default() };
        let Err(status) =
            self.send(write, Operation::Create, Some(object.clone()), options()).await
        else {
            return Ok(());
        };
        let key = &write.key;
        match (key.group(), key.resource(), status.reason) {
            // A controller creates the default ServiceAccount as soon as the namespace exists.
            ("", "serviceaccounts", StatusReason::AlreadyExists) if key.name() == "default" => {
                let merge = Operation::Patch(PatchType::Merge);
                self.send(write, merge, Some(object.clone()), options()).await
            }
            ("", "services", StatusReason::Invalid) => {
                let mut service = object.clone();
                remove_service_addresses(&mut service);
                self.send(write, Operation::Create, Some(service), options()).await?;
                warnings.push(format!("it gets new addresses and node ports: {}", status.message));
                Ok(())
            }
            _ => Err(status),
        }
    }

    /// Adds the references to those of the object's earlier owners that exist by now.
    async fn link(&self, write: &PlannedWrite, old_metadata: &Value) -> Result<(), Status> {
        self.modify(write, Some(old_metadata)).await
    }

    /// Writes to an existing object: the owners in `link`, or else the planned patch or deletion.
    async fn modify(&self, write: &PlannedWrite, link: Option<&Value>) -> Result<(), Status> {
        let mut n_attempts = 0;
        // The newest version for which the write is known to be valid.
        let mut checked = match &write.body {
            WriteBody::Patch { seen, .. } | WriteBody::Delete { seen } => Some(seen.clone()),
            WriteBody::Create { .. } | WriteBody::Link { .. } => None,
        };
        loop {
            n_attempts += 1;
            // This host may be a follower that has not applied the last writes yet.
            let deadline = Deadline::after(self.api.env().monotonic(), WRITE_TIMEOUT);
            if link.is_some() || n_attempts > 1 {
                let _ = self.api.store().read_index(deadline).await;
            }
            let stored = self.api.store().get(&write.key);
            let found = stored.and_then(|it| Some((self.history.decode(&it)?, it.modified)));
            let Some((current, revision)) = found else {
                let is_done = matches!(write.body, WriteBody::Delete { .. });
                return if is_done { Ok(()) } else { Err(changed_since_plan()) };
            };
            let current = without_unrecorded_fields(current);
            if checked.as_ref().is_some_and(|it| *it != current) {
                self.check_drift(write, &current).await?;
                checked = Some(current.clone());
            }
            let result = match (link, &write.body) {
                (Some(old_metadata), _) => {
                    let owners = json::list(old_metadata, "ownerReferences");
                    let missing = self.history.missing_owners(&write.key, owners, &current);
                    if missing.is_empty() {
                        return Ok(());
                    }
                    let owners = [json::list(&current, OWNERS), &missing[..]].concat();
                    let patch = json!({ "metadata": { "ownerReferences": owners } });
                    let managers = json::list(old_metadata, "managedFields");
                    self.patch(write, patch, revision, managers).await
                }
                (None, WriteBody::Patch { patch, managers, .. }) => {
                    self.patch(write, patch.clone(), revision, managers).await
                }
                (None, WriteBody::Delete { .. }) => {
                    let preconditions =
                        Preconditions { uid: None, resource_version: Some(revision.0.to_string()) };
                    let propagation = Some(DeletionPropagation::Background);
                    let options = Options { preconditions, propagation, ..Options::default() };
                    self.send(write, Operation::Delete, None, options).await
                }
                (None, _) => return Err(changed_since_plan()),
            };
            // The deletion of its namespace or owner may just have removed the object.
            let is_conflict = result.as_ref().is_err_and(|it| {
                matches!(it.reason, StatusReason::Conflict | StatusReason::NotFound)
            });
            if !is_conflict || n_attempts == ATTEMPTS_MAX {
                return result;
            }
        }
    }

    /// Fails unless the plan and its warnings still hold for `current`, which is not the object that it has seen.
    async fn check_drift(&self, write: &PlannedWrite, current: &Value) -> Result<(), Status> {
        if !has_same_effect(write, current) {
            return Err(changed_since_plan());
        }
        let env = self.api.env();
        let deadline = Deadline::after(env.monotonic(), WRITE_TIMEOUT);
        let permit = self.history.searches.acquire(env, &self.caller, deadline).await?;
        let (history, key, since) = (self.history.clone(), write.key.clone(), self.planned_at);
        let search = async move {
            let _permit = permit;
            history.is_changed_only_by_system(&key, since).await
        };
        env.run_on(Executor::Blocking, search).await.then_some(()).ok_or_else(changed_since_plan)
    }

    async fn patch(
        &self,
        write: &PlannedWrite,
        mut patch: Value,
        revision: Revision,
        managers: &[Value],
    ) -> Result<(), Status> {
        meta::set_resource_version(&mut patch, revision);
        let options = Options { former_managers: Some(managers.to_vec()), ..Options::default() };
        self.send(write, Operation::Patch(PatchType::Merge), Some(patch), options).await
    }

    async fn send(
        &self,
        write: &PlannedWrite,
        operation: Operation,
        body: Option<Value>,
        options: Options,
    ) -> Result<(), Status> {
        let mut resource = resource_of(&write.key, split_api_version(&write.api_version).1);
        if operation == Operation::Create {
            resource.name = None;
        }
        let request = Request {
            caller: self.caller.clone(),
            resource,
            operation,
            options: Options { dry_run: self.dry_run, ..options },
            body: body.map(Body::Json),
            deadline: Deadline::after(self.api.env().monotonic(), WRITE_TIMEOUT),
        };
        self.api.handle(request).await.map(drop)
    }
}

fn changed_since_plan() -> Status {
    Status::new(StatusReason::Conflict, "it has changed since the plan was made; repeat the undo")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn owner_is_kept_with_its_dependent() {
        let label = json!({ "metadata": { "labels": { "by": "user" } } });
        let bind = json!({ "spec": { "volumeName": "data" } });
        // Deletions run in reverse order of the keys. The third value is whether the undo covers the dependent.
        for (dependent, change, is_planned, is_kept) in [
            ("//configmaps/default/after-owner", None, true, false),
            ("//configmaps/default/after-owner", Some(&label), true, true),
            ("//secrets/default/before-owner", Some(&label), true, true),
            ("//persistentvolumeclaims/default/data", Some(&label), false, false),
            ("//persistentvolumeclaims/default/data", Some(&bind), false, true),
        ] {
            Fixture::run(async |fixture| {
                let [owner, key] =
                    ["//configmaps/default/owner", dependent].map(|it| Key::parse(it).unwrap());
                let mut object = owned_by(&fixture.write(&owner, json!({ "metadata": {} })).await);
                if is_claim(&key) {
                    object["spec"] = claim_spec("");
                }
                fixture.write(&key, object).await;
                let keys = if is_planned { vec![&owner, &key] } else { vec![&owner] };
                let (writer, mut plan) = plan_undo(&fixture, &keys).await;
                assert_eq!(plan.writes.len(), keys.len());
                if let Some(change) = change {
                    fixture.write(&key, change.clone()).await;
                }
                writer.apply(&mut plan, None).await;
                assert_eq!(
                    fixture.history.current(&owner).is_some(),
                    is_kept,
                    "{dependent} {change:?}"
                );
            });
        }
    }

    #[test]
    fn owner_of_a_namespace_with_a_bound_claim_is_kept() {
        Fixture::run(async |fixture| {
            let [owner, namespace, claim] = [
                "//namespaces//parent",
                "//namespaces//child",
                "//persistentvolumeclaims/child/data",
            ]
            .map(|it| Key::parse(it).unwrap());
            let parent = fixture.write(&owner, json!({ "metadata": {} })).await;
            fixture.write(&namespace, owned_by(&parent)).await;
            assert_eq!(plan_undo(&fixture, &[&owner]).await.1.writes.len(), 1);
            fixture.write(&claim, json!({ "metadata": {}, "spec": claim_spec("data") })).await;
            assert!(plan_undo(&fixture, &[&owner]).await.1.writes.is_empty());
        });
    }

    #[test]
    fn owner_of_a_kept_namespace_is_kept() {
        Fixture::run(async |fixture| {
            let [owner, namespace, content] =
                ["//namespaces//parent", "//namespaces//child", "//configmaps/child/later"]
                    .map(|it| Key::parse(it).unwrap());
            let parent = fixture.write(&owner, json!({ "metadata": {} })).await;
            fixture.write(&namespace, owned_by(&parent)).await;
            assert_eq!(plan_undo(&fixture, &[&owner, &namespace]).await.1.writes.len(), 2);
            fixture.write(&content, json!({ "metadata": {} })).await;
            let plan = plan_undo(&fixture, &[&owner, &namespace]).await.1;
            assert_eq!((plan.writes.len(), plan.response.steps.len()), (0, 2));
        });
    }

    fn owned_by(owner: &Value) -> Value {
        let (kind, name, uid) = (meta::kind(owner), meta::name(owner), meta::uid(owner));
        json!({ "metadata": { "ownerReferences": [{ "apiVersion": "v1", "kind": kind, "name": name, "uid": uid }] } })
    }

    fn claim_spec(volume: &str) -> Value {
        let resources = json!({ "requests": { "storage": "1Gi" } });
        json!({ "accessModes": ["ReadWriteOnce"], "resources": resources, "volumeName": volume })
    }

    async fn plan_undo<'a>(fixture: &'a Fixture, keys: &[&Key]) -> (UndoWriter<'a>, UndoPlan) {
        let (history, request, mut plan) =
            (&fixture.history, &fixture.request, UndoPlan::default());
        let (api, caller, planned_at) =
            (&history.api, request.caller.clone(), history.reader().end);
        history.plan_changes(&mut plan, request, fixture.changes(keys).await, None).await.unwrap();
        (
            UndoWriter {
                history,
                api,
                caller,
                dry_run: DryRun::No,
                deletes_volumes: false,
                planned_at,
            },
            plan,
        )
    }
}
