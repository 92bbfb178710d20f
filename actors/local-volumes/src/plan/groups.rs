//! Restores the claims of a pod together, and from one instant.

use kactor_json::{Value, json};
use kactor_model::meta;
use kactor_model::well_known::RESTORE_ANNOTATION;
use kactor_protocol::Timestamp;
use kactor_volume_model::backup::Backup;
use kactor_volume_model::records::{RestoreOrder, claim_of, claims_of, host_of};

use super::{Stamp, VolumePlan, replace, with_order};
use crate::evidence::{Candidate, Evidence, is_released};

#[cfg(test)]
mod tests;

/// What a volume would get if it were restored alone.
#[derive(Debug, Clone)]
pub struct PlannedVolume {
    pub volume: Value,
    /// With the backups of its claim.
    pub evidence: Evidence,
    pub plan: VolumePlan,
    /// The user has named its backup.
    pub is_pinned: bool,
}

#[derive(Debug)]
pub struct GroupPlan {
    pub volumes: Vec<PlannedVolume>,
    /// What the user should know about the instants. The texts are untrusted.
    pub notes: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "PVCs {claims} were backed up together, but have no backups of one instant; choose for each with `kactor volume \
     restore PVC --backup ID`, and add `--host NAME` if its host is down"
)]
pub struct NoCommonInstant {
    claims: String,
}

impl PlannedVolume {
    fn backup(&self) -> Option<&Backup> {
        let id = self.plan.order.as_ref()?.backup.as_ref()?;
        self.evidence.backups.iter().find(|it| it.id == *id)
    }

    pub(super) fn gets_backup_of(&self, claim: &str, time: Timestamp) -> bool {
        claim_of(&self.volume).name == claim && self.backup().is_some_and(|it| it.time == time)
    }

    /// Whether its backup was made together with one of `other`.
    fn names(&self, other: &Self) -> bool {
        let (own, other) = (claim_of(&self.volume), claim_of(&other.volume));
        own.namespace == other.namespace
            && self.backup().is_some_and(|it| it.companions().contains(&other.name.as_str()))
    }

    /// The backup that it would get, or one that led to it, if that is of this time and has a guarantee.
    fn backup_at(&self, time: Timestamp) -> Option<Candidate> {
        let backups = self.evidence.own_backups(&self.volume);
        let planned = backups.iter().find(|it| it.as_backup() == self.backup())?;
        // An unfinished restore keeps its backup.
        let is_fixed = self.is_pinned || self.plan.chosen.is_none();
        let is_earlier = |other: &Candidate| {
            let identities = planned.identity.as_ref().zip(other.identity.as_ref());
            identities.is_some_and(|(own, other)| own.outdates(other) && !own.rejects(other))
        };
        let mut allowed =
            backups.iter().filter(|it| *it == planned || (!is_fixed && is_earlier(it)));
        allowed
            .find(|it| it.as_backup().is_some_and(|it| it.time == time && it.has_guarantee()))
            .cloned()
    }

    fn take_instead(&mut self, backup: Candidate, stamp: Stamp) -> anyhow::Result<()> {
        let Some(before) = self.plan.order.clone() else { return Ok(()) };
        self.plan = replace(&self.evidence, &self.volume, backup, &before.host, stamp)?;
        if let Some(order) = self.plan.order.clone().filter(|_| before.only_if_missing) {
            let order = RestoreOrder { only_if_missing: true, ..order };
            self.plan = with_order(&self.volume, self.plan.chosen.take(), order)?;
        }
        Ok(())
    }
}

fn share_a_pod(pods: &[Value], volume: &Value, other: &Value) -> bool {
    let (own, other) = (claim_of(volume), claim_of(other));
    own.namespace == other.namespace
        && pods
            .iter()
            .filter(|pod| meta::namespace(pod) == own.namespace)
            .map(claims_of)
            .any(|claims| claims.contains(&own.name) && claims.contains(&other.name))
}

/// Splits the items into the sets that are related, directly or through others. The first item stays the first.
fn connected<T>(mut items: Vec<T>, are_related: impl Fn(&T, &T) -> bool) -> Vec<Vec<T>> {
    let mut sets = Vec::new();
    while !items.is_empty() {
        let mut set = vec![items.remove(0)];
        while let Some(at) = items.iter().position(|item| {
            set.iter().any(|member| are_related(member, item) || are_related(item, member))
        }) {
            set.push(items.remove(at));
        }
        sets.push(set);
    }
    sets
}

/// The other PVs among `volumes` that must leave the host with this one, or its pods could run nowhere.
pub fn companions<'a>(
    planned: &'a PlannedVolume,
    volumes: &'a [Value],
    pods: &[Value],
) -> Vec<&'a Value> {
    let (own, namespace) = (&planned.volume, claim_of(&planned.volume).namespace);
    let neighbors = volumes.iter().filter(|it| {
        meta::name(it) != meta::name(own)
            && host_of(it) == host_of(own)
            && claim_of(it).namespace == namespace
            && !is_released(it)
    });
    // A workload that was scaled down has no pod that shows it.
    let backed_up_with = planned.backup().map(Backup::companions).unwrap_or_default();
    let are_related = |volume: &&Value, other: &&Value| {
        share_a_pod(pods, volume, other)
            || (meta::name(volume) == meta::name(own)
                && backed_up_with.contains(&claim_of(other).name.as_str()))
    };
    let sets = connected(std::iter::once(own).chain(neighbors).collect(), are_related);
    sets.into_iter().next().unwrap_or_default().into_iter().skip(1).collect()
}

/// Splits the volumes into those that belong together.
pub fn group(planned: Vec<PlannedVolume>, pods: &[Value]) -> Vec<Vec<PlannedVolume>> {
    connected(planned, |own, other| {
        own.names(other) || share_a_pod(pods, &own.volume, &other.volume)
    })
}

/// Gives the volumes of a group backups of one instant, and lets those that fail over wait for each other.
pub fn coordinate(group: Vec<PlannedVolume>, stamp: Stamp) -> anyhow::Result<GroupPlan> {
    let (mut volumes, mut notes) = (Vec::new(), Vec::new());
    let sets = connected(group, PlannedVolume::names);
    if sets.len() > 1 {
        notes.push(format!(
            "PVCs {} belong to one pod but were not all backed up together, so their data is of different instants",
            claim_names(sets.iter().flatten())
        ));
    }
    for mut set in sets {
        notes.extend(align(&mut set, stamp)?);
        volumes.extend(set);
    }
    link(&mut volumes);
    Ok(GroupPlan { volumes, notes })
}

fn claim_names<'a>(volumes: impl Iterator<Item = &'a PlannedVolume>) -> String {
    Vec::from_iter(volumes.map(|it| claim_of(&it.volume).to_string())).join(", ")
}

/// Goes back to the last common instant of volumes that were backed up together, and says what that leaves out.
fn align(set: &mut [PlannedVolume], stamp: Stamp) -> anyhow::Result<Vec<String>> {
    let planned_times: Vec<Timestamp> =
        set.iter().filter_map(|it| Some(it.backup()?.time)).collect();
    // A directory or a trash entry has no instant that could be compared.
    if planned_times.len() < set.len() || planned_times.windows(2).all(|it| it[0] == it[1]) {
        return Ok(Vec::new());
    }
    let mut times: Vec<Timestamp> = set[0].evidence.backups.iter().map(|it| it.time).collect();
    times.sort_unstable();
    let common = times.into_iter().rev().find_map(|time| {
        let backups: Option<Vec<Candidate>> = set.iter().map(|it| it.backup_at(time)).collect();
        Some((time, backups?))
    });
    let (time, backups) =
        common.ok_or_else(|| NoCommonInstant { claims: claim_names(set.iter()) })?;
    let mut notes = Vec::new();
    for (member, backup) in set.iter_mut().zip(backups) {
        let Some(newer) = member.backup().filter(|it| it.time != time) else { continue };
        notes.push(format!(
            "{} does not get its newer {}, because {time} is the last instant that all claims of its pod have",
            claim_of(&member.volume),
            Candidate::backup(newer)
        ));
        member.take_instead(backup, stamp)?;
    }
    Ok(notes)
}

/// Names in each failover the others that go to the same host.
fn link(volumes: &mut [PlannedVolume]) {
    let destination = |planned: &PlannedVolume| {
        let order = planned.plan.order.as_ref().filter(|it| it.failover.is_some())?;
        Some((meta::name(&planned.volume).to_owned(), order.host.clone()))
    };
    let destinations: Vec<(String, String)> = volumes.iter().filter_map(destination).collect();
    for PlannedVolume { volume, plan, .. } in volumes {
        let Some(order) = &mut plan.order else { continue };
        let Some(failover) = &mut order.failover else { continue };
        let others = destinations
            .iter()
            .filter(|(name, host)| name != meta::name(volume) && *host == order.host);
        failover.companions = others.map(|(name, _)| name.clone()).collect();
        plan.annotations[RESTORE_ANNOTATION] = json!(order.to_annotation());
    }
}
