//! The verdict for each kind of history.

use super::*;
use crate::fixture::{STAMP, describe, evidence, volume};

fn outcome(verdict: &Verdict) -> String {
    let patch = annotate(&Value::Null, &verdict.annotations);
    let text = match (SurveyRecord::of(&patch), RestoreOrder::of(&patch), CopyIdentity::of(&patch))
    {
        (Some(record), ..) => record.cause(),
        (_, Some(order), _) => describe(&order),
        (_, _, Some(identity)) => format!("keep {}", identity.generation.number),
        _ => "release".to_owned(),
    };
    let newer = meta::annotation(&patch, NEWER_BACKUP_ANNOTATION).unwrap_or("none");
    format!("{text}, newer {newer}, {}", verdict.event.as_ref().map_or("", |it| it.1))
}

#[test]
fn survey_finds_the_newest_copy_or_waits() {
    for (words, options, expected) in [
        ("", "", "release"),
        ("a:dir:first", "Delete", "its claim was deleted"),
        ("a:dir:first", "Retain", "release"),
        ("", "selected", "no backup of it"),
        ("a:dir:first a:backup:first", "", "keep 0, newer none"),
        ("a:dir", "", "keep 0"),
        ("a:dir:first b:dir", "", "keep 0"),
        ("b:dir a:backup:first", "", "diverged"),
        ("a:trash:first a:backup:first", "", "fill trash on a"),
        ("a:backup:first a:backup:moved", "", "fill 2 on a"),
        ("a:untagged:first a:untagged:first", "", "fill 2 on a"),
        ("a:backup:moved a:untagged:first", "", "fill 2 on a"),
        ("a:backup:first a:backup:later", "", "fill 1 on a, newer 2"),
        ("a:backup:first a:backup:them", "", "fill 1 on a, newer none"),
        ("a:backup:first a:live:first", "", "diverged"),
        ("a:backup:first a:trial:rebuilt", "", "diverged"),
        ("a:untagged:first a:trial:rebuilt", "", "diverged"),
        ("a:backup:restored a:trial:undone", "", "diverged"),
        ("a:backup:first a:trial:rebuilt", "rebuilt", "fill 2 on a"),
        ("a:trial:first a:trial:moved", "", "fill 2 on a"),
        ("a:backup:first c:trial:rebuilt a:backup:first", "", "fill 3 on a"),
        ("a:dir:first a:backup:first c:trial:rebuilt a:backup:first", "", "keep 0"),
        ("a:backup:first a:backup:first a:trial:rebuilt", "", "diverged"),
        ("a:trial:moved a:backup:first", "", "diverged"),
        ("a:trash:first a:sent:moved b:dir:moved a:backup:first", "", "take dir on b"),
        ("a:trash:first a:sent:moved b:silent", "", "b has not said"),
        ("a:trash:first a:sent:moved b:old", "", "b must be upgraded"),
        ("a:trash:first a:sent:moved", "", "fill trash on a"),
        ("a:dir:first c:backup:moved", "", "c has not said"),
        ("a:dir:first b:backup:moved", "", "diverged"),
        ("a:dir:first b:dir:moved b:sent:moved", "", "diverged"),
        ("a:dir:first a:sent:moved b:backup:moved", "", "take 1 on a"),
        ("a:dir:first a:sent:moved b:dir:moved", "", "take dir on b"),
        ("a:dir:first b:dir:rebuilt", "", "diverged"),
        ("a:dir:first b:silent", "", "b has not said"),
        ("a:dir:first b:unmounted", "", "mount it"),
        ("a:dir:first b:silent b:replaced", "", "keep 1"),
        ("a:dir:first b:gone", "", "keep 0"),
        ("a:dir:first", "unreadable", "cannot be read"),
        ("a:trash:first", "unreadable", "cannot be read"),
        ("a:sent:moved b:dir:moved", "unreadable", "cannot be read"),
        ("", "pending unreadable", "cannot be read"),
        ("", "unreadable", "cannot be read"),
        ("a:unmounted a:backup:first", "", "mount it"),
        ("a:gone a:backup:first", "", "a has not said"),
        ("a:silent b:dir:moved b:backup:moved", "", "a has not said"),
        ("a:gone b:dir:moved b:backup:moved", "", "take dir on b"),
        ("a:gone b:dir:moved b:sent:moved", "", "nothing else says"),
        ("a:dir:rebuilt b:gone b:backup:first", "rebuilt", "keep 1"),
        ("a:silent a:replaced a:backup:first", "replaced", "take 1 on b"),
        ("a:silent a:replaced b:dir a:backup:first", "replaced", "take dir on b"),
        ("a:backup:first a:damaged", "", "but a backup that may be the newest is damaged"),
        ("a:damaged", "", "because a backup that may be"),
        ("a:dir:first a:backup:first a:damaged", "", "keep 1"),
        ("a:backup:first a:recorded", "", "is missing from the repository"),
        ("a:backup:first a:backup:later a:recorded", "", "is missing from the repository"),
        ("a:backup:first a:backup:first a:recorded", "", "fill 2 on a"),
        ("a:dir:first a:recorded", "", "keep 0"),
        ("a:old a:untagged:first a:recorded", "", "a must be upgraded"),
        ("a:left:partial b:old", "", "b must be upgraded"),
        ("a:left:partial b:silent", "", "b has not said"),
        ("a:left:partial", "", "moved to an unknown host"),
        ("a:left:partial a:dir b:old", "", "keep 1"),
        ("b:untagged:first b:old", "", "b must be upgraded"),
        ("a:untagged:first b:old", "", "fill 1 on a"),
        ("a:old a:untagged:first b:dir", "", "a must be upgraded"),
        ("", "pending", "keep 1"),
        ("b:silent", "pending", "b has not said"),
        ("b:silent b:replaced", "pending", "keep 1"),
        ("b:backup:first b:silent b:replaced", "pending", "fill 1 on a"),
        ("a:dir:first", "pending", "keep 0"),
        ("b:backup:first", "pending", "fill 1 on a"),
        ("b:backup:first b:silent", "pending", "b has not said"),
        ("b:backup:first b:dir:first", "pending", "take dir on b"),
        ("b:dir:first", "pending", "nothing else says"),
        ("a:old", "", "release"),
        ("a:old a:untagged:first", "", "fill 1 on a"),
        ("a:old b:dir:moved b:backup:moved", "", "take dir on b"),
        ("a:dir:first a:backup:first", "ordered", "keep 0"),
        ("", "ordered", "fill 7 on a"),
    ] {
        let (mut volume, evidence) = (volume(options), evidence(words));
        if options.contains("ordered") {
            let order = RestoreOrder {
                backup: Some("7".to_owned()),
                ..RestoreOrder::new(&volume, "a", STAMP.now)
            };
            meta::set_annotation(&mut volume, RESTORE_ANNOTATION, &order.to_annotation());
        }
        if matches!(options, "Delete" | "Retain") {
            json::set(&mut volume, "status.phase", "Released");
            json::set(&mut volume, "spec.persistentVolumeReclaimPolicy", options);
        }
        let heir = if options.contains("replaced") { "b" } else { "a" };
        let patch = begin(
            &volume,
            &[("a".to_owned(), heir.to_owned())].into(),
            options.contains("selected"),
        );
        meta::set_annotation(&mut volume, SURVEY_ANNOTATION, "{}");
        let mut record = SurveyRecord::of(&patch).unwrap();
        record.was_pending = options.contains("pending");
        // The leader would look at a released volume that stays diverged without a pause.
        record.diverged.extend((options == "Delete").then(String::new));
        let survey = Survey {
            volume: &volume,
            record: &record,
            evidence: &evidence,
            backups_error: options.contains("unreadable").then_some("down"),
            stamp: STAMP,
        };
        let found = outcome(&survey.decide());
        assert!(found.contains(expected), "{words} ({options}): {found}");
        if let [chosen] = &rebuild_choice(&evidence, &volume)[..]
            && evidence.copies().next().is_none()
            && evidence.is_known("a")
            && evidence.is_known("b")
            && evidence.backup_gap("pvc-1").is_none()
        {
            let id = &chosen.as_backup().unwrap().id;
            assert!(found.starts_with(&format!("fill {id} ")), "the drill differs for {words}");
        }
    }
}

#[test]
fn restore_of_lost_volumes_goes_on_without_a_silent_host() {
    for (words, directory, expected) in [
        ("a:dir:first", "created", "keep 1"),
        ("a:trash:first", "created", "fill trash on a"),
        ("a:backup:first", "pending", "fill 1 on a"),
        ("", "pending", "keep 1"),
        ("", "created", "no other copy"),
        ("a:silent", "pending", "may have its only copy"),
        ("a:old", "created", "release"),
        ("a:old a:untagged:first", "created", "fill 1 on a"),
    ] {
        let (mut volume, evidence) = (volume(""), evidence(&format!("b:silent {words}")));
        meta::set_annotation(&mut volume, SURVEY_ANNOTATION, "{}");
        meta::set_annotation(&mut volume, DIRECTORY_ANNOTATION, directory);
        let found = match crate::plan::restore_lost(&evidence, &volume, "a", STAMP) {
            Ok(plan) => outcome(&Verdict { annotations: plan.unwrap().annotations, event: None }),
            Err(error) => error.to_string(),
        };
        assert!(found.contains(expected), "{words} ({directory}): {found}");
    }
}

#[test]
fn restore_warns_of_a_newest_backup_that_is_damaged_or_missing() {
    for (word, expected) in [("a:damaged", "is damaged"), ("a:recorded", "is missing")] {
        let evidence = evidence(&format!("a:backup:first {word}"));
        let warnings = crate::plan::warnings(&evidence, &Candidate::backup(&evidence.backups[0]));
        assert!(warnings.concat().contains(expected), "{warnings:?}");
    }
}

#[test]
fn copy_that_appears_later_needs_a_choice_unless_it_is_outdated() {
    for (named, words, expected) in [
        ("", "a:dir:first", "nothing"),
        ("", "a:trash:moved", "nothing"),
        ("", "a:dir:moved b:trash:first", "keep 1"),
        ("first", "a:dir:moved a:trash:first", "keep 1"),
        ("first", "a:trash:first", "nothing"),
        ("moved", "a:dir:moved b:dir:first", "nothing"),
        ("moved", "a:dir:moved b:dir", "nothing"),
        ("rebuilt", "a:dir:rebuilt b:dir:first b:backup:first", "diverged"),
        ("rebuilt", "a:dir:rebuilt a:trash:first", "diverged"),
        ("rebuilt", "a:dir:rebuilt b:trash:first b:backup:first", "diverged"),
        ("", "a:dir:first a:sent:moved b:dir:moved", "diverged"),
        ("", "a:dir b:dir:them", "nothing"),
    ] {
        let evidence = evidence(words);
        let hosts: BTreeSet<String> =
            evidence.backups.iter().map(|it| it.hostname.clone()).collect();
        let verdict = check(&evidence, &volume(named), &hosts, STAMP);
        let found = verdict.as_ref().map_or_else(|| "nothing".to_owned(), outcome);
        assert!(found.contains(expected), "{named} {words}: {found}");
    }
}

#[test]
fn copy_that_only_its_host_vouches_for_is_reported_once_and_holds_nothing() {
    for (words, hosts) in [
        ("a:dir:first b:dir:first", "b"),
        ("a:dir:first b:trash:moved b:sent:moved", "b"),
        ("a:silent b:dir:moved", "b"),
        ("a:dir:first b:dir:moved c:dir:rebuilt c:sent:moved", "b,c"),
    ] {
        let (mut volume, evidence) = (volume("first"), evidence(words));
        let verdict = check(&evidence, &volume, &BTreeSet::new(), STAMP).unwrap();
        assert_eq!(verdict.annotations, json!({ "kactor.dev/unconfirmed-copies": hosts }));
        meta::set_annotation(&mut volume, UNCONFIRMED_ANNOTATION, hosts);
        assert!(check(&evidence, &volume, &BTreeSet::new(), STAMP).is_none(), "{words}");
    }
}

#[test]
fn reads_and_writes_the_first_format_of_unconfirmed_copies() {
    let golden =
        kactor_json::parse(include_bytes!("../formats/unconfirmed-copies.1.json")).unwrap();
    let evidence = evidence("b:dir:moved c:dir:rebuilt");
    let copies = Vec::from_iter(evidence.copies());
    assert_eq!(report_unconfirmed(&volume(""), &copies).unwrap().annotations, golden);
    assert!(report_unconfirmed(&annotate(&Value::Null, &golden), &copies).is_none());
}

#[test]
fn rebuild_follows_the_last_choice_and_the_backups_after_it() {
    for (named, words, expected) in [
        ("undone", "a:backup:first a:backup:first a:backup:restored", "2"),
        ("restored", "a:untagged:first a:untagged:first", "1"),
        ("restored", "b:backup:first a:untagged:first a:untagged:first", "3"),
    ] {
        let heads = rebuild_choice(&evidence(words), &volume(named));
        let ids: Vec<&str> = heads.iter().map(|it| it.as_backup().unwrap().id.as_str()).collect();
        assert_eq!(ids, [expected], "{named}: {words}");
    }
}

#[test]
fn volume_that_cannot_have_data_is_not_held() {
    for (parent, directory, has_hosts, expected) in [
        ("/v", "pending", true, true),
        ("/v", "created", false, false),
        (HOLLOW_VOLUMES_DIR, "pending", true, false),
        (HOLLOW_VOLUMES_DIR, "created", true, true),
    ] {
        let mut volume = volume("");
        json::set(&mut volume, "spec.local.path", format!("{parent}/pvc-1").as_str());
        meta::set_annotation(&mut volume, DIRECTORY_ANNOTATION, directory);
        assert_eq!(is_needed(&volume, has_hosts), expected, "{volume} {has_hosts}");
    }
}

#[test]
fn trash_of_any_host_is_kept_until_the_volume_has_outdated_it() {
    for (named, is_surveyed, (former_name, entry), expected) in [
        ("moved", false, ("pvc-1", "first"), 0),
        ("moved", true, ("pvc-1", "first"), 1),
        ("rebuilt", false, ("pvc-1", "first"), 1),
        ("", true, ("pvc-2", "restored"), 1),
        ("", false, ("pvc-2", "restored"), 0),
        ("", true, ("pvc-2", "later"), 0),
    ] {
        let mut volume = volume(named);
        if is_surveyed {
            meta::set_annotation(&mut volume, SURVEY_ANNOTATION, "{}");
        }
        let mut entries = evidence(&format!("b:trash:{entry}")).report("b").unwrap().copies.clone();
        entries[0].volume = former_name.to_owned();
        assert_eq!(
            needed_trash(&volume, &entries).len(),
            expected,
            "{volume} {former_name} {entry}"
        );
    }
}

#[test]
fn claims_share_an_instant_only_if_both_get_the_backup_of_that_time() {
    let other = evidence("a:backup:later").backups.remove(0);
    for (named, words, expected) in [
        ("", "a:backup:first", true),
        ("", "", false),
        ("", "a:backup:first a:backup:first", false),
        ("", "a:backup:first a:trash:first", false),
        ("first", "a:backup:first a:dir:first", false),
        ("rebuilt", "a:backup:first a:dir:rebuilt", true),
    ] {
        let mut volume = volume(named);
        if named.is_empty() {
            meta::set_annotation(&mut volume, SURVEY_ANNOTATION, "{}");
        }
        assert_eq!(shares_instant(&evidence(words), &volume, &other), expected, "{named} {words}");
    }
}
