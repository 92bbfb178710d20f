//! Removes from names and objects what differs between any two runs. `baseline` learns the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use base64::prelude::{BASE64_STANDARD, Engine};
use kactor_json::{Map, Value};
use kactor_model::names::GENERATED_SUFFIX_ALPHABET;
use kactor_model::{json, meta};
use regex::{Captures, Regex};

use crate::scenario::is_built_in;

const SUFFIX_LEN: usize = 5;
/// Resources that record activity or coordinate replicas. They get no faults and are not compared.
const ROUTINE_RESOURCES: [(&str, &str); 3] =
    [("", "events"), ("events.k8s.io", "events"), ("coordination.k8s.io", "leases")];
/// Fields that the cluster or an operator framework fills in, and that depend on the history of a run.
const DROPPED_FIELDS: [&str; 11] = [
    "metadata.name",
    "metadata.generation",
    "metadata.managedFields",
    "metadata.annotations.deployment.kubernetes.io/revision",
    "metadata.annotations.deprecated.daemonset.template.generation",
    "metadata.annotations.kubectl.kubernetes.io/last-applied-configuration",
    "metadata.annotations.volume.kubernetes.io/selected-node",
    "spec.clusterIPs",
    "spec.healthCheckNodePort",
    "spec.ports.nodePort",
    "status.kopf",
];
/// kopf counts a handler's retries in annotations, which would look like progress.
const KOPF_ANNOTATIONS: &str = "metadata.annotations.kopf.zalando.org/";

/// The addresses of pods, Services and nodes, a pod's DNS label, and the names of the nodes.
const ADDRESS_PATTERN: &str =
    r"10\.(244|96)\.[0-9]+\.[0-9]+|198\.18\.0\.[0-9]+|10-244-[0-9]+-[0-9]+|hollow-[0-9]";
const UUID_PATTERN: &str = "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}";
const TIME_PATTERN: &str = "[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9:.]{8,}Z?";
/// Times, addresses and the suffixes of generated names. A UUID may be a password whose replacement must be noticed.
static VARYING_SECRET_TEXT: LazyLock<Regex> = LazyLock::new(|| {
    let suffix = format!(r"-[{GENERATED_SUFFIX_ALPHABET}]{{{SUFFIX_LEN}}}(?-u:\b)");
    Regex::new(&[TIME_PATTERN, ADDRESS_PATTERN, &suffix].join("|")).expect("the pattern is valid")
});
/// A time at the end of a name. Its last digits would look generated in some runs only.
static TIME_SUFFIX: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new("([0-9]{8}|([-.]|[0-9]t)[0-9]{6,})z?$").expect("the pattern is valid")
});
/// UIDs, times and addresses.
static VARYING_TEXT: LazyLock<Regex> = LazyLock::new(|| {
    let patterns = [UUID_PATTERN, TIME_PATTERN, ADDRESS_PATTERN];
    Regex::new(&patterns.join("|")).expect("the pattern is valid")
});

/// The values for which the patterns would decide wrongly.
#[derive(Default)]
pub(crate) struct KnownValues {
    /// These are masked, although a snapshot's names follow no pattern.
    pub nodes: BTreeSet<String>,
    /// These are not masked, because they are from the manifests and so the same in every run.
    pub literals: BTreeSet<String>,
}

impl KnownValues {
    fn mask(&self, text: &str, pattern: &Regex) -> String {
        let replace = |it: &Captures<'_>| self.literals.get(&it[0]).map_or("*", String::as_str);
        pattern
            .replace_all(if self.nodes.contains(text) { "*" } else { text }, replace)
            .into_owned()
    }
}

/// Returns the UUIDs and times in the manifests.
pub(crate) fn find_literals<'a>(manifests: impl Iterator<Item = &'a Value>) -> BTreeSet<String> {
    let pattern =
        Regex::new(&[UUID_PATTERN, TIME_PATTERN].join("|")).expect("the pattern is valid");
    let mut literals = BTreeSet::new();
    for manifest in manifests {
        let decoded = json::entries(manifest, "data").filter_map(|it| decode_text(it.1));
        // An exported manifest also has values that the cluster or the operator has set.
        let mut content = manifest.clone();
        for path in
            ["status", "metadata.uid", "metadata.creationTimestamp", "metadata.managedFields"]
        {
            json::remove(&mut content, path);
        }
        for text in decoded.chain([content.to_string()]) {
            literals.extend(pattern.find_iter(&text).map(|it| it.as_str().to_owned()));
        }
    }
    literals
}

fn decode_text(base64: &Value) -> Option<String> {
    String::from_utf8(BASE64_STANDARD.decode(base64.as_str()?).ok()?).ok()
}

pub(crate) fn is_routine(group: &str, resource: &str) -> bool {
    ROUTINE_RESOURCES.contains(&(group, resource)) || resource.ends_with("kopfpeerings")
}

fn mask_generated(name: &str) -> String {
    let name = VARYING_TEXT.replace_all(name, "*");
    match name.split_at_checked(name.len().saturating_sub(SUFFIX_LEN)) {
        Some((prefix, suffix))
            if !prefix.is_empty()
                && !TIME_SUFFIX.is_match(&name)
                && suffix.chars().all(|it| GENERATED_SUFFIX_ALPHABET.contains(it)) =>
        {
            format!("{prefix}*")
        }
        _ => name.to_string(),
    }
}

/// Returns `RESOURCE[/NAMESPACE][/NAME]`, with `*` for a UID or a generated suffix.
pub(crate) fn object_id(resource: &str, namespace: &str, name: &str) -> String {
    let (namespace, name) = (mask_generated(namespace), mask_generated(name));
    let parts =
        [resource, namespace.as_str(), name.as_str()].into_iter().filter(|it| !it.is_empty());
    parts.collect::<Vec<_>>().join("/")
}

/// Decodes the values of a Secret that are text, and masks what a replaced pod changes in them.
pub(crate) fn secret_data(secret: &Value, known: &KnownValues) -> Map {
    let decode =
        |it: &Value| Some(Value::from(known.mask(&decode_text(it)?, &VARYING_SECRET_TEXT)));
    let mut data = Map::default();
    for (key, value) in json::entries(secret, "data") {
        data.insert(key.to_string(), decode(value).unwrap_or_else(|| value.clone()));
    }
    data
}

fn mask_key(key: &str, known: &KnownValues) -> String {
    let key = known.mask(key, &VARYING_TEXT);
    let has_suffix = key.rsplit_once('-').is_some_and(|it| it.1.len() == SUFFIX_LEN);
    if has_suffix { mask_generated(&key) } else { key }
}

/// Masks keys such as the name of a node or a pod. Several keys can then be equal, so their values become a list.
fn mask_keys(mut fields: Map, known: &KnownValues) -> Map {
    let mut masked = BTreeMap::<String, Vec<Value>>::new();
    fields.retain(|name, value| {
        let key = mask_key(name, known);
        let is_unchanged = key == name.as_str();
        if !is_unchanged {
            masked.entry(key).or_default().push(value.take());
        }
        is_unchanged
    });
    for (key, mut values) in masked {
        values.sort_by_cached_key(Value::to_string);
        fields.insert(key, Value::Array(values));
    }
    fields
}

/// `ignored` are the user's field paths. A path has no list indexes.
pub(crate) fn normalize(object: &Value, ignored: &[&str], known: &KnownValues) -> Value {
    let mut dropped = [&DROPPED_FIELDS[..], ignored].concat();
    if is_built_in(object) && !["Service", "Ingress"].contains(&meta::kind(object)) {
        // If not all pods fit, their order decides which of them are scheduled.
        dropped.extend(["status", "spec.nodeName"]);
    }
    normalize_field(object, "", &dropped, meta::generation(object), known)
}

fn normalize_field(
    value: &Value,
    path: &str,
    dropped: &[&str],
    generation: i64,
    known: &KnownValues,
) -> Value {
    match value {
        _ if value.is_null() || *value == "" => value.clone(),
        _ if path.ends_with("esourceVersion") || path == "status.loadBalancer.ingress.ip" => {
            "*".into()
        }
        _ if path == "spec.clusterIP" && *value != "None" => "*".into(),
        Value::Number(_) if path.ends_with(".observedGeneration") => {
            // Without a status subresource, writing this field increments the generation.
            match generation.saturating_sub(value.as_i64().unwrap_or(0)) {
                0 => "current".into(),
                lag => format!("{lag} behind").into(),
            }
        }
        Value::String(text) => known.mask(text, &VARYING_TEXT).into(),
        Value::Array(items) => {
            let items =
                items.iter().map(|it| normalize_field(it, path, dropped, generation, known));
            let mut items: Vec<Value> = items.collect();
            if path.starts_with("status.") || path.starts_with("metadata.") {
                items.sort_by_cached_key(|it| format!("{}{it}", it["type"]));
            }
            Value::Array(items)
        }
        Value::Object(fields) => {
            let fields = fields.iter().filter_map(|(name, it)| {
                if dropped.contains(&format!("{path}.{name}").as_str()) {
                    return None;
                }
                let key = mask_key(name, known);
                let path = if path.is_empty() { key } else { format!("{path}.{key}") };
                let is_retry_state = path
                    .strip_prefix(KOPF_ANNOTATIONS)
                    .is_some_and(|it| it != "last-handled-configuration");
                let is_message =
                    path.starts_with("status.") && path.ends_with(".conditions.message");
                if is_retry_state || is_message || dropped.contains(&path.as_str()) {
                    return None;
                }
                let it = normalize_field(it, &path, dropped, generation, known);
                let is_empty = it.is_null()
                    || it.as_object().is_some_and(Map::is_empty)
                    || it.as_array().is_some_and(Vec::is_empty);
                (!is_empty).then(|| (name.clone(), it))
            });
            Value::Object(mask_keys(fields.collect(), known))
        }
        _ => value.clone(),
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn generated_parts_of_names_are_masked() {
        for (name, expected) in [
            ("web-x7k2p", "pods/a/web-*"),
            ("web-admin", "pods/a/web-admin"),
            ("pvc-0b9f8a3c-1111-4222-8333-123456789abc", "pods/a/pvc-*"),
            ("backup-1798724994", "pods/a/backup-1798724994"),
            ("backup-20261231-142555", "pods/a/backup-20261231-142555"),
            ("web124567", "pods/a/web1*"),
            ("ééé", "pods/a/ééé"),
            ("", "pods/a"),
        ] {
            assert_eq!(object_id("pods", "a", name), expected);
        }
        assert_eq!(object_id("secrets", "tenant-x7k2p", "a"), "secrets/tenant-*/a");
    }

    #[test]
    fn custom_resource_named_leases_is_not_routine() {
        assert!(is_routine("coordination.k8s.io", "leases"));
        assert!(!is_routine("dhcp.example.com", "leases"));
    }

    #[test]
    fn history_is_removed_and_content_is_kept() {
        let widget = json!({
            "metadata": {"name": "a", "generation": 4, "finalizers": ["b", "a"]},
            "spec": {"args": ["b", "a"], "listen": "0.0.0.0"},
            "status": {"observedGeneration": 4, "at": "2026-01-02T03:04:05Z", "n": 1, "kopf": {"a": 1}},
        });
        let expected = json!({
            "metadata": {"finalizers": ["a", "b"]},
            "spec": {"args": ["b", "a"], "listen": "0.0.0.0"},
            "status": {"observedGeneration": "current", "at": "*"},
        });
        assert_eq!(normalize(&widget, &["status.n"], &KnownValues::default()), expected);
    }

    #[test]
    fn nodes_of_a_snapshot_and_nested_messages_are_removed() {
        let member = json!({"node": "rack1", "conditions": [{"type": "A", "message": "b"}]});
        let widget = json!({"status": {"primary": member}});
        let member = json!({"node": "*", "conditions": [{"type": "A"}]});
        let known = KnownValues { nodes: ["rack1".to_owned()].into(), ..KnownValues::default() };
        assert_eq!(normalize(&widget, &[], &known), json!({"status": {"primary": member}}));
    }

    #[test]
    fn placement_and_allocated_addresses_make_no_difference() {
        for (first, second, is_equal) in [
            (json!({"hollow-1": 1, "hollow-2": 2}), json!({"hollow-2": 2, "hollow-3": 1}), true),
            (json!({"10.244.0.2": 1}), json!({"10.244.0.2": 1, "10.244.1.2": 1}), false),
            (json!({"dns": "10-244-0-2.a.pod"}), json!({"dns": "10-244-1-7.a.pod"}), true),
            (json!({"web-x7k2p": 1}), json!({"web-b4c5d": 1}), true),
            (json!({"nodeName": "hollow-1"}), json!({}), false),
            (json!({"resourceVersion": "5"}), json!({"resourceVersion": ""}), false),
            (json!({"errors": []}), json!({}), true),
            (json!({"clusterIP": "10.43.0.5"}), json!({"clusterIP": "10.43.0.6"}), true),
            (json!({"clusterIP": "10.43.0.5"}), json!({"clusterIP": "None"}), false),
        ] {
            let [first, second] = [first, second]
                .map(|it| normalize(&json!({"spec": it}), &[], &KnownValues::default()));
            assert_eq!(first == second, is_equal, "{first} {second}");
        }
    }

    #[test]
    fn values_from_the_manifests_are_compared() {
        let text = "0b9f8a3c-1111-4222-8333-123456789abc 2026-01-02T03:04:05Z 192.0.2.1";
        for manifest in
            [json!({"spec": text}), json!({"data": {"a": BASE64_STANDARD.encode(text)}})]
        {
            let known = KnownValues {
                literals: find_literals([&manifest].into_iter()),
                ..KnownValues::default()
            };
            let object = json!({"a": text, "b": "2026-01-02T03:04:06Z"});
            assert_eq!(normalize(&object, &[], &known), json!({"a": text, "b": "*"}));
        }
    }
}
