//! Parses Kubernetes' workload files, substitutes their parameters and detects unsupported features.

use std::path::{Path, PathBuf};

use anyhow::Context;
use serde_json::{Map, Value};

const DIRS: [&str; 4] = ["misc", "affinity", "topology_spreading", "largest"];

/// The supported fields of each operation. A workload that uses anything else is reported and skipped.
const FIELDS: &[(&str, &[&str])] = &[
    (
        "createNodes",
        &["count", "nodeTemplatePath", "labelNodePrepareStrategy", "uniqueNodeLabelStrategy"],
    ),
    ("createNamespaces", &["prefix", "count", "namespaceTemplatePath"]),
    (
        "createPods",
        &["count", "collectMetrics", "namespace", "podTemplatePath", "skipWaitToCompletion"],
    ),
    ("createPodSets", &["count", "namespacePrefix", "createPodsOp"]),
    ("createAny", &["namespace", "templatePath"]),
    ("deletePods", &["namespace", "deletePodsPerSecond", "skipWaitToCompletion"]),
    ("churn", &["mode", "number", "templatePaths", "intervalMilliseconds"]),
    ("barrier", &["stageRequirement"]),
];

/// One workload of one test.
#[derive(Debug, Clone)]
pub struct Workload {
    /// The test and workload name, such as `SchedulingBasic/5000Nodes_10000Pods`.
    pub name: String,
    /// The Pods per second that Kubernetes' CI requires; the maximum across workloads that differ only in feature
    /// gates.
    pub threshold: Option<f64>,
    /// Its operations, with counts instead of parameters.
    pub ops: Vec<Value>,
    pub pod_template: Option<String>,
    /// The base directory of template paths.
    pub dir: PathBuf,
}

/// Reads all workloads under `root`, dividing their counts by `shrink`.
pub fn read_workloads(root: &Path, shrink: u64) -> anyhow::Result<Vec<Workload>> {
    let mut workloads = Vec::new();
    for dir in DIRS {
        let dir = root.join(dir);
        let path = dir.join("performance-config.yaml");
        let tests = read_yaml(&path)?;
        for test in tests.as_array().into_iter().flatten() {
            for it in parse_workloads(test, &dir, shrink)? {
                add_or_merge(&mut workloads, it);
            }
        }
    }
    Ok(workloads)
}

pub fn read_yaml(path: &Path) -> anyhow::Result<Value> {
    let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
    serde_saphyr::from_str(&text).with_context(|| path.display().to_string())
}

/// Merges workloads that differ only in kube-scheduler's feature gates.
fn add_or_merge(workloads: &mut Vec<Workload>, workload: Workload) {
    let test_name = |it: &Workload| it.name.split('/').next().map(str::to_owned);
    let duplicate = workloads
        .iter_mut()
        .find(|it| test_name(it) == test_name(&workload) && it.ops == workload.ops);
    match duplicate {
        Some(existing) if existing.threshold < workload.threshold => {
            existing.threshold = workload.threshold;
        }
        Some(_) => {}
        None => workloads.push(workload),
    }
}

fn parse_workloads(test: &Value, dir: &Path, shrink: u64) -> anyhow::Result<Vec<Workload>> {
    let mut parsed = Vec::new();
    let ops = test["workloadTemplate"].as_array().context("a test without operations")?;
    for workload in test["workloads"].as_array().into_iter().flatten() {
        let name = format!("{}/{}", text(test, "name"), text(workload, "name"));
        let params = &workload["params"];
        let ops: anyhow::Result<Vec<Value>> =
            ops.iter().map(|it| substitute_counts(it, params, shrink)).collect();
        parsed.push(Workload {
            ops: ops.with_context(|| name.clone())?,
            name,
            threshold: workload["threshold"].as_f64(),
            pod_template: test["defaultPodTemplatePath"].as_str().map(str::to_owned),
            dir: dir.to_owned(),
        });
    }
    Ok(parsed)
}

/// Replaces `countParam` in an operation with `count`.
fn substitute_counts(op: &Value, params: &Value, shrink: u64) -> anyhow::Result<Value> {
    let mut filled = Map::new();
    for (field, value) in op.as_object().context("an operation is a map")? {
        match field.as_str() {
            "countParam" => {
                let name = value.as_str().unwrap_or_default().trim_start_matches('$');
                let count =
                    params[name].as_u64().with_context(|| format!("no parameter {name}"))?;
                let shrunk = if count == 0 { 0 } else { (count / shrink).max(1) };
                filled.insert("count".to_owned(), shrunk.into());
            }
            "createPodsOp" => {
                filled.insert(field.clone(), substitute_counts(value, params, shrink)?);
            }
            _ => {
                filled.insert(field.clone(), value.clone());
            }
        }
    }
    Ok(Value::Object(filled))
}

pub fn text<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}

impl Workload {
    /// Lists the features that this benchmark does not support.
    pub fn unsupported(&self) -> Vec<String> {
        let mut unsupported = Vec::new();
        for op in &self.ops {
            self.check_op(op, &mut unsupported);
            if let Some(inner) = op.get("createPodsOp") {
                self.check_op(inner, &mut unsupported);
            }
        }
        unsupported
    }

    fn check_op(&self, op: &Value, unsupported: &mut Vec<String>) {
        let opcode = text(op, "opcode");
        let Some((_, supported)) = FIELDS.iter().find(|it| it.0 == opcode) else {
            unsupported.push(format!("the operation {opcode}"));
            return;
        };
        for (field, value) in op.as_object().into_iter().flatten() {
            if field != "opcode" && !supported.contains(&field.as_str()) {
                unsupported.push(format!("{opcode}.{field}"));
            }
            if field.ends_with("TemplatePath") || field == "templatePath" {
                self.check_file(value, unsupported);
            }
            if field == "templatePaths" {
                value
                    .as_array()
                    .into_iter()
                    .flatten()
                    .for_each(|it| self.check_file(it, unsupported));
            }
        }
    }

    fn check_file(&self, path: &Value, unsupported: &mut Vec<String>) {
        let path = path.as_str().unwrap_or_default();
        if !self.dir.join(path).is_file() {
            unsupported.push(format!("the file {path}"));
        }
    }
}
