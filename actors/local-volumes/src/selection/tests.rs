//! Takes the record through sequences of PVCs.

use kactor_json::json;
use kactor_snapshots::settings::DEFAULT_SELECTOR;

use super::*;

/// `text` is `NAME/UID/VOLUME/LABELS`. `b` stands for the label of backups, and a volume with `?` is not bound.
fn claim(text: &str) -> Value {
    let [name, uid, volume, labels] = Vec::from_iter(text.split('/'))[..] else { panic!("{text}") };
    let mut claim = json!({
        "metadata": { "namespace": "shop", "name": name, "uid": uid },
        "spec": { "volumeName": volume.trim_end_matches('?') },
        "status": { "phase": if volume.ends_with('?') { "Pending" } else { "Bound" } },
    });
    for (key, value) in labels.split(',').filter_map(|it| it.split_once('=')) {
        meta::set_label(&mut claim, if key == "b" { BACKUP_LABEL } else { key }, value);
    }
    claim
}

/// Returns the record, and the last PVC with the labels that it has got.
fn play(selector: &str, claims: &str) -> (SelectedClaims, Value) {
    let selection = ClaimSelection { selector: selector.to_owned(), classes: Vec::new() };
    let (mut record, mut current) = (SelectedClaims::default(), Value::Null);
    for text in claims.split(' ') {
        current = claim(text);
        for _ in 0..2 {
            match record.next_step(&selection, &current) {
                NextStep::Nothing => {}
                NextStep::Record(entry) => record = record.replace(&current, Some(entry), |_| true),
                NextStep::Forget => record = record.replace(&current, None, |_| true),
                NextStep::AddLabels(labels) => {
                    labels.iter().for_each(|(key, value)| meta::set_label(&mut current, key, value))
                }
            }
        }
        assert_eq!(record.next_step(&selection, &current), NextStep::Nothing, "{claims}");
    }
    (record, current)
}

#[test]
fn next_claim_of_the_name_or_the_volume_gets_the_labels_that_selected_the_last() {
    for (selector, claims, labels, is_reported) in [
        (DEFAULT_SELECTOR, "db/1/v/b=true,app=x db/2/?/", "b=true", false),
        (DEFAULT_SELECTOR, "db/1/v/b=true db/2/w/ db/3/x/", "b=true", false),
        (DEFAULT_SELECTOR, "db/1/v/b=true new/2/v/", "b=true", false),
        (DEFAULT_SELECTOR, "db/1/v/b=true new/2/v?/", "", false),
        (DEFAULT_SELECTOR, "db/1/v/b=true thief/2/v?/b=false db/3/w/", "b=true", false),
        (DEFAULT_SELECTOR, "db/1/v/b=true other/2/w/", "", false),
        (DEFAULT_SELECTOR, "db/1/v/ db/2/w/", "", false),
        (DEFAULT_SELECTOR, "db/1/v/b=true db/2/w/b=false", "b=false", false),
        (DEFAULT_SELECTOR, "db/1/v/b=true db/1/v/b=false db/2/w/", "", false),
        (DEFAULT_SELECTOR, "db/1/v/b=true db/1/v/", "", true),
        (DEFAULT_SELECTOR, "db/1/v/b=true db/1/v/ db/1/v/b=false", "b=false", false),
        ("tier=prod", "db/1/v/tier=prod,app=x db/2/w/", "tier=prod", false),
        ("tier=prod", "db/1/v/tier=prod db/2/w/tier=dev", "tier=dev", false),
        ("tier=prod", "db/1/v/tier=prod db/1/v/b=false", "b=false", false),
    ] {
        let (record, last) = play(selector, claims);
        let labels_of = |claim: &Value| json::text_map(claim, "metadata.labels");
        assert_eq!(labels_of(&last), labels_of(&claim(&format!("///{labels}"))), "{claims}");
        let entry = record.claims.iter().find(|it| it.uid == meta::uid(&last));
        assert_eq!(entry.and_then(|it| it.problem(&last)).is_some(), is_reported, "{claims}");
    }
}

#[test]
fn full_record_gives_up_only_a_deleted_claim() {
    let entry = |name: &str| play(DEFAULT_SELECTOR, &format!("{name}/1/?/b=true")).0.claims.pop();
    let claims = (0..CLAIMS_MAX).filter_map(|it| entry(&format!("c{it}"))).collect();
    let (full, new) = (SelectedClaims { claims }, claim("new/1/?/b=true"));
    assert_eq!(full.clone().replace(&new, entry("new"), |_| true), full);
    let claims = full.replace(&new, entry("new"), |it| it.name != "c1").claims;
    assert_eq!([&claims[1].claim.name, &claims[CLAIMS_MAX - 1].claim.name], ["c2", "new"]);
}

#[test]
fn reads_and_writes_first_format() {
    let text = include_str!("../formats/selected-claims.1.json").trim_end();
    let (record, _) = play(DEFAULT_SELECTOR, "db/1/pvc-1/b=true");
    assert_eq!(serde_json::to_string(&record).unwrap(), text);
    assert_eq!(record, serde_json::from_str(text).unwrap());
}
