//! Checks the objects that a workload's next pod needs: ConfigMaps, Secrets, their keys, and claims.

use std::collections::BTreeSet;

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_why::Confidence;
use kactor_why::object::join_truncated;

use super::codes::{INPUT_REMOVED, MISSING_INPUT, MISSING_REFERENCE, TAKES_EFFECT_LATER};
use super::report::{ChangeReport, Finding, Need};
use super::state::{ClusterObjects, Workload, containers, mounts, settings};

#[derive(Clone, Copy, PartialEq)]
enum Usage<'a> {
    Key(&'a str),
    /// Each key is a variable with this prefix.
    Variables(&'a str),
    /// Each key is a file.
    Files,
}

pub(super) struct Reference<'a> {
    kind: &'static str,
    name: &'a str,
    namespace: &'a str,
    usage: Usage<'a>,
    is_optional: bool,
}

impl Reference<'_> {
    pub fn object<'s>(&self, state: &'s ClusterObjects) -> Option<&'s Value> {
        let prefix = if self.kind == "Secret" { "//secrets/" } else { "//configmaps/" };
        state.get(prefix, self.namespace, self.name)
    }

    fn keys<'s>(&self, state: &'s ClusterObjects) -> BTreeSet<&'s str> {
        let object = self.object(state).unwrap_or_default();
        json::entries(object, "data")
            .chain(json::entries(object, "binaryData"))
            .map(|it| it.0)
            .collect()
    }
}

/// Returns the entries of ConfigMaps that the pod gets. The workloads of a chart often take different keys of one.
pub(super) fn config_entries<'a>(
    state: &'a ClusterObjects,
    pod: &Value,
) -> Vec<(&'a str, &'a Value)> {
    let mut found = Vec::new();
    for it in references(pod).iter().filter(|it| it.kind == "ConfigMap") {
        let entries = json::entries(it.object(state).unwrap_or_default(), "data");
        found
            .extend(entries.filter(|entry| !matches!(it.usage, Usage::Key(key) if key != entry.0)));
    }
    found
}

pub(super) fn references(pod: &Value) -> Vec<Reference<'_>> {
    let mut found: Vec<(&str, &Value, Usage<'_>)> = Vec::new();
    for volume in json::list(pod, "spec.volumes") {
        let mounts = containers(pod).flat_map(|it| json::list(it, "volumeMounts"));
        let mounts = mounts.filter(|it| it["name"] == volume["name"]);
        let sub_paths: Vec<&str> = mounts.map(|it| json::text(it, "subPath")).collect();
        if sub_paths.is_empty() {
            continue; // The node does not look up a volume that no container mounts.
        }
        for source in json::list(volume, "projected.sources").iter().chain([volume]) {
            for (kind, it) in [("ConfigMap", &source["configMap"]), ("Secret", &source["secret"])] {
                let mut keys: Vec<&str> =
                    json::list(it, "items").iter().map(|it| json::text(it, "key")).collect();
                if keys.is_empty() && volume["projected"].is_null() {
                    keys.clone_from(&sub_paths);
                }
                if keys.is_empty() {
                    keys.push("");
                }
                for key in keys {
                    found.push((
                        kind,
                        it,
                        if key.is_empty() { Usage::Files } else { Usage::Key(key) },
                    ));
                }
            }
        }
    }
    for container in containers(pod) {
        for source in json::list(container, "envFrom") {
            let usage = Usage::Variables(json::text(source, "prefix"));
            found.push(("ConfigMap", &source["configMapRef"], usage));
            found.push(("Secret", &source["secretRef"], usage));
        }
        for source in json::list(container, "env").iter().map(|it| &it["valueFrom"]) {
            for (kind, it) in
                [("ConfigMap", &source["configMapKeyRef"]), ("Secret", &source["secretKeyRef"])]
            {
                found.push((kind, it, Usage::Key(json::text(it, "key"))));
            }
        }
    }
    let namespace = meta::namespace(pod);
    let references = found.into_iter().filter_map(|(kind, it, usage)| {
        let name = json::opt_text(it, "name").or(json::opt_text(it, "secretName"))?;
        Some(Reference { kind, name, namespace, usage, is_optional: json::is_true(it, "optional") })
    });
    references.collect()
}

/// Returns the names of the environment variables that the pod's containers get from their specs.
fn variables(state: &ClusterObjects, pod: &Value) -> BTreeSet<String> {
    let literal = containers(pod).flat_map(|it| json::list(it, "env"));
    let mut names: BTreeSet<String> = literal.map(|it| json::text(it, "name").to_owned()).collect();
    for it in references(pod) {
        if let Usage::Variables(prefix) = it.usage {
            names.extend(it.keys(state).iter().map(|key| format!("{prefix}{key}")));
        }
    }
    names
}

/// Returns the container's variables by name, and its files from ConfigMaps and Secrets by path.
fn inputs(state: &ClusterObjects, pod: &Value, container: &Value) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut add = |kind: &'static str, source: &Value, prefix: &str| {
        let Some(name) = json::opt_text(source, "name").or(json::opt_text(source, "secretName"))
        else {
            return;
        };
        let (namespace, is_optional) = (meta::namespace(pod), json::is_true(source, "optional"));
        let keys = match json::list(source, "items") {
            [] => Reference { kind, name, namespace, usage: Usage::Files, is_optional }.keys(state),
            items => items.iter().map(|it| json::text(it, "path")).collect(),
        };
        found.extend(keys.into_iter().map(|key| format!("{prefix}{key}")));
    };
    for source in json::list(container, "envFrom") {
        add("ConfigMap", &source["configMapRef"], json::text(source, "prefix"));
        add("Secret", &source["secretRef"], json::text(source, "prefix"));
    }
    let mut named =
        Vec::from_iter(json::list(container, "env").iter().map(|it| json::text(it, "name")));
    for mount in json::list(container, "volumeMounts") {
        let path = json::text(mount, "mountPath").trim_end_matches('/');
        if !json::text(mount, "subPath").is_empty() {
            named.push(path);
            continue;
        }
        for volume in
            json::list(pod, "spec.volumes").iter().filter(|it| it["name"] == mount["name"])
        {
            for source in json::list(volume, "projected.sources").iter().chain([volume]) {
                add("ConfigMap", &source["configMap"], &format!("{path}/"));
                add("Secret", &source["secret"], &format!("{path}/"));
            }
        }
    }
    found.extend(named.into_iter().map(str::to_owned));
    found
}

/// Whether the container's settings have the file's path, or expand the variable in a shell without a default.
/// `find_defects` covers `$(NAME)`.
fn uses(container: &Value, input: &str) -> bool {
    let forms = match input.starts_with('/') {
        true => vec![input.to_owned()],
        false => vec![format!("${input}"), format!("${{{input}}}")],
    };
    let continues =
        |rest: &str| rest.starts_with(|it: char| it.is_ascii_alphanumeric() || "_.-".contains(it));
    settings(container).any(|text| {
        forms.iter().any(|it| text.split(it.as_str()).skip(1).any(|rest| !continues(rest)))
    })
}

/// Reports the variables and files that a container loses. Only its own settings show that it needs one.
fn compare_inputs(
    (before, old): (&ClusterObjects, &Workload),
    (after, new): (&ClusterObjects, &Workload),
    report: &mut ChangeReport,
) {
    for earlier in containers(&old.pod) {
        let same = |field: &str| containers(&new.pod).find(|it| it[field] == earlier[field]);
        let Some(later) = same("name").or_else(|| same("image")) else { continue };
        let lost = &inputs(before, &old.pod, earlier) - &inputs(after, &new.pod, later);
        // Another volume may now have the file.
        let is_mounted = |file: &str| {
            mounts(&new.pod, later).iter().any(|(mount, volume)| {
                let directory =
                    format!("{}/", json::text(mount, "mountPath").trim_end_matches('/'));
                file.starts_with(&directory)
                    && ["configMap", "secret", "projected"].iter().all(|it| volume[*it].is_null())
            })
        };
        let (used, others): (Vec<_>, Vec<_>) =
            lost.into_iter().partition(|it| uses(later, it) && !is_mounted(it));
        let loss = |names: Vec<String>| {
            format!(
                "Container {} no longer gets {}",
                json::text(later, "name"),
                join_truncated(names)
            )
        };
        if !used.is_empty() {
            report.likely(MISSING_INPUT, &new.path, format!("{}, which it uses.", loss(used)));
        }
        if !others.is_empty() {
            report.note(INPUT_REMOVED, &new.path, format!("{}.", loss(others)));
        }
    }
}

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    for workload in state.active() {
        let pod = &workload.pod;
        let mut miss = |kind: &str, name: &str, key: Option<&str>| {
            let (name, message) = match key {
                Some(key) => (
                    format!("{name}/{key}"),
                    format!("{kind} {name} has no key {key}, which a new pod needs."),
                ),
                None => (
                    name.to_owned(),
                    format!("{kind} {name} does not exist, so a new pod cannot start."),
                ),
            };
            let finding = Finding::new(MISSING_REFERENCE, Confidence::Proved, message);
            report.add(
                &workload.path,
                finding.needing(Need::object(kind, workload.namespace(), &name)),
            );
        };
        for it in references(pod).iter().filter(|it| !it.is_optional) {
            if it.object(state).is_none() {
                miss(it.kind, it.name, None);
            } else if let Usage::Key(key) = it.usage
                && !it.keys(state).contains(key)
            {
                miss(it.kind, it.name, Some(key));
            }
        }
        // A StatefulSet creates the claims of its templates again.
        let volumes = json::list(pod, "spec.volumes").iter().filter(|volume| {
            let templates = json::list(&workload.object, "spec.volumeClaimTemplates");
            !templates.iter().any(|it| volume["name"] == meta::name(it))
        });
        for claim in volumes.filter_map(|it| json::opt_text(it, "persistentVolumeClaim.claimName"))
        {
            if state.get("//persistentvolumeclaims/", workload.namespace(), claim).is_none() {
                miss("PersistentVolumeClaim", claim, None);
            }
        }
        // A source that is missing may yet bring the variable.
        let is_missing = |it: &Reference<'_>| !it.is_optional && it.object(state).is_none();
        if references(pod).iter().any(is_missing) {
            continue;
        }
        let texts = containers(pod).flat_map(settings).flat_map(|it| it.split("$$"));
        let expansions = texts.flat_map(|it| it.split("$(").skip(1));
        for (name, _) in expansions.filter_map(|it| it.split_once(')')) {
            // A shell's `$(date)` looks the same, and the node adds variables for Services.
            let is_variable = name.starts_with(|it: char| it.is_ascii_uppercase())
                && name
                    .chars()
                    .all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_');
            if is_variable && !name.contains("_SERVICE_") && !variables(state, pod).contains(name) {
                report.likely(
                    MISSING_INPUT,
                    &workload.path,
                    format!("$({name}) is not expanded, because no variable has that name."),
                );
            }
        }
    }
}

pub(super) fn compare(before: &ClusterObjects, after: &ClusterObjects, report: &mut ChangeReport) {
    for (old, new) in before.kept(after) {
        compare_inputs((before, old), (after, new), report);
        for it in references(&new.pod) {
            let (kind, name) = (it.kind, it.name);
            let (Some(earlier), Some(later)) = (it.object(before), it.object(after)) else {
                continue;
            };
            if it.usage != Usage::Files
                && earlier["data"] != later["data"]
                && old.pod == new.pod
                && new.kind() != "CronJob"
            {
                let message =
                    format!("Its pods see the change of {kind} {name} only after a restart.");
                report.note(TAKES_EFFECT_LATER, &new.path, message);
            }
        }
        for name in
            json::list(&new.pod, "spec.imagePullSecrets").iter().map(|it| json::text(it, "name"))
        {
            let exists =
                |state: &ClusterObjects| state.get("//secrets/", new.namespace(), name).is_some();
            let is_replaced =
                old.pod["spec"]["imagePullSecrets"] != new.pod["spec"]["imagePullSecrets"];
            if !exists(after) && (exists(before) || is_replaced) {
                let message = format!("The image pull Secret {name} does not exist.");
                let finding = Finding::new(MISSING_REFERENCE, Confidence::Likely, message);
                report
                    .add(&new.path, finding.needing(Need::object("Secret", new.namespace(), name)));
            }
        }
    }
}
