//! Lists the ConfigMaps and Secrets that a container uses.

use std::path::Path;

use kactor_json::Value;
use kactor_model::pod_resources::containers;
use kactor_model::{json, meta};

use crate::object::stub;

/// The cluster maintains this ConfigMap, and every pod mounts it.
pub(crate) const ROOT_CA: &str = "kube-root-ca.crt";
/// The most objects whose history is read for one pod or one finding.
pub(crate) const OBJECTS_MAX: usize = 12;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Delivery<'a> {
    /// All keys become variables with this prefix.
    AllVariables(&'a str),
    /// One key becomes this variable.
    Variable(&'a str),
    /// It is mounted as files, by this volumeMount.
    Files(&'a Value),
}

pub(crate) struct ConfigUse<'a> {
    /// An `object::stub` of the ConfigMap or Secret.
    pub object: Value,
    /// The part of the pod's spec that names it.
    pub reference: &'a Value,
    pub delivery: Delivery<'a>,
}

impl<'a> ConfigUse<'a> {
    pub fn is_optional(&self) -> bool {
        json::is_true(self.reference, "optional")
    }

    /// The keys that the reference names.
    pub fn keys(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let selectors = json::list(self.reference, "items").iter().chain([self.reference]);
        selectors.filter_map(|it| json::opt_text(it, "key"))
    }

    pub fn sub_path(&self) -> Option<&'a str> {
        let Delivery::Files(mount) = self.delivery else { return None };
        json::opt_text(mount, "subPath")
    }

    /// Whether a running container sees a change.
    pub fn is_updated(&self) -> bool {
        matches!(self.delivery, Delivery::Files(_)) && self.sub_path().is_none()
    }

    /// Whether the container gets this field of the object, such as `data.port`.
    pub fn reads(&self, field: &str) -> bool {
        let (map, key) = field.split_once('.').unwrap_or((field, ""));
        let items = json::list(self.reference, "items");
        let keys: Vec<&str> = match self.sub_path() {
            Some(file) if items.is_empty() => vec![file],
            Some(path) => {
                let is_inside = |it: &&Value| Path::new(json::text(it, "path")).starts_with(path);
                items.iter().filter(is_inside).map(|it| json::text(it, "key")).collect()
            }
            None => self.keys().collect(),
        };
        ["data", "binaryData"].contains(&map)
            && (key.is_empty() || keys.is_empty() || keys.contains(&key))
    }
}

/// In the order in which variables override each other.
pub(crate) fn of_container<'a>(pod: &'a Value, container: &'a Value) -> Vec<ConfigUse<'a>> {
    let mut uses = Vec::new();
    for it in json::list(container, "envFrom") {
        let delivery = Delivery::AllVariables(json::text(it, "prefix"));
        uses.extend(parse(pod, [&it["configMapRef"], &it["secretRef"]], delivery));
    }
    for it in json::list(container, "env") {
        let (from, delivery) = (&it["valueFrom"], Delivery::Variable(json::text(it, "name")));
        uses.extend(parse(pod, [&from["configMapKeyRef"], &from["secretKeyRef"]], delivery));
    }
    for mount in json::list(container, "volumeMounts") {
        let volumes = json::list(pod, "spec.volumes").iter();
        uses.extend(
            volumes
                .filter(|it| it["name"] == mount["name"])
                .flat_map(|it| of_volume(pod, it, mount)),
        );
    }
    uses
}

/// Groups the uses of these containers by their object.
pub(crate) fn by_object<'a>(
    pod: &'a Value,
    containers: impl IntoIterator<Item = &'a Value>,
) -> Vec<Vec<ConfigUse<'a>>> {
    let mut groups: Vec<Vec<ConfigUse<'a>>> = Vec::new();
    for used in containers.into_iter().flat_map(|it| of_container(pod, it)) {
        match groups.iter_mut().find(|it| it[0].object == used.object) {
            Some(group) => group.push(used),
            None if meta::name(&used.object) == ROOT_CA => {}
            None => groups.push(vec![used]),
        }
    }
    groups
}

/// Includes the volumes that no container mounts.
pub(crate) fn of_pod(pod: &Value) -> Vec<ConfigUse<'_>> {
    let volumes =
        json::list(pod, "spec.volumes").iter().flat_map(|it| of_volume(pod, it, &Value::Null));
    volumes.chain(containers(&pod["spec"]).flat_map(|it| of_container(pod, it.1))).collect()
}

fn of_volume<'a>(
    pod: &'a Value,
    volume: &'a Value,
    mount: &'a Value,
) -> impl Iterator<Item = ConfigUse<'a>> {
    let sources = json::list(volume, "projected.sources").iter().chain([volume]);
    sources.filter_map(|it| parse(pod, [&it["configMap"], &it["secret"]], Delivery::Files(mount)))
}

fn parse<'a>(
    pod: &Value,
    [config, secret]: [&'a Value; 2],
    delivery: Delivery<'a>,
) -> Option<ConfigUse<'a>> {
    let (kind, reference) =
        if config.is_object() { ("ConfigMap", config) } else { ("Secret", secret) };
    let name = json::opt_text(reference, "name").or(json::opt_text(reference, "secretName"))?;
    Some(ConfigUse { object: stub("v1", kind, meta::namespace(pod), name), reference, delivery })
}
