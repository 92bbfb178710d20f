//! Lists what a new Kubernetes version leaves for a person to decide (docs/kubernetes-versions.md), and checks that it
//! changes no stored pod template.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_protocol::{Timestamp, Uid};
use kactor_schema::{NodeShape, SchemaNode};

use crate::registry::registry;
use crate::writes::{self, CreateContext};
use crate::{disabled_fields, json, meta};

const FEATURE_GATES: &str = include_str!("../../schema/data/feature-gates.txt");

fn rows(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|it| !it.is_empty() && !it.starts_with('#'))
}

fn columns(text: &str) -> impl Iterator<Item = Vec<&str>> {
    rows(text).map(|it| it.split(' ').collect())
}

/// Asserts that the file in wire/schema/decisions gives a reason for each of `open`, and for nothing else.
#[track_caller]
fn assert_decided(open: &BTreeSet<String>, file: &str) {
    let path = format!("{}/../schema/decisions/{file}", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path).unwrap();
    let subject = |row: &str| row.split_once(": ").expect("a subject and a reason").0.to_owned();
    let decided: BTreeSet<String> = rows(&text).map(subject).collect();
    let undecided: Vec<_> = open.difference(&decided).collect();
    let outdated: Vec<_> = decided.difference(open).collect();
    assert!(
        undecided.is_empty() && outdated.is_empty(),
        "in wire/schema/decisions/{file}, add {undecided:#?} and remove {outdated:#?}"
    );
}

#[test]
fn every_stable_kind_is_served_or_decided() {
    let mut kinds: BTreeSet<String> =
        rows(include_str!("../../schema/data/stable-kinds.txt")).map(str::to_owned).collect();
    assert!(kinds.contains("apps/v1 Deployment"));
    for kind in registry().iter() {
        kinds.remove(&format!("{} {}", kind.api_version(), kind.kind));
        for it in kind.subresources {
            kinds
                .remove(format!("{}/{} {}", it.group, it.version, it.kind).trim_start_matches('/'));
        }
    }
    assert_decided(&kinds, "kinds.txt");
}

#[test]
fn every_feature_gate_with_a_new_default_is_decided() {
    let changed = columns(FEATURE_GATES).filter(|it| (it[2] == "on") != (it[3] == "on"));
    assert_decided(&changed.map(|it| it[0].to_owned()).collect(), "feature-gates.txt");
}

/// Adds `DEFINITION FIELD` for each field that is set.
fn add_set_fields(node: SchemaNode<'_>, value: &Value, found: &mut BTreeSet<String>) {
    match (node.shape(), value) {
        (NodeShape::Struct(fields), Value::Object(object)) => {
            for field in fields.fields() {
                if let Some(child) = object.get(field.name()) {
                    found.insert(format!("{} {}", fields.definition_name(), field.name()));
                    add_set_fields(field.node(), child, found);
                }
            }
        }
        (NodeShape::Map(values), Value::Object(map)) => {
            map.values().for_each(|it| add_set_fields(values, it, found));
        }
        (NodeShape::List(list), Value::Array(items)) => {
            items.iter().for_each(|it| add_set_fields(list.items, it, found));
        }
        _ => {}
    }
}

#[test]
fn fields_are_dropped_if_their_gate_is_off() {
    let (mut sent, mut kept) = (BTreeSet::new(), BTreeSet::new());
    for kind in registry().iter() {
        let group = if kind.group.is_empty() { "core" } else { kind.group };
        let name = format!("{group}.{}.{}.json", kind.version, kind.kind);
        // Kinds that are not stored have no sample.
        let Ok(text) = std::fs::read(format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR")))
        else {
            continue;
        };
        let mut object: Value = serde_json::from_slice(&text).unwrap();
        // The template of an object with a controller keeps its fields.
        json::remove(&mut object, "metadata.ownerReferences");
        let schema = kind.schema().unwrap();
        add_set_fields(schema.root(), &object, &mut sent);
        disabled_fields::drop_all(&kind.strategy, &mut object, &Value::Null);
        add_set_fields(schema.root(), &object, &mut kept);
    }
    assert!(sent.contains("io.k8s.api.core.v1.PodSpec containers"));
    let defaults: BTreeMap<&str, &str> = columns(FEATURE_GATES).map(|it| (it[0], it[2])).collect();
    let mut is_enabled = BTreeMap::new();
    for row in columns(include_str!("../../schema/data/gated-fields.txt")) {
        // A marker can outlive its gate, which is removed some releases after it became stable.
        let is_on = defaults.get(row[2]) != Some(&"off");
        *is_enabled.entry(format!("{} {}", row[0], row[1])).or_insert(true) &= is_on;
    }
    is_enabled.retain(|field, is_on| sent.contains(field) && kept.contains(field) != *is_on);
    assert_decided(&is_enabled.into_keys().collect(), "gated-fields.txt");
}

/// A changed template would roll the workload out when its manifest is applied again.
#[test]
fn released_pod_templates_get_no_new_defaults() {
    let mut n_templates = 0;
    let releases = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/data/released");
    for release in std::fs::read_dir(releases).unwrap() {
        let Ok(text) = std::fs::read(release.unwrap().path().join("objects.json")) else {
            continue;
        };
        for stored in serde_json::from_slice::<Vec<Value>>(&text).unwrap() {
            let kind = registry().by_api_version(meta::api_version(&stored), meta::kind(&stored));
            let Some(kind) = kind else { continue };
            let Some(path) = kind.strategy.pod_spec else { continue };
            let (mut updated, mut created) = (stored.clone(), stored.clone());
            writes::prepare_update(kind, &mut updated, &stored).unwrap();
            json::remove(&mut created, "metadata.resourceVersion");
            let context = CreateContext {
                namespace: meta::namespace(&stored),
                uid: Uid::from("uid-1"),
                now: Timestamp::from_seconds(1_800_000_000),
                suffix: "abcde",
            };
            writes::prepare_create(kind, &mut created, &context).unwrap();
            for written in [updated, created] {
                let name = meta::name(&stored);
                assert_eq!(json::get(&written, path), json::get(&stored, path), "{name}");
            }
            n_templates += 1;
        }
    }
    assert!(n_templates >= 13, "only {n_templates} templates were found");
}
