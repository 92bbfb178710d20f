//! Reads the objects and the referenced Secrets and ConfigMaps that have changed. A failed read is retried at the next
//! resync, and is a problem in `kactor status` until then.

use std::collections::BTreeSet;
use std::mem::take;

use kactor_api::{Operation, Status};
use kactor_json::Value;
use kactor_protocol::store::Key;

use super::IngressController;
use crate::acme::{self, RequestCollector};
use crate::requests;
use crate::routes::{ReferencedData, key_of};

/// With more changed objects than this, their resources are listed instead.
pub(super) const CHANGED_OBJECTS_MAX: usize = 200;

fn describe_failure(what: &str, status: &Status) -> String {
    format!(
        "the ingress controller cannot read {what}, so this host and its workers may serve outdated rules: {status}"
    )
}

impl IngressController {
    /// Whether everything that has changed has been read.
    pub(super) fn is_current(&self) -> bool {
        self.stale.is_empty() && self.changed.is_empty() && self.unread.is_empty()
    }

    pub(super) async fn read_objects(&mut self) {
        for (key, entry) in take(&mut self.changed) {
            if self.stale.contains(&entry) {
                continue;
            }
            let version = {
                let cache = self.config.cache.snapshot();
                cache.meta(&key).map(|_| cache.version_of(&key))
            };
            let Some(version) = version else {
                self.set_object(&key, None);
                continue;
            };
            let target = requests::resource(&key, &version);
            match requests::read(&self.config.api, Operation::Get, target).await {
                Ok(object) => self.set_object(&key, Some(object)),
                // While the leader runs an older version, the controller's role allows only lists.
                Err(_) => self.stale.extend([entry]),
            }
        }
        let mut failures = Vec::new();
        for entry in take(&mut self.stale) {
            match requests::list(&self.config.api, &self.config.cache, entry).await {
                Ok(objects) => self.replace_objects(entry, objects),
                Err(status) => {
                    tracing::debug!(%status, resource = entry.1, "failed to list routing objects; will retry");
                    failures.push(describe_failure(entry.1, &status));
                    self.stale.insert(entry);
                }
            }
        }
        self.config.problems.set("objects", failures);
    }

    fn replace_objects(&mut self, (group, resource): (&str, &str), listed: Vec<Value>) {
        let known = self.objects.list(resource).iter();
        let mut deleted: BTreeSet<Key> =
            known.filter_map(|it| key_of(group, resource, it)).collect();
        for object in listed {
            if let Some(key) = key_of(group, resource, &object) {
                deleted.remove(&key);
                self.set_object(&key, Some(object));
            }
        }
        for key in deleted {
            self.set_object(&key, None);
        }
    }

    fn set_object(&mut self, key: &Key, new: Option<Value>) {
        let old = self.objects.get(key);
        if old == new.as_ref() {
            return;
        }
        self.have_certificate_requests_changed |= key.resource().ends_with("classes")
            || key.resource() == "gateways"
            || old.into_iter().chain(&new).any(RequestCollector::is_relevant);
        self.unchecked.insert(key.clone());
        self.builder.set_object(&mut self.objects, key, new);
    }

    /// Every host answers the ACME challenges, with or without `--acme-email`.
    pub(super) fn needs_data(&self, key: &Key) -> bool {
        matches!((key.group(), key.resource()), ("", "secrets" | "configmaps"))
            && (self.builder.depends_on(key) || *key == acme::state_key())
    }

    /// Returns whether any content has changed.
    pub(super) async fn read_data(&mut self) -> bool {
        let (mut has_changed, mut failures) = (false, Vec::new());
        for key in take(&mut self.unread) {
            let cached = self.config.cache.snapshot().meta(&key).map(|it| it.revision);
            let revision = cached.filter(|_| self.needs_data(&key));
            if revision.as_ref() == self.data_revisions.get(&key) {
                continue;
            }
            if let Some(revision) = revision {
                let target = requests::resource(&key, "v1");
                match requests::read(&self.config.api, Operation::Get, target).await {
                    Ok(object) => {
                        self.data.insert(key.clone(), ReferencedData::parse(&key, &object));
                        self.data_revisions.insert(key.clone(), revision);
                    }
                    // Keep using the current content.
                    Err(status) => {
                        tracing::debug!(%key, %status, "failed to read a referenced object; will retry");
                        let name = format!(
                            "{}/{} in namespace {}",
                            key.resource(),
                            key.name(),
                            key.namespace()
                        );
                        failures.push(describe_failure(&name, &status));
                        self.unread.insert(key);
                        continue;
                    }
                }
            } else {
                self.data.remove(&key);
                self.data_revisions.remove(&key);
            }
            has_changed |= self.builder.invalidate(&key);
        }
        self.config.problems.set("referenced objects", failures);
        has_changed
    }
}
