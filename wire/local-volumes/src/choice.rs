//! Chooses among the copies of one lineage. Whatever fills a volume without being told from where, asks `choose`.

use crate::identity::{CopyIdentity, Extent, Point, Version};

#[cfg(test)]
mod tests;

/// Among equal copies, an earlier variant is preferred, because it is quicker to use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Place {
    Directory { host: String, path: String },
    Trash { host: String, entry: String },
    Backup { id: String, has_guarantee: bool },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VolumeCopy {
    pub identity: CopyIdentity,
    pub place: Place,
}

/// Evidence that a host had a generation's directory: the PV, a backup that the host made, or a move to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sighting {
    pub identity: CopyIdentity,
    pub host: String,
    /// The host has not said what it holds, or lacks its disk, and the user has not given it up.
    pub is_open: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Choice<'a> {
    Use(&'a VolumeCopy),
    /// This host may have something newer than any known copy.
    WaitFor(&'a str),
    /// Each of these has something that the others lack, so the user must choose.
    Diverged(Vec<&'a VolumeCopy>),
    Nothing,
}

pub fn choose<'a>(copies: &'a [VolumeCopy], sightings: &'a [Sighting]) -> Choice<'a> {
    let is_settled = |seen: &CopyIdentity| {
        copies
            .iter()
            .any(|it| it.identity.outdates(seen) || it.identity.version() == seen.version())
    };
    if let Some(open) = sightings.iter().find(|it| it.is_open && !is_settled(&it.identity)) {
        return Choice::WaitFor(&open.host);
    }
    let all = wanted(copies, sightings);
    let mut candidates = newest(&all, sightings);
    if candidates.iter().any(|it| !has_guarantee(it)) {
        // Only the user can tell whether newer data that may be corrupt is better than older data that is not.
        let sound: Vec<&VolumeCopy> = all.iter().copied().filter(|it| has_guarantee(it)).collect();
        for copy in newest(&sound, sightings) {
            if !candidates.contains(&copy) {
                candidates.push(copy);
            }
        }
    }
    match candidates[..] {
        [] if copies.is_empty() => Choice::Nothing,
        [] => Choice::Diverged(all), // Edited identities can outdate each other.
        [only] => Choice::Use(only),
        _ => Choice::Diverged(candidates),
    }
}

/// Leaves out what the user's latest choice has rejected, unless there is nothing else.
fn wanted<'a>(copies: &'a [VolumeCopy], sightings: &[Sighting]) -> Vec<&'a VolumeCopy> {
    let is_latest = |seen: &&Sighting| {
        !copies.iter().any(|it| it.identity.generation.number > seen.identity.generation.number)
    };
    let latest: Vec<&Sighting> = sightings.iter().filter(is_latest).collect();
    let (rejected, wanted): (Vec<&VolumeCopy>, Vec<&VolumeCopy>) =
        copies.iter().partition(|copy| latest.iter().any(|it| it.identity.rejects(&copy.identity)));
    if wanted.is_empty() { rejected } else { wanted }
}

fn has_guarantee(copy: &VolumeCopy) -> bool {
    !matches!(copy.place, Place::Backup { has_guarantee: false, .. })
}

/// Returns the copies that nothing outdates, with one of each state.
fn newest<'a>(copies: &[&'a VolumeCopy], sightings: &[Sighting]) -> Vec<&'a VolumeCopy> {
    let mut states: Vec<(CopyIdentity, &VolumeCopy)> = Vec::new();
    for copy in copies {
        states.push((copy.identity.clone(), copy));
        let begun = sightings.iter().filter(|it| was_chosen_for(&copy.identity, &it.identity));
        states.extend(begun.map(|it| (it.identity.copied_at(Point(0)), *copy)));
    }
    let is_outdated = |state: &CopyIdentity| states.iter().any(|it| it.0.outdates(state));
    let mut heads: Vec<&VolumeCopy> =
        states.iter().filter(|it| !is_outdated(&it.0)).map(|it| it.1).collect();
    heads.sort_by(|a, b| a.place.cmp(&b.place));
    let mut distinct: Vec<&VolumeCopy> = Vec::new();
    for head in heads {
        // Two directories that each claim all of a generation, as on a cloned disk, may both have been written to.
        let is_same = |it: &&VolumeCopy| {
            it.identity.version() == head.identity.version() && head.identity.extent != Extent::All
        };
        if !distinct.iter().any(is_same) {
            distinct.push(head);
        }
    }
    distinct
}

/// Whether `later` began with `copy` in place of newer data. The copy then counts as the first state of `later`, so
/// that losing its directory does not bring back what the user has rejected.
fn was_chosen_for(copy: &CopyIdentity, later: &CopyIdentity) -> bool {
    let is_inherited =
        |it: &Version| *it == copy.version() || copy.generation.ancestors.contains(it);
    copy.extent != Extent::All
        && later.generation.source == Some(copy.version())
        && !later.generation.ancestors.iter().all(is_inherited)
}
