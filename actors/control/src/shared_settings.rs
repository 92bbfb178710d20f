//! Detects control hosts that differ in a setting that must be equal.
//!
//! Each control host publishes these settings in an annotation of the kube-system namespace, so that any host can
//! compare them without contacting the others. A cluster with one control host, or with defaults only, writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Resource};
use kactor_client::admin_api::settings::{Setting, SettingSource};
use kactor_cluster::records::ClusterRecords;
use kactor_json::{Map, SmolStr, Value, json};
use kactor_objects::meta;
use kactor_protocol::HostId;
use kactor_protocol::store::Key;
use kactor_runtime::env::Executor;
use kactor_runtime::report;
use kactor_runtime::task::{Next, TaskError, TaskSpec};
use ring::digest;
use serde::{Deserialize, Serialize};

const TASK: TaskSpec = TaskSpec::new(
    "shared-settings",
    Executor::Control,
    "publishes the settings that all control hosts must share",
)
.with_start_delay(CHECK_INTERVAL);
/// The annotation's key is this prefix followed by the host's name.
const ANNOTATION_PREFIX: &str = "settings.kactor.dev/";
/// The fingerprint of the static admission manifests is published like a setting with this name.
const ADMISSION_MANIFESTS: &str = "admission-manifests";
/// So are the settings of the built-in admission plugins, which come from a flag and from several files.
const ADMISSION_PLUGINS: &str = "admission-plugins";
/// A longer description of those settings ends with a hash.
const DESCRIPTION_CHARS_MAX: usize = 300;
const FORMAT: u32 = 1;
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PublishedSettings {
    format: u32,
    /// The host's start time when it published these settings. It no longer matches the host record after the host
    /// restarts with a version that does not publish its settings.
    started_at: u64,
    values: BTreeMap<String, String>,
}

/// Identifies the static admission manifests that are in force, if there are any.
pub type FingerprintFn = Arc<dyn Fn() -> Option<String> + Send + Sync>;

type SettingsByHost = BTreeMap<String, PublishedSettings>;

/// Returns the start time of each control host.
fn control_hosts(records: &ClusterRecords) -> BTreeMap<String, u64> {
    let hosts = records.hosts();
    let control = hosts.iter().filter(|(_, it)| it.is_control_of(records.cluster()) && !it.leaving);
    control.map(|(host, it)| (host.to_string(), it.started_at.0)).collect()
}

fn read_published(records: &ClusterRecords) -> SettingsByHost {
    let key = Key::new("", "namespaces", "", "kube-system").ok();
    let stored = key.and_then(|it| records.store().get(&it));
    let namespace: Option<Value> =
        stored.and_then(|it| serde_json::from_slice(&it.value.body).ok());
    let annotations = namespace.iter().filter_map(|it| meta::annotations(it).as_object()).flatten();
    let parse = |(name, text): (&SmolStr, &Value)| {
        let host = name.strip_prefix(ANNOTATION_PREFIX)?;
        let settings: PublishedSettings = serde_json::from_str(text.as_str()?).ok()?;
        (settings.format == FORMAT).then(|| (host.to_owned(), settings))
    };
    annotations.filter_map(parse).collect()
}

/// Keeps this host's annotation up to date, and removes those of hosts that have left.
pub fn publish(
    api: Api,
    records: ClusterRecords,
    host: HostId,
    settings: Vec<Setting>,
    admission_fingerprint: FingerprintFn,
) {
    let client = Arc::new(InternalClient { api, name: "kactor-up", leader_epoch: None });
    let admission = client.api.admission_settings().describe();
    let is_customized = admission.is_some()
        || settings
            .iter()
            .any(|it| it.shared_value.is_some() && it.source != SettingSource::Default);
    let mut values: BTreeMap<String, String> =
        settings.into_iter().filter_map(|it| Some((it.name, it.shared_value?))).collect();
    values.insert(
        ADMISSION_PLUGINS.to_owned(),
        admission.map_or_else(|| "the defaults".to_owned(), abbreviate),
    );
    client.api.env().clone().start_task_fn(TASK, async move || {
        let hosts = control_hosts(&records);
        let Some(&started_at) = hosts.get(host.as_str()).filter(|_| hosts.len() > 1) else {
            return Ok(Next::After(CHECK_INTERVAL));
        };
        let published = read_published(&records);
        report::show("publishingHosts", published.len());
        let mut own = PublishedSettings { format: FORMAT, started_at, values: values.clone() };
        own.values.extend(admission_fingerprint().map(|it| (ADMISSION_MANIFESTS.to_owned(), it)));
        if published.get(host.as_str()) == Some(&own) || (published.is_empty() && !is_customized) {
            return Ok(Next::After(CHECK_INTERVAL));
        }
        let departed = published.keys().filter(|it| !hosts.contains_key(*it));
        let mut annotations: Map =
            departed.map(|it| (format!("{ANNOTATION_PREFIX}{it}"), Value::Null)).collect();
        annotations.insert(format!("{ANNOTATION_PREFIX}{host}"), json!(own).to_string().into());
        let patch = json!({ "metadata": { "annotations": annotations } });
        let namespace = Resource::new("", "v1", "namespaces").named("kube-system");
        let failed = TaskError::context("failed to publish this host's settings");
        client.merge_patch(namespace, patch).await.map_err(failed)?;
        Ok(Next::After(CHECK_INTERVAL))
    });
}

fn abbreviate(text: String) -> String {
    let Some((end, _)) = text.char_indices().nth(DESCRIPTION_CHARS_MAX) else { return text };
    let hash = hex::encode(digest::digest(&digest::SHA256, text.as_bytes()));
    format!("{}... (SHA-256 {})", &text[..end], &hash[..12])
}

/// Returns one message for each setting in which the control hosts differ.
pub fn problems(records: &ClusterRecords) -> Vec<String> {
    describe_differences(&read_published(records), &control_hosts(records))
}

fn describe_differences(published: &SettingsByHost, hosts: &BTreeMap<String, u64>) -> Vec<String> {
    let current = || published.iter().filter(|(host, it)| hosts.get(*host) == Some(&it.started_at));
    let names: BTreeSet<&String> = current().flat_map(|(_, it)| it.values.keys()).collect();
    let describe = |name: &String| {
        let mut hosts_by_value: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        // A host omits the settings that its version or its runtime does not have.
        for (host, value) in current().filter_map(|(host, it)| Some((host, it.values.get(name)?))) {
            hosts_by_value.entry(value).or_default().push(host);
        }
        let groups =
            hosts_by_value.iter().map(|(value, hosts)| format!("{}: {value}", hosts.join(", ")));
        let groups = groups.collect::<Vec<_>>().join("; ");
        (hosts_by_value.len() > 1).then(|| match name.as_str() {
            ADMISSION_MANIFESTS => format!(
                "the control hosts enforce different static admission manifests ({groups}); \
                 copy the same files to each"
            ),
            ADMISSION_PLUGINS => format!(
                "the control hosts have different admission plugins or Pod Security settings ({groups}), so one may \
                 admit what another rejects; give each the same --enable-admission-plugins and \
                 --admission-control-config-file, and restart it"
            ),
            _ => format!(
                "the control hosts have different values for --{name} ({groups}); \
                 set the same value on each and restart it"
            ),
        })
    };
    names.into_iter().filter_map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOLDEN: &str = include_str!("formats/shared-settings.1.json");

    #[test]
    fn compares_only_current_settings_that_both_hosts_have() {
        let parse = |text: &str| serde_json::from_str::<PublishedSettings>(text).unwrap();
        assert_eq!(serde_json::to_string(&parse(GOLDEN)).unwrap(), GOLDEN.trim());
        let hosts = BTreeMap::from([("a".to_owned(), 1000), ("b".to_owned(), 1000)]);
        let different = GOLDEN.replace("ingress", "not set");
        for (host, other, expected) in [
            ("b", GOLDEN.to_owned(), None),
            ("b", different.clone(), Some("--disable (a: ingress; b: not set)")),
            ("b", different.replace("1000", "999"), None),
            ("b", GOLDEN.replace("disable", "newer-flag"), None),
            ("departed", different, None),
        ] {
            let published = SettingsByHost::from([
                ("a".to_owned(), parse(GOLDEN)),
                (host.to_owned(), parse(&other)),
            ]);
            let messages = describe_differences(&published, &hosts);
            assert_eq!(messages.len(), expected.iter().count(), "{other}: {messages:?}");
            assert!(expected.is_none_or(|it| messages[0].contains(it)), "{messages:?}");
        }
    }

    #[test]
    fn reports_admission_settings_that_differ_only_at_their_end() {
        let hosts = BTreeMap::from([("a".to_owned(), 1000), ("b".to_owned(), 1000)]);
        let publish = |host: &String| {
            let description = abbreviate("é".repeat(1000) + host);
            let values = BTreeMap::from([(ADMISSION_PLUGINS.to_owned(), description)]);
            (host.clone(), PublishedSettings { format: FORMAT, started_at: 1000, values })
        };
        let messages = describe_differences(&hosts.keys().map(publish).collect(), &hosts);
        assert!(messages[0].contains("different admission plugins"), "{messages:?}");
    }

    #[test]
    fn reports_different_admission_manifests() {
        let hosts = BTreeMap::from([("a".to_owned(), 1000), ("b".to_owned(), 1000)]);
        let publish = |host: &String| {
            let values = BTreeMap::from([(ADMISSION_MANIFESTS.to_owned(), format!("hash-{host}"))]);
            (host.clone(), PublishedSettings { format: FORMAT, started_at: 1000, values })
        };
        let messages = describe_differences(&hosts.keys().map(publish).collect(), &hosts);
        assert!(messages[0].contains("admission manifests (a: hash-a; b: hash-b)"), "{messages:?}");
    }
}
