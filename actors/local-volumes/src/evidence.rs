//! What is known about the copies of volumes, and which of them belong to one PV. Pure functions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kactor_json::Value;
use kactor_model::volume_transfer::volume_path;
use kactor_model::{json, meta};
use kactor_protocol::Timestamp;
use kactor_protocol::node_calls::ClusterIds;
use kactor_text::format::format_bytes;
use kactor_volume_model::backup::Backup;
use kactor_volume_model::choice::{Choice, Place, Sighting, VolumeCopy, choose};
use kactor_volume_model::commands::BackupListing;
use kactor_volume_model::identity::{CopyIdentity, Extent, Point};
use kactor_volume_model::records::{BackupRecord, host_of};
use kactor_volume_model::report::{CopyState, HostCopy, HostReport};
use kactor_volume_model::survey::SurveyRecord;
use kactor_volume_model::tags::{STORE_TAG, VOLUME_TAG};

#[derive(Debug, Clone)]
pub enum HostAnswer {
    Report(HostReport),
    /// It runs kactor 0.2, which cannot report its copies.
    Unsupported,
    /// With the error.
    Silent(String),
}

#[derive(Debug, Clone, Default)]
pub struct Evidence {
    pub hosts: BTreeMap<String, HostAnswer>,
    /// The hosts that the user has given up with the last snapshot restore.
    pub replaced: BTreeSet<String>,
    /// The PVs that keep their data. Their copies are never given to another PV.
    pub volumes: BTreeSet<String>,
    /// Those of one PVC's name, oldest first.
    pub backups: Vec<Backup>,
    /// Whether `backups` are from a listing. Otherwise nothing is known about them.
    pub is_listed: bool,
    /// The IDs of further backups of that name, of unknown age.
    pub unreadable: Vec<String>,
    /// When the last verified backup of each PV started, by the PV's name.
    pub last_successes: BTreeMap<String, Timestamp>,
    pub cluster: Option<ClusterIds>,
}

/// A copy from which a volume could get its data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// `None` if nothing says what it holds. Only the user can choose such a copy.
    pub identity: Option<CopyIdentity>,
    pub source: CopySource,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopySource {
    Local { host: String, copy: Box<HostCopy> },
    Backup(Box<Backup>),
}

/// A [`Choice`] among candidates.
pub enum Selection<'a> {
    Use(&'a Candidate),
    WaitFor(String),
    Diverged(Vec<&'a Candidate>),
    Nothing,
}

/// Whether the PV's claim is gone. A bound PV that is merely marked for deletion is still in use.
pub fn is_released(volume: &Value) -> bool {
    match json::text(volume, "status.phase") {
        "Released" | "Failed" => true,
        "Bound" => false,
        _ => meta::is_terminating(volume),
    }
}

pub fn is_ready(node: &Value) -> bool {
    json::list(node, "status.conditions")
        .iter()
        .any(|it| it["type"] == "Ready" && it["status"] == "True")
}

/// Whether this is the directory that the PV's pods would mount. A host may not yet know a PV that was just restored.
pub fn is_directory_of(volume: &Value, host: &str, copy: &HostCopy) -> bool {
    copy.volume == meta::name(volume)
        && host == host_of(volume)
        && (copy.state == CopyState::Assigned || copy.path == volume_path(volume))
}

pub fn select<'a>(candidates: &'a [Candidate], sightings: &[Sighting]) -> Selection<'a> {
    let (known, copies): (Vec<&'a Candidate>, Vec<VolumeCopy>) = candidates
        .iter()
        .filter_map(|it| {
            Some((it, VolumeCopy { identity: it.identity.clone()?, place: it.place() }))
        })
        .unzip();
    let index = |copy: &VolumeCopy| {
        copies.iter().position(|it| it.place == copy.place).expect("the choice is among the copies")
    };
    match choose(&copies, sightings) {
        Choice::Use(copy) => Selection::Use(known[index(copy)]),
        Choice::WaitFor(host) => Selection::WaitFor(host.to_owned()),
        Choice::Diverged(heads) => {
            Selection::Diverged(heads.into_iter().map(|it| known[index(it)]).collect())
        }
        Choice::Nothing => Selection::Nothing,
    }
}

impl HostAnswer {
    /// Whether the host says that the disk with the PV's directory has failed.
    pub fn has_failed_disk(&self, volume: &Value) -> bool {
        let Self::Report(report) = self else { return false };
        report.missing_disks.iter().any(|it| it.has_failed_for(volume_path(volume)))
    }

    pub fn of_response(code: u16, body: &[u8]) -> Self {
        match code {
            200 => serde_json::from_slice(body)
                .map_or_else(|it| Self::Silent(it.to_string()), Self::Report),
            // The API server's own errors, such as that there is no such node, are JSON.
            404 | 405 if !body.starts_with(b"{") => Self::Unsupported,
            _ => {
                let (status, text) =
                    (kactor_json::parse(body).unwrap_or_default(), String::from_utf8_lossy(body));
                Self::Silent(status["message"].as_str().unwrap_or(text.trim()).to_owned())
            }
        }
    }
}

impl Evidence {
    pub fn new(hosts: BTreeMap<String, HostAnswer>, volumes: &[Value]) -> Self {
        let kept = volumes.iter().filter(|it| {
            !is_released(it) || json::text(it, "spec.persistentVolumeReclaimPolicy") == "Retain"
        });
        let last_success =
            |it: &Value| Some((meta::name(it).to_owned(), BackupRecord::of(it)?.last_success?));
        Self {
            hosts,
            last_successes: volumes.iter().filter_map(last_success).collect(),
            volumes: kept.map(|it| meta::name(it).to_owned()).collect(),
            ..Self::default()
        }
    }

    pub fn with_backups(self, listing: BackupListing) -> Self {
        Self {
            backups: listing.backups,
            is_listed: true,
            unreadable: listing.unreadable,
            cluster: listing.cluster,
            ..self
        }
    }

    /// Why the newest backup of the PV with this name may not be among `backups`. The text is untrusted.
    pub fn backup_gap(&self, volume: &str) -> Option<String> {
        if let Some(id) = self.unreadable.first() {
            return Some(format!(
                "a backup that may be the newest is damaged (snapshots/{id} in the repository)"
            ));
        }
        let time = *self.last_successes.get(volume)?;
        // Retention deletes a backup only for a later one, which a later PV of the lineage may have made.
        let is_later = |it: &Backup| {
            it.time >= time
                && (it.tag(VOLUME_TAG) == Some(volume)
                    || it.identity().is_some_and(|it| it.generation.number > 0))
        };
        (!self.backups.iter().any(is_later))
            .then(|| format!("the backup of {time} is missing from the repository"))
    }

    /// [`Self::backup_gap`] for the PV that has made `backup`.
    pub fn backup_gap_after(&self, backup: &Backup) -> Option<String> {
        self.backup_gap(backup.tag(VOLUME_TAG).unwrap_or_default())
    }

    pub fn report(&self, host: &str) -> Option<&HostReport> {
        match self.hosts.get(host)? {
            HostAnswer::Report(report) => Some(report),
            _ => None,
        }
    }

    /// Whether the PV's host is up, but cannot read its disk.
    pub fn has_failed_disk(&self, volume: &Value) -> bool {
        self.hosts.get(host_of(volume)).is_some_and(|it| it.has_failed_disk(volume))
    }

    pub fn runs_0_2(&self, host: &str) -> bool {
        matches!(self.hosts.get(host), Some(HostAnswer::Unsupported))
    }

    /// Whether the host has said all that it holds.
    pub fn is_known(&self, host: &str) -> bool {
        self.report(host).is_some_and(|it| it.missing_disks.is_empty())
    }

    /// The hosts that may hide a newer copy of any volume, because a takeover needs no other host's knowledge.
    /// One of 0.2 is left out, or a mixed cluster could not be restored.
    pub fn missing_hosts(&self) -> impl Iterator<Item = &str> {
        let hosts = self.hosts.keys().map(String::as_str);
        hosts.filter(move |&it| {
            !self.is_known(it) && !self.runs_0_2(it) && !self.replaced.contains(it)
        })
    }

    /// All directories and trash entries, each with its host.
    pub fn copies(&self) -> impl Iterator<Item = (&str, &HostCopy)> {
        self.hosts.keys().flat_map(move |host| {
            self.report(host)
                .into_iter()
                .flat_map(|it| &it.copies)
                .map(move |it| (host.as_str(), it))
        })
    }

    pub fn directory(&self, volume: &Value) -> Option<&HostCopy> {
        let host = host_of(volume);
        self.report(host)?.copies.iter().find(|it| is_directory_of(volume, host, it))
    }

    /// The generation that the PV stands for. A PV that came back from the trash does not name it at first.
    pub fn current(&self, volume: &Value) -> CopyIdentity {
        let name = meta::name(volume);
        let first = || {
            let labels =
                self.copies().filter(|it| it.1.volume == name).map(|it| it.1.identity.clone());
            let backups = self.backups.iter().filter(|it| it.tag(VOLUME_TAG) == Some(name));
            let known = labels.chain(backups.map(Backup::tagged_identity)).flatten().next();
            CopyIdentity::first(
                self.cluster_uid(),
                known.as_ref().map_or(name, |it| it.lineage.as_str()),
            )
        };
        let named = CopyIdentity::of(volume).or_else(|| self.directory(volume)?.identity.clone());
        CopyIdentity { extent: Extent::All, ..named.unwrap_or_else(first) }
    }

    /// The PV as evidence of a directory for which nobody waits.
    pub fn lost_directory(&self, volume: &Value) -> Sighting {
        Sighting {
            identity: self.current(volume),
            host: host_of(volume).to_owned(),
            is_open: false,
        }
    }

    /// Whether a PV or another copy has taken the place of this one.
    pub fn is_outdated(&self, copy: &HostCopy, named: &[CopyIdentity]) -> bool {
        let labels = self.copies().filter_map(|it| it.1.identity.as_ref());
        copy.identity.as_ref().is_some_and(|own| labels.chain(named).any(|it| it.outdates(own)))
    }

    pub fn cluster_uid(&self) -> Option<String> {
        self.cluster.as_ref().map(|it| it.uid.clone())
    }

    /// The directories, trash entries and backups of the PV's lineage. A directory without a label counts as the PV's
    /// generation only on its own host, and on `heir`, which the user has put in that host's place.
    pub fn candidates(&self, volume: &Value, heir: Option<&str>) -> Vec<Candidate> {
        let (name, current) = (meta::name(volume), self.current(volume));
        let mut candidates = Vec::new();
        for (host, copy) in self.copies() {
            let identity =
                copy.identity.as_ref().filter(|it| it.lineage == current.lineage).cloned();
            if copy.volume != name && (identity.is_none() || self.volumes.contains(&copy.volume)) {
                continue;
            }
            let is_adopted = copy.identity.is_none()
                && (is_directory_of(volume, host, copy)
                    || (heir == Some(host) && !copy.is_in_trash()));
            let identity = if is_adopted { Some(current.clone()) } else { identity };
            candidates.push(Candidate { identity, ..Candidate::local(host, copy) });
        }
        candidates.extend(self.own_backups(volume));
        candidates
    }

    /// The backups of the PV's lineage, oldest first.
    pub fn own_backups(&self, volume: &Value) -> Vec<Candidate> {
        let (current, host) = (self.current(volume), host_of(volume));
        let mut latest = CopyIdentity::first(None, &current.lineage);
        let mut candidates: Vec<Candidate> = Vec::new();
        for backup in &self.backups {
            let is_own = backup.is_of(meta::name(volume), json::text(volume, "spec.claimRef.uid"))
                || backup.tag(VOLUME_TAG) == Some(current.lineage.as_str());
            match backup.tagged_identity() {
                Some(identity) if identity.lineage == current.lineage => latest = identity,
                // In a mixed cluster and after a rollback, kactor 0.2 backs up later generations too.
                None if is_own => {
                    let extent = Extent::UpTo(Point(backup.time.0));
                    let previous = candidates.last().and_then(Candidate::as_backup);
                    let has_taken_over = previous.is_some_and(|it| it.hostname != host)
                        && current.generation.source.is_some_and(|it| it.extent < extent);
                    if backup.hostname == host
                        && (has_taken_over || self.runs_0_2(host))
                        && current.outdates(&latest)
                    {
                        latest = current.clone();
                    }
                    latest.extent = extent;
                }
                _ => continue,
            }
            candidates
                .push(Candidate { identity: Some(latest.clone()), ..Candidate::backup(backup) });
        }
        self.without_side_branches(volume, &current, candidates)
    }

    /// Leaves out the backups that a trial cluster or another PV has made while this PV went on.
    fn without_side_branches(
        &self,
        volume: &Value,
        current: &CopyIdentity,
        mut backups: Vec<Candidate>,
    ) -> Vec<Candidate> {
        let is_known = |it: &Candidate| it.identity.as_ref().is_some_and(|it| current.outdates(it));
        let maker = |it: &Candidate| {
            [STORE_TAG, VOLUME_TAG]
                .map(|tag| it.as_backup().and_then(|it| it.tag(tag)).map(str::to_owned))
        };
        let Some(home) = backups.iter().rfind(|it| is_known(it)).map(maker) else { return backups };
        let last =
            backups.iter().rfind(|it| maker(it) == home).cloned().expect("one has that maker");
        // A PV in use names its latest generation. One from a snapshot may not.
        let is_up_to_date = self.hosts.contains_key(host_of(volume))
            && SurveyRecord::of(volume).is_none()
            && home
                == [
                    self.cluster.as_ref().map(|it| it.store.clone()),
                    Some(meta::name(volume).to_owned()),
                ];
        let mut is_earlier = true;
        backups.retain_mut(|it| {
            is_earlier &= *it != last;
            if is_known(it) || maker(it) == home || last.outdates(it) {
                return true;
            }
            if is_earlier
                && !is_up_to_date
                && it.outdates(&last)
                && let Some(identity) = &mut it.identity
            {
                // The identities and the clocks disagree, so the user must choose.
                let generation = last.identity.as_ref().map(|it| it.generation.id);
                identity.generation.ancestors.retain(|it| Some(it.generation) != generation);
                return true;
            }
            !is_up_to_date && !is_earlier
        });
        backups
    }

    /// If another restore of the cluster has made the backup `chosen`, returns the last backup of the cluster that the
    /// PV comes from. Only the user knows whether that restore was a trial or took the cluster's place.
    pub fn before_other_restore<'a>(
        &self,
        volume: &Value,
        candidates: &'a [Candidate],
        chosen: &Candidate,
    ) -> Option<&'a Candidate> {
        fn store(candidate: &Candidate) -> Option<&str> {
            candidate.as_backup()?.tag(STORE_TAG)
        }
        let (current, maker) = (self.current(volume), store(chosen)?);
        let is_known = |it: &Candidate| it.identity.as_ref().is_some_and(|it| current.outdates(it));
        if is_known(chosen) || self.cluster.as_ref().is_some_and(|it| it.store == maker) {
            return None;
        }
        // Retention may have deleted all that the PV knows.
        let known = candidates.iter().rev().filter(|it| is_known(it));
        let home = known.chain(candidates).find_map(store).filter(|it| *it != maker)?;
        candidates.iter().rfind(|it| store(it) == Some(home))
    }

    /// Like [`select`], but a backup that may be a trial's needs the user's choice.
    pub fn select_for<'a>(
        &self,
        volume: &Value,
        candidates: &'a [Candidate],
        sightings: &[Sighting],
    ) -> Selection<'a> {
        match select(candidates, sightings) {
            Selection::Use(chosen) => match self.before_other_restore(volume, candidates, chosen) {
                Some(earlier) => Selection::Diverged(vec![earlier, chosen]),
                None => Selection::Use(chosen),
            },
            other => other,
        }
    }

    /// Whether this cluster made the backup. `None` if the host that listed it does not know its cluster.
    pub fn is_ours(&self, backup: &Backup) -> Option<bool> {
        let ClusterIds { uid, store } = self.cluster.as_ref()?;
        if let Some(cluster) = backup.tagged_identity().and_then(|it| it.cluster) {
            return Some(cluster == *uid);
        }
        // 0.2 recorded only the store's ID, which a snapshot restore changes.
        let is_known =
            |name: &str| self.volumes.contains(name) || self.copies().any(|it| it.1.volume == name);
        Some(
            backup.tag(STORE_TAG) == Some(store.as_str())
                || backup.tag(VOLUME_TAG).is_some_and(is_known),
        )
    }
}

impl Candidate {
    pub fn local(host: &str, copy: &HostCopy) -> Self {
        let source = CopySource::Local { host: host.to_owned(), copy: Box::new(copy.clone()) };
        Self { identity: copy.identity.clone(), source }
    }

    pub fn backup(backup: &Backup) -> Self {
        Self { identity: backup.identity(), source: CopySource::Backup(Box::new(backup.clone())) }
    }

    pub fn as_backup(&self) -> Option<&Backup> {
        match &self.source {
            CopySource::Backup(backup) => Some(backup.as_ref()),
            CopySource::Local { .. } => None,
        }
    }

    pub fn as_local(&self) -> Option<(&str, &HostCopy)> {
        match &self.source {
            CopySource::Local { host, copy } => Some((host.as_str(), copy.as_ref())),
            CopySource::Backup(_) => None,
        }
    }

    pub fn is_directory_of(&self, volume: &Value) -> bool {
        self.as_local().is_some_and(|(host, copy)| is_directory_of(volume, host, copy))
    }

    pub fn outdates(&self, other: &Self) -> bool {
        self.identity.as_ref().zip(other.identity.as_ref()).is_some_and(|(a, b)| a.outdates(b))
    }

    fn place(&self) -> Place {
        match &self.source {
            CopySource::Local { host, copy } if copy.is_in_trash() => {
                Place::Trash { host: host.clone(), entry: copy.path.clone() }
            }
            CopySource::Local { host, copy } => {
                Place::Directory { host: host.clone(), path: copy.path.clone() }
            }
            CopySource::Backup(it) => {
                Place::Backup { id: it.id.clone(), has_guarantee: it.has_guarantee() }
            }
        }
    }
}

/// Includes the ID that `kactor volume use` takes. The text is untrusted.
impl fmt::Display for Candidate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.source {
            CopySource::Local { host, copy } => {
                let kind = if copy.is_in_trash() { "trash entry" } else { "directory" };
                write!(f, "{kind} {} of {host}", copy.id(host))
            }
            CopySource::Backup(backup) => {
                let size = backup.bytes.map_or_else(|| "size unknown".to_owned(), format_bytes);
                let flaw = if backup.has_guarantee() { "" } else { ", no guarantee" };
                write!(f, "backup {} of {} ({size}{flaw})", backup.short_id(), backup.time)
            }
        }
    }
}
