//! Stores the volumes of a group between its hooks, and removes the local copies that this needs.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use futures::channel::oneshot;
use kactor_disk_budget::Space;
use kactor_protocol::node_calls::{BackupContext, PodHooks, VolumeUser};
use kactor_text::format::error_chain;
use kactor_volume_model::backup::{
    Backup, BackupGroup, BackupReport, BackupRequest, Error, ErrorKind, Event, FREEZE_LIMIT_DEFAULT,
};
use kactor_volume_model::identity::{GenerationId, Point, Version};
use kactor_volume_model::records::{RECORD_ANNOTATION, VolumeRecords};
use kactor_volume_model::tags::{HOOKS_TAG, LABELED_TAG, backup_tags, group_tag};

use super::Member;
use super::branch::{BRANCH_WARNING, last_stored, own_identities};
use super::hook_window::HookLapse;
use super::hooks::UNSAVED_WARNING;
use super::reservation::BackupReservation;
use crate::owner::{Owner, Permit};
use crate::ports::{FreezeTargets, GroupBackup, OnOutage, Repositories, StoreAccess};
use crate::space::CHECK_INTERVAL;
use crate::store::labels::writable_identity;
use crate::store::unless_full;
use crate::work_schedule::WorkResult;

/// Beside the volumes, so that file system snapshots and reflinks are possible.
const SCRATCH_DIR: &str = ".backup";
/// For what a volume grows by while it is read.
const GROWTH_BYTES: u64 = 64 << 20;
/// Changes pile up meanwhile, and lengthen the pause.
const PODS_TIMEOUT: Duration = Duration::from_secs(5);
const HOOK_RETRY_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Captured {
    pub store: Box<dyn Repositories>,
    /// By volume.
    pub reports: BTreeMap<String, anyhow::Result<BackupReport>>,
    /// The volumes that have begun a branch.
    pub branched: BTreeSet<String>,
    /// The warnings of all hooks, or the failure of a post hook.
    pub hooks: Result<Vec<String>, String>,
    /// Whether the pre hooks succeeded in place of a freeze. Only a backup's tag says that they held.
    pub relied_on_hooks: bool,
    pub hook_lapse: Option<HookLapse>,
}

/// The pods of a group, each once.
struct GroupPods {
    users: BTreeSet<String>,
    hooks: Vec<PodHooks>,
    freeze_limit: Option<Duration>,
    have_all_opted_out: bool,
}

impl GroupPods {
    fn of(contexts: &[&BackupContext]) -> Self {
        let users: Vec<&VolumeUser> =
            contexts.iter().flat_map(|it| it.users.iter().flatten()).collect();
        // A control host of 0.2 does not say whether a pod has opted out.
        let is_known = contexts.iter().all(|it| it.users.is_some());
        let limits = users.iter().map(|it| it.freeze_limit_ms.map(Duration::from_millis));
        let freeze_limit = limits.min().unwrap_or(Some(FREEZE_LIMIT_DEFAULT)).filter(|_| is_known);
        let mut hooks: Vec<PodHooks> = Vec::new();
        for it in contexts.iter().flat_map(|it| &it.pods) {
            if !hooks.contains(it) {
                hooks.push(it.clone());
            }
        }
        let have_all_opted_out = is_known && users.iter().all(|it| it.freeze_limit_ms.is_none());
        Self {
            users: users.iter().map(|it| it.uid.clone()).collect(),
            hooks,
            freeze_limit,
            have_all_opted_out,
        }
    }

    /// Whether the application has opted out of the freeze, and has a pre hook in each of its pods instead.
    fn relies_on_hooks(&self) -> bool {
        let has_hook =
            |uid: &String| self.hooks.iter().flat_map(|it| &it.pre).any(|it| it.pod_uid == *uid);
        self.have_all_opted_out && !self.users.is_empty() && self.users.iter().all(has_hook)
    }
}

fn explain(error: Error, location: &str, volume: &str) -> anyhow::Error {
    match error.kind {
        ErrorKind::NoRepository => anyhow!(
            "the volume's earlier backups are missing from {location}; bring them back or, to start a new \
             repository, run `kubectl annotate pv {volume} {RECORD_ANNOTATION}-`"
        ),
        _ => error.into(),
    }
}

impl Owner {
    pub(super) async fn capture(
        &self,
        permit: &Permit,
        members: &[Member],
    ) -> anyhow::Result<Captured> {
        let store = permit.run(self.open_store(StoreAccess::Write)).await??;
        self.read_cluster().await?;
        let (reports, branched, hooks) = (BTreeMap::new(), BTreeSet::new(), Ok(Vec::new()));
        let mut captured =
            Captured { store, reports, branched, hooks, relied_on_hooks: false, hook_lapse: None };
        let (mut readable, mut requests) = (Vec::new(), Vec::new());
        let claims: Vec<&str> =
            members.iter().map(|it| it.context.volume.claim.name.as_str()).collect();
        let pods = GroupPods::of(&Vec::from_iter(members.iter().map(|it| &it.context)));
        let is_requested = members.iter().any(|it| !it.jobs.is_empty());
        // The schedule tries again, and a hook may have paused the application.
        let may_wait = pods.hooks.is_empty() && is_requested;
        let on_outage = if may_wait { OnOutage::Wait } else { OnOutage::Fail };
        let jobs = &self.jobs;
        let mut on_event = |event: Event| {
            members.iter().flat_map(|it| &it.jobs).for_each(|it| jobs.report(it, event))
        };
        for member in members {
            let list = captured.store.list(&member.context.volume.claim, on_outage, &mut on_event);
            let listed = permit.run(list).await?;
            let request = match listed {
                Ok(stored) => self.request_for(&mut captured, member, &stored.backups).await,
                // The other members would wait as long again.
                Err(error) if error.kind == ErrorKind::Unavailable => bail!(error),
                Err(error) => Err(error.into()),
            };
            match request {
                Ok(mut request) => {
                    request.tags.extend(group_tag(&claims, &member.context.volume.claim.name));
                    readable.push(member);
                    requests.push(request);
                }
                Err(error) => {
                    drop(captured.reports.insert(member.context.volume.name.clone(), Err(error)))
                }
            }
        }
        if readable.is_empty() {
            return Ok(captured);
        }
        let scratch_bytes = self.reserve_scratch(permit, &mut requests).await?;
        let space = BackupReservation::new(&self.host, permit, scratch_bytes);
        let result = self
            .store_between_hooks(
                permit,
                &space,
                (&readable[..], requests),
                (&pods, on_outage),
                &mut captured,
            )
            .await;
        let _ = self.clear_scratch().await; // `clear_leftovers` retries and reports it.
        result.map(|()| captured)
    }

    /// Its `scratch_bytes_max` is what the volume could need.
    async fn request_for(
        &self,
        captured: &mut Captured,
        member: &Member,
        stored: &[Backup],
    ) -> anyhow::Result<BackupRequest> {
        let (context, assigned) = (&member.context, &member.context.volume);
        let (mut volume, record, now) =
            (self.assigned_volume(assigned)?, assigned.record(), self.host.env.wall());
        // The label may be ahead of the PV.
        let label = self.on_volume(&volume, |store, it| store.identity(&it.dir)).await?;
        let own = writable_identity(label.as_ref(), &volume);
        if let Some(found) = own.and_then(|it| last_stored(&it, context, stored)) {
            let is_later =
                |it: &Version| it.generation == found.generation && it.extent > found.extent;
            volume.last_backup = volume.last_backup.filter(is_later).or(Some(found));
        }
        let (env, others) = (self.host.env.clone(), own_identities(context, stored));
        let recorded = Point(record.last_success.map_or(0, |it| it.0));
        let prepare = self.on_volume(&volume, move |store, volume| {
            let mut has_branched = false;
            let label = store.settle(volume, |it| {
                if let Some(known) = it.last_backup.filter(|_| it.is_rolled_back(volume)) {
                    let id = GenerationId::from_random(env.random_u64());
                    (it.identity, has_branched) = (it.identity.branch(id, known, &others), true);
                }
                it.last_point = it.last_point.max(recorded).next(now.0);
                it.last_backup = Some(it.last_point);
            })?;
            // An administrator may have moved the data and left a symlink. No pod can do that.
            let source = store.disk.resolve(&volume.dir)?;
            let parent = source.with_file_name(SCRATCH_DIR);
            // A full disk must not prevent a backup.
            let scratch =
                store.disk.create_private_dir(&parent).ok().map(|()| parent.join(&volume.name));
            unless_full(store.change_unfinished(|it| it.scratch.extend(scratch.clone())))?;
            let scratch_bytes_max =
                store.disk.used_bytes(&source).unwrap_or(0).saturating_add(GROWTH_BYTES);
            Ok((
                label,
                has_branched,
                BackupRequest { source, scratch, scratch_bytes_max, ..BackupRequest::default() },
            ))
        });
        let (label, has_branched, request) = prepare.await?;
        if has_branched {
            captured.branched.insert(volume.name.clone());
            self.warn_about_claim(assigned, "VolumeBranched", BRANCH_WARNING.to_owned()).await?;
        }
        // Other settings, or another host after a move, may have another place for backups.
        let is_same_place = match &label.repository {
            Some(location) => *location == captured.store.location(&assigned.claim),
            None => label.identity.generation.number == 0,
        };
        let identity = label.identity.copied_at(label.last_point);
        let mut tags =
            backup_tags(&identity, &context.cluster, &assigned.name, &assigned.claim_uid);
        tags.extend(label.last_backup.map(|_| LABELED_TAG.to_owned()));
        Ok(BackupRequest {
            // The remedy for a damaged repository is to move it away.
            requires_repository: is_same_place
                && record.last_success.is_some()
                && !record.is_damaged,
            hostname: self.host.setup.host.clone(),
            tags,
            description: Some(context.description.clone()),
            ..request
        })
    }

    /// Reduces each limit to what can be reserved. A backup without space may lose its guarantee, but still runs.
    /// Returns the sum for each device.
    async fn reserve_scratch(
        &self,
        permit: &Permit,
        requests: &mut [BackupRequest],
    ) -> anyhow::Result<BTreeMap<u64, u64>> {
        let (mut totals, mut n_left) = (BTreeMap::<u64, u64>::new(), requests.len() as u64);
        for request in requests {
            let ladder = self.ladder(request.source.parent().unwrap_or(&request.source)).await?;
            let total = totals.entry(ladder.disk.device).or_default();
            let spare = ladder
                .disk
                .free
                .bytes
                .saturating_sub(ladder.kept_free().bytes)
                .saturating_sub(*total);
            // The pods write on meanwhile, so they keep a part.
            let mut bytes = request.scratch_bytes_max.min(spare / 4 * 3 / n_left);
            let reserve = |bytes: u64| {
                let size = Space::from_bytes(*total + bytes);
                self.host.change_states(|it| it.reserve(permit.ticket, &ladder, size, Space::ZERO))
            };
            while bytes > 0 && reserve(bytes).is_err() {
                bytes /= 2;
            }
            *total += bytes;
            n_left -= 1;
            request.scratch_bytes_max = bytes;
        }
        Ok(totals)
    }

    /// Never ends. Snapshots and reflinks pin space that no limit covers.
    async fn watch_disks(&self, dirs: &BTreeSet<PathBuf>) -> Infallible {
        loop {
            self.host.env.sleep(CHECK_INTERVAL).await;
            for dir in dirs {
                let _ = self.enforce_budget(dir).await; // The backup reports a disk that fails.
            }
        }
    }

    /// Never ends. Without a control host it names the `earlier` pods; the backup notices any other writer.
    async fn name_pods(
        &self,
        question: oneshot::Receiver<oneshot::Sender<FreezeTargets>>,
        members: &[&Member],
        earlier: &GroupPods,
    ) -> Infallible {
        if let Ok(reply) = question.await {
            let read = async {
                let mut contexts = Vec::new();
                for member in members {
                    contexts.push(self.read_context(&member.context.volume.name).await.ok()?);
                }
                Some(GroupPods::of(&Vec::from_iter(&contexts)))
            };
            let current = self.within(PODS_TIMEOUT, "a control host", read).await.ok().flatten();
            let pods = current.as_ref().unwrap_or(earlier);
            let limit = pods.freeze_limit.min(earlier.freeze_limit);
            drop(reply.send(FreezeTargets { uids: pods.users.iter().cloned().collect(), limit }));
        }
        std::future::pending().await
    }

    /// The running containers of all pods that use the volumes, if they are known and the hooks depend on them.
    async fn find_writers(
        &self,
        members: &[&Member],
        pods: &GroupPods,
    ) -> Option<BTreeSet<String>> {
        if !pods.relies_on_hooks() {
            return None;
        }
        let find = async {
            let (mut uids, mut containers) = (pods.users.clone(), BTreeSet::new());
            for member in members {
                let volume = self.assigned_volume(&member.context.volume).ok()?;
                uids.extend(self.users(&volume).await.ok()?);
            }
            for uid in &uids {
                containers.extend(self.host.setup.pods.running_containers(uid).await.ok()?);
            }
            Some(containers)
        };
        self.within(PODS_TIMEOUT, "the container runtime", find).await.ok().flatten()
    }

    /// The post hooks run as soon as the backup no longer reads the volumes, has failed, or has taken too long.
    async fn store_between_hooks(
        &self,
        permit: &Permit,
        space: &BackupReservation<'_>,
        (members, mut volumes): (&[&Member], Vec<BackupRequest>),
        (pods, on_outage): (&GroupPods, OnOutage),
        captured: &mut Captured,
    ) -> anyhow::Result<()> {
        let (first, store, jobs) =
            (&members[0].context.volume.name, captured.store.as_ref(), &self.jobs);
        let dirs: BTreeSet<PathBuf> =
            volumes.iter().filter_map(|it| it.source.parent()).map(PathBuf::from).collect();
        let window = &self.open_hook_window(&pods.hooks, &volumes).await?;
        // Nothing is sent: dropping the sender is the signal.
        let (in_pre_hooks, pre_hooks_ended) = tokio::sync::oneshot::channel::<()>();
        let (reading, read_ended) = tokio::sync::oneshot::channel::<()>();
        let upload = async move {
            let mut reading = Some(reading);
            let writers = self.find_writers(members, pods).await;
            let warnings = self.run_pre_hooks(permit, first, &pods.hooks).await?;
            drop(in_pre_hooks);
            let is_quiesced =
                warnings.iter().all(|it| it == UNSAVED_WARNING) && pods.relies_on_hooks();
            for it in &mut volumes {
                it.tags.extend(is_quiesced.then(|| HOOKS_TAG.to_owned()));
            }
            let mut on_event = |event: Event| match event {
                Event::Captured => drop(reading.take()),
                _ => members.iter().flat_map(|it| &it.jobs).for_each(|it| jobs.report(it, event)),
            };
            let (ask_for_pods, question) = oneshot::channel();
            let (ask_about_hooks, hooks_question) = oneshot::channel::<oneshot::Sender<bool>>();
            let confirm_hooks = async {
                if let Ok(reply) = hooks_question.await {
                    // A new process knows nothing of the pre hook, and one that has ended holds no lock.
                    let current = self.find_writers(members, pods).await;
                    let have_held = current.is_some()
                        && current == writers
                        && self.find_lapse(window).await.is_none();
                    let _ = reply.send(have_held); // The backup may have ended.
                }
                std::future::pending::<Infallible>().await
            };
            let backup = GroupBackup {
                claims: members.iter().map(|it| it.context.volume.claim.clone()).collect(),
                group: BackupGroup { volumes, freeze_limit: pods.freeze_limit },
                pods: ask_for_pods,
                hooks: ask_about_hooks,
                on_outage,
            };
            let results = tokio::select! {
                biased;
                results = permit.run(store.back_up(backup, space, &mut on_event)) => results??,
                never = self.watch_disks(&dirs) => match never {},
                never = confirm_hooks => match never {},
                never = self.name_pods(question, members, pods) => match never {},
            };
            anyhow::Ok((results, warnings, is_quiesced))
        };
        let post_hooks = async {
            let _ = pre_hooks_ended.await;
            self.close_hook_window(window, first, read_ended).await
        };
        let (uploaded, (post_hooks, lapse)) = futures::future::join(upload, post_hooks).await;
        if let Some(lapse) = lapse {
            let volume = &members[0].context.volume;
            self.warn_about_claim(volume, "BackupHooksLapsed", lapse.to_string()).await?;
        }
        let (results, warnings, is_quiesced) = uploaded?;
        for (member, result) in members.iter().zip(results) {
            let volume = &member.context.volume;
            let result =
                result.map_err(|it| explain(it, &store.location(&volume.claim), &volume.name));
            captured.reports.insert(volume.name.clone(), result);
        }
        captured.hooks =
            post_hooks.map(|it| [warnings, it].concat()).map_err(|it| error_chain(&it));
        (captured.relied_on_hooks, captured.hook_lapse) = (is_quiesced, lapse);
        Ok(())
    }

    /// The caller has the turn.
    async fn clear_scratch(&self) -> anyhow::Result<()> {
        let backend = self.host.setup.backups.clone();
        let clear = self.on_disk(move |store| {
            for path in store.unfinished()?.scratch {
                backend
                    .remove_scratch(&path)
                    .context("failed to remove a backup's temporary copy")?;
                unless_full(store.change_unfinished(|it| _ = it.scratch.remove(&path)))?;
            }
            Ok(())
        });
        clear.await
    }

    pub async fn clear_idle_scratch(&self) -> anyhow::Result<()> {
        let Ok(_turn) = self.backups.turn.try_lock() else { return Ok(()) };
        self.clear_scratch().await
    }

    pub async fn clear_leftovers(&self) -> WorkResult {
        let _turn = self.backups.turn.lock().await;
        let are_hooks_done = self.retry_post_hooks().await?;
        self.clear_scratch().await?;
        Ok((!are_hooks_done).then_some(HOOK_RETRY_INTERVAL))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::hook;

    #[test]
    fn hooks_are_a_guarantee_only_with_the_opt_out_and_in_every_pod() {
        for (users, freeze_limit, expected) in [
            ("a", None, true),
            ("a", Some(FREEZE_LIMIT_DEFAULT), false),
            ("a b", None, false),
            ("", None, false),
        ] {
            let hooks = vec![
                PodHooks { pre: Some(hook("a", false)), post: None },
                PodHooks { pre: None, post: Some(hook("b", false)) },
            ];
            let users = users.split_whitespace().map(str::to_owned).collect();
            let pods = GroupPods {
                users,
                hooks,
                freeze_limit: None,
                have_all_opted_out: freeze_limit.is_none(),
            };
            assert_eq!(pods.relies_on_hooks(), expected, "{:?} {freeze_limit:?}", pods.users);
        }
    }
}
