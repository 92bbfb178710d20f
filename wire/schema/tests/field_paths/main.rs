//! Checks the field names and paths in the workspace's production code against the Kubernetes schema.
//!
//! A misspelled path reads as an absent field, so nothing else would report it. A whole path must exist in one of the
//! schema's structs. `exemptions.txt` lists the code that handles other formats.

mod accesses;
mod known_fields;
mod tokens;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use accesses::{Access, find_accesses};
use known_fields::{FieldPath, KnownFields};

/// Tests run in their crate's directory.
const WORKSPACE: &str = "../..";
/// Fails the test if a change of style hides many accesses from the scanner.
const ACCESSES_MIN: usize = 8000;

/// The suffixes of the types that a variable with this name may hold. Other variables may hold any type.
fn types_of(variable: &str) -> &'static [&'static str] {
    match variable {
        "pod" => &["Pod", "PodTemplateSpec"],
        "container" => &["Container"],
        "condition" => &["Condition"],
        "metadata" => &["Meta"],
        "expression" => &["Requirement"],
        "node_selector" | "selector" => &["Selector", "SelectorAttributes"],
        "resources" => &["Requirements"],
        "term" => &["Term", "Requirement"],
        "spec" => &["Spec"],
        "status" => &["Status"],
        "taint" => &["Taint"],
        "toleration" => &["Toleration"],
        _ => &[""],
    }
}

/// Allows one name, or everything if `name` is empty, in the files whose paths start with `scope`.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Exemption<'a> {
    scope: &'a str,
    name: &'a str,
}

impl Exemption<'_> {
    fn covers(&self, path: &FieldPath) -> bool {
        self.name.is_empty()
            || format!("{}.", path.join(".")).starts_with(&format!("{}.", self.name))
    }
}

fn parse_exemptions(text: &str) -> Vec<Exemption<'_>> {
    let mut exemptions = Vec::new();
    for paragraph in text.split("\n\n") {
        assert!(paragraph.starts_with("# "), "give a reason for {paragraph}");
        for line in paragraph.lines().filter(|it| !it.starts_with('#')) {
            let (scope, names) = line.split_once(": ").unwrap_or((line, ""));
            let scope = scope.trim_start_matches('*');
            exemptions.extend(names.split(' ').map(|name| Exemption { scope, name }));
        }
    }
    exemptions
}

/// Returns the exemptions that an access needs, or else a description of its unknown paths.
fn check<'e>(
    known: &KnownFields,
    access: &Access<'_>,
    exemptions: &[&'e Exemption<'e>],
) -> Result<Vec<&'e Exemption<'e>>, String> {
    let types = types_of(access.variable);
    if known.has_all(&access.paths, types) {
        return Ok(Vec::new());
    }
    let (mut needed, mut remaining) = (Vec::new(), Vec::new());
    for path in &access.paths {
        match exemptions.iter().find(|it| it.covers(path)) {
            Some(exemption) => needed.push(*exemption),
            None => remaining.push(path.clone()),
        }
    }
    // An object with an exempt key has another format, so its other keys need not belong to one type.
    if !needed.is_empty() && remaining.iter().all(|it| known.has(it)) {
        return Ok(needed);
    }
    let names =
        |paths: &[FieldPath]| Vec::from_iter(paths.iter().map(|it| it.join("."))).join(", ");
    let unknown: Vec<FieldPath> = remaining.iter().filter(|it| !known.has(it)).cloned().collect();
    Err(match (unknown.is_empty(), types) {
        (false, _) => format!("no type has {}", names(&unknown)),
        (true, [""]) => format!("no type has all of {}", names(&remaining)),
        (true, _) => format!("a `{}` has no {}", access.variable, names(&remaining)),
    })
}

fn add_production_files(path: &Path, files: &mut Vec<PathBuf>) {
    let name = path.file_stem().and_then(|it| it.to_str()).expect("a UTF-8 name");
    let is_test = ["fixture", "fixtures", "fuzz", "suite", "testing"].contains(&name);
    if is_test || name.ends_with("tests") || ["benches", "target", "tools"].contains(&name) {
        return;
    }
    if path.is_dir() {
        for entry in fs::read_dir(path).expect("a readable directory") {
            add_production_files(&entry.expect("a readable entry").path(), files);
        }
    } else if path.extension().is_some_and(|it| it == "rs") {
        files.push(path.to_owned());
    }
}

#[test]
fn fields_in_production_code_exist_in_the_schema() {
    let (known, mut files) = (KnownFields::load(), Vec::new());
    for directory in ["actors", "cli", "node", "raft", "simulations/fork/src/change", "wire"] {
        add_production_files(&Path::new(WORKSPACE).join(directory), &mut files);
    }
    files.sort();
    let text = fs::read_to_string("tests/field_paths/exemptions.txt").unwrap();
    let exemptions = parse_exemptions(&text);
    let (mut problems, mut unused, mut n_valid) = (Vec::new(), BTreeSet::from_iter(&exemptions), 0);
    for file in files {
        let source = fs::read_to_string(&file).unwrap();
        let file = file.strip_prefix(WORKSPACE).unwrap().to_str().unwrap();
        let in_scope: Vec<_> = exemptions.iter().filter(|it| file.starts_with(it.scope)).collect();
        for access in find_accesses(&source, &known) {
            match check(&known, &access, &in_scope) {
                Ok(needed) if needed.is_empty() => n_valid += 1,
                Ok(needed) => unused.retain(|it| !needed.contains(it)),
                Err(problem) => problems.push(format!("{file}:{}: {problem}", access.line)),
            }
        }
    }
    problems.extend(unused.iter().map(|it| format!("remove the unused {it:?}")));
    println!("{n_valid} accesses are valid");
    assert!(
        problems.is_empty(),
        "fix these names, or edit wire/schema/tests/field_paths/exemptions.txt:\n{}",
        problems.join("\n")
    );
    assert!(n_valid >= ACCESSES_MIN, "only {n_valid} accesses were found");
}

#[test]
fn scanner_finds_whole_paths() {
    let known = KnownFields::load();
    for (source, expected) in [
        (r#"it["spec"]["containers"][0]["name"]"#, "spec.containers.*.name"),
        (r#"it.get("spec")?.get_mut(key)?["name"]"#, "spec.*.name"),
        (r#"it.pointer(&format!("/spec/volumes/{index}"))"#, "spec.volumes.*"),
        (r#"map.insert("nodeName".into(), it["name"].clone())"#, "name nodeName"),
        (r#"json::copy(new, old, "status.phase")"#, "status.phase"),
        (r#"json::get(it, "spec")["nodeName"]"#, "spec.nodeName"),
        (r#"FieldPath::new("spec").child("ports").index(0).child("port")"#, "spec.ports.*.port"),
        (r#"json!({"spec": {"ports": [{"port": 1}]}})"#, "spec spec.ports spec.ports.port"),
        (r#"json!({key: {"name": "nodeName"}})"#, "name"),
        (r#"for it in ["requests", "limits"] {}"#, "requests limits"),
        (r##"f('"', r#"it["a"]"#, "it[\"a\"]"); /* it["a"] */ // it["a"]"##, ""),
        (r#"#[cfg(test)] mod tests { it["a"] } fn f<'a>() { it["b"] }"#, "b"),
        (r#"labels.get("kubernetes.io/os"); ["pods", "services"]; f("no such nodeName")"#, ""),
    ] {
        let paths = find_accesses(source, &known).into_iter().flat_map(|it| it.paths);
        let paths: Vec<String> = paths.map(|it| it.join(".")).collect();
        assert_eq!(paths.join(" "), expected, "{source}");
    }
}

#[test]
fn misspellings_are_detected() {
    let known = KnownFields::load();
    let is_valid = |source: &str| {
        find_accesses(source, &known).iter().all(|it| check(&known, it, &[]).is_ok())
    };
    for (template, right, wrong) in [
        (r#"it["spec"]["@"]"#, "nodeName", "nodename"),
        (r#"it["@"]"#, "nodeName", "node_name"),
        (r#"it["@"]["nodeName"]"#, "spec", "metadata"),
        (r#"it.get("metadata")?.get("@")"#, "labels", "label"),
        (r#"it.pointer("/spec/containers/0/@")"#, "image", "phase"),
        (r#"json::list(it, "spec.@")"#, "initContainers", "initContainer"),
        (r#"json::text(pod, "@")"#, "spec.nodeName", "nodeName"),
        (r#"container["@"]"#, "image", "replicas"),
        (r#"text(it, "@")"#, "reason", "cause"),
        (r#"path.child("securityContext").child("@")"#, "runAsUser", "user"),
        (r#"json!({"status": {"conditions": [{"@": 1}]}})"#, "reason", "phase"),
        (r#"json!({"containerPort": 1, "@": 2})"#, "hostPort", "nodePort"),
        (r#"const PATH: &str = "status.@";"#, "podIP", "address"),
        (r#"["hostNetwork", "@"]"#, "hostPID", "hostProcesses"),
        (r#"[("requests", 1), ("@", 2)]"#, "limits", "limtis"),
        (r#"count("readyReplicas") + count("@")"#, "replicas", "total"),
        (r#"count("@")"#, "readyReplicas", "readyReplica"),
    ] {
        assert!(is_valid(&template.replace('@', right)), "{template} with {right}");
        assert!(!is_valid(&template.replace('@', wrong)), "{template} with {wrong}");
    }
}

#[test]
fn exemptions_cover_only_their_names() {
    let (known, exemptions) = (KnownFields::load(), parse_exemptions("# A reason.\n*: cpu a.b\n"));
    let exemptions = Vec::from_iter(&exemptions);
    for (source, n_needed) in [
        (r#"it["name"]"#, Some(0)),
        (r#"it["cpu"]"#, Some(1)),
        (r#"it["a"]["b"]["c"]"#, Some(1)),
        (r#"it["cpus"]"#, None),
        (r#"json!({"cpu": 1, "nmae": 2})"#, None),
    ] {
        let result = check(&known, &find_accesses(source, &known)[0], &exemptions);
        assert_eq!(result.ok().map(|it| it.len()), n_needed, "{source}");
    }
}
