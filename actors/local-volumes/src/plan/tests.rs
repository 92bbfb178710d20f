//! What the commands choose and write.

use kactor_protocol::node::LOCAL_PV_ROOT_ANNOTATION;

use super::*;
use crate::evidence::HostAnswer;
use crate::fixture::{STAMP, describe, evidence, identity, volume};

#[test]
fn backup_of_another_pvc_or_cluster_is_not_taken_unasked() {
    for (words, has_volume, id, expected) in [
        ("a:backup:first a:backup:them", false, None, "1:"),
        ("a:untagged:first a:untagged:them", false, None, "1:"),
        ("a:backup:them a:backup:them", false, None, "2:this backup is not known"),
        ("a:backup:them a:backup:others", false, None, "the backups are of several"),
        ("a:backup:first a:backup:later", false, None, "2:"),
        ("a:backup:first a:backup:later", true, None, "1:"),
        ("a:backup:later", true, None, "the backups are of another PVC"),
        ("a:backup:later", true, Some("1"), "1:"),
        ("a:backup:first a:backup:later", true, Some(""), "2 backups"),
        ("a:backup:moved a:backup:first", true, None, "1:"),
        ("a:backup:moved a:backup:rebuilt", true, None, "its copies have diverged"),
        ("a:backup:first a:live:first", true, None, "2:this backup has no guarantee"),
        ("a:backup:first a:trial:rebuilt", false, None, "2:a restored cluster"),
        ("a:backup:first a:trash:first", false, None, "1:trash entry"),
    ] {
        let (evidence, volume) = (evidence(words), has_volume.then(|| volume("")));
        let found = match choose_backup(&evidence, volume.as_ref(), id) {
            Ok(it) => {
                format!("{}:{}", it.as_backup().unwrap().id, warnings(&evidence, &it).concat())
            }
            Err(error) => error.to_string(),
        };
        assert!(found.starts_with(expected), "{words}: {found}");
    }
}

#[test]
fn lost_volume_gets_its_newest_copy() {
    for (words, host, expected) in [
        ("a:dir:moved a:backup:moved", "a", "intact"),
        ("a:backup:moved", "a", "fill 1 on a"),
        ("a:old a:untagged:first", "a", "fill 1 on a"),
        ("a:unmounted a:backup:moved", "a", "mount it"),
        ("a:silent b:dir:first a:backup:moved", "b", "take 1 on b"),
        ("a:silent b:trash:first b:backup:first", "b", "take trash on b"),
        ("a:silent b:dir a:backup:moved", "b", "unknown age"),
        ("", "a", "no backup"),
        ("a:unlisted", "a", "could not be read"),
        ("a:gone", "b", "delete the PVC"),
        ("a:silent a:recorded", "b", "not in the place for backups that b reads; keep the PVC"),
        ("a:gone a:recorded", "b", "keep the PVC"),
        ("a:silent", "b", "a may have its only copy"),
        ("a:failed", "b", "a may have its only copy"),
        ("a:failed a:backup:moved", "a", "repair it"),
        ("a:failed a:backup:moved", "b", "take 1 on b"),
    ] {
        let found = match restore_lost(&evidence(words), &volume("moved"), host, STAMP) {
            Ok(plan) => plan.map_or_else(|| "intact".to_owned(), |it| describe(&it.order.unwrap())),
            Err(error) => error.to_string(),
        };
        assert!(found.contains(expected), "{words}: {found}");
    }
}

#[test]
fn lost_volume_does_not_get_what_may_be_a_trials_backup() {
    for (generation, is_refused) in [("first", true), ("rebuilt", false)] {
        let evidence = evidence("a:gone a:backup:first c:trial:rebuilt");
        let plan = restore_lost(&evidence, &volume(generation), "b", STAMP);
        assert_eq!(plan.is_err_and(|it| it.to_string().contains("trial")), is_refused);
    }
}

#[test]
fn choice_outdates_all_other_copies_and_can_be_undone_repeatedly() {
    let (evidence, mut before) =
        (evidence("a:dir:rebuilt b:dir:first a:backup:first"), volume("rebuilt"));
    let chosen = find_copy(&evidence, Some(&before), "1").unwrap();
    let mut order = replace(&evidence, &before, chosen, "a", STAMP).unwrap().order.unwrap();
    for id in [100, 101].map(GenerationId) {
        let (next, mut after) = (order.next.unwrap(), before.clone());
        assert!(identities(&evidence.candidates(&before, None)).iter().all(|it| next.outdates(it)));
        meta::set_annotation(&mut after, COPY_ANNOTATION, &next.to_annotation());
        assert_eq!(RestoreOrder::back_to(&before, &before, id, STAMP.now), None);
        order = RestoreOrder::back_to(&before, &after, id, STAMP.now).unwrap();
        assert_eq!(order.local.clone().unwrap().identity, CopyIdentity::of(&before));
        before = after;
    }
}

#[test]
fn only_a_claim_that_is_created_again_continues_its_lineage() {
    let node =
        json!({ "metadata": { "name": "a", "annotations": { LOCAL_PV_ROOT_ANNOTATION: "/v" } } });
    for (words, name, lineage) in [
        ("a:backup:first a:trash:first", "db", "pvc-1"),
        ("a:backup:first", "copy", "pvc-9"),
        ("a:backup:them", "db", "pvc-9"),
    ] {
        let (evidence, source) = (evidence(words), claim_of(&volume("")));
        let target = ClaimName { name: name.to_owned(), ..source.clone() };
        let chosen = choose_backup(&evidence, None, None).unwrap();
        let new =
            NewClaim::new(&evidence, (&source, &chosen), (&target, "pvc-9"), &node, STAMP).unwrap();
        let next = CopyIdentity::of(&new.volume("u", "Delete")).unwrap();
        assert_eq!((next.lineage.as_str(), new.description.size.as_str()), (lineage, "1Gi"));
        assert_eq!(next.outdates(&identity("first").unwrap()), lineage == "pvc-1");
    }
}

#[test]
fn only_another_host_may_supersede_an_order_during_its_swap() {
    for (is_swapping, host, is_allowed) in
        [(false, "a", true), (true, "a", false), (true, "b", true)]
    {
        let mut volume = json!({ "metadata": { "name": "pvc-1" } });
        let order = RestoreOrder { is_swapping, ..RestoreOrder::new(&volume, "a", Timestamp(1)) };
        let text = serde_json::to_string(&order).unwrap();
        meta::set_annotation(&mut volume, RESTORE_ANNOTATION, &text);
        assert_eq!(ensure_not_swapping(&volume, host).is_ok(), is_allowed, "{text} {host}");
    }
}

#[test]
fn newest_backup_is_not_one_that_was_undone_or_made_in_a_trial() {
    for (generation, words, expected) in [
        ("restored", "a:backup:first a:backup:first", "2"),
        ("undone", "a:backup:first a:backup:first a:backup:restored", "2"),
        ("undone-moved", "a:backup:first a:backup:first a:backup:restored", "2"),
        ("first", "a:backup:first a:trial:rebuilt", "1"),
        ("rebuilt", "a:trial:first", "1"),
    ] {
        let chosen = choose_backup(&evidence(words), Some(&volume(generation)), None).unwrap();
        assert_eq!(chosen.as_backup().unwrap().id, expected, "{generation}: {words}");
    }
}

#[test]
fn only_a_takeover_gives_up_a_directory_that_nobody_has_seen() {
    for (words, is_surveyed, expected) in [
        ("a:silent a:backup:first", false, true),
        ("a:silent a:backup:first", true, false),
        ("a:backup:first", false, false),
    ] {
        let mut volume = volume("first");
        if is_surveyed {
            meta::set_annotation(&mut volume, SURVEY_ANNOTATION, "{}");
        }
        let plan = restore_lost(&evidence(words), &volume, "b", STAMP).unwrap().unwrap();
        let next = plan.order.unwrap().next.unwrap();
        assert_eq!(next.outdates(&identity("first").unwrap()), expected, "{words} {is_surveyed}");
    }
}

#[test]
fn script_is_stopped_only_before_a_backup_that_is_provably_the_wrong_one() {
    for (words, expected) in [
        ("a:trash:first a:backup:first", false),
        ("a:trash:first a:untagged:them", false),
        ("a:backup:them", false),
        ("a:trash:first a:backup:them", true),
    ] {
        let evidence = evidence(words);
        let chosen = choose_backup(&evidence, None, None).unwrap();
        assert_eq!(is_mistaken(&evidence, &claim_of(&volume("")), &chosen), expected, "{words}");
    }
}

#[test]
fn canceling_releases_the_hold_only_before_the_switch() {
    let volume = json!({ "metadata": { "annotations": { HOLD_ANNOTATION: HOLD_FOR_MOVE } } });
    let record = VolumeTransfer::new_move("b", false);
    let cancel = |phase| cancel_move(&volume, &record.in_phase(phase));
    let copying = cancel(TransferPhase::Copying).unwrap().unwrap();
    assert_eq!(copying.get(HOLD_ANNOTATION), Some(&Value::Null));
    let switched = cancel(TransferPhase::Switched).unwrap().unwrap();
    assert_eq!(switched.get(HOLD_ANNOTATION), None);
    assert!(cancel(TransferPhase::Published).is_err());
}

#[test]
fn canceled_search_begins_a_generation_with_what_pods_would_get() {
    let plain = RestoreOrder::new(&volume(""), "b", STAMP.now);
    let required = RestoreOrder { is_required: true, ..plain.clone() };
    for (named, order, words, source) in [
        ("", None, "a:dir:first", "first"),
        ("", None, "a:trash:rebuilt", "rebuilt"),
        ("first", None, "a:dir:restored a:trash:first", "restored"),
        ("first", None, "a:silent", "first"),
        ("first", Some(&required), "a:dir b:dir:moved", "first"),
        ("first", Some(&plain), "a:dir:first", ""),
        ("moved", None, "a:dir:first", ""),
        ("first", None, "a:old", ""),
        ("first", None, "b:trash:first", ""),
    ] {
        let mut volume = volume(named);
        let (key, text) = match order {
            Some(order) => (RESTORE_ANNOTATION, order.to_annotation()),
            None => (SURVEY_ANNOTATION, "{}".to_owned()),
        };
        meta::set_annotation(&mut volume, key, &text);
        let annotations = cancel(&evidence(words), &volume, false, STAMP).unwrap();
        let next = CopyIdentity::of(&annotate(&volume, &annotations));
        let found = next.as_ref().and_then(|it| it.generation.source);
        assert_eq!(found, identity(source).map(|it| it.version()), "{named}: {words}");
        let moved = identity("moved").unwrap();
        assert!(next.is_none_or(|it| !moved.outdates(&it) && !it.outdates(&moved)), "{words}");
    }
}

#[test]
fn trash_entry_that_a_canceled_search_keeps_does_not_expire() {
    let (evidence, mut volume) = (evidence("a:trash:first"), volume(""));
    meta::set_annotation(&mut volume, SURVEY_ANNOTATION, "{}");
    let annotations = cancel(&evidence, &volume, false, STAMP).unwrap();
    json::set(&mut volume, "metadata.annotations", annotations);
    let entries = &evidence.report("a").unwrap().copies;
    assert_eq!(crate::survey::needed_trash(&volume, entries), ["trash"]);
}

#[test]
fn deleted_claim_gets_the_backup_of_the_pvc_that_was_in_use_last() {
    for (deleted_at_ms, expected) in [(1, ["2", "1"]), (3, ["1", "2"])] {
        let mut evidence = evidence("a:backup:first a:backup:later a:trash:first");
        let mut report = evidence.report("a").unwrap().clone();
        report.copies[0].state =
            CopyState::Trash { cause: TrashCause::Deleted, deleted_at_ms, expires_at_ms: 9 };
        evidence.hosts.insert("a".to_owned(), HostAnswer::Report(report));
        let chosen = choose_backup(&evidence, None, None).unwrap();
        let other = backup_of_other_claim(&evidence, &chosen).unwrap();
        assert_eq!([chosen, other].map(|it| it.as_backup().unwrap().id.clone()), expected);
    }
}

#[test]
fn claim_for_a_directory_gets_class_and_labels_from_a_backup_of_the_same_data() {
    let node =
        json!({ "metadata": { "name": "b", "annotations": { LOCAL_PV_ROOT_ANNOTATION: "/v" } } });
    let stored = json!({ "storageClass": "fast", "size": "5Gi", "labels": { "app": "db" } });
    for (words, expected) in [
        ("b:dir:moved a:backup:first", ("fast", 1, "Delete")),
        ("b:trash a:untagged:first", ("fast", 1, "Delete")),
        ("b:dir:first a:backup:later", ("local", 0, "Retain")),
        ("b:trash:first a:backup:later", ("local", 0, "Delete")),
    ] {
        let (mut evidence, name) = (evidence(words), claim_of(&volume("")));
        evidence.backups[0].description = Some(stored.to_string());
        let chosen = Candidate::local("b", evidence.copies().next().unwrap().1);
        let new =
            NewClaim::new(&evidence, (&name, &chosen), (&name, "pvc-9"), &node, STAMP).unwrap();
        let (class, labels) = (new.description.storage_class.as_str(), &new.description.labels);
        assert_eq!((class, labels.len(), new.reclaim_policy(Some("Delete"))), expected, "{words}");
        assert_eq!(new.is_guessed, labels.is_empty(), "{words}");
    }
}

#[test]
fn order_that_supersedes_a_required_one_is_required() {
    for is_required in [false, true] {
        let (evidence, mut volume) = (evidence("a:dir:first a:backup:first"), volume("first"));
        let pending = RestoreOrder { is_required, ..RestoreOrder::new(&volume, "b", STAMP.now) };
        meta::set_annotation(&mut volume, RESTORE_ANNOTATION, &pending.to_annotation());
        let chosen = find_copy(&evidence, Some(&volume), "1").unwrap();
        let plan = replace(&evidence, &volume, chosen, "a", STAMP).unwrap();
        assert_eq!(plan.order.unwrap().is_required, is_required);
    }
}

#[test]
fn report_of_a_newer_backup_ends_only_with_other_data() {
    let (evidence, volume) = (evidence("a:backup:first a:backup:later"), volume("first"));
    let ends = |annotations: &Value| annotations.to_string().contains(NEWER_BACKUP_ANNOTATION);
    assert!(!ends(&in_use(&volume)));
    for (id, expected) in [("1", false), ("2", true)] {
        let chosen = find_copy(&evidence, Some(&volume), id).unwrap();
        let plan = replace(&evidence, &volume, chosen, "a", STAMP).unwrap();
        assert_eq!(ends(&plan.annotations), expected, "{id}");
    }
}
