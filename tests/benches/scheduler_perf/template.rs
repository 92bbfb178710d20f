//! Creates objects from the workloads' templates.

use std::path::Path;

use anyhow::Context;
use serde_json::{Value, json};

use crate::config::text;

/// A template file. `{{.Index}}` is replaced with each object's index.
#[derive(Clone)]
pub struct Template {
    text: String,
    json: Value,
}

impl Template {
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let text = std::fs::read_to_string(path).with_context(|| path.display().to_string())?;
        let json = serde_saphyr::from_str(&text.replace("{{.Index}}", "0"));
        Ok(Self { text, json: json.with_context(|| path.display().to_string())? })
    }

    pub fn kind(&self) -> &str {
        text(&self.json, "kind")
    }

    pub fn render(&self, index: usize) -> Value {
        if !self.text.contains("{{.Index}}") {
            return self.json.clone();
        }
        let text = self.text.replace("{{.Index}}", &index.to_string());
        serde_saphyr::from_str(&text).expect("the template parsed with index 0")
    }

    /// Returns `spec.priority`, which the API only accepts through a PriorityClass.
    pub fn priority(&self) -> Option<i64> {
        self.json["spec"]["priority"].as_i64()
    }

    /// Renders a Pod, replacing its priority with the matching PriorityClass.
    pub fn pod(&self, index: usize) -> Value {
        let mut pod = self.render(index);
        if let Some(priority) = self.priority() {
            let spec = pod["spec"].as_object_mut().expect("a Pod has a spec");
            spec.remove("priority");
            spec.insert("priorityClassName".to_owned(), priority_class_name(priority).into());
        }
        pod
    }

    /// Renders a Node with the labels that its kubelet and the workload's `createNodes` operation `op` would set.
    /// `nth` counts from 0 in each operation and replaces `{{.Index}}`, as in Kubernetes. `n_earlier` is the number of
    /// Nodes that earlier operations created; it keeps the names unique.
    pub fn node(&self, n_earlier: usize, nth: usize, op: &Value) -> Value {
        let (mut node, index) = (self.render(nth), n_earlier + nth);
        let name = match text(&node["metadata"], "name") {
            "" => format!("{}{index}", text(&node["metadata"], "generateName")),
            name => name.to_owned(),
        };
        let labels = &mut node["metadata"]["labels"];
        labels["kubernetes.io/hostname"] = json!(name);
        let strategy = &op["labelNodePrepareStrategy"];
        if let Some(values) = strategy["labelValues"].as_array().filter(|it| !it.is_empty()) {
            labels[text(strategy, "labelKey")] = values[index % values.len()].clone();
        }
        if let Some(label) = op["uniqueNodeLabelStrategy"]["labelKey"].as_str() {
            labels[label] = json!(name);
        }
        node["metadata"]["name"] = json!(name);
        node
    }
}

pub fn priority_class_name(priority: i64) -> String {
    format!("scheduler-perf-{priority}")
}
