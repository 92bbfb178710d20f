//! The record of which objects each of a host's manifest files defines.
//!
//! It is a ConfigMap, so that it is restored together with the objects and other control hosts can read it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use anyhow::{Context, anyhow, ensure};
use kactor_api::Resource;
use kactor_api::internal_client::InternalClient;
use kactor_json::json;
use serde::{Deserialize, Serialize};

const FORMAT: u32 = 1;
const NAMESPACE: &str = "kube-system";
const DATA_KEY: &str = "inventory.json";

/// Identifies an object regardless of its API version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ManifestObjectId {
    pub group: String,
    pub resource: String,
    /// Empty if the object is cluster-scoped.
    pub namespace: String,
    pub name: String,
}

impl ManifestObjectId {
    pub fn to_resource(&self, version: &str) -> Resource {
        let resource = Resource::new(&self.group, version, &self.resource).named(&self.name);
        if self.namespace.is_empty() { resource } else { resource.in_namespace(&self.namespace) }
    }

    /// Whether other objects can exist only while this one does.
    pub fn is_prerequisite(&self) -> bool {
        let resource = (self.group.as_str(), self.resource.as_str());
        matches!(
            resource,
            ("", "namespaces") | ("apiextensions.k8s.io", "customresourcedefinitions")
        )
    }

    /// Whether this is the Namespace or the CRD of `other`, so that deleting it would also delete `other`.
    pub fn contains(&self, other: &Self) -> bool {
        self.is_prerequisite()
            && match self.resource.as_str() {
                "namespaces" => self.name == other.namespace,
                _ => {
                    self.name.split_once('.')
                        == Some((other.resource.as_str(), other.group.as_str()))
                }
            }
    }
}

impl fmt::Display for ManifestObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace.is_empty() { "" } else { "/" };
        write!(f, "{}/{}{slash}{}", self.resource, self.namespace, self.name)
    }
}

pub type ObjectsByFile = BTreeMap<String, BTreeSet<ManifestObjectId>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inventory {
    format: u32,
    pub files: ObjectsByFile,
    /// Objects that no file defines any more and that have not been deleted yet.
    pub pruning: BTreeSet<ManifestObjectId>,
}

impl Default for Inventory {
    fn default() -> Self {
        Self { format: FORMAT, files: ObjectsByFile::new(), pruning: BTreeSet::new() }
    }
}

fn config_map_name(host: &str) -> String {
    format!("kactor-manifests-{host}")
}

fn config_map(name: &str) -> Resource {
    Resource::new("", "v1", "configmaps").in_namespace(NAMESPACE).named(name)
}

impl Inventory {
    pub async fn load(client: &InternalClient, host: &str) -> anyhow::Result<Self> {
        let name = config_map_name(host);
        let stored = client.get(config_map(&name)).await;
        let stored = stored
            .map_err(|it| anyhow!("failed to read ConfigMap {NAMESPACE}/{name}: {}", it.message))?;
        let Some(stored) = stored else { return Ok(Self::default()) };
        let inventory: Self =
            serde_json::from_str(stored["data"][DATA_KEY].as_str().unwrap_or_default())
                .with_context(|| {
                    format!("failed to parse ConfigMap {NAMESPACE}/{name}; delete it")
                })?;
        ensure!(
            inventory.format <= FORMAT,
            "ConfigMap {NAMESPACE}/{name} has format {}, which needs a newer kactor",
            inventory.format
        );
        Ok(inventory)
    }

    /// Stores `next` unless it equals this inventory, and then replaces this one with it.
    pub async fn update(
        &mut self,
        next: Self,
        client: &InternalClient,
        host: &str,
    ) -> anyhow::Result<()> {
        if *self == next {
            return Ok(());
        }
        let name = config_map_name(host);
        let object = json!({
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": { "name": name, "namespace": NAMESPACE },
            "data": { DATA_KEY: serde_json::to_string(&next)? },
        });
        let result = client.apply(config_map(&name), object).await;
        result.map_err(|it| {
            anyhow!("failed to write ConfigMap {NAMESPACE}/{name}: {}", it.message)
        })?;
        *self = next;
        Ok(())
    }

    pub fn objects(&self) -> impl Iterator<Item = &ManifestObjectId> {
        self.files.values().flatten()
    }

    /// Returns the inventory with these objects added.
    pub fn with_added(&self, defined: &ObjectsByFile) -> Self {
        let mut next = self.clone();
        for (file, objects) in defined.iter().filter(|(_, it)| !it.is_empty()) {
            next.files.entry(file.clone()).or_default().extend(objects.iter().cloned());
        }
        next
    }

    /// Returns the inventory in which the objects that are no longer `defined` have moved to `pruning`. The files for
    /// which `is_frozen` holds keep all their objects.
    pub fn with_removed(&self, defined: &ObjectsByFile, is_frozen: impl Fn(&str) -> bool) -> Self {
        let mut next = self.clone();
        for (file, objects) in next.files.iter_mut().filter(|(file, _)| !is_frozen(file)) {
            objects.retain(|it| defined.get(file).is_some_and(|objects| objects.contains(it)));
        }
        next.files.retain(|_, objects| !objects.is_empty());
        let remaining: BTreeSet<&ManifestObjectId> = next.objects().collect();
        let unused = self.objects().chain(&self.pruning).filter(|it| !remaining.contains(it));
        let pruning = unused.cloned().collect();
        Self { pruning, ..next }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prunes_only_objects_that_no_file_defines() {
        let golden = include_str!("../formats/manifest-inventory.1.json");
        let inventory: Inventory = serde_json::from_str(golden).unwrap();
        assert_eq!(serde_json::to_string(&inventory).unwrap(), golden.trim());
        let in_file = |objects: &BTreeSet<ManifestObjectId>| {
            ObjectsByFile::from([("new.yaml".to_owned(), objects.clone())])
        };
        for (defined, is_frozen, expected) in [
            (inventory.files.clone(), false, &["namespaces/old"][..]),
            (ObjectsByFile::new(), false, &["namespaces/old", "deployments/shop/web"]),
            (ObjectsByFile::new(), true, &["namespaces/old"]),
            (in_file(&inventory.files["app.yaml"]), false, &["namespaces/old"]),
            (in_file(&inventory.pruning), true, &[]),
        ] {
            let next = inventory.with_added(&defined).with_removed(&defined, |_| is_frozen);
            let pruning: Vec<String> = next.pruning.iter().map(ToString::to_string).collect();
            assert_eq!(pruning, expected, "{defined:?}");
        }
    }
}
