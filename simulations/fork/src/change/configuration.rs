//! Checks the objects that a workload's next pod needs: ConfigMaps, Secrets, their keys, and claims.

use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_model::{json, meta};
use kactor_why::object::join_truncated;

use super::report::{Category, ChangeReport};
use super::slips::{ADDRESSES, has_any};
use super::state::{ClusterObjects, Workload, containers, mentions, settings};

#[derive(Clone, Copy, PartialEq)]
enum Usage<'a> {
    Key(&'a str),
    /// Each key is a variable with this prefix.
    Variables(&'a str),
    /// Each key is a file.
    Files,
}

pub(super) struct Reference<'a> {
    pub kind: &'static str,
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

pub(super) fn references(pod: &Value) -> Vec<Reference<'_>> {
    let mut found: Vec<(&str, &Value, Usage<'_>)> = Vec::new();
    for volume in json::list(pod, "spec.volumes") {
        let mounts = containers(pod).flat_map(|it| json::list(it, "volumeMounts"));
        let mounts = mounts.filter(|it| it["name"] == volume["name"]);
        let sub_paths: Vec<&str> = mounts.map(|it| json::text(it, "subPath")).collect();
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

/// A variable or file that a container gets.
struct Input {
    /// Such as `Secret api`. It is empty for what the template names itself.
    source: String,
    is_required: bool,
}

/// Returns the container's variables by name, and its files from ConfigMaps and Secrets by path.
fn inputs(state: &ClusterObjects, pod: &Value, container: &Value) -> BTreeMap<String, Input> {
    let mut found = BTreeMap::new();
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
        for key in keys {
            let input = Input { source: format!("{kind} {name}"), is_required: false };
            found.entry(format!("{prefix}{key}")).or_insert(input).is_required |= !is_optional;
        }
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
    for name in named {
        found.entry(name.to_owned()).or_insert(Input { source: String::new(), is_required: false });
    }
    found
}

/// Reports the variables and files that a container loses. The objects do not show which of them a program reads, so
/// the same image is taken to need all of them.
fn compare_inputs(
    (before, old): (&ClusterObjects, &Workload),
    (after, new): (&ClusterObjects, &Workload),
    report: &mut ChangeReport,
) {
    let mut lost_variables = &variables(before, &old.pod) - &variables(after, &new.pod);
    for earlier in containers(&old.pod) {
        let same = |field: &str| containers(&new.pod).find(|it| it[field] == earlier[field]);
        let Some(later) = same("name").or_else(|| same("image")) else { continue };
        let kept = inputs(after, &new.pod, later);
        // A file may move if the container's settings name its new directory.
        let is_moved = |path: &str, source: &str| {
            let Some((_, file)) = path.rsplit_once('/') else { return false };
            let places = kept.iter().filter(|it| it.1.source == source);
            places.filter_map(|it| it.0.rsplit_once('/')).any(|(directory, name)| {
                name == file && settings(later).any(|it| it.contains(directory))
            })
        };
        let mut losses: BTreeMap<_, Vec<String>> = BTreeMap::new();
        for (name, input) in inputs(before, &old.pod, earlier) {
            if kept.contains_key(&name) || input.source.is_empty() || is_moved(&name, &input.source)
            {
                continue;
            }
            if input.is_required && earlier["image"] == later["image"] {
                lost_variables.remove(&name);
                losses.entry(input.source).or_default().push(name);
            } else if name.contains('/') {
                report.warn(&new.path, &format!("new pods no longer get the file {name}."));
            }
        }
        for (source, names) in losses {
            let (container, names) = (json::text(later, "name"), join_truncated(names));
            let message = format!(
                "Container {container} keeps its image but no longer gets {names} from {source}."
            );
            report.harm(Category::Broken, &new.path, message);
        }
    }
    for name in lost_variables {
        let is_needed = (has_any(&name, ADDRESSES) || has_any(&name, "PASSWORD|SECRET|TOKEN|_KEY"))
            && !has_any(&name, "LEGACY|OLD|DEPRECATED|UNUSED|FEATURE|ABLE|OTEL|JAEGER")
            && containers(&old.pod)
                .map(|it| &it["image"])
                .eq(containers(&new.pod).map(|it| &it["image"]));
        if is_needed {
            let message =
                format!("It keeps its images, but new pods no longer get the variable {name}.");
            report.harm(Category::Broken, &new.path, message);
        } else if !mentions(&new.pod, &name) {
            report.warn(&new.path, &format!("new pods no longer get the variable {name}."));
        } else if !report.has_harm(&new.path) {
            let message = format!("New pods no longer get the variable {name}, which they use.");
            report.harm(Category::Broken, &new.path, message);
        }
    }
}

pub(super) fn find_defects(state: &ClusterObjects, report: &mut ChangeReport) {
    for workload in state.active() {
        let pod = &workload.pod;
        let mut harm = |message| report.harm(Category::Broken, &workload.path, message);
        for it in references(pod).iter().filter(|it| !it.is_optional) {
            let (kind, name) = (it.kind, it.name);
            if it.object(state).is_none() {
                harm(format!("{kind} {name} does not exist, so a new pod cannot start."));
            } else if let Usage::Key(key) = it.usage
                && !it.keys(state).contains(key)
            {
                harm(format!("{kind} {name} has no key {key}, which a new pod needs."));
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
                harm(format!(
                    "PersistentVolumeClaim {claim} does not exist, so a new pod cannot start."
                ));
            }
        }
        let expansions = containers(pod).flat_map(settings).flat_map(|it| it.split("$(").skip(1));
        for (name, _) in expansions.filter_map(|it| it.split_once(')')) {
            // A shell's `$(date)` looks the same, and the node adds variables for Services.
            let is_variable = name.starts_with(|it: char| it.is_ascii_uppercase())
                && name
                    .chars()
                    .all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_');
            if is_variable && !name.contains("_SERVICE_") && !variables(state, pod).contains(name) {
                harm(format!("$({name}) is not expanded, because no variable has that name."));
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
                    format!("its pods see the change of {kind} {name} only after a restart.");
                report.warn(&new.path, &message);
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
                report.harm(Category::Broken, &new.path, message);
            }
        }
    }
}
