//! Reads the objects that a run compares, and checks them.

use std::collections::BTreeSet;

use kactor_model::meta;

use super::{Run, stored_id};
use crate::baseline::{Objects, RECREATED, ROTATED};
use crate::finding::{Finding, FindingKind};
use crate::normalize::normalize;

impl Run<'_> {
    pub(super) fn read_objects(&self) -> Objects {
        let (written, mut objects) = (self.proxy.journal.lock().written.clone(), Objects::new());
        let resources: BTreeSet<&str> =
            written.iter().filter_map(|it| it.split('/').next()).collect();
        let nodes = self.cluster.list("//nodes/", None);
        let nodes: BTreeSet<String> = nodes.iter().map(|it| it.key.name().to_owned()).collect();
        for stored in self.cluster.list("/", None) {
            let resource = stored.key.resource();
            if !resources.contains(resource) || self.scenario.ignore.iter().any(|it| it == resource)
            {
                continue;
            }
            let id = stored_id(&stored);
            if !written.contains(&id) {
                continue;
            }
            let ignored = self.scenario.ignore.iter();
            let ignored = ignored.filter_map(|it| it.strip_prefix(resource)?.strip_prefix(':'));
            let mut object = self.cluster.parse(&stored);
            if let Some(old) = self.before_step.get(&stored.key) {
                if old.created != stored.created {
                    object[RECREATED] = true.into();
                }
                if resource == "secrets" && self.cluster.parse(old)["data"] != object["data"] {
                    object[ROTATED] = true.into();
                }
            }
            let object = normalize(&object, &ignored.collect::<Vec<_>>(), &nodes);
            objects.entry(id).or_default().push(object);
        }
        objects
    }

    pub(super) fn check(&self, index: usize) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (id, group) in &self.objects {
            let stuck = group.iter().find(|it| it["metadata"]["deletionTimestamp"].is_string());
            if let Some(object) = stuck {
                let finalizers = meta::finalizers(object).join(", ");
                let message = format!("it is still terminating, with finalizers [{finalizers}]");
                findings.push(Finding::new(FindingKind::StuckFinalizer, id, message));
            }
        }
        if let Some(baseline) = &self.proxy.baseline {
            let mut differences = baseline.compare(index, &self.objects);
            differences.retain(|it| findings.iter().all(|stuck| stuck.object != it.object));
            findings.append(&mut differences);
        }
        let steps_left = self.scenario.steps.len() - index - 1;
        findings
            .extend(self.expectations.iter().filter_map(|it| it.check(&self.cluster, steps_left)));
        findings
    }
}
