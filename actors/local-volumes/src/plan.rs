//! What the `kactor volume` commands decide: which copy, and which write. Pure functions.

use anyhow::{Context, bail, ensure};
use kactor_json::{Value, json};
use kactor_model::volume_transfer::{HOLD_FOR_MOVE, TransferPhase, VolumeTransfer};
use kactor_model::well_known::{
    COPY_ANNOTATION, DIRECTORY_ANNOTATION, DIRECTORY_CREATED, HOLD_ANNOTATION, RESTORE_ANNOTATION,
    SURVEY_ANNOTATION, TRANSFER_ANNOTATION,
};
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::ClaimName;
use kactor_runtime::env::Env;
use kactor_volume_model::backup::Backup;
use kactor_volume_model::choice::Sighting;
use kactor_volume_model::failover::FailoverState;
use kactor_volume_model::identity::{CopyIdentity, Extent, GenerationId, Point};
use kactor_volume_model::records::{HOLD_REASON, NO_BACKUP, RestoreOrder, claim_of, host_of};
use kactor_volume_model::report::{CopyState, HostCopy, TrashCause};
use kactor_volume_model::survey::{
    HOLD_FOR_SURVEY, NEWER_BACKUP_ANNOTATION, SurveyRecord, UNCONFIRMED_ANNOTATION,
};
use kactor_volume_model::tags::STORE_TAG;

use crate::evidence::{Candidate, Evidence, Selection, select};
use crate::failover;
use crate::survey::Survey;

mod groups;
mod new_claim;
#[cfg(test)]
mod tests;

pub use self::groups::{GroupPlan, NoCommonInstant, PlannedVolume, companions, coordinate, group};
pub use self::new_claim::{NewClaim, former_labels};

/// The time and the random number that one decision may use.
#[derive(Debug, Clone, Copy)]
pub struct Stamp {
    pub now: Timestamp,
    pub generation: GenerationId,
}

impl Stamp {
    pub fn new(env: &Env) -> Self {
        Self { now: env.wall(), generation: GenerationId::from_random(env.random_u64()) }
    }
}

/// Gives a PV other data.
#[derive(Debug, Clone)]
pub struct VolumePlan {
    /// `None` if an unfinished restore goes on, or the volume needs no copy.
    pub chosen: Option<Candidate>,
    /// `None` if the PV keeps its directory.
    pub order: Option<RestoreOrder>,
    /// For [`annotate`].
    pub annotations: Value,
}

/// A merge patch that fails if the PV has changed since it was read.
pub fn annotate(volume: &Value, annotations: &Value) -> Value {
    let mut patch = json!({ "metadata": { "annotations": annotations } });
    json::copy(&mut patch, volume, "metadata.resourceVersion");
    patch
}

/// Whether a plan that was made for `old` also holds for `new`.
pub fn is_still_valid(old: &Value, new: &Value) -> bool {
    let state = |it: &Value| {
        let order = RestoreOrder::of(it).map(|it| (it.attempt, it.is_swapping));
        (
            CopyIdentity::of(it),
            order,
            VolumeTransfer::of(it),
            SurveyRecord::of(it).map(|it| it.diverged),
        )
    };
    (meta::uid(old), host_of(old)) == (meta::uid(new), host_of(new)) && state(old) == state(new)
}

/// Stands for a PV that no longer exists.
fn volume_named(lineage: &str) -> Value {
    json!({ "metadata": { "name": lineage } })
}

/// The backup with this ID, or else the newest: of the PV, or without one, of this cluster. Another cluster's is taken
/// only if there is no other, and [`warnings`] says so.
pub fn choose_backup(
    evidence: &Evidence,
    volume: Option<&Value>,
    id: Option<&str>,
) -> anyhow::Result<Candidate> {
    let backups = &evidence.backups;
    let last = backups.last().context("there are no backups")?;
    if let Some(id) = id {
        let matching: Vec<_> = backups.iter().filter(|it| it.id.starts_with(id)).collect();
        let [backup] = matching[..] else {
            bail!("{} backups have an ID that starts with {id:?}", matching.len());
        };
        let own = volume.map(|it| evidence.own_backups(it)).unwrap_or_default();
        let own = own.into_iter().find(|it| it.as_backup() == Some(backup));
        return Ok(own.unwrap_or_else(|| Candidate::backup(backup)));
    }
    let advice = "choose one from `kactor volume backups` with --backup";
    if let Some(volume) = volume {
        // After a backup was restored, a later one is still the newest. After an undo, what it rejected is not.
        let (seen, own) = (evidence.lost_directory(volume), evidence.own_backups(volume));
        let is_undone = seen.identity.generation.source.is_some_and(|it| it.extent == Extent::All)
            || own
                .last()
                .and_then(|it| it.identity.as_ref())
                .is_some_and(|it| seen.identity.undoes(it));
        let choice = is_undone.then_some(seen);
        return newest(&own, choice.as_slice())?.with_context(|| {
            format!(
                "the backups are of another PVC with that name, or of another cluster; {advice}"
            )
        });
    }
    // An undo can bring back an earlier PVC, so the last one to be deleted need not have the last backup.
    let last_use_ms = |backup: &Backup| {
        let lineage = backup.identity().map(|it| it.lineage);
        let copies = evidence.copies().filter(|it| Some(lineage_of(it.1)) == lineage.as_deref());
        copies.filter_map(|it| deleted_at_ms(it.1)).fold(backup.time.0, u64::max)
    };
    let ours = backups
        .iter()
        .filter(|it| evidence.is_ours(it) != Some(false))
        .max_by_key(|it| last_use_ms(it));
    let lineage = ours.unwrap_or(last).identity().map(|it| it.lineage);
    let lineage = lineage.context("another program made the newest backup; read it with restic")?;
    let cluster = last.identity().and_then(|it| it.cluster);
    let has_one_source = backups.iter().all(|backup| {
        backup.tag(STORE_TAG) == last.tag(STORE_TAG)
            || backup.identity().is_none_or(|it| {
                it.lineage == lineage || (cluster.is_some() && it.cluster == cluster)
            })
    });
    ensure!(
        ours.is_some() || has_one_source,
        "the backups are of several other clusters; {advice}"
    );
    newest(&evidence.own_backups(&volume_named(&lineage)), &[])?.context(advice)
}

fn lineage_of(copy: &HostCopy) -> &str {
    copy.identity.as_ref().map_or(copy.volume.as_str(), |it| it.lineage.as_str())
}

/// This cluster's last backup of another PVC that had the same name as the one of `chosen`.
pub fn backup_of_other_claim(evidence: &Evidence, chosen: &Candidate) -> Option<Candidate> {
    let lineage = &chosen.identity.as_ref()?.lineage;
    let other = evidence.backups.iter().rfind(|it| {
        evidence.is_ours(it) != Some(false)
            && it.identity().is_some_and(|it| it.lineage != *lineage)
    });
    other.map(Candidate::backup)
}

/// Whether the backup is provably another cluster's, although this one has had a PVC of that name with other data.
pub fn is_mistaken(evidence: &Evidence, claim: &ClaimName, chosen: &Candidate) -> bool {
    let Some(backup) = chosen.identity.as_ref().filter(|it| it.cluster.is_some()) else {
        return false;
    };
    chosen.as_backup().is_some_and(|it| evidence.is_ours(it) == Some(false))
        && evidence.copies().any(|(_, it)| {
            it.claim.as_ref() == Some(claim)
                && it.identity.as_ref().is_none_or(|it| it.lineage != backup.lineage)
        })
}

/// The user has asked for the newest copy, so it wins even without a guarantee. [`warnings`] says so.
fn newest(candidates: &[Candidate], sightings: &[Sighting]) -> anyhow::Result<Option<Candidate>> {
    match select(candidates, sightings) {
        Selection::Use(it) => Ok(Some(it.clone())),
        Selection::Nothing => Ok(None),
        Selection::WaitFor(host) => bail!("{host} may have newer data"),
        Selection::Diverged(heads) => {
            if let Some(head) =
                heads.iter().find(|a| heads.iter().all(|b| *a == b || a.outdates(b)))
            {
                return Ok(Some((*head).clone()));
            }
            let names: Vec<String> = heads.iter().map(ToString::to_string).collect();
            bail!(
                "its copies have diverged: {}; choose one with `kactor volume use`",
                names.join("; ")
            )
        }
    }
}

/// The directory, trash entry or backup that the user has named. `volume` is the PV that is to get it.
pub fn find_copy(
    evidence: &Evidence,
    volume: Option<&Value>,
    id: &str,
) -> anyhow::Result<Candidate> {
    let matching: Vec<_> = evidence.copies().filter(|(host, it)| it.id(host) == id).collect();
    let [(host, copy)] = matching[..] else {
        return choose_backup(evidence, volume, Some(id)).ok().with_context(|| {
            format!("{id:?} is not the ID of one copy; see `kactor volume list` and `kactor volume backups`")
        });
    };
    let is_taken =
        copy.state == CopyState::Assigned && volume.is_none_or(|it| meta::name(it) != copy.volume);
    ensure!(!is_taken, "that directory belongs to the volume {}", copy.volume);
    Ok(Candidate::local(host, copy))
}

/// What the user should know before `chosen` is restored. The texts are untrusted.
pub fn warnings(evidence: &Evidence, chosen: &Candidate) -> Vec<String> {
    warnings_among(evidence, chosen, &[])
}

/// Like [`warnings`], for a volume that is restored together with `group`.
pub fn warnings_among(
    evidence: &Evidence,
    chosen: &Candidate,
    group: &[PlannedVolume],
) -> Vec<String> {
    let Some(backup) = chosen.as_backup() else { return Vec::new() };
    let lineage = chosen.identity.as_ref().map_or("", |it| it.lineage.as_str());
    let mut warnings = Vec::new();
    let origin = volume_named(lineage);
    let own = evidence.own_backups(&origin);
    if let Some(earlier) = evidence.before_other_restore(&origin, &own, chosen) {
        warnings.push(format!(
            "a restored cluster made this backup; if that was a trial, take {earlier}"
        ));
    }
    if !backup.has_guarantee() {
        let sound = own.iter().rfind(|it| it.as_backup().is_some_and(|it| it.has_guarantee()));
        let other = sound.map(|it| format!("; {it} has one")).unwrap_or_default();
        warnings.push(format!(
            "this backup has no guarantee, so a database in it may be unusable{other}"
        ));
    }
    warnings.extend(evidence.backup_gap_after(backup));
    let mut left_out = backup.companions();
    left_out.retain(|name| !group.iter().any(|it| it.gets_backup_of(name, backup.time)));
    if !left_out.is_empty() {
        warnings.push(format!(
            "this backup was made together with PVC {}; for data of one instant, keep their pods stopped until \
             each has its backup of {}",
            left_out.join(", "),
            backup.time
        ));
    }
    if evidence.is_ours(backup) == Some(false) {
        warnings.push("this backup is not known to be of this cluster".to_owned());
    }
    for (host, copy) in evidence.copies().filter(|it| it.1.state != CopyState::Assigned) {
        let other = Candidate::local(host, copy);
        if other.outdates(chosen) {
            warnings.push(format!(
                "{other} was in use after this backup; `kactor volume use PVC {}` takes it",
                copy.id(host)
            ));
        }
    }
    warnings
}

/// Gives the PV the data of `chosen`, in place of every other copy that is known. A backup is restored on `host`.
pub fn replace(
    evidence: &Evidence,
    volume: &Value,
    chosen: Candidate,
    host: &str,
    stamp: Stamp,
) -> anyhow::Result<VolumePlan> {
    let (mut current, pending) = (evidence.current(volume), RestoreOrder::of(volume));
    if evidence.directory(volume).is_none()
        && (SurveyRecord::of(volume).is_some() || evidence.is_known(host_of(volume)))
    {
        // This may be a trial, while the real cluster still writes to that directory.
        current = current.copied_at(Point(0));
    }
    let mut replaced = identities(&evidence.candidates(volume, None));
    replaced.extend(pending.as_ref().and_then(|it| it.next.clone()));
    replaced.push(current.clone());
    if chosen.is_directory_of(volume) {
        ensure_free(volume, host_of(volume))?;
        ensure!(
            pending.is_none(),
            "the volume is being restored; run `kactor volume restore PVC --cancel` first"
        );
        let next = successor(chosen.identity.as_ref().unwrap_or(&current), &replaced, stamp);
        return Ok(VolumePlan {
            chosen: Some(chosen),
            order: None,
            annotations: keep_directory(volume, &next),
        });
    }
    let next = match chosen.identity.as_ref().filter(|it| it.lineage == current.lineage) {
        Some(identity) => successor(identity, &replaced, stamp),
        None => {
            // The PV keeps its lineage, and with it its backups and the way back.
            let mut next = successor(&current, &replaced, stamp);
            next.generation.source = None;
            next.generation.contents.clear();
            next
        }
    };
    let mut order = RestoreOrder { next: Some(next), ..order_for(volume, &chosen, host, stamp) };
    let old_host = host_of(volume);
    let is_old_host_down = (evidence.report(old_host).is_none() && !evidence.runs_0_2(old_host))
        || evidence.has_failed_disk(volume);
    order.is_failover = order.local.is_some() && order.host != old_host && is_old_host_down;
    // More of the data that the volume had anyway is no answer to the report of a newer backup.
    let own = evidence.current(volume);
    let notice = meta::annotation(volume, NEWER_BACKUP_ANNOTATION);
    let is_answer = chosen.as_backup().zip(notice).is_some_and(|(it, id)| it.id.starts_with(id))
        || chosen.identity.as_ref().is_none_or(|it| !own.outdates(it) && !own.is_same_state(it));
    let mut plan = with_order(volume, Some(chosen), order)?;
    if is_answer {
        plan.annotations[NEWER_BACKUP_ANNOTATION] = Value::Null;
    }
    Ok(plan)
}

/// Gives a volume its newest copy, without waiting for any host. Returns `None` if it has its data on `host`.
pub fn restore_lost(
    evidence: &Evidence,
    volume: &Value,
    host: &str,
    stamp: Stamp,
) -> anyhow::Result<Option<VolumePlan>> {
    let (survey, has_directory) = (SurveyRecord::of(volume), evidence.directory(volume).is_some());
    if let Some(survey) = survey.as_ref().filter(|it| it.is_diverged()) {
        bail!("its volume {}; {}", survey.cause(), survey.advice(&claim_of(volume)));
    }
    if has_directory && survey.is_none() && RestoreOrder::of(volume).is_none() {
        return Ok(None);
    }
    if let Some(disk) = evidence.report(host).and_then(|it| it.missing_disks.first()) {
        ensure!(has_directory, "{}", disk.advice);
    }
    let resumed = RestoreOrder::for_lost_volume(volume, host, stamp.now);
    if resumed.backup.is_some() {
        return with_order(volume, None, resumed).map(Some);
    }
    let seen = evidence.lost_directory(volume);
    let is_unknown = host == host_of(volume) && evidence.report(host).is_none();
    let candidates =
        if is_unknown { evidence.own_backups(volume) } else { evidence.candidates(volume, None) };
    if let Some(it) = candidates.iter().find(|it| it.identity.is_none() && !has_directory) {
        bail!("{it} has data of unknown age; choose it or a backup with `kactor volume use`");
    }
    let chosen = newest(&candidates, &[seen])?;
    if let Some(chosen) = &chosen
        && let Some(earlier) = evidence.before_other_restore(volume, &candidates, chosen)
    {
        bail!("{chosen} may be from a trial; choose it or {earlier} with `kactor volume use`");
    }
    if let Some(record) = survey.as_ref().filter(|_| RestoreOrder::of(volume).is_none()) {
        let survey = Survey { volume, record, evidence, backups_error: None, stamp };
        if let Some(annotations) = survey.end_wait(chosen.as_ref(), host).map(|it| it.annotations) {
            ensure_free(volume, host)?;
            let order = RestoreOrder::of(&annotate(volume, &annotations));
            return Ok(Some(VolumePlan { chosen, order, annotations }));
        }
    }
    let chosen = chosen.with_context(|| explain_no_copy(evidence, volume, host))?;
    let plan = replace(evidence, volume, chosen, host, stamp)?;
    // Pods that wait for a missing directory need no restart.
    let order = plan.order.clone().filter(|it| it.host == host_of(volume) && !has_directory);
    let Some(order) = order else { return Ok(Some(plan)) };
    with_order(volume, plan.chosen, RestoreOrder { only_if_missing: true, ..order }).map(Some)
}

/// Why `host` finds nothing to restore, and what to do. It advises a deletion only if the PV knows of no other copy.
pub fn explain_no_copy(evidence: &Evidence, volume: &Value, host: &str) -> String {
    let old_host = host_of(volume);
    if let Some(time) = evidence.last_successes.get(meta::name(volume)) {
        return format!(
            "its backup of {time} is not in the place for backups that {host} reads; keep the PVC, and start {host} \
             with the --volume-backup-dir or --s3 flags that made it, or copy the repository to where {host} reads"
        );
    }
    if !evidence.is_listed || !evidence.unreadable.is_empty() {
        return "no copy is within reach, and backups could not be read; if it has any, repeat this when they can; \
                only if it has none, delete the PVC and its pods to start empty"
            .to_owned();
    }
    if evidence.hosts.contains_key(old_host) && !evidence.is_known(old_host) {
        return format!(
            "it has no backup, so {old_host} may have its only copy; bring that host or its disk back, or remove the \
             host with `kactor leave` if it is gone for good"
        );
    }
    "it has no backup and no other copy within reach; to start empty, delete the PVC and its pods"
        .to_owned()
}

/// Whether [`cancel`] would let pods write to data that another copy may have outdated.
pub fn may_be_outdated(volume: &Value) -> bool {
    match (RestoreOrder::of(volume), SurveyRecord::of(volume)) {
        (Some(order), None) => order.is_required,
        (None, Some(survey)) => !survey.is_diverged(),
        _ => false,
    }
}

/// The annotations that end a restore, or the wait for a copy. `is_host_gone` says that the order's host has left.
/// If the volume [`may_be_outdated`], `evidence` needs the answer of its host.
pub fn cancel(
    evidence: &Evidence,
    volume: &Value,
    is_host_gone: bool,
    stamp: Stamp,
) -> anyhow::Result<Value> {
    let mut annotations = match RestoreOrder::of(volume) {
        Some(order) => {
            if !is_host_gone {
                ensure_not_swapping(volume, &order.host).context("it is too late to cancel")?;
            }
            without_order(volume)
        }
        None => {
            ensure!(may_be_outdated(volume), "{} is not being restored", claim_of(volume));
            ending_survey(in_use(volume))
        }
    };
    if may_be_outdated(volume)
        && let Some(kept) = mountable_copy(evidence, volume)
    {
        // With a generation of its own, what is written from now on is never outdated by a copy that turns up.
        let next = successor(&kept, CopyIdentity::of(volume).as_slice(), stamp);
        annotations[COPY_ANNOTATION] = json!(next.to_annotation());
    }
    Ok(annotations)
}

/// When the copy went to the trash, if the deletion of its PVC put it there.
fn deleted_at_ms(copy: &HostCopy) -> Option<u64> {
    match copy.state {
        CopyState::Trash { cause: TrashCause::Deleted, deleted_at_ms, .. } => Some(deleted_at_ms),
        _ => None,
    }
}

/// The directory or trash entry that the mount gate would give to a pod. A host that cannot tell is taken to have
/// what the PV names, and its gate refuses anything else.
fn mountable_copy(evidence: &Evidence, volume: &Value) -> Option<CopyIdentity> {
    let (host, current) = (host_of(volume), evidence.current(volume));
    let deleted = evidence
        .report(host)
        .into_iter()
        .flat_map(|it| &it.copies)
        .filter(|it| it.volume == meta::name(volume) && deleted_at_ms(it).is_some())
        .max_by_key(|it| deleted_at_ms(it));
    let Some(copy) = evidence.directory(volume).or(deleted) else {
        return (!evidence.is_known(host) && !evidence.runs_0_2(host)).then_some(current);
    };
    let label = copy.identity.clone().unwrap_or(current);
    label.writable_as(CopyIdentity::of(volume).as_ref()).is_some().then_some(label)
}

/// The annotations that cancel a move, or `None` if that has been asked for already.
pub fn cancel_move(volume: &Value, record: &VolumeTransfer) -> anyhow::Result<Option<Value>> {
    let in_phase = |phase| record.in_phase(phase).to_annotation();
    Ok(match record.phase {
        // This needs no leader that knows moves, so it also frees the volume after a rollback.
        TransferPhase::Copying => {
            let hold = meta::annotation(volume, HOLD_ANNOTATION).filter(|it| *it != HOLD_FOR_MOVE);
            let canceled = in_phase(TransferPhase::Canceled);
            Some(json!({ TRANSFER_ANNOTATION: canceled, HOLD_ANNOTATION: hold }))
        }
        TransferPhase::Switched => {
            let reverting = in_phase(TransferPhase::Reverting);
            Some(json!({ TRANSFER_ANNOTATION: reverting }))
        }
        TransferPhase::Reverting | TransferPhase::Canceled => None,
        TransferPhase::Published => {
            bail!(
                "claim {} is in use on {} already; move it back instead",
                claim_of(volume).to_string().escape_debug(),
                record.target
            )
        }
    })
}

/// The annotations that drop an order that was not carried out. A volume that had diverged still has.
pub(crate) fn without_order(volume: &Value) -> Value {
    let other = meta::annotation(volume, HOLD_ANNOTATION).filter(|it| *it != HOLD_REASON);
    let hold = SurveyRecord::of(volume).map(|_| HOLD_FOR_SURVEY).or(other);
    json!({ RESTORE_ANNOTATION: null, HOLD_ANNOTATION: hold })
}

pub(crate) fn identities(candidates: &[Candidate]) -> Vec<CopyIdentity> {
    candidates.iter().filter_map(|it| it.identity.clone()).collect()
}

pub(crate) fn successor(
    source: &CopyIdentity,
    replaced: &[CopyIdentity],
    stamp: Stamp,
) -> CopyIdentity {
    let mut replaced: Vec<&CopyIdentity> =
        replaced.iter().filter(|it| it.lineage == source.lineage).collect();
    // The first ones are forgotten first.
    replaced.sort_by_key(|it| it.generation.number);
    source.succeed(stamp.generation, &replaced)
}

pub(crate) fn order_for(
    volume: &Value,
    chosen: &Candidate,
    host: &str,
    stamp: Stamp,
) -> RestoreOrder {
    let host = chosen.as_local().map_or(host, |it| it.0);
    RestoreOrder {
        backup: Some(chosen.as_backup().map_or(NO_BACKUP, |it| it.id.as_str()).to_owned()),
        local: chosen.as_local().map(|it| it.1.to_ref()),
        ..RestoreOrder::new(volume, host, stamp.now)
    }
}

/// From now on, a missing directory is not created empty, and a clone from before a snapshot is not made again.
pub(crate) fn in_use(volume: &Value) -> Value {
    let mut annotations = json!({ DIRECTORY_ANNOTATION: DIRECTORY_CREATED });
    annotations[UNCONFIRMED_ANNOTATION] = Value::Null;
    if let Some(clone) = VolumeTransfer::of(volume).filter(|it| !it.is_move()) {
        annotations[TRANSFER_ANNOTATION] =
            json!(clone.in_phase(TransferPhase::Published).to_annotation());
    }
    annotations
}

pub(crate) fn ending_survey(mut annotations: Value) -> Value {
    annotations[SURVEY_ANNOTATION] = Value::Null;
    annotations[HOLD_ANNOTATION] = Value::Null;
    annotations
}

pub(crate) fn keep_directory(volume: &Value, identity: &CopyIdentity) -> Value {
    let mut annotations = ending_survey(in_use(volume));
    annotations[COPY_ANNOTATION] = json!(identity.to_annotation());
    annotations
}

fn with_order(
    volume: &Value,
    chosen: Option<Candidate>,
    mut order: RestoreOrder,
) -> anyhow::Result<VolumePlan> {
    ensure_free(volume, &order.host)?;
    // The directory is still outdated if this order fails. On a third host, a required one would not wait for pods.
    order.is_required |= RestoreOrder::of(volume).is_some_and(|it| {
        it.is_required && (order.host == it.host || order.host == host_of(volume))
    });
    order.failover = failover::is_pending(volume, &order).then(FailoverState::default);
    let mut annotations = in_use(volume);
    annotations[RESTORE_ANNOTATION] = json!(order.to_annotation());
    if SurveyRecord::of(volume).is_some() || failover::is_pending(volume, &order) {
        annotations[HOLD_ANNOTATION] = json!(HOLD_REASON);
    }
    Ok(VolumePlan { chosen, order: Some(order), annotations })
}

fn ensure_free(volume: &Value, host: &str) -> anyhow::Result<()> {
    let is_suspended = SurveyRecord::of(volume).is_some()
        && VolumeTransfer::of(volume).is_some_and(|it| !it.is_move());
    ensure!(
        is_suspended || meta::annotation(volume, TRANSFER_ANNOTATION).is_none(),
        "{} is being moved or cloned; wait for that, or cancel it",
        claim_of(volume)
    );
    // Another host may take over, because the one that swaps may be lost.
    ensure_not_swapping(volume, host)
}

/// Fails while `host` swaps the volume's directory. Without its order and hold, a pod could start on either data.
fn ensure_not_swapping(volume: &Value, host: &str) -> anyhow::Result<()> {
    ensure!(
        RestoreOrder::of(volume).is_none_or(|it| !it.is_swapping || it.host != host),
        "{host} is already putting the restored data of {} in place; wait for that, and start {host} if it is down",
        claim_of(volume)
    );
    Ok(())
}
