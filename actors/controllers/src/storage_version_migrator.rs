//! StorageVersionMigration controller: rewrites the stored objects of a resource in their current storage form.
//!
//! Follows Kubernetes' pkg/controller/storageversionmigrator. Each object gets an empty patch, which the API stores if
//! the object has an old storage version or encryption key. Migrations of one resource run in the order of their
//! creation. Only the position within the resource is in memory: a new leader starts again from the first object, and
//! skips those that were written after `status.resourceVersion`.

use std::sync::Arc;
use std::time::Duration;

use kactor_cache::storage_migrations::StorageVersionMigration;
use kactor_cache::watches::{self, Watches};
use kactor_cache::{
    ClusterCache, Condition, Definition, Meta, Object, ObjectChange, definitions, json,
};
use kactor_objects::registry::{Verb, registry};
use kactor_protocol::store::Key;
use kactor_protocol::{Revision, Timestamp};
use serde_json::{Value, json};

use crate::conditions;
use crate::controller::{Controller, ReconcileContext};
use crate::plan::{Plan, PlanOperation, RequestVerb, SendMode};
use crate::query::PlanQuery;

const RUNNING: &str = "Running";
const SUCCEEDED: &str = "Succeeded";
const FAILED: &str = "Failed";
/// The condition of the resource's CRD.
const STORAGE_MIGRATING: &str = "StorageMigrating";

/// Maximum number of patches per reconcile.
const BATCH_LEN_MAX: usize = 256;
/// How long a new migration waits for its CRD, which may be part of the same `kubectl apply`.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause after patching objects that were still in an old version at the end.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A webhook's message can be longer than a condition may be.
const CAUSE_CHARS_MAX: usize = 2048;

pub struct StorageVersionMigrator;

#[derive(Debug, Default)]
pub struct MigrationProgress {
    /// The objects up to this one are migrated.
    cursor: Option<Key>,
    /// The error that ends the migration, until it is in the status.
    failure: Option<String>,
}

impl Controller for StorageVersionMigrator {
    const NAME: &'static str = "storage-version-migrator-controller";
    const WATCHES: Watches = Watches::Only(&[watches::STORAGE_MIGRATIONS, watches::CRDS]);
    type KeyState = MigrationProgress;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        let migrations = cache.storage_migrations();
        let (group, resource) = match (change.object(), migrations.get(&change.key)) {
            (Some(Object::Definition(it)), _) if is_abandoned(it, cache) => {
                return vec![change.key.clone()];
            }
            (Some(Object::Definition(it)), _) => (&it.group, &it.names.plural),
            _ if (change.key.group(), change.key.resource()) != watches::STORAGE_MIGRATIONS => {
                return Vec::new();
            }
            _ if change.before.is_none() => return vec![change.key.clone()],
            // The next migration may have waited for this one.
            (Some(changed), Some(it)) if changed.meta().uid == it.meta.uid => {
                (&it.group, &it.resource)
            }
            // The resource of a deleted migration is no longer known.
            _ => {
                let waiting = migrations.iter().filter(|it| !is_finished(it));
                let abandoned = cache.definitions().iter().filter(|it| is_abandoned(it, cache));
                let metas = waiting.map(|it| &it.meta).chain(abandoned.map(|it| &it.meta));
                return metas.map(|it| it.key.clone()).collect();
            }
        };
        unfinished(cache, group, resource).map(|it| it.meta.key.clone()).collect()
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, progress: &mut MigrationProgress) -> Plan {
        if (ctx.key.group(), ctx.key.resource()) == watches::CRDS {
            let mut plan = Plan::new();
            let crd = ctx.cache.definitions().get(ctx.key);
            if let Some(crd) = crd.filter(|it| is_abandoned(it, ctx.cache)) {
                let canceled =
                    ("False", "MigrationCanceled", "The migration was deleted before it finished");
                plan.patch_status_if_unchanged(&crd.meta, crd_status(crd, canceled, ctx.now));
            }
            return plan;
        }
        let migration = ctx.cache.storage_migrations().get(ctx.key);
        let Some(migration) = migration.filter(|it| !is_finished(it)) else { return Plan::new() };
        let crd_key = definitions::key_of(&migration.group, &migration.resource);
        let crd = crd_key.and_then(|it| ctx.cache.definitions().get(&it)).map(Arc::as_ref);
        let mut sync = MigrationSync { ctx, migration, crd, plan: Plan::new() };
        match migration.started_at.filter(|_| migration.is(RUNNING)) {
            _ if migration.is(FAILED) => sync.finish(false),
            Some(started_at) => sync.migrate(started_at, progress),
            None => {
                *progress = MigrationProgress::default();
                sync.start();
            }
        }
        sync.plan
    }
}

fn is_finished(migration: &StorageVersionMigration) -> bool {
    !migration.is(RUNNING) && (migration.is(SUCCEEDED) || migration.is(FAILED))
}

/// Whether the CRD is marked as migrating, but no migration is left to remove the mark.
fn is_abandoned(crd: &Definition, cache: &ClusterCache) -> bool {
    migrating_generation(crd).is_some()
        && unfinished(cache, &crd.group, &crd.names.plural).next().is_none()
}

fn unfinished<'a>(
    cache: &'a ClusterCache,
    group: &'a str,
    resource: &'a str,
) -> impl Iterator<Item = &'a Arc<StorageVersionMigration>> {
    let migrations = cache.storage_migrations().iter();
    migrations.filter(move |it| it.group == group && it.resource == resource && !is_finished(it))
}

/// One reconcile of a migration.
struct MigrationSync<'a> {
    ctx: &'a ReconcileContext<'a>,
    migration: &'a StorageVersionMigration,
    crd: Option<&'a Definition>,
    plan: Plan,
}

impl MigrationSync<'_> {
    /// Marks the CRD and then the migration as running, once it is this migration's turn.
    fn start(&mut self) {
        let (ctx, migration) = (self.ctx, self.migration);
        let first = unfinished(ctx.cache, &migration.group, &migration.resource)
            .min_by_key(|it| (!it.is(RUNNING), it.meta.created, it.meta.key.clone()));
        if let Some(first) = first.filter(|it| it.meta.key != *ctx.key) {
            let message = format!("waiting for the migration {}", first.meta.name());
            return self.plan.explain(ctx.key, "MigrationQueued", message);
        }
        if !self.check_resource() {
            return;
        }
        let message = format!("Migration {} is running", migration.meta.name());
        // The mark of a deleted migration is replaced, because its removal may already be on its way.
        if let Some(crd) = self.crd
            && (migrating_generation(crd) != Some(crd.meta.generation)
                || Condition::find(&crd.conditions, STORAGE_MIGRATING)
                    .is_some_and(|it| it.message != message))
        {
            let status = crd_status(crd, ("True", "MigrationRunning", &message), self.ctx.now);
            self.plan.patch_status_if_unchanged(&crd.meta, status);
            return;
        }
        let mut status =
            self.status(&[(RUNNING, "True", "MigrationRunning", "The migration is running")]);
        if migration.started_at.is_none() {
            status["resourceVersion"] = ctx.cache.revision().to_string().into();
        }
        self.plan.patch_status_if_unchanged(&migration.meta, status);
    }

    /// Returns whether the resource can be migrated. If not, plans to wait for it or to fail.
    fn check_resource(&mut self) -> bool {
        let migration = self.migration;
        let (group, resource) = (&migration.group, &migration.resource);
        if let Some(kind) = registry().by_group_resource(group, resource) {
            let is_stored = kind.allows(Verb::List) && kind.allows(Verb::Patch);
            if !is_stored {
                let name = format!("{group}/{}, Resource={resource}", kind.version);
                self.fail(&format!(
                    "resource {name:?} does not support discovery operations: [update patch list]"
                ));
            }
            return is_stored;
        }
        let is_served = self.crd.is_some_and(|crd| {
            let established = Condition::find(&crd.conditions, "Established");
            established.is_some_and(Condition::is_true) && !crd.served.is_empty()
        });
        let deadline = migration.meta.created.plus(DISCOVERY_TIMEOUT);
        match (is_served, self.ctx.now < deadline) {
            (true, _) => {}
            (false, true) => self.plan.requeue_at(deadline),
            (false, false) => self.fail("resource does not exist in discovery"),
        }
        is_served
    }

    /// Patches the next batch of objects, or finishes if none is left.
    fn migrate(&mut self, started_at: Revision, progress: &mut MigrationProgress) {
        let (ctx, migration) = (self.ctx, self.migration);
        if migration.is(SUCCEEDED) {
            // A user has ended the migration, so nothing is known about the objects.
            return self.finish(false);
        }
        if !self.check_resource() {
            return;
        }
        self.record_outcomes(progress);
        if let Some(cause) = &progress.failure {
            return self.fail(&format!("migration encountered unhandled error: {cause}"));
        }
        let objects = ctx.cache.of_resource(&migration.group, &migration.resource);
        let remaining = objects.skip_while(|it| Some(&it.key) <= progress.cursor.as_ref());
        let outdated = remaining.filter(|it| it.revision <= started_at);
        match self.rewrite(outdated.take(BATCH_LEN_MAX).collect()) {
            true => self.plan.requeue_at(ctx.now),
            false => self.finish(true),
        }
    }

    /// Advances the cursor to the first patch that failed. The work queue delays the retry.
    fn record_outcomes(&mut self, progress: &mut MigrationProgress) {
        let ctx = self.ctx;
        for outcome in ctx.observations.outcomes.iter().filter(|it| it.verb == RequestVerb::Patch) {
            let is_deleted = ctx.cache.meta(&outcome.key).is_none();
            let Some(failure) = outcome.result.as_ref().err().filter(|_| !is_deleted) else {
                progress.cursor = progress.cursor.take().max(Some(outcome.key.clone()));
                continue;
            };
            let cause: String = failure.message.chars().take(CAUSE_CHARS_MAX).collect();
            // After a 404, the cache is about to see the deletion.
            if matches!(failure.code, 404 | 408 | 409 | 429 | 500..) {
                let message = format!("failed to migrate {}; will retry: {cause}", outcome.key);
                // Kubernetes' role for this controller does not allow Events.
                self.plan.explain(ctx.key, "MigrationRetry", message);
            } else {
                progress.failure = Some(cause);
            }
            return;
        }
    }

    /// Plans an empty patch of each object. Returns whether there were any.
    fn rewrite(&mut self, objects: Vec<&Arc<Meta>>) -> bool {
        for object in &objects {
            // An empty patch cannot undo a concurrent write, so it needs no precondition.
            let operation = PlanOperation::Patch { subresource: None, patch: json!({}) };
            self.plan.add(object.key.clone(), operation);
            self.plan.send_mode = SendMode::Concurrent;
        }
        !objects.is_empty()
    }

    fn fail(&mut self, message: &str) {
        let status = self.status(&[(FAILED, "True", "StorageVersionMigrationFailed", message)]);
        self.plan.patch_status_if_unchanged(&self.migration.meta, status);
    }

    /// Updates the CRD before the migration, so that a client that waits for `Succeeded` sees the stored versions.
    fn finish(&mut self, has_succeeded: bool) {
        match self.crd.filter(|it| migrating_generation(it).is_some()) {
            Some(crd) if has_succeeded => self.finish_crd(crd),
            Some(crd) => {
                let failed = ("False", "MigrationFailed", "The migration has failed");
                let status = crd_status(crd, failed, self.ctx.now);
                self.plan.patch_status_if_unchanged(&crd.meta, status);
            }
            None => {
                let mut updates =
                    vec![(RUNNING, "False", "MigrationCompleted", "Migration completed")];
                if has_succeeded {
                    let reason = "StorageVersionMigrationSucceeded";
                    updates.push((SUCCEEDED, "True", reason, "The migration has succeeded"));
                }
                let status = self.status(&updates);
                self.plan.patch_status_if_unchanged(&self.migration.meta, status);
            }
        }
    }

    /// Removes the old stored versions, unless the CRD's spec has changed since the migration started.
    fn finish_crd(&mut self, crd: &Definition) {
        let ctx = self.ctx;
        if migrating_generation(crd) != Some(crd.meta.generation) {
            let message = "The migration has succeeded but the stored versions have not been updated \
                 due to a generation mismatch";
            let status = crd_status(crd, ("False", "MigrationSucceeded", message), self.ctx.now);
            self.plan.patch_status_if_unchanged(&crd.meta, status);
            return;
        }
        let query = PlanQuery {
            group: crd.meta.key.group().to_owned(),
            version: "v1".to_owned(),
            resource: crd.meta.key.resource().to_owned(),
            name: crd.meta.name().to_owned(),
            ..PlanQuery::default()
        };
        let body = match ctx.observations.query_results.get(&query) {
            None => return self.plan.query(ctx.key, [query]),
            Some(Ok(body))
                if json::int(body, "/metadata/generation") == Some(crd.meta.generation) =>
            {
                body
            }
            Some(_) => return self.plan.requeue_at(ctx.now.plus(RECHECK_INTERVAL)),
        };
        let mut versions = json::list(body, "/spec/versions").iter();
        let storage = versions.find(|it| json::is_true(it, "/storage"));
        let storage = storage.map_or("", |it| json::text(it, "/name"));
        // A lagging control host may have written an object in the old version after the migration started.
        let api_version = format!("{}/{storage}", crd.group);
        let objects = ctx.cache.of_resource(&crd.group, &crd.names.plural);
        let outdated = objects.filter(|it| it.api_version != api_version);
        if self.rewrite(outdated.take(BATCH_LEN_MAX).collect()) {
            return self.plan.requeue_at(ctx.now.plus(RECHECK_INTERVAL));
        }
        let message = "The migration has succeeded and the stored versions have been updated";
        let mut status = crd_status(crd, ("False", "MigrationSucceeded", message), self.ctx.now);
        status["storedVersions"] = json!([storage]);
        self.plan.patch_status_if_unchanged(&crd.meta, status);
    }

    /// The migration's status patch for these conditions: type, status, reason and message.
    fn status(&self, updates: &[(&str, &str, &str, &str)]) -> Value {
        let mut all = self.migration.conditions.clone();
        for &(kind, status, reason, message) in updates {
            conditions::set(&mut all, kind, (status, reason, message), self.ctx.now);
        }
        json!({"conditions": conditions::values(&all)})
    }
}

/// The CRD's status patch that sets `StorageMigrating`.
fn crd_status(crd: &Definition, condition: (&str, &str, &str), now: Timestamp) -> Value {
    let mut all = crd.conditions.clone();
    conditions::set_observed(&mut all, STORAGE_MIGRATING, condition, crd.meta.generation, now);
    json!({"conditions": conditions::values(&all)})
}

/// If the CRD is marked as migrating, its generation at that time.
fn migrating_generation(crd: &Definition) -> Option<i64> {
    let condition =
        Condition::find(&crd.conditions, STORAGE_MIGRATING).filter(|it| it.is_true())?;
    Some(condition.observed_generation.unwrap_or(0))
}

#[cfg(test)]
mod tests;
