//! Lists the Pod fields that the node neither parses nor rejects (docs/kubernetes-versions.md).
//!
//! No field of a pod is a fraction, so a parser that accepts one in a field's place does not look at that field.

use std::collections::BTreeSet;

use kactor_json::{Value, json};

use super::parse;

const SAMPLE: &str = include_str!("../../../../wire/objects/testdata/core.v1.Pod.json");
const DECISIONS: &str = include_str!("../../../../wire/schema/decisions/pod-fields.txt");

/// Whether a spec that has only a fraction at this path is accepted. `*` is an item of a list.
fn accepts_anything(path: &[&str]) -> bool {
    let mut spec = json!(0.5);
    for &step in path.iter().rev() {
        spec = match step {
            "*" => Value::Array(vec![spec]),
            _ => {
                let mut object = json!({});
                object[step] = spec;
                object
            }
        };
    }
    if path[0] != "containers" {
        spec["containers"] = json!([]);
    }
    let error = match parse(json!({"metadata": {}, "spec": spec}).to_string().as_bytes()) {
        Ok(pod) => pod.spec.volumes.parse().err().map(|it| it.to_string()),
        Err(error) => Some(error.to_string()),
    };
    // A missing field is only noticed after the fields that are present were accepted.
    error.is_none_or(|it| it.contains("missing field"))
}

fn add_unparsed_fields<'a>(
    value: &'a Value,
    path: &mut Vec<&'a str>,
    found: &mut BTreeSet<String>,
) {
    if let Value::Array(items) = value {
        path.push("*");
        items.iter().for_each(|it| add_unparsed_fields(it, path, found));
        path.pop();
    }
    // The sample's entry of a map is named after the map.
    let map_key = format!("{}Key", path.last().copied().unwrap_or_default());
    for (name, child) in value.as_object().into_iter().flatten() {
        path.push(name.as_str());
        if name.as_str() != map_key && accepts_anything(path) {
            let dotted = path.join(".").replace(".*", "");
            let dotted = dotted.replace("initContainers", "containers");
            found.insert(dotted.replace("ephemeralContainers", "containers"));
        } else {
            add_unparsed_fields(child, path, found);
        }
        path.pop();
    }
}

#[test]
fn every_field_is_parsed_rejected_or_decided() {
    assert!(!accepts_anything(&["containers", "*", "image"]), "a parsed field");
    assert!(!accepts_anything(&["volumes", "*", "unknownField"]), "a rejected field");
    let (sample, mut found): (Value, _) = (serde_json::from_str(SAMPLE).unwrap(), BTreeSet::new());
    add_unparsed_fields(&sample["spec"], &mut Vec::new(), &mut found);

    let rows = DECISIONS.lines().filter(|it| !it.is_empty() && !it.starts_with('#'));
    let decided: Vec<&str> =
        rows.map(|it| it.split_once(": ").expect("a path and a reason").0).collect();
    let covers =
        |decision: &str, field: &str| format!("{field}.").starts_with(&format!("{decision}."));
    let undecided: Vec<_> =
        found.iter().filter(|field| !decided.iter().any(|it| covers(it, field))).collect();
    let outdated: Vec<_> =
        decided.iter().filter(|it| !found.iter().any(|field| covers(it, field))).collect();
    assert!(
        undecided.is_empty() && outdated.is_empty(),
        "in wire/schema/decisions/pod-fields.txt, add {undecided:#?} and remove {outdated:#?}"
    );
}
