//! What each run does: the steps that are made from the user's manifests, and the settings. Also the replay file.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use kactor_json::Value;
use kactor_model::renamed_annotations::CHAOS_DELETE;
use kactor_model::{json, meta};
use kactor_objects::registry::registry;
use kactor_simulations::BehaviorRules;
use kactor_simulations::scenario::Expectation;
use serde::{Deserialize, Serialize};

use crate::fault::Fault;

const REPLAY_VERSION: u32 = 1;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    pub name: String,
    pub apply: Vec<Value>,
    pub delete: Vec<Value>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Scenario {
    /// The last one is the cleanup.
    pub steps: Vec<Step>,
    pub snapshot: Option<PathBuf>,
    /// The text of the file.
    pub programs: Option<String>,
    pub expect: Vec<String>,
    /// `RESOURCE` or `RESOURCE:FIELD`.
    pub ignore: Vec<String>,
    pub settle_millis: u32,
    pub timeout_millis: u32,
}

fn identity(object: &Value) -> String {
    let namespace = Some(meta::namespace(object)).filter(|it| !it.is_empty());
    let group = meta::api_version(object).split_once('/').map_or("", |it| it.0);
    format!(
        "{group}/{}/{}/{}",
        meta::kind(object),
        namespace.unwrap_or("default"),
        meta::name(object)
    )
}

pub(crate) fn is_built_in(object: &Value) -> bool {
    registry().by_api_version(meta::api_version(object), meta::kind(object)).is_some()
}

/// An operator has nothing to do for these, and the cleanup keeps them.
fn is_setup(object: &Value) -> bool {
    ["CustomResourceDefinition", "Namespace"].contains(&meta::kind(object))
}

impl Scenario {
    /// Makes a step of each file, and a new one where a file names an object again. Adds the cleanup.
    pub fn set_steps(&mut self, files: Vec<(String, Vec<Value>)>) -> anyhow::Result<()> {
        let (mut steps, mut live) = (Vec::<Step>::new(), Vec::<Value>::new());
        for (file, documents) in files {
            let mut named = BTreeSet::new();
            let objects = documents.iter().flat_map(|it| match meta::kind(it) {
                "List" => json::list(it, "items"),
                _ => std::slice::from_ref(it),
            });
            for (index, object) in objects.enumerate() {
                let fields = [meta::api_version(object), meta::kind(object), meta::name(object)];
                let nth = index + 1;
                ensure!(
                    !fields.contains(&""),
                    "{file}: object {nth} lacks apiVersion, kind or metadata.name"
                );
                let id = identity(object);
                let is_first = named.is_empty() || named.contains(&id);
                // An operator of Namespaces must see each version of one. A mere repetition needs no step.
                let can_join =
                    |old: &Value| is_setup(old) && (identity(old) != id || old == object);
                let mut step = match steps.pop_if(|it| {
                    !is_first || (it.delete.is_empty() && it.apply.iter().all(can_join))
                }) {
                    Some(step) => step,
                    None => {
                        named.clear();
                        Step::default()
                    }
                };
                step.name = format!("apply {file}");
                live.retain(|it| identity(it) != id);
                named.insert(id);
                if CHAOS_DELETE.get(|it| meta::annotation(object, it)) == Some("true") {
                    step.delete.push(object.clone());
                } else {
                    step.apply.push(object.clone());
                    live.push(object.clone());
                }
                steps.push(step);
            }
        }
        ensure!(!steps.is_empty(), "the manifests have no objects");
        // An operator may still need a Secret to finalize its custom resource.
        let has_custom = steps.iter().flat_map(|it| &it.apply).any(|it| !is_built_in(it));
        live.retain(|it| if has_custom { !is_built_in(it) } else { !is_setup(it) });
        let name = if has_custom { "delete the custom resources" } else { "delete the objects" };
        steps.push(Step { name: name.to_owned(), apply: Vec::new(), delete: live });
        self.steps = steps;
        Ok(())
    }

    /// Returns the paths of `--ignore` for a resource. List indexes, as a report prints them, are removed.
    pub(crate) fn ignored_fields(&self, resource: &str) -> Vec<String> {
        let paths =
            self.ignore.iter().filter_map(|it| it.strip_prefix(resource)?.strip_prefix(':'));
        paths.map(|it| it.split(['[', ']']).step_by(2).collect()).collect()
    }

    pub(crate) fn expectations(&self) -> anyhow::Result<Vec<Expectation>> {
        let parse = |text: &String| {
            Expectation::parse(text).map_err(|it| anyhow!("invalid --expect {text:?}: {it}"))
        };
        self.expect.iter().map(parse).collect()
    }

    pub(crate) fn behavior(&self) -> anyhow::Result<Option<BehaviorRules>> {
        let rules = self.programs.as_deref().map(BehaviorRules::parse).transpose();
        rules.map_err(|it| anyhow!("invalid --programs: {it}"))
    }
}

/// All that a replay needs, except for the command.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReplayFile {
    version: u32,
    pub(crate) seed: u64,
    pub(crate) faults: Vec<Fault>,
    pub scenario: Scenario,
}

impl ReplayFile {
    pub(crate) fn new(seed: u64, faults: Vec<Fault>, scenario: Scenario) -> Self {
        Self { version: REPLAY_VERSION, seed, faults, scenario }
    }

    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let document: Value = serde_json::from_str(text).context("invalid JSON")?;
        ensure!(
            document["version"].as_u64() == Some(REPLAY_VERSION.into()),
            "expected a replay file of version {REPLAY_VERSION}"
        );
        let file: Self = serde_json::from_str(text)?;
        ensure!(file.scenario.steps.len() >= 2, "the scenario needs a step and a cleanup");
        Ok(file)
    }

    pub fn to_json(&self) -> String {
        format!("{:#}\n", kactor_json::json!(self))
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn files_and_repeated_objects_start_steps() {
        let object = |version: &str, kind: &str, name: &str| json!({"apiVersion": version, "kind": kind, "metadata": {"name": name}});
        let widget = |name: &str| object("example.com/v1", "Widget", name);
        let mut deleted = widget("b");
        meta::set_annotation(&mut deleted, "kactor.dev/chaos-delete", "true");
        let files = [
            vec![object("apiextensions.k8s.io/v1", "CustomResourceDefinition", "w")],
            vec![object("v1", "Secret", "s"), widget("a"), widget("b"), widget("a")],
            vec![deleted],
        ];
        let mut scenario = Scenario::default();
        scenario.set_steps(files.map(|it| (String::new(), it)).into()).unwrap();
        let sizes = scenario.steps.iter().map(|it| (it.apply.len(), it.delete.len()));
        assert_eq!(sizes.collect::<Vec<_>>(), [(4, 0), (1, 0), (0, 1), (0, 1)]);
        assert!(scenario.set_steps(vec![(String::new(), vec![json!({"a": 1})])]).is_err());
    }

    #[test]
    fn changed_namespace_starts_a_step() {
        let namespace = |team: &str| {
            let metadata = json!({"name": "a", "labels": {"team": team}});
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
        };
        let mut deleted = namespace("b");
        meta::set_annotation(&mut deleted, "kactor.io/chaos-delete", "true");
        let objects = vec![namespace("a"), namespace("a"), namespace("b"), deleted];
        let mut scenario = Scenario::default();
        scenario.set_steps(vec![(String::new(), objects)]).unwrap();
        let sizes = scenario.steps.iter().map(|it| (it.apply.len(), it.delete.len()));
        assert_eq!(sizes.collect::<Vec<_>>(), [(2, 0), (1, 0), (0, 1), (0, 0)]);
    }

    #[test]
    fn replay_file_of_version_1_still_parses() {
        let text = include_str!("formats/replay.1.json");
        assert_eq!(ReplayFile::parse(text).unwrap().to_json(), text);
        assert!(ReplayFile::parse(&text.replace("\"version\": 1", "\"version\": 2")).is_err());
    }

    #[test]
    fn ignored_path_can_be_copied_from_a_report() {
        let ignore = ["pods:status.a[0][12].b", "podsets:spec", "pods"].map(str::to_owned).into();
        let scenario = Scenario { ignore, ..Scenario::default() };
        assert_eq!(scenario.ignored_fields("pods"), ["status.a.b"]);
    }
}
