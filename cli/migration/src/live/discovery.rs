//! Finds the resources of a live source, and the version in which to read each.
//!
//! Custom resources come from the CRDs instead of discovery, which lags behind them and omits some. Aggregated APIs are
//! never contacted, so a broken one does not stop an import.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use kactor_json::Value;
use kactor_objects::{json, meta, registry};

use super::requests::{ApiReader, ReadError};
use crate::inventory::{Inventory, is_event, qualified_resource};
use crate::plan::Outcome;

pub(super) const API_SERVICES: ListedResource =
    ListedResource::v1("apiregistration.k8s.io", "apiservices", "APIService");
pub(super) const DEFINITIONS: ListedResource = ListedResource::v1(
    "apiextensions.k8s.io",
    "customresourcedefinitions",
    "CustomResourceDefinition",
);
/// Metrics are computed for each request, so their servers have no data to lose.
const METRICS_GROUP_SUFFIX: &str = "metrics.k8s.io";

/// A resource in one version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ListedResource {
    pub group: Cow<'static, str>,
    pub version: Cow<'static, str>,
    pub resource: Cow<'static, str>,
    pub kind: Cow<'static, str>,
}

impl ListedResource {
    const fn v1(group: &'static str, resource: &'static str, kind: &'static str) -> Self {
        Self {
            group: Cow::Borrowed(group),
            version: Cow::Borrowed("v1"),
            resource: Cow::Borrowed(resource),
            kind: Cow::Borrowed(kind),
        }
    }

    fn new(group: &str, version: &str, resource: &str, kind: &str) -> Self {
        Self {
            group: group.to_owned().into(),
            version: version.to_owned().into(),
            resource: resource.to_owned().into(),
            kind: kind.to_owned().into(),
        }
    }

    pub fn name(&self) -> String {
        qualified_resource(&self.group, &self.resource)
    }

    pub fn api_version(&self) -> String {
        match self.group.is_empty() {
            true => self.version.to_string(),
            false => format!("{}/{}", self.group, self.version),
        }
    }

    pub fn path(&self) -> String {
        format!("{}/{}", version_path(&self.group, &self.version), self.resource)
    }

    /// Whether kactor stores the resource in this version, so that it needs no conversion.
    fn is_storage_version(&self) -> bool {
        let kind = registry().by_resource(&self.group, &self.version, &self.resource);
        kind.and_then(|it| it.storage_info()).is_some_and(|it| it.api_version == self.api_version())
    }
}

fn version_path(group: &str, version: &str) -> String {
    if group.is_empty() { format!("/api/{version}") } else { format!("/apis/{group}/{version}") }
}

/// What the source's APIServices and CRDs say about its resources.
#[derive(Default)]
pub(super) struct Catalog {
    /// The groups and versions that other servers serve.
    aggregated: BTreeSet<(String, String)>,
    custom: BTreeMap<String, ListedResource>,
    custom_groups: BTreeSet<String>,
    /// The CRDs whose objects cannot be listed.
    unserved: Vec<String>,
}

impl Catalog {
    pub fn add_api_service(&mut self, object: &Value) {
        if json::get(object, "spec.service").is_object() {
            let (group, version) =
                (json::text(object, "spec.group"), json::text(object, "spec.version"));
            self.aggregated.insert((group.to_owned(), version.to_owned()));
        }
    }

    pub fn add_definition(&mut self, crd: &Value) {
        let is_established = json::list(crd, "status.conditions")
            .iter()
            .any(|it| it["type"] == "Established" && it["status"] == "True");
        if !is_established {
            return; // It has never had objects.
        }
        let group = json::text(crd, "spec.group");
        self.custom_groups.insert(group.to_owned());
        // The storage version needs a conversion webhook only for objects that were stored in an earlier one.
        let served =
            json::list(crd, "spec.versions").iter().filter(|it| json::is_true(it, "served"));
        let Some(version) = served.min_by_key(|it| !json::is_true(it, "storage")) else {
            self.unserved.push(meta::name(crd).to_owned());
            return;
        };
        let (plural, kind) =
            (json::text(crd, "spec.names.plural"), json::text(crd, "spec.names.kind"));
        let resource = ListedResource::new(group, json::text(version, "name"), plural, kind);
        self.custom.insert(resource.name(), resource);
    }

    /// Returns every resource that has stored objects, in one version each.
    pub async fn resources(&self, reader: &ApiReader) -> Result<Vec<ListedResource>, ReadError> {
        let groups = reader.get_json("/apis").await?;
        let mut versions = vec![("", "v1")];
        for group in json::list(&groups, "groups") {
            let name = json::text(group, "name");
            let is_built_in = registry().iter().any(|it| it.group == name);
            if is_built_in || !self.custom_groups.contains(name) {
                // The server lists the preferred version first.
                let listed = json::list(group, "versions").iter();
                versions.extend(listed.map(|it| (name, json::text(it, "version"))));
            }
        }
        let mut found: BTreeMap<String, ListedResource> = BTreeMap::new();
        for (group, version) in versions {
            if self.aggregated.contains(&(group.to_owned(), version.to_owned())) {
                continue;
            }
            let document = reader.get_json(&version_path(group, version)).await?;
            for entry in json::list(&document, "resources") {
                let (name, verbs) = (json::text(entry, "name"), json::texts(entry, "verbs"));
                let allows = |verb: &str| verbs.iter().any(|it| it == verb);
                let is_stored = allows("list") && allows("create") && !name.contains('/');
                if !is_stored || is_event(group, name) {
                    continue;
                }
                let resource = ListedResource::new(group, version, name, json::text(entry, "kind"));
                if resource.is_storage_version() || !found.contains_key(&resource.name()) {
                    found.insert(resource.name(), resource);
                }
            }
        }
        found.extend(self.custom.clone());
        Ok(found.into_values().collect())
    }

    /// Adds what cannot be read to the plan.
    pub fn report_unread(&self, inventory: &mut Inventory) {
        for name in &self.unserved {
            let reason = "the CRD serves no version, so its objects cannot be read and are not copied; \
                 serve a version and import again";
            inventory.report(Outcome::WillNotWork, name, reason);
        }
        let with_data = self.aggregated.iter().filter(|it| !it.0.ends_with(METRICS_GROUP_SUFFIX));
        for (group, version) in with_data {
            let reason = "an aggregated API server serves it; its objects are not copied, and are back when \
                 that server runs, unless it keeps them in the source's etcd";
            inventory.report(Outcome::Note, &format!("{group}/{version}"), reason);
        }
    }
}
