//! The claims `data` and `wal` of one pod fail over from `a` to `b`.

use kactor_model::json;
use kactor_volume_model::backup::Consistency;
use kactor_volume_model::identity::{CopyIdentity, Point};
use kactor_volume_model::tags::{backup_tags, group_tag};

use super::*;
use crate::fixture::{STAMP, evidence, volume};
use crate::plan::{annotate, choose_backup};

/// Each word is a backup's time, followed by `a` if it was made alone, `l` if it is live, or `!` if the user names it.
fn planned(claim: &str, words: &str) -> PlannedVolume {
    let (mut volume, mut evidence, name) = (volume(""), evidence("a:gone"), format!("pv-{claim}"));
    json::set(&mut volume, "metadata.name", name.as_str());
    json::set(&mut volume, "spec.claimRef.name", claim);
    let mut pinned = None;
    for word in words.split_whitespace() {
        let time: u64 = word[..1].parse().unwrap();
        let identity = CopyIdentity::first(Some("us".to_owned()), &name).copied_at(Point(time));
        let mut tags = backup_tags(&identity, "us", &name, "u");
        tags.extend(group_tag(&["data", "wal"], claim).filter(|_| !word.contains('a')));
        let consistency = if word.contains('l') { Consistency::Live } else { Consistency::Frozen };
        evidence.backups.push(Backup {
            id: time.to_string(),
            time: Timestamp(time),
            hostname: "a".to_owned(),
            tags,
            description: None,
            bytes: None,
            files: 0,
            consistency: Some(consistency),
        });
        pinned = pinned.or(word.contains('!').then(|| time.to_string()));
    }
    let chosen = choose_backup(&evidence, Some(&volume), pinned.as_deref()).unwrap();
    let plan = replace(&evidence, &volume, chosen, "b", STAMP).unwrap();
    PlannedVolume { volume, evidence, plan, is_pinned: pinned.is_some() }
}

fn pod(claims: &[&str]) -> Value {
    let volume = |claim: &&str| json!({ "persistentVolumeClaim": { "claimName": claim } });
    let volumes = Vec::from_iter(claims.iter().map(volume));
    json!({ "metadata": { "namespace": "shop" }, "spec": { "volumes": volumes } })
}

#[test]
fn claims_of_a_pod_get_their_last_common_instant_and_wait_for_each_other() {
    for (data, wal, expected, note) in [
        ("1 2", "1 2", Some("2 2"), ""),
        ("1 2", "1", Some("1 1"), "shop/data does not get its newer backup 2"),
        ("1 2", "1 3a", Some("1 1"), "shop/wal does not get its newer backup 3"),
        ("1 2l 3", "1 2", Some("1 1"), "last instant"),
        ("1! 2", "1 2", Some("1 1"), "shop/wal does not get"),
        ("1a", "2a", Some("1 2"), "different instants"),
        ("1 2!", "1", None, ""),
        ("2", "1", None, ""),
    ] {
        let both = vec![planned("data", data), planned("wal", wal)];
        let [group] = &group(both, &[pod(&["data", "wal"])])[..] else { panic!("{data}, {wal}") };
        let plan = match (coordinate(group.clone(), STAMP), expected) {
            (Err(error), None) if error.is::<NoCommonInstant>() => continue,
            (result, _) => result.unwrap(),
        };
        let stored = |it: &PlannedVolume| {
            RestoreOrder::of(&annotate(&it.volume, &it.plan.annotations)).unwrap()
        };
        let orders = Vec::from_iter(plan.volumes.iter().map(stored));
        let backups = Vec::from_iter(orders.iter().filter_map(|it| it.backup.clone())).join(" ");
        assert_eq!(Some(backups.as_str()), expected, "{data}, {wal}");
        let notes = plan.notes.concat();
        assert!(notes.contains(note) && notes.is_empty() == note.is_empty(), "{notes}");
        let waits_for = orders.into_iter().map(|it| it.failover.unwrap().companions);
        assert_eq!(Vec::from_iter(waits_for), [["pv-wal"], ["pv-data"]]);
    }
}

#[test]
fn companions_share_a_pod_or_a_backup() {
    let volumes = ["data", "wal", "cache", "other"].map(|it| planned(it, "1a").volume);
    for (backup, pods, expected) in [
        ("1a", vec![pod(&["data"]), pod(&["wal", "other"])], vec![]),
        ("1", vec![], vec!["pv-wal"]),
        ("1a", vec![pod(&["cache", "wal"]), pod(&["data", "cache"])], vec!["pv-cache", "pv-wal"]),
    ] {
        let data = planned("data", backup);
        let found = companions(&data, &volumes, &pods).into_iter().map(meta::name);
        assert_eq!(Vec::from_iter(found), expected);
    }
}
