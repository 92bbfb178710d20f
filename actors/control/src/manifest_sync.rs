//! `up --manifests`: applies the files of a directory, and prunes the objects that they no longer define.
//!
//! ```text
//! list the directory → wait until it is stable → record new objects → apply changed files → record removals → prune
//! ```
//!
//! The inventory is a ConfigMap that lists the objects of each file. Each step is recorded there before it is taken, so
//! a crash leaks no object. Each control host syncs its own directory, and an object is pruned only once no control
//! host's inventory has it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Status};
use kactor_cluster::records::ClusterRecords;
use kactor_json::{Value, json};
use kactor_objects::{Registry, meta};
use kactor_runtime::env::Executor;
use kactor_runtime::task::{Next, Task, TaskError, TaskResult, TaskSpec};

use self::directory::{EntryState, FileFingerprint, Listing, ManifestFile};
use self::inventory::{Inventory, ManifestObjectId, ObjectsByFile};
use self::progress::SyncProgress;

pub mod directory;
mod inventory;
mod progress;

pub const MANIFESTS: &str = "manifests";
const TASK: TaskSpec =
    TaskSpec::new(MANIFESTS, Executor::Control, "applies and prunes the objects of --manifests");
/// Marks the objects that a manifest created. Objects that existed before are updated but never pruned.
const PRUNE_ANNOTATION: &str = "kactor.dev/prune";
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A directory of manifests: a real one, or the simulator's model. All methods may block.
pub trait ManifestSource: Send + Sync {
    /// The path that errors name.
    fn root(&self) -> &Path;
    /// Fails if the listing would be incomplete.
    fn list(&self) -> anyhow::Result<Listing>;
    fn read(&self, listing: &Listing) -> Vec<ManifestFile>;
}

impl ManifestSource for PathBuf {
    fn root(&self) -> &Path {
        self
    }

    fn list(&self) -> anyhow::Result<Listing> {
        directory::list(self)
    }

    fn read(&self, listing: &Listing) -> Vec<ManifestFile> {
        directory::read(self, listing)
    }
}

pub(crate) fn start(
    api: Api,
    records: ClusterRecords,
    host: String,
    source: Arc<dyn ManifestSource>,
) {
    api.env().clone().start_task(TASK, move || ManifestSync {
        client: InternalClient { api: api.clone(), name: "kactor-manifests", leader_epoch: None },
        records: records.clone(),
        host: host.clone(),
        source: source.clone(),
        progress: SyncProgress::default(),
        applied: BTreeMap::new(),
    });
}

struct ManifestSync {
    client: InternalClient,
    records: ClusterRecords,
    host: String,
    source: Arc<dyn ManifestSource>,
    progress: SyncProgress,
    /// The files that were applied completely since this start.
    applied: BTreeMap<String, FileFingerprint>,
}

/// What one sync has to do.
#[derive(Default)]
struct SyncPlan {
    defined: ObjectsByFile,
    /// The objects of new, changed and previously failed files.
    changes: Vec<PendingObject>,
    /// The first error of each file. It names the file.
    errors: BTreeMap<String, String>,
    /// Whether the objects of some file are unknown. Any object may have moved there, so nothing is pruned.
    is_incomplete: bool,
}

struct PendingObject {
    file: String,
    /// The prefix of errors, `line N: `.
    line: String,
    id: ManifestObjectId,
    version: &'static str,
    body: Value,
}

impl SyncPlan {
    fn add_error(&mut self, dir: &Path, file: &str, cause: &str) {
        let message = || format!("{}: {cause}", dir.join(file).display());
        self.errors.entry(file.to_owned()).or_insert_with(message);
    }
}

impl Task for ManifestSync {
    async fn activate(&mut self) -> TaskResult {
        let describe =
            |error: anyhow::Error| vec![format!("failed to sync --manifests: {error:#}")];
        match self.list().await {
            Err(error) => self.progress = SyncProgress::unlisted(describe(error)),
            Ok(listing) => {
                if self.progress.observe(&listing, self.client.api.env().monotonic()) {
                    let errors = self.sync(&listing).await.unwrap_or_else(describe);
                    self.progress.record_sync(errors, self.client.api.env().monotonic());
                }
            }
        }
        match self.progress.errors() {
            [] => Ok(Next::After(POLL_INTERVAL)),
            errors => Err(TaskError::several(errors.to_vec()).retry_after(POLL_INTERVAL)),
        }
    }

    fn state(&self) -> Value {
        json!({ "appliedFiles": self.applied.len() })
    }
}

impl ManifestSync {
    async fn list(&self) -> anyhow::Result<Listing> {
        let dir = self.source.clone();
        let listing = self.client.api.env().blocking(async move { dir.list() }).await;
        listing.context("kactor is stopping")?
    }

    /// Returns a message for each file that could not be applied and each object that could not be pruned.
    async fn sync(&mut self, listing: &Listing) -> anyhow::Result<Vec<String>> {
        // This read comes first because it also brings the served kinds up to date.
        let mut inventory = Inventory::load(&self.client, &self.host).await?;
        let (dir, expected) = (self.source.clone(), listing.clone());
        let files = self.client.api.env().blocking(async move { dir.read(&expected) }).await;
        let files = files.context("kactor is stopping")?;
        ensure!(
            self.list().await? == *listing,
            "a file changed while it was being read; will retry"
        );
        let versions: Vec<_> = files.iter().map(|it| (it.name.clone(), it.version)).collect();
        let mut plan = self.plan(listing, files);

        inventory.update(inventory.with_added(&plan.defined), &self.client, &self.host).await?;
        for PendingObject { file, line, id, version, body } in std::mem::take(&mut plan.changes) {
            if let Err(status) = self.apply(&id, version, body).await {
                plan.add_error(
                    self.source.root(),
                    &file,
                    &format!("{line}{id}: {}", status.message),
                );
            }
        }
        self.applied =
            versions.into_iter().filter(|(file, _)| !plan.errors.contains_key(file)).collect();

        let skipped = listing.iter().filter(|(_, it)| **it == EntryState::Skipped).map(|it| it.0);
        let prune_exempt_paths: Vec<&String> = plan.errors.keys().chain(skipped).collect();
        let is_prune_exempt = |file: &str| {
            plan.is_incomplete
                || prune_exempt_paths.iter().any(|it| Path::new(file).starts_with(it))
        };
        let next = inventory.with_removed(&plan.defined, is_prune_exempt);
        inventory.update(next, &self.client, &self.host).await?;
        let prune_errors = self.prune(&mut inventory).await?;
        let file_errors = plan.errors.values().map(|it| format!("failed to apply manifest {it}"));
        Ok(file_errors.chain(prune_errors).collect())
    }

    fn plan(&self, listing: &Listing, files: Vec<ManifestFile>) -> SyncPlan {
        let (mut plan, kinds) = (SyncPlan::default(), self.client.api.kinds());
        for (file, state) in listing {
            if let EntryState::Unreadable(message) = state {
                plan.errors.insert(file.clone(), message.clone());
                plan.is_incomplete = true;
            }
        }
        let mut first_file: BTreeMap<ManifestObjectId, String> = BTreeMap::new();
        for ManifestFile { name: file, version: file_version, objects } in files {
            let objects = objects.unwrap_or_else(|error| {
                plan.errors.insert(file.clone(), format!("{error:#}"));
                plan.is_incomplete = true;
                Vec::new()
            });
            let has_changed = self.applied.get(&file) != Some(&file_version);
            for (line, body) in objects {
                let (id, version) = match identify(&kinds, &body) {
                    Ok(it) => it,
                    Err(error) => {
                        plan.add_error(self.source.root(), &file, &format!("{line}{error}"));
                        plan.is_incomplete = true;
                        continue;
                    }
                };
                plan.defined.entry(file.clone()).or_default().insert(id.clone());
                if let Some(other) = first_file.get(&id) {
                    plan.add_error(
                        self.source.root(),
                        &file,
                        &format!("{line}{id} is already defined in {other}"),
                    );
                    continue;
                }
                first_file.insert(id.clone(), file.clone());
                if has_changed {
                    plan.changes.push(PendingObject {
                        file: file.clone(),
                        line,
                        id,
                        version,
                        body,
                    });
                }
            }
        }
        plan.changes.sort_by_key(|it| !it.id.is_prerequisite());
        plan
    }

    async fn apply(
        &self,
        id: &ManifestObjectId,
        version: &str,
        mut body: Value,
    ) -> Result<(), Status> {
        let existing = self.client.get(id.to_resource(version)).await?;
        if existing.as_ref().is_some_and(meta::is_terminating) {
            return Err(Status::service_unavailable("the object is being deleted; will retry"));
        }
        if existing.as_ref().is_none_or(is_prunable)
            && meta::annotation(&body, PRUNE_ANNOTATION).is_none()
        {
            meta::set_annotation(&mut body, PRUNE_ANNOTATION, "true");
        }
        self.client.apply(id.to_resource(version), body).await
    }

    /// Deletes the objects in `pruning`, and returns a message for each failure. A Namespace or CRD stays in `pruning`
    /// while a manifest defines an object in it.
    async fn prune(&self, inventory: &mut Inventory) -> anyhow::Result<Vec<String>> {
        if inventory.pruning.is_empty() {
            return Ok(Vec::new());
        }
        // This host's removals are already stored, so if two hosts remove a file at the same time, at least one of them
        // sees both removals.
        let mut defined_elsewhere = BTreeSet::new();
        let hosts = self.records.hosts();
        for (host, record) in hosts.iter() {
            if record.is_control() && host.as_str() != self.host {
                let other = Inventory::load(&self.client, host.as_str()).await?;
                defined_elsewhere.extend(other.objects().cloned());
            }
        }
        let mut unused: Vec<&ManifestObjectId> =
            inventory.pruning.difference(&defined_elsewhere).collect();
        unused.sort_by_key(|it| it.is_prerequisite());
        let (mut next, mut errors) = (inventory.clone(), Vec::new());
        next.pruning.clear();
        for id in unused {
            let mut defined = inventory.objects().chain(&defined_elsewhere);
            if id.is_prerequisite()
                && let Some(object) = defined.find(|it| id.contains(it))
            {
                tracing::info!(
                    %id,
                    %object,
                    "not pruning a Namespace or CRD because a manifest still defines one of its objects"
                );
                next.pruning.insert(id.clone());
                continue;
            }
            if let Err(status) = self.delete(id).await {
                errors.push(format!(
                    "failed to prune {id}, which no manifest defines: {}",
                    status.message
                ));
                next.pruning.insert(id.clone());
            }
        }
        inventory.update(next, &self.client, &self.host).await?;
        Ok(errors)
    }

    async fn delete(&self, id: &ManifestObjectId) -> Result<(), Status> {
        let version =
            self.client.api.kinds().by_group_resource(&id.group, &id.resource).map(|it| it.version);
        // A kind that is no longer served was deleted with its objects.
        let Some(version) = version else { return Ok(()) };
        let existing = self.client.get(id.to_resource(version)).await?;
        let Some(object) = existing.filter(|it| is_prunable(it) && !meta::is_terminating(it))
        else {
            return Ok(());
        };
        tracing::info!(object = %id, "pruning an object that no manifest defines");
        self.client.delete(id.to_resource(version), meta::uid(&object)).await
    }
}

fn is_prunable(object: &Value) -> bool {
    meta::annotation(object, PRUNE_ANNOTATION) == Some("true")
}

/// Returns the object's ID and its API version without the group.
fn identify(kinds: &Registry, object: &Value) -> anyhow::Result<(ManifestObjectId, &'static str)> {
    let (api_version, kind) = (meta::api_version(object), meta::kind(object));
    let served = kinds.by_api_version(api_version, kind).ok_or_else(|| {
        anyhow!("kind {kind} of {api_version} is not served; check its spelling, or add its CRD")
    })?;
    let namespace = match meta::namespace(object) {
        _ if !served.is_namespaced() => "",
        "" => "default",
        namespace => namespace,
    };
    let id = ManifestObjectId {
        group: served.group.to_owned(),
        resource: served.resource.to_owned(),
        namespace: namespace.to_owned(),
        name: meta::name(object).to_owned(),
    };
    Ok((id, served.version))
}
