//! Finds a volume's newest copy when the PV may be out of date, and checks copies that appear later. Pure functions.
//!
//! ```text
//! snapshot restore, recover ──► held ──► keeps its directory, is ordered to be restored, or is lost
//!                                 └──► diverged ◄── a host that had the volume shows a copy that is not outdated
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use kactor_json::{Value, json};
use kactor_model::volume_paths::HOLLOW_VOLUMES_DIR;
use kactor_model::volume_transfer::{
    HOLD_FOR_CLONE, TRANSFER_FINALIZER, TransferPhase, VolumeTransfer, volume_path,
};
use kactor_model::well_known::{
    COPY_ANNOTATION, DIRECTORY_ANNOTATION, DIRECTORY_PENDING, HOLD_ANNOTATION, RESTORE_ANNOTATION,
    STANDBY_ANNOTATION, SURVEY_ANNOTATION, TRANSFER_ANNOTATION,
};
use kactor_model::{json, meta};
use kactor_volume_model::backup::Backup;
use kactor_volume_model::choice::Sighting;
use kactor_volume_model::identity::{CopyIdentity, Extent, Point};
use kactor_volume_model::records::{BackupRecord, HOLD_REASON, RestoreOrder, claim_of, host_of};
use kactor_volume_model::report::{CopyState, Departure, HostCopy, TrashCause};
use kactor_volume_model::survey::{
    BACKUP_CHECK_ANNOTATION, BackupCheck, HOLD_FOR_SURVEY, NEWER_BACKUP_ANNOTATION, SurveyRecord,
    UNCONFIRMED_ANNOTATION,
};
use kactor_volume_model::transfer::TransferIdentities;

use crate::evidence::{
    Candidate, Evidence, HostAnswer, Selection, is_directory_of, is_released, select,
};
use crate::plan::{
    Stamp, annotate, ending_survey, identities, in_use, keep_directory, order_for, successor,
};

#[cfg(test)]
mod tests;

const DIVERGED_NAMED_MAX: usize = 8;

/// A write of the PV.
#[derive(Debug, Clone)]
pub struct Verdict {
    pub annotations: Value,
    /// The type, the reason and the message of an Event on the PVC.
    pub event: Option<(&'static str, &'static str, String)>,
}

/// Whether a PV of a restored store can have data to look for. `has_hosts` says that the store has a host's Node.
pub(crate) fn is_needed(volume: &Value, has_hosts: bool) -> bool {
    let is_simulated = Path::new(volume_path(volume)).starts_with(HOLLOW_VOLUMES_DIR)
        && meta::annotation(volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING);
    let has_backups = BackupRecord::of(volume).is_some() || RestoreOrder::of(volume).is_some();
    !is_released(volume) && !is_simulated && (has_hosts || has_backups)
}

/// The patch that holds a PV of a restored store. A move or restore in it may have ended either way, so it is dropped.
/// `is_selected` says that the schedule selects the PVC, whose first backup may be later than the snapshot.
pub fn begin(
    volume: &Value,
    replaced_hosts: &BTreeMap<String, String>,
    is_selected: bool,
) -> Value {
    let mut record = SurveyRecord::of(volume).unwrap_or_default();
    record.diverged.clear();
    if let Some(order) = RestoreOrder::of(volume) {
        record.replaced_hosts.insert(host_of(volume).to_owned(), order.host.clone());
        record.unfinished = Some(order).filter(|it| it.local.is_none() && it.standby.is_none());
    }
    record.replaced_hosts.retain(|old, _| !replaced_hosts.contains_key(old));
    for host in record.replaced_hosts.values_mut() {
        if let Some(new) = replaced_hosts.get(host.as_str()) {
            host.clone_from(new);
        }
    }
    record.replaced_hosts.extend(replaced_hosts.clone());
    record.replaced_hosts.retain(|old, new| old.as_str() != new.as_str());
    record.expects_backup |=
        is_selected || BackupRecord::of(volume).is_some_and(|it| it.last_success.is_some());
    // Its host may have ended the protection since, so the standby must not take over.
    let held = json!({ HOLD_ANNOTATION: HOLD_FOR_SURVEY, RESTORE_ANNOTATION: null, STANDBY_ANNOTATION: null });
    let mut patch = annotate(volume, &held);
    if let Some(transfer) = VolumeTransfer::of(volume).filter(VolumeTransfer::is_move) {
        let ends = TransferIdentities::of(&transfer).zip(transfer.source);
        if let Some((ids, source)) = ends.filter(|_| transfer.phase != TransferPhase::Canceled) {
            record.seen = vec![
                Departure { identity: ids.source, target: source.host },
                Departure { identity: ids.next, target: transfer.target },
            ];
        }
        let mut finalizers = meta::finalizers(volume);
        finalizers.retain(|it| *it != TRANSFER_FINALIZER);
        json::set(&mut patch, "metadata.finalizers", json!(finalizers));
        patch["metadata"]["annotations"][TRANSFER_ANNOTATION] = Value::Null;
    }
    meta::set_annotation(&mut patch, SURVEY_ANNOTATION, &record.to_annotation());
    let check = BackupCheck::of(volume).unwrap_or_default();
    meta::set_annotation(&mut patch, BACKUP_CHECK_ANNOTATION, &check.to_annotation());
    patch
}

/// One look at a held volume.
pub struct Survey<'a> {
    pub volume: &'a Value,
    pub record: &'a SurveyRecord,
    pub evidence: &'a Evidence,
    /// Why the evidence lacks the backups, if there may be any.
    pub backups_error: Option<&'a str>,
    pub stamp: Stamp,
}

impl Survey<'_> {
    pub fn decide(&self) -> Verdict {
        let Self { volume, record, evidence, .. } = *self;
        let (host, destination) = (host_of(volume), self.destination());
        let is_deleted = is_released(volume)
            && json::text(volume, "spec.persistentVolumeReclaimPolicy") == "Delete";
        if is_deleted && VolumeTransfer::of(volume).is_none() {
            // The record tells the host that what goes to its trash may be outdated.
            return self.wait("its claim was deleted");
        }
        if is_released(volume) || evidence.report(host).is_some_and(|it| it.is_simulated) {
            return self.release();
        }
        if destination != host && !self.can_restore() {
            return self.wait_for(destination);
        }
        let candidates = evidence.candidates(volume, Some(destination).filter(|it| *it != host));
        let sightings = self.sightings(&candidates);
        // A move that was canceled leaves a note too, so a note only says whom to wait for.
        let decisive = sightings.iter().enumerate().filter(|(index, it)| *index == 0 || it.is_open);
        let decisive: Vec<Sighting> = decisive.map(|it| it.1.clone()).collect();
        let mut heads = match evidence.select_for(volume, &candidates, &decisive) {
            Selection::WaitFor(host) => return self.wait_for(&host),
            Selection::Use(chosen) => vec![chosen],
            Selection::Diverged(heads) => heads,
            Selection::Nothing => Vec::new(),
        };
        if let Some(host) = evidence.missing_hosts().next() {
            return self.wait_for(host);
        }
        let current = evidence.current(volume);
        let has_successor = identities(&candidates).iter().any(|it| !current.outdates(it));
        if destination == host
            && evidence.runs_0_2(host)
            && has_successor
            && !identities(&candidates).iter().any(|it| it.outdates(&current))
        {
            return self.wait_for(host); // Its directory may have diverged from these copies.
        }
        let gap = evidence.backup_gap(meta::name(volume)).filter(|_| self.backups_error.is_none());
        if destination == host && evidence.runs_0_2(host) && !has_successor {
            // If it has no directory, it would restore a backup that may not be the newest copy.
            if !heads.is_empty()
                && (gap.is_some() || candidates.iter().any(|it| it.identity.is_none()))
            {
                return self.wait_for(host);
            }
            return self.leave_to_host(heads.first().copied());
        }
        let is_intact = heads.iter().filter_map(|it| it.identity.as_ref()).any(|head| {
            head.extent == Extent::All && !sightings.iter().any(|it| it.identity.outdates(head))
        });
        let has_directory = heads.iter().any(|it| it.is_directory_of(volume));
        // Even an intact directory may have been taken over by a host of which only the backups are left.
        if let Some(error) = self.backups_error {
            return self.wait(&format!("its backups cannot be read: {error}"));
        }
        let mut doubt = None;
        if !is_intact && !has_directory {
            let has_left = self.has_left_without_note(&candidates, &sightings);
            if let Some(holder) = self.possible_holder(&candidates, has_left) {
                return self.wait_for(holder);
            }
            let is_astray = has_left && candidates.iter().all(|it| it.identity.is_some());
            doubt = gap.or_else(|| {
                is_astray.then(|| "the volume was moved to an unknown host".to_owned())
            });
        }
        if !is_intact {
            heads.extend(candidates.iter().filter(|it| it.identity.is_none()));
        }
        // Any host can claim a newer copy, and a trial can make newer backups.
        let own = candidates.iter().find(|it| it.is_directory_of(volume) && self.may_be_in_use(it));
        heads.extend(own.filter(|_| !has_directory));
        // The host that gets the volume also gets its pods and their Secrets, so its own word is not enough.
        let is_stranger =
            |host: &str| host != destination && sightings.iter().all(|it| it.host != host);
        match (&heads[..], doubt) {
            ([], Some(doubt)) if !evidence.unreadable.is_empty() => return self.wait(&doubt),
            ([others @ .., last], Some(doubt)) => {
                let mut texts: Vec<String> = others.iter().map(ToString::to_string).collect();
                texts.push(format!("{last}, but {doubt}"));
                return diverge(volume, record.clone(), texts);
            }
            _ => {}
        }
        match heads[..] {
            [] => self.without_copy(),
            [chosen] if chosen.as_local().is_some_and(|it| is_stranger(it.0)) => {
                let text = format!("{chosen}, but nothing else says that the volume was there");
                diverge(volume, record.clone(), vec![text])
            }
            [chosen] if chosen.as_backup().is_some() && !self.can_restore() => {
                self.wait_for(destination)
            }
            [chosen @ Candidate { identity: Some(identity), .. }] => {
                let is_certain = is_intact
                    && evidence.unreadable.is_empty()
                    && evidence.hosts.keys().all(|it| evidence.is_known(it));
                // With a generation of its own, what is written from now on is never outdated by a copy that turns up.
                let next = match is_certain && has_directory {
                    true => identity.clone(),
                    false => successor(identity, &identities(&candidates), self.stamp),
                };
                self.take(chosen, next)
            }
            _ => diverge(volume, record.clone(), heads.iter().map(ToString::to_string).collect()),
        }
    }

    /// The user ends the wait, and `chosen` is the newest copy within reach of `host`. Returns `None` if an ordinary
    /// restore does that, or if the volume is lost.
    pub(crate) fn end_wait(&self, chosen: Option<&Candidate>, host: &str) -> Option<Verdict> {
        let Self { volume, evidence, .. } = *self;
        let is_home = host == host_of(volume);
        if is_home && host == self.destination() && evidence.runs_0_2(host) {
            let has_rival =
                evidence.candidates(volume, None).iter().any(|it| it.as_local().is_some());
            return (!has_rival).then(|| self.leave_to_host(chosen));
        }
        if chosen.is_some() || !evidence.is_known(host) {
            return None;
        }
        match self.resumed_order() {
            Some(order) => Some(self.order(RestoreOrder { host: host.to_owned(), ..order })),
            None => (is_home && self.is_unused()).then(|| self.release_as_new()),
        }
    }

    /// Whether kactor 0.2 has moved the data off the PV's host. It did not note where to.
    fn has_left_without_note(&self, candidates: &[Candidate], sightings: &[Sighting]) -> bool {
        let is_noted = |left: &CopyIdentity| {
            let whole = CopyIdentity { extent: Extent::All, ..left.clone() };
            left.extent == Extent::All || sightings.iter().any(|it| it.identity.outdates(&whole))
        };
        candidates.iter().filter_map(Candidate::as_local).any(|(host, copy)| {
            host == host_of(self.volume)
                && matches!(copy.state, CopyState::Trash { cause: TrashCause::Moved, .. })
                && !copy.identity.as_ref().is_some_and(is_noted)
        })
    }

    /// A host that may have the directory although no identity says so, because a move of 0.2 begins no generation.
    fn possible_holder(&self, candidates: &[Candidate], has_left: bool) -> Option<&str> {
        let last = candidates.iter().rev().find_map(Candidate::as_backup);
        self.evidence.hosts.keys().map(String::as_str).find(|&host| {
            let is_maker =
                self.evidence.runs_0_2(host) && last.is_some_and(|it| it.hostname == host);
            (has_left || (is_maker && host != self.destination()))
                && !self.evidence.is_known(host)
                && !self.is_replaced(host)
        })
    }

    /// Whether pods can have written to the PV's directory, and its own host does not say that the data has left.
    fn may_be_in_use(&self, own: &Candidate) -> bool {
        let mut notes =
            self.evidence.report(host_of(self.volume)).into_iter().flat_map(|it| &it.departures);
        own.identity.as_ref().is_some_and(|own| {
            own.extent == Extent::All && !notes.any(|it| it.identity.outdates(own))
        })
    }

    fn is_replaced(&self, host: &str) -> bool {
        self.record.replaced_hosts.contains_key(host) || self.evidence.replaced.contains(host)
    }

    fn destination(&self) -> &str {
        self.record.destination(host_of(self.volume))
    }

    fn can_restore(&self) -> bool {
        self.evidence.is_known(self.destination()) || self.evidence.runs_0_2(self.destination())
    }

    /// The first is the PV's own.
    fn sightings(&self, candidates: &[Candidate]) -> Vec<Sighting> {
        let Self { volume, record, evidence, .. } = *self;
        let current = evidence.current(volume);
        let mut seen = vec![(current.clone(), host_of(volume))];
        let notes =
            evidence.hosts.keys().filter_map(|it| Some((it, evidence.report(it)?))).flat_map(
                |(host, report)| report.departures.iter().filter(move |it| it.target != *host),
            );
        let notes = notes.chain(&record.seen).filter(|it| it.identity.lineage == current.lineage);
        seen.extend(notes.map(|it| (it.identity.clone(), it.target.as_str())));
        for candidate in candidates.iter().rev() {
            if let (Some(backup), Some(identity)) = (candidate.as_backup(), &candidate.identity)
                && seen
                    .iter()
                    .skip(usize::from(record.was_pending))
                    .all(|it| it.0.generation.id != identity.generation.id)
            {
                seen.push((
                    CopyIdentity { extent: Extent::All, ..identity.clone() },
                    backup.hostname.as_str(),
                ));
            }
        }
        let mut sightings = Vec::new();
        for (identity, host) in &seen {
            let is_latest =
                !seen.iter().any(|it| it.0.generation.number > identity.generation.number);
            let may_have_more = match evidence.hosts.get(*host) {
                Some(HostAnswer::Unsupported) => is_latest && *host != host_of(volume),
                Some(_) => !evidence.is_known(host),
                // It may have joined after the snapshot, or be about to join again.
                None => is_latest,
            };
            // An earlier rebuild went on without the rest of that generation.
            let was_given_up = current
                .generation
                .ancestors
                .iter()
                .any(|it| it.generation == identity.generation.id && it.extent != Extent::All);
            let is_open = may_have_more && !was_given_up && !self.is_replaced(host);
            sightings.push(Sighting {
                identity: identity.clone(),
                host: (*host).to_owned(),
                is_open,
            });
        }
        sightings
    }

    fn wait_for(&self, host: &str) -> Verdict {
        let disk = self.evidence.report(host).and_then(|it| it.missing_disks.first());
        self.wait(&match disk {
            Some(disk) => format!("on {host}, {}", disk.advice),
            None if self.evidence.runs_0_2(host) => {
                format!("{host} must be upgraded to say what it holds")
            }
            None => format!("{host} has not said what it holds; start or join that host"),
        })
    }

    fn wait(&self, cause: &str) -> Verdict {
        let waiting =
            Some(format!("is not restored yet on {}, because {cause}", self.destination()));
        let record = SurveyRecord { waiting, diverged: Vec::new(), ..self.record.clone() };
        Verdict { annotations: json!({ SURVEY_ANNOTATION: record.to_annotation() }), event: None }
    }

    fn is_cloning(&self) -> bool {
        VolumeTransfer::of(self.volume)
            .is_some_and(|it| !it.is_move() && it.phase != TransferPhase::Published)
    }

    /// Leaves the PV as the snapshot has it.
    fn release(&self) -> Verdict {
        let hold = self.is_cloning().then_some(HOLD_FOR_CLONE);
        let mut annotations = json!({ SURVEY_ANNOTATION: null, HOLD_ANNOTATION: hold });
        if let Some(clone) =
            VolumeTransfer::of(self.volume).filter(|it| it.phase == TransferPhase::Switched)
        {
            // Its sealed copy may be gone.
            annotations[TRANSFER_ANNOTATION] =
                json!(clone.in_phase(TransferPhase::Copying).to_annotation());
        }
        Verdict { annotations, event: None }
    }

    /// A host of 0.2 keeps its directory if it has one, and restores it otherwise.
    fn leave_to_host(&self, chosen: Option<&Candidate>) -> Verdict {
        let backup = chosen.and_then(Candidate::as_backup).map(|it| it.id.clone());
        if backup.is_none() && !self.record.expects_backup && self.record.unfinished.is_none() {
            return self.release();
        }
        let order = RestoreOrder::for_lost_volume(self.volume, self.destination(), self.stamp.now);
        let resumed = self.resumed_order().filter(|_| backup.is_none());
        let mut verdict = self.order(resumed.unwrap_or(RestoreOrder { backup, ..order }));
        verdict.annotations[HOLD_ANNOTATION] = Value::Null;
        verdict
    }

    fn resumed_order(&self) -> Option<RestoreOrder> {
        let RestoreOrder { source, backup, .. } = self.record.unfinished.clone()?;
        let empty = self.evidence.current(self.volume).copied_at(Point(0));
        let next = Some(successor(&empty, &[], self.stamp));
        let order = RestoreOrder::for_lost_volume(self.volume, self.destination(), self.stamp.now);
        Some(RestoreOrder { source, backup, next, ..order })
    }

    fn without_copy(&self) -> Verdict {
        if let Some(order) = self.resumed_order() {
            return self.order(order);
        }
        if self.record.expects_backup && !self.is_cloning() {
            let cause = match self.evidence.is_listed {
                true => "no backup of it was found",
                false => "its backups were not listed",
            };
            return self.wait(&format!("{cause}; check the flags of the backups"));
        }
        let message = "no copy of the volume is within reach".to_owned();
        let mut verdict =
            if self.record.was_pending { self.release_as_new() } else { self.release() };
        verdict.event = (!self.is_unused()).then_some(("Warning", "VolumeLost", message));
        self.with_notice(verdict)
    }

    fn is_unused(&self) -> bool {
        self.is_cloning()
            || meta::annotation(self.volume, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING)
    }

    fn release_as_new(&self) -> Verdict {
        let mut verdict = self.release();
        if !self.is_cloning() {
            // With a generation of its own, the empty volume never outdates a copy that turns up.
            let empty = self.evidence.current(self.volume).copied_at(Point(0));
            verdict.annotations[COPY_ANNOTATION] =
                json!(successor(&empty, &[], self.stamp).to_annotation());
        }
        verdict
    }

    fn take(&self, chosen: &Candidate, next: CopyIdentity) -> Verdict {
        let Self { volume, evidence, stamp, .. } = *self;
        if chosen.is_directory_of(volume) {
            return self
                .with_notice(Verdict { annotations: keep_directory(volume, &next), event: None });
        }
        let order = order_for(volume, chosen, self.destination(), stamp);
        let only_if_missing = order.host == host_of(volume)
            && evidence.is_known(&order.host)
            && evidence.directory(volume).is_none();
        let message = format!("the volume's newest copy is {chosen}");
        let event = Some(("Normal", "RestoringVolume", message));
        let order = RestoreOrder { next: Some(next), only_if_missing, ..order };
        self.with_notice(Verdict { event, ..self.order(order) })
    }

    fn order(&self, order: RestoreOrder) -> Verdict {
        let order = RestoreOrder { is_required: true, ..order };
        let mut annotations = ending_survey(in_use(self.volume));
        annotations[RESTORE_ANNOTATION] = json!(order.to_annotation());
        annotations[HOLD_ANNOTATION] = json!(HOLD_REASON);
        Verdict { annotations, event: None }
    }

    fn with_notice(&self, mut verdict: Verdict) -> Verdict {
        if let Some(backup) = newer_backup(self.evidence, self.volume) {
            verdict.annotations[NEWER_BACKUP_ANNOTATION] = json!(backup.short_id());
        }
        verdict
    }
}

/// The backups that a survey would come to if all hosts were blank. If there are several, the user must choose.
pub fn rebuild_choice(evidence: &Evidence, volume: &Value) -> Vec<Candidate> {
    let candidates = evidence.own_backups(volume);
    match evidence.select_for(volume, &candidates, &[evidence.lost_directory(volume)]) {
        Selection::Use(chosen) => vec![chosen.clone()],
        Selection::Diverged(heads) => heads.into_iter().cloned().collect(),
        Selection::WaitFor(_) | Selection::Nothing => Vec::new(),
    }
}

/// Whether the PV has got, or will get, the backup that was made together with `other`, which is another PV's.
pub(crate) fn shares_instant(evidence: &Evidence, volume: &Value, other: &Backup) -> bool {
    let is_match = |it: &Candidate| it.as_backup().is_some_and(|it| it.time == other.time);
    let Some(wanted) = evidence.own_backups(volume).into_iter().find(is_match) else {
        return false;
    };
    if let Some(order) = RestoreOrder::of(volume) {
        return order.backup.as_ref() == wanted.as_backup().map(|it| &it.id);
    }
    if SurveyRecord::of(volume).is_none() {
        return evidence.current(volume).generation.source
            == wanted.identity.map(|it| it.version());
    }
    let (candidates, seen) = (evidence.candidates(volume, None), evidence.lost_directory(volume));
    let selection = select(&candidates, &[seen]);
    matches!(selection, Selection::Use(it) if *it == wanted)
}

/// The newest backup of this cluster under the PVC's name, if a later PVC with other data has made it.
pub fn newer_backup<'a>(evidence: &'a Evidence, volume: &Value) -> Option<&'a Backup> {
    let last = evidence
        .backups
        .iter()
        .rfind(|it| it.tagged_identity().is_none() || evidence.is_ours(it) != Some(false))?;
    let is_own = evidence.own_backups(volume).iter().any(|it| it.as_backup() == Some(last));
    (!is_own && Some(last.time) > meta::creation_timestamp(volume)).then_some(last)
}

/// The paths of the trash entries that must not expire: the PV may still get them, or [`check`] has yet to see them.
pub(crate) fn needed_trash(volume: &Value, entries: &[HostCopy]) -> Vec<String> {
    let name = meta::name(volume);
    let current = CopyIdentity::of(volume).unwrap_or_else(|| CopyIdentity::first(None, name));
    let is_undecided = SurveyRecord::of(volume).is_some() || RestoreOrder::of(volume).is_some();
    // After a canceled survey, the host has yet to take this entry.
    let is_source = |it: &CopyIdentity| {
        it.extent == Extent::All && current.generation.source == Some(it.version())
    };
    let is_wanted = |entry: &&HostCopy| {
        let related = entry.identity.as_ref().filter(|it| it.lineage == current.lineage);
        match is_undecided {
            true => entry.volume == name || related.is_some(),
            false => {
                entry.volume == name
                    && related.is_some_and(|it| !current.outdates(it) || is_source(it))
            }
        }
    };
    entries
        .iter()
        .filter(is_wanted)
        .filter(|_| !is_released(volume))
        .map(|it| it.path.clone())
        .collect()
}

pub(crate) fn diverge(volume: &Value, record: SurveyRecord, mut diverged: Vec<String>) -> Verdict {
    assert!(!diverged.is_empty());
    diverged.truncate(DIVERGED_NAMED_MAX);
    let record = SurveyRecord { diverged, waiting: None, ..record };
    let message = format!("the volume {}; {}", record.cause(), record.advice(&claim_of(volume)));
    Verdict {
        annotations: json!({ SURVEY_ANNOTATION: record.to_annotation(), HOLD_ANNOTATION: HOLD_FOR_SURVEY }),
        event: Some(("Warning", "VolumeDiverged", message)),
    }
}

/// Compares an idle PV with the hosts' copies. The PV must have been read before the hosts were asked.
///
/// Any host can claim a copy. So one holds the volume only on the PV's host, on a host to which that one has moved the
/// volume, or on one of `backup_hosts`, which have made its backups.
pub fn check(
    evidence: &Evidence,
    volume: &Value,
    backup_hosts: &BTreeSet<String>,
    stamp: Stamp,
) -> Option<Verdict> {
    let (name, host) = (meta::name(volume), host_of(volume));
    let is_busy = [HOLD_ANNOTATION, RESTORE_ANNOTATION, TRANSFER_ANNOTATION]
        .iter()
        .any(|it| meta::annotation(volume, it).is_some());
    let (named, directory) = (CopyIdentity::of(volume), evidence.directory(volume));
    // Without either, the volume is new or is coming back from the trash.
    if is_busy || is_released(volume) || (named.is_none() && directory.is_none()) {
        return None;
    }
    let mut current = evidence.current(volume);
    if named.is_none() && directory.is_some_and(|it| it.identity.is_none()) {
        name.clone_into(&mut current.lineage); // No other host's label may decide it.
    }
    if let Some(label) = directory.and_then(|it| it.identity.clone())
        && label.extent == Extent::All
        && label.outdates(&current)
    {
        current = label; // A control host of 0.2 has ended a restore.
    }
    let (mut rivals, mut displaced) = (Vec::new(), Vec::new());
    for (other_host, copy) in evidence.copies().filter(|it| !is_directory_of(volume, it.0, it.1)) {
        let identity = copy
            .identity
            .as_ref()
            .filter(|it| it.lineage == current.lineage && !current.outdates(it));
        let Some(identity) = identity else { continue };
        let is_stray = copy.state == CopyState::Orphan && !evidence.volumes.contains(&copy.volume);
        if copy.volume != name && !is_stray {
            displaced.push(identity.clone());
        } else if !copy.is_in_trash() || !identity.is_same_state(&current) {
            rivals.push((other_host, copy));
        }
    }
    let is_confirmed = |other: &str| {
        let mut notes = evidence.report(host).into_iter().flat_map(|it| &it.departures);
        other == host
            || backup_hosts.contains(other)
            || notes.any(|it| it.target == other && it.identity.lineage == current.lineage)
    };
    if rivals.iter().any(|it| is_confirmed(it.0)) {
        rivals.sort_by_key(|it| !is_confirmed(it.0));
        let rivals = rivals.iter().map(|it| Candidate::local(it.0, it.1).to_string());
        let own = directory.map(|it| format!("{} (in use)", Candidate::local(host, it)));
        return Some(diverge(
            volume,
            SurveyRecord::default(),
            own.into_iter().chain(rivals).collect(),
        ));
    }
    if let Some(verdict) = report_unconfirmed(volume, &rivals) {
        return Some(verdict);
    }
    if named.is_none() && !displaced.is_empty() {
        // An undo has brought the PV back, in place of one that was made from its backup.
        current = successor(&current, &displaced, stamp);
    }
    let is_named = current.is_same_state(&named.unwrap_or_else(|| CopyIdentity::first(None, name)));
    (!is_named).then(|| Verdict {
        annotations: json!({ COPY_ANNOTATION: current.to_annotation() }),
        event: None,
    })
}

/// Returns `None` if the PV names the hosts of all these copies already.
fn report_unconfirmed(volume: &Value, copies: &[(&str, &HostCopy)]) -> Option<Verdict> {
    let known = meta::annotation(volume, UNCONFIRMED_ANNOTATION).unwrap_or_default();
    let mut hosts: BTreeSet<&str> = known.split_terminator(',').collect();
    let &(host, copy) = copies.iter().find(|it| !hosts.contains(it.0))?;
    hosts.extend(copies.iter().map(|it| it.0));
    let hosts = Vec::from_iter(hosts).join(",");
    let message = format!(
        "{} may have data that the volume lacks; see `kactor status`",
        Candidate::local(host, copy)
    );
    Some(Verdict {
        annotations: json!({ UNCONFIRMED_ANNOTATION: hosts }),
        event: Some(("Warning", "VolumeCopyFound", message)),
    })
}
