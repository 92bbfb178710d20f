//! Checks that a changed CRD still serves, keeps and accepts the objects that exist.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_why::object::{join_truncated, path};

use super::codes::{CRD_INCOMPATIBLE, FIELD_DROPPED, RETIRED, TAKES_EFFECT_LATER};
use super::gateways;
use super::report::ChangeReport;
use super::state::ClusterObjects;

pub(super) const CRDS: &str = "/apiextensions.k8s.io/customresourcedefinitions/";

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Mismatch {
    Pruned,
    /// The keyword that the value violates.
    Invalid(&'static str),
    /// A rule that is not evaluated here.
    Unchecked(String),
}

pub(super) fn key_prefix(crd: &Value) -> String {
    format!("/{}/{}/", json::text(crd, "spec.group"), json::text(crd, "spec.names.plural"))
}

/// Adds the fields at and below `field` that do not fit the schema.
fn check(schema: &Value, value: &Value, field: &str, found: &mut BTreeSet<(String, Mismatch)>) {
    let mut add = |mismatch| found.insert((field.to_owned(), mismatch));
    let (kind, number, size) = match value {
        Value::Null => return,
        Value::String(it) => ("string", None, Some(("minLength", "maxLength", it.chars().count()))),
        _ if value.is_object() => ("object", None, None),
        _ if value.is_array() => {
            ("array", None, value.as_array().map(|it| ("minItems", "maxItems", it.len())))
        }
        _ if value.as_bool().is_some() => ("boolean", None, None),
        _ => (if value.as_i64().is_some() { "integer" } else { "number" }, value.as_f64(), None),
    };
    if schema["type"].as_str().is_some_and(|it| it != kind && (it, kind) != ("number", "integer")) {
        add(Mismatch::Invalid("type"));
    }
    if schema["enum"].as_array().is_some_and(|it| !it.contains(value)) {
        add(Mismatch::Invalid("enum"));
    }
    let bounded =
        number.map(|it| ("minimum", "maximum", it)).or(size.map(|it| (it.0, it.1, it.2 as f64)));
    if let Some((min, max, actual)) = bounded {
        if schema[min]
            .as_f64()
            .is_some_and(|it| actual < it || (actual <= it && schema["exclusiveMinimum"] == true))
        {
            add(Mismatch::Invalid(min));
        }
        if schema[max]
            .as_f64()
            .is_some_and(|it| actual > it || (actual >= it && schema["exclusiveMaximum"] == true))
        {
            add(Mismatch::Invalid(max));
        }
    }
    let others = [
        "pattern",
        "format",
        "multipleOf",
        "oneOf",
        "anyOf",
        "allOf",
        "not",
        "minProperties",
        "maxProperties",
    ];
    let rules =
        schema["x-kubernetes-validations"].as_array().into_iter().flatten().map(|it| &it["rule"]);
    for rule in others.iter().map(|it| &schema[*it]).chain(rules).filter(|it| !it.is_null()) {
        add(Mismatch::Unchecked(rule.to_string()));
    }
    for name in json::list(schema, "required").iter().filter_map(Value::as_str) {
        if value[name].is_null() && schema["properties"][name]["default"].is_null() {
            found.insert((format!("{field}.{name}"), Mismatch::Invalid("required")));
        }
    }
    for item in value.as_array().into_iter().flatten().filter(|_| schema["items"].is_object()) {
        check(&schema["items"], item, &format!("{field}[]"), found);
    }
    let is_resource = field.is_empty() || schema["x-kubernetes-embedded-resource"] == true;
    for (name, child) in json::entries(value, "") {
        let field = format!("{field}.{name}");
        match [&schema["properties"][name], &schema["additionalProperties"]]
            .into_iter()
            .find(|it| it.is_object())
        {
            _ if is_resource && ["apiVersion", "kind", "metadata"].contains(&name) => {}
            Some(schema) => check(schema, child, &field, found),
            None if schema["x-kubernetes-preserve-unknown-fields"] == true
                || schema["additionalProperties"] == true => {}
            None => found.extend([(field, Mismatch::Pruned)]),
        }
    }
}

fn is_written_with(object: &Value, version: &str) -> bool {
    let writers = json::list(object, "metadata.managedFields");
    let writers = if writers.is_empty() { std::slice::from_ref(object) } else { writers };
    writers.iter().any(|it| meta::api_version(it).rsplit('/').next() == Some(version))
}

fn compare_versions([old, new]: [&Value; 2], objects: &[&Value], report: &mut ChangeReport) {
    let (subject, versions) = (path(new), json::list(new, "spec.versions"));
    let is_converted = new["spec"]["conversion"]["strategy"] == "Webhook";
    for from in json::list(old, "spec.versions") {
        let name = json::text(from, "name");
        let kept = versions.iter().find(|it| it["name"] == name && it["served"] == true);
        if from["served"] == true && kept.is_none() {
            let is_last = versions.iter().all(|it| it["served"] != true);
            let users = join_truncated(
                objects.iter().filter(|it| is_last || is_written_with(it, name)).map(|it| path(it)),
            );
            match users.is_empty() {
                true => report.note(
                    RETIRED,
                    &subject,
                    format!("Clients can no longer use version {name}."),
                ),
                false => report.proved(
                    CRD_INCOMPATIBLE,
                    &subject,
                    format!("Version {name} is no longer served, but is used for {users}."),
                ),
            }
        }
        // Without a webhook, the next write stores the same fields under the new storage version.
        let storage = versions
            .iter()
            .find(|it| it["storage"] == true && from["storage"] == true && !is_converted);
        for to in kept.into_iter().chain(storage).filter(|it| it["schema"] != from["schema"]) {
            for object in objects {
                if is_converted && meta::api_version(object).rsplit('/').next() != Some(name) {
                    report.not_verified(
                        &subject,
                        format!("A copy cannot convert its objects to the changed version {name}."),
                    );
                    continue;
                }
                let [earlier, later] = [from, to].map(|it| {
                    let mut found = BTreeSet::new();
                    check(&it["schema"]["openAPIV3Schema"], object, "", &mut found);
                    found
                });
                for (field, mismatch) in later.difference(&earlier) {
                    match mismatch {
                        Mismatch::Pruned => report.proved(FIELD_DROPPED, &path(object), format!("Its field {field} is dropped, because the CRD no longer has it.")),
                        Mismatch::Invalid(rule) => report.proved(CRD_INCOMPATIBLE, &path(object), format!("Its field {field} violates the CRD's new rule `{rule}`.")),
                        Mismatch::Unchecked(_) => report.not_verified(&subject, format!("Existing objects were not checked against the new rule for {field}.")),
                    }
                }
            }
        }
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    for old in before.list(CRDS, "") {
        let (Some(new), prefix) = (after.find(CRDS, old), key_prefix(old)) else { continue };
        if old["spec"] != new["spec"] {
            compare_versions([old, new], after.list(&prefix, "").as_slice(), report);
        }
        for old in before.list(&prefix, "").filter(|_| old["spec"]["group"] != gateways::GROUP) {
            match after.find(&prefix, old) {
                None => report.note(
                    RETIRED,
                    &path(old),
                    "It is deleted; its operator may delete what it manages.",
                ),
                Some(new) if new["spec"] != old["spec"] => report.note(
                    TAKES_EFFECT_LATER,
                    &path(old),
                    "Its operator did not run on the copy.",
                ),
                Some(_) => {}
            }
        }
    }
}
