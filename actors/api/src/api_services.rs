//! A cache of APIServices: the group versions that extension API servers serve, and the discovery order of groups.
//!
//! It mirrors the store, like the CRD cache (`kinds.rs`). Built-in kinds are always served locally, whatever an
//! APIService specifies, so that the cluster's own components never depend on the network to another server.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::Value;
use kactor_objects::json;
use kactor_objects::kinds::api_service::{self, AVAILABLE, DiscoveryPriority};
use kactor_objects::registry::{VersionOrder, registry};
use kactor_store::{MirrorEvent, MirrorWatch};

use crate::egress::ExtensionServer;
use crate::store_reader::StoreReader;

const PREFIX: &str = "/apiregistration.k8s.io/apiservices/";
/// Maximum number of distinct outage reasons; any others are counted as unknown. The limit is needed because a client
/// that writes an APIService's status can set any reason.
const OUTAGE_REASONS_MAX: usize = 8;

/// A group version that an extension API server serves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AggregatedApi {
    pub group: String,
    pub version: String,
    pub server: ExtensionServer,
    /// While this is false, requests for this group version are rejected immediately.
    pub is_available: bool,
}

#[derive(Debug, Clone)]
struct ApiServiceEntry {
    priority: DiscoveryPriority,
    aggregated: Option<Arc<AggregatedApi>>,
    /// How often the APIService went from available to unavailable, by reason.
    outages: BTreeMap<String, u64>,
}

impl ApiServiceEntry {
    fn is_available(&self) -> bool {
        self.aggregated.as_ref().is_none_or(|it| it.is_available)
    }

    fn count_outage(&mut self, service: &Value) {
        let reason = available_condition(service).and_then(|it| it["reason"].as_str());
        let has_room = self.outages.len() < OUTAGE_REASONS_MAX;
        let reason = reason.filter(|it| has_room || self.outages.contains_key(*it));
        *self.outages.entry(reason.unwrap_or("UnknownReason").to_owned()).or_default() += 1;
    }
}

/// A snapshot of all APIServices, by group and version.
#[derive(Debug, Clone, Default)]
pub struct ApiServices {
    groups: BTreeMap<String, BTreeMap<String, ApiServiceEntry>>,
}

impl ApiServices {
    pub fn find(&self, group: &str, version: &str) -> Option<&Arc<AggregatedApi>> {
        self.groups.get(group)?.get(version)?.aggregated.as_ref()
    }

    /// Iterates over the aggregated APIs, ordered by group and version.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<AggregatedApi>> {
        self.groups.values().flat_map(BTreeMap::values).filter_map(|it| it.aggregated.as_ref())
    }

    /// Returns how often this host saw the API become unavailable, by reason. A relist resets the counts.
    pub fn outages(&self, api: &AggregatedApi) -> Option<&BTreeMap<String, u64>> {
        Some(&self.groups.get(&api.group)?.get(&api.version)?.outages)
    }

    pub fn in_group<'a>(
        &'a self,
        group: &str,
    ) -> impl Iterator<Item = &'a Arc<AggregatedApi>> + use<'a> {
        let versions = self.groups.get(group).into_iter().flat_map(BTreeMap::values);
        versions.filter_map(|it| it.aggregated.as_ref())
    }

    /// Returns a group's sort key for discovery: by the highest priority of any version, then by name.
    pub fn group_sort_key<'a>(
        &self,
        group: &str,
        versions: impl Iterator<Item = &'a str>,
    ) -> (Reverse<i64>, String) {
        let sort_key = |version| {
            let priority = self.priority(group, version).group;
            (Reverse(priority), api_service::name_of(group, version))
        };
        versions.map(sort_key).min().unwrap_or((Reverse(0), String::new()))
    }

    /// Returns a version's sort key within its group. The preferred version sorts first.
    pub fn version_sort_key(&self, group: &str, version: &str) -> impl Ord + use<> {
        let priority = self.priority(group, version).version;
        (Reverse(priority), Reverse(VersionOrder::of(version)))
    }

    fn priority(&self, group: &str, version: &str) -> DiscoveryPriority {
        let entry = self.groups.get(group).and_then(|it| it.get(version));
        entry.map_or_else(|| api_service::priority(group, version), |it| it.priority)
    }

    /// Whether both snapshots aggregate the same group versions.
    pub(crate) fn has_same_versions(&self, other: &Self) -> bool {
        let versions = |it: &Arc<AggregatedApi>| (it.group.clone(), it.version.clone());
        self.iter().map(versions).eq(other.iter().map(versions))
    }

    fn set(&mut self, name: &str, service: Option<&Value>) {
        let Some((version, group)) = name.split_once('.') else { return };
        let versions = self.groups.entry(group.to_owned()).or_default();
        let previous = versions.remove(version);
        if let Some(service) = service {
            let mut entry = parse_entry(group, version, service);
            let was_available = previous.as_ref().is_some_and(ApiServiceEntry::is_available);
            entry.outages = previous.map(|it| it.outages).unwrap_or_default();
            if was_available && !entry.is_available() {
                entry.count_outage(service);
            }
            versions.insert(version.to_owned(), entry);
        }
        if versions.is_empty() {
            self.groups.remove(group);
        }
    }
}

fn parse_entry(group: &str, version: &str, service: &Value) -> ApiServiceEntry {
    let spec = json::get(service, "spec");
    let integer = |field| json::integer(spec, field).unwrap_or(0);
    let priority = DiscoveryPriority {
        group: integer("groupPriorityMinimum"),
        version: integer("versionPriority"),
    };
    let is_built_in = registry().iter().any(|it| it.group == group && it.version == version);
    let server = parse_server(spec).filter(|_| !is_built_in);
    let is_available = available_condition(service).is_some_and(|it| it["status"] == "True");
    let aggregated = server.map(|server| {
        let (group, version) = (group.to_owned(), version.to_owned());
        Arc::new(AggregatedApi { group, version, server, is_available })
    });
    ApiServiceEntry { priority, aggregated, outages: BTreeMap::new() }
}

fn available_condition(service: &Value) -> Option<&Value> {
    json::list(service, "status.conditions").iter().find(|it| it["type"] == AVAILABLE)
}

/// Returns `None` for a local APIService.
fn parse_server(spec: &Value) -> Option<ExtensionServer> {
    let service = spec.get("service").filter(|it| it.is_object())?;
    let port = json::integer(service, "port").unwrap_or(443);
    Some(ExtensionServer {
        namespace: json::text(service, "namespace").to_owned(),
        name: json::text(service, "name").to_owned(),
        port: u16::try_from(port).ok()?,
        ca_bundle: STANDARD.decode(json::text(spec, "caBundle")).unwrap_or_default(),
        skip_tls_verify: json::is_true(spec, "insecureSkipTLSVerify"),
    })
}

/// A cache of all APIServices.
pub(crate) struct ApiServiceCache {
    mirror: MirrorWatch,
    latest: Arc<ApiServices>,
}

impl ApiServiceCache {
    pub fn new() -> Self {
        Self { mirror: MirrorWatch::new(PREFIX), latest: Arc::default() }
    }

    /// Catches up with the store and returns the current snapshot.
    pub fn current(&mut self, store: &StoreReader) -> &Arc<ApiServices> {
        let Self { mirror, latest } = self;
        store.drain(mirror, |event| {
            let latest = Arc::make_mut(latest);
            match event {
                MirrorEvent::Reset => *latest = ApiServices::default(),
                MirrorEvent::Put(it) => {
                    let service = kactor_json::parse(&it.value.body).unwrap_or_default();
                    latest.set(it.key.name(), Some(&service));
                }
                MirrorEvent::Delete(key) => latest.set(key.name(), None),
            }
        });
        latest
    }
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;

    #[test]
    fn counts_each_outage_once_with_a_bounded_number_of_reasons() {
        let mut services = ApiServices::default();
        for nth in 0..OUTAGE_REASONS_MAX + 3 {
            for status in ["False", "True", "False", "False"] {
                let condition =
                    json!({"type": AVAILABLE, "status": status, "reason": nth.to_string()});
                let service =
                    json!({"spec": {"service": {}}, "status": {"conditions": [condition]}});
                services.set("v1.example.com", Some(&service));
            }
        }
        let outages = services.outages(services.find("example.com", "v1").unwrap()).unwrap();
        assert_eq!(outages.len(), OUTAGE_REASONS_MAX + 1);
        assert_eq!((outages["0"], outages["UnknownReason"]), (1, 3));
    }

    #[test]
    fn reads_servers_and_priorities_from_api_services() {
        let mut services = ApiServices::default();
        let spec = json!({"groupPriorityMinimum": 17_750, "versionPriority": 5,
            "service": {"namespace": "a", "name": "b"}, "caBundle": "eHk="});
        let mut service = json!({"spec": spec});
        for name in ["v1.apps", "v1.example.com", "v2.example.com"] {
            services.set(name, Some(&service));
        }
        assert!(services.find("apps", "v1").is_none(), "built-in kinds are always local");
        let aggregated = services.find("example.com", "v1").unwrap();
        assert_eq!(
            (aggregated.server.url().as_str(), aggregated.is_available),
            ("https://b.a.svc:443", false)
        );
        assert_eq!(aggregated.server.ca_bundle, b"xy");
        service["status"]["conditions"] = json!([{"type": "Available", "status": "True"}]);
        service["spec"]["versionPriority"] = json!(6);
        services.set("v1.example.com", Some(&service));
        assert!(services.find("example.com", "v1").unwrap().is_available);

        let sort_key = |group: &str| services.group_sort_key(group, ["v1"].into_iter());
        let mut groups =
            ["other.com", "example.com", "events.k8s.io", "batch", "authentication.k8s.io"];
        groups.sort_by_key(|it| sort_key(it));
        assert_eq!(
            groups,
            ["events.k8s.io", "example.com", "authentication.k8s.io", "batch", "other.com"]
        );
        let version = |it| services.version_sort_key("example.com", it);
        assert!(version("v1") < version("v2"), "priority takes precedence over the version number");

        services.set("v1.example.com", None);
        assert_eq!(services.in_group("example.com").count(), 1);
    }
}
