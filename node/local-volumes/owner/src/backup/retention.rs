//! How much of a repository a new backup verifies, and which older backups it displaces.

use std::collections::{BTreeMap, BTreeSet};

use kactor_protocol::Timestamp;
use kactor_volume_model::backup::{Backup, Verification};
use kactor_volume_model::tags::STORE_TAG;

use crate::ports::Retention;

/// An hour and a day.
const PERIODS_SECONDS: [u64; 2] = [3600, 24 * 3600];

/// Backups by the name of their PVC, oldest first.
pub(super) type Listings = BTreeMap<String, Vec<Backup>>;

/// For each group that the claim was in, the ID of its part of the last instant that all members have.
pub(super) fn last_common(backups: &[Backup], newest: &Backup, others: &Listings) -> Vec<String> {
    let mut last = BTreeMap::new();
    for backup in backups.iter().filter(|it| it.tag(STORE_TAG) == newest.tag(STORE_TAG)) {
        let group = BTreeSet::from_iter(backup.companions());
        let has_part = |name: &&str| {
            others.get(*name).into_iter().flatten().any(|it| it.is_same_instant(backup))
        };
        if !group.is_empty() && group.iter().all(has_part) {
            last.insert(group, backup.id.clone());
        }
    }
    last.into_values().collect()
}

/// Returns the IDs to delete. A backup displaces only backups of its own store whose data it has superseded.
/// `backups` are oldest first, and `ordered` are the IDs that restores have chosen. `spares_0_2` is for backups
/// that 0.2 would not have made, which must not displace those that it did make.
pub(super) fn expired(
    backups: &[Backup],
    newest: &Backup,
    ordered: &[String],
    retention: Retention,
    spares_0_2: bool,
) -> Vec<String> {
    let Some(current) = newest.tagged_identity() else { return Vec::new() };
    let is_superseded = |it: &&Backup| {
        // A restored cluster may be a trial, so it spares the backups from before its restore.
        it.tag(STORE_TAG) == newest.tag(STORE_TAG)
            && it
                .identity()
                .is_some_and(|it| current.outdates(&it) && !current.has_forked_from(&it))
    };
    let mut older: Vec<&Backup> = backups.iter().rev().filter(is_superseded).collect();
    // The times may come from different clocks.
    older.sort_by_cached_key(|it| {
        std::cmp::Reverse(it.identity().map(|it| (it.generation.number, it.extent)))
    });
    let history = Vec::from_iter([newest].into_iter().chain(older.iter().copied()));
    let last_guaranteed = history.iter().copied().find(|it| it.has_guarantee());
    let tiers = PERIODS_SECONDS.map(|it| first_of_periods(&history, it, retention.n_periods));
    // Data that was restored without a guarantee may be torn, and so may every later backup of it.
    let mut fallbacks = Vec::new();
    for (at, backup) in older.iter().enumerate().filter(|it| !it.1.has_guarantee()) {
        if backup.identity().is_some_and(|it| current.generation.contents.contains(&it.version())) {
            fallbacks.push(*backup);
            fallbacks.extend(older[at..].iter().find(|it| it.has_guarantee()));
        }
    }
    let is_needed = |it: &Backup| {
        last_guaranteed.iter().chain(&fallbacks).any(|kept| kept.id == it.id)
            || tiers.iter().any(|tier| tier.contains(it.id.as_str()))
            || ordered.contains(&it.id)
            || (spares_0_2 && it.tagged_identity().is_none())
            || it.identity().map(|it| it.version()) == current.generation.source
    };
    let surplus = older.into_iter().skip(retention.n_newest.saturating_sub(1));
    surplus.filter(|it| !is_needed(it)).map(|it| it.id.clone()).collect()
}

/// The IDs of the first backup of each of the last `count` periods that have one, so that a frequent schedule reaches
/// as far back as a rare one. One with a guarantee is preferred. `history` is newest first.
fn first_of_periods<'a>(history: &[&'a Backup], seconds: u64, count: usize) -> BTreeSet<&'a str> {
    let mut firsts = BTreeMap::<u64, &Backup>::new();
    for backup in history.iter().copied() {
        let period = backup.time.seconds() / seconds;
        let is_better = match firsts.get(&period) {
            Some(later) => backup.has_guarantee() || !later.has_guarantee(),
            None => firsts.len() < count,
        };
        if is_better {
            firsts.insert(period, backup);
        }
    }
    firsts.into_values().map(|it| it.id.as_str()).collect()
}

/// A backup counts as verified only if the PV's record knows it: a verification that found damage may have gone
/// unrecorded, and the record is lost when a PVC is created again.
pub(super) fn verification(
    backups: &[Backup],
    newest: &str,
    last_success: Option<Timestamp>,
    percent: u8,
) -> Verification {
    let earlier = || backups.iter().filter(|it| it.id != newest && it.tag(STORE_TAG).is_some());
    // The first one since the last success began is that success.
    let verified = last_success.and_then(|time| earlier().find(|it| it.time >= time));
    let n_since = earlier().filter(|it| last_success.is_none_or(|time| it.time >= time)).count();
    match percent {
        // Retention may keep an unverified backup in place of a verified one, so its data is read too.
        _ if n_since > usize::from(verified.is_some()) => Verification::AllData,
        0 => Verification::Structure,
        100.. => Verification::AllData,
        _ => Verification::Added {
            backup: newest.to_owned(),
            since: verified.map(|it| it.id.clone()),
            percent,
        },
    }
}

#[cfg(test)]
mod tests {
    use kactor_volume_model::backup::Consistency;
    use kactor_volume_model::identity::{CopyIdentity, GenerationId, Point};
    use kactor_volume_model::tags::{HOOKS_TAG, backup_tags};

    use super::*;

    /// The ID is a letter for its kind, and its time.
    fn backup(id: &str) -> Backup {
        let (kind, time) = (&id[..1], id[1..].parse().unwrap());
        let first =
            |cluster: &str, lineage: &str| CopyIdentity::first(Some(cluster.to_owned()), lineage);
        let own = first("c", "a");
        let identity = match kind {
            "c" => first("other", "a"),
            "v" => first("c", "other"),
            "r" => own.copied_at(Point(2)).succeed(GenerationId(1), &[&own]),
            "t" => own.copied_at(Point(2)).succeed(GenerationId(2), &[]),
            "b" => own.branch(GenerationId(3), Point(2), &[]),
            _ => own,
        };
        let store = if matches!(kind, "c" | "s" | "x") { "earlier" } else { "store" };
        let mut tags = backup_tags(&identity.copied_at(Point(time)), store, "a", "1");
        match kind {
            "o" | "x" => tags.truncate(3),
            "m" => tags.clear(),
            "h" => tags.push(HOOKS_TAG.to_owned()),
            _ => {}
        }
        Backup {
            id: id.to_owned(),
            time: Timestamp(time),
            hostname: String::new(),
            tags,
            description: None,
            bytes: None,
            files: 0,
            consistency: Some(if matches!(kind, "l" | "h") {
                Consistency::Live
            } else {
                Consistency::Frozen
            }),
        }
    }

    #[test]
    fn backup_displaces_only_what_it_supersedes_and_nothing_needs() {
        for (case, ids, retention, expected) in [
            ("the oldest go", "g1 g2 g3 g4", 2, "g2 g1"),
            ("the clock was set back", "g3 g1 g2 g4", 2, "g2 g1"),
            ("live ones spare the last good one", "g1 g2 l3 l4 l5", 2, "l3 g1"),
            ("a good one displaces it", "g1 l2 g3", 1, "l2 g1"),
            ("hooks are a guarantee", "g1 h2 l3", 1, "g1"),
            ("an order names g7", "g6 g7 g8", 1, "g6"),
            ("another cluster, another volume, made by hand", "c1 v2 m3 g4", 1, ""),
            ("from before a snapshot restore", "s1 g2", 1, ""),
            ("0.2, in this store and in an unknown one", "o1 x2 g3", 1, "o1"),
            ("inherited settings spare 0.2", "o1 g2 g3", 1, "g2"),
            ("a restore keeps its source", "g1 g2 g3 r4", 1, "g3 g1"),
            ("and the good one before a live source", "g0 g1 l2 r4", 1, "g0"),
            ("a takeover spares what has diverged", "g1 g2 g3 r4 t5", 1, "g1"),
            ("a branch spares the one that it has left", "g1 g2 g3 g4 b5 b6", 1, "b5 g2 g1"),
            ("the lost host spares the takeover", "t3 g4", 1, ""),
        ] {
            let backups: Vec<Backup> = ids.split(' ').map(backup).collect();
            let (newest, spares_0_2) = (backups.last().unwrap(), case.starts_with("inherited"));
            let retention = Retention { n_newest: retention, n_periods: 0 };
            let found = expired(&backups, newest, &["g7".to_owned()], retention, spares_0_2);
            assert_eq!(found.join(" "), expected, "{case}");
        }
    }

    #[test]
    fn frequent_schedule_reaches_as_far_back_as_a_daily_one() {
        const MINUTE_MS: u64 = 60_000;
        // The last backup is at 02:00 of the fifth day. `live` has no guarantee. The times are in minutes.
        for (interval, live, count, expected) in [
            (1440, None, 3, &[3000, 4440, 5880][..]),
            (20, None, 3, &[2880, 4320, 5760, 5820, 5840, 5860, 5880]),
            (20, Some(4320), 3, &[2880, 4340, 5760, 5820, 5840, 5860, 5880]),
            (20, None, 1, &[5880]),
        ] {
            let mut kept: Vec<Backup> = Vec::new();
            for minute in (120..=5880_u64).step_by(interval) {
                let kind = if live == Some(minute) { "l" } else { "g" };
                let newest = backup(&format!("{kind}{}", minute * MINUTE_MS));
                kept.push(newest.clone());
                let ids = expired(&kept, &newest, &[], Retention::of_count(count), false);
                kept.retain(|it| !ids.contains(&it.id));
            }
            let minutes = Vec::from_iter(kept.iter().map(|it| it.time.0 / MINUTE_MS));
            assert_eq!(minutes, expected, "{interval} {live:?} {count}");
        }
    }

    #[test]
    fn backups_without_a_recorded_success_are_read_whole() {
        let added = |since: Option<&str>| Verification::Added {
            backup: "g40".to_owned(),
            since: since.map(str::to_owned),
            percent: 5,
        };
        for (ids, last_success, expected) in [
            ("g40", None, added(None)),
            ("g11 g40", None, Verification::AllData),
            ("g11 g21 g40", Some(20), added(Some("g21"))),
            ("g11 g21 g40", Some(10), Verification::AllData),
        ] {
            let backups: Vec<Backup> = ids.split(' ').map(backup).collect();
            assert_eq!(
                verification(&backups, "g40", last_success.map(Timestamp), 5),
                expected,
                "{ids}"
            );
        }
    }

    #[test]
    fn last_instant_of_the_whole_group_is_kept() {
        for (wal, expected) in [("g1 g2 g3", "g3"), ("g1", "g1"), ("g1 g2 l3", "g2"), ("g4", "")] {
            let mut own = ["g1", "g2", "g3", "g4"].map(backup);
            own[..3].iter_mut().for_each(|it| it.tags.push("with=wal".to_owned()));
            let others = Listings::from([("wal".to_owned(), wal.split(' ').map(backup).collect())]);
            assert_eq!(last_common(&own, &own[3], &others).join(" "), expected, "{wal}");
        }
    }
}
