//! Checks every literal JSON path in this crate against the Kubernetes schema.
//!
//! A misspelled path reads as an absent field, so nothing else would report it.

use std::fs;
use std::path::Path;

use kactor_schema::Schema;

const REQUIRED_AFFINITY_PATH: &str =
    "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution";

/// Maps a variable name to the kind and the field path of the value that such a variable holds.
fn location_of(variable: &str) -> Option<(&'static str, String)> {
    let (kind, path) = match variable {
        "object" | "pod" => ("Pod", ""),
        "spec" => ("Pod", "spec"),
        "container" => ("Pod", "spec.initContainers"),
        "resources" => ("Pod", "spec.containers.resources"),
        "status" => ("Pod", "status.containerStatuses"),
        "condition" => ("Pod", "status.conditions"),
        "toleration" => ("Pod", "spec.tolerations"),
        "taint" => ("Node", "spec.taints"),
        "selector" => ("PersistentVolumeClaim", "spec.selector"),
        "expression" => ("PersistentVolumeClaim", "spec.selector.matchExpressions"),
        "address" => ("Pod", "status.podIPs"),
        "node_selector" => ("Pod", REQUIRED_AFFINITY_PATH),
        "term" => return Some(("Pod", format!("{REQUIRED_AFFINITY_PATH}.nodeSelectorTerms"))),
        _ => return None,
    };
    Some((kind, path.to_owned()))
}

/// The variable and the path of each `json::function(variable, "path"` outside the tests.
fn literal_paths(source: &str) -> Vec<(&str, &str)> {
    let production = source.split("#[cfg(test)]").next().unwrap_or_default();
    let calls = production.split("json::").skip(1).filter_map(|call| {
        if !call.starts_with(|it: char| it.is_ascii_lowercase()) {
            return None;
        }
        let (variable, rest) = call.split_once('(')?.1.split_once(',')?;
        let (path, _) = rest.trim_start().strip_prefix('"')?.split_once('"')?;
        Some((variable.trim(), path))
    });
    calls.filter(|(_, path)| !path.is_empty()).collect()
}

fn path_exists(variable: &str, path: &str) -> bool {
    let (kind, parent) = location_of(variable)
        .unwrap_or_else(|| panic!("add `{variable}`, which is read at {path:?}, to location_of"));
    let schema = Schema::of("", "v1", kind).expect("a built-in kind");
    schema.at(format!("{parent}.{path}").trim_start_matches('.')).is_some()
}

#[test]
fn literal_paths_exist_in_the_schema() {
    let mut n_checked = 0;
    for entry in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("src")).unwrap() {
        let file = entry.unwrap().path();
        if file.is_dir() || file.ends_with("schema_tests.rs") {
            continue;
        }
        let source = fs::read_to_string(&file).unwrap();
        for (variable, path) in literal_paths(&source) {
            assert!(
                path_exists(variable, path),
                "{}: {variable} has no field {path:?}",
                file.display()
            );
            n_checked += 1;
        }
    }
    assert!(n_checked > 60, "only {n_checked} paths were found");
}

#[test]
fn misspelled_path_is_detected() {
    let paths = literal_paths("json::list(\n    pod,\n    \"spec.initContainer\")");
    assert_eq!(paths, [("pod", "spec.initContainer")]);
    assert!(!path_exists("pod", "spec.initContainer") && path_exists("pod", "spec.initContainers"));
}
