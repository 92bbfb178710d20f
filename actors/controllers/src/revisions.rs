//! ControllerRevision history for StatefulSets and DaemonSets.
//!
//! Follows Kubernetes' pkg/controller/history. A rollback to an earlier template reuses its ControllerRevision with a
//! higher number. Changes planned here take effect in the next reconcile.

use std::sync::Arc;

use kactor_cache::{ClusterCache, ControllerRevision, PodTemplate};
use kactor_protocol::fnv;
use serde_json::json;

use crate::owner::{self, ClaimResult, ControllerRefManager};
use crate::plan::Plan;

/// The pod label that identifies its revision.
pub(crate) const POD_REVISION: &str = "controller-revision-hash";

/// The StatefulSet or DaemonSet that owns a revision history.
pub(crate) struct RevisionOwner<'a> {
    pub manager: ControllerRefManager<'a>,
    pub template: &'a PodTemplate,
    /// `status.collisionCount`.
    pub collision_count: i64,
    /// The label that holds a ControllerRevision's hash.
    pub hash_label: &'static str,
}

impl RevisionOwner<'_> {
    /// The owned revisions, oldest first. Those that the plan adopts are included from the next reconcile.
    pub(crate) fn history(
        &self,
        plan: &mut Plan,
        cache: &ClusterCache,
    ) -> Vec<Arc<ControllerRevision>> {
        let mut history: Vec<Arc<ControllerRevision>> = cache
            .controller_revisions()
            .in_namespace(self.manager.meta.namespace())
            .filter(|it| matches!(self.manager.claim(plan, &it.meta), ClaimResult::Owned))
            .cloned()
            .collect();
        history.sort_by(|a, b| a.age_order().cmp(&b.age_order()));
        history
    }

    /// Returns the revision of the current template, or `None` after planning to create or renumber it.
    pub(crate) fn current(
        &self,
        plan: &mut Plan,
        history: &[Arc<ControllerRevision>],
        cache: &ClusterCache,
    ) -> Option<Arc<ControllerRevision>> {
        let latest = history.last().map_or(0, |it| it.number);
        let matching = history.iter().rev().find(|it| it.template.json == self.template.json);
        if self.manager.meta.is_terminating() || matching.is_some_and(|it| it.number == latest) {
            return matching.cloned();
        }
        match matching {
            Some(old) => {
                plan.patch(&old.meta, json!({"revision": latest + 1}));
            }
            None => self.create(plan, latest + 1, cache),
        }
        None
    }

    fn create(&self, plan: &mut Plan, number: i64, cache: &ClusterCache) {
        let ControllerRefManager { api_version, kind, meta, .. } = self.manager;
        let count = (self.collision_count > 0).then_some(self.collision_count);
        let hash = template_hash(self.template, count);
        let name = format!("{}-{hash}", meta.name());
        let key = owner::key_in_namespace(&meta.key, "apps", "controllerrevisions", &name);
        if cache.controller_revisions().get(&key).is_some() {
            // Hash collision with a revision of another owner or template. The next reconcile uses a different name.
            plan.patch_status(meta, json!({"collisionCount": self.collision_count + 1}));
            plan.explain(
                &meta.key,
                "HashCollision",
                format!("ControllerRevision name {name} is already in use"),
            );
            return;
        }
        let mut labels = self.template.labels.clone();
        labels.insert(self.hash_label.to_owned(), hash);
        let mut template = self.template.to_value();
        template["$patch"] = "replace".into(); // so that applying the patch, as kubectl does, replaces the entire template
        let body = json!({
            "apiVersion": "apps/v1",
            "kind": "ControllerRevision",
            "metadata": {
                "name": name,
                "namespace": meta.namespace(),
                "labels": labels,
                "annotations": meta.annotations,
                "ownerReferences": [owner::controller_ref(api_version, kind, meta)],
            },
            "data": {"spec": {"template": template}},
            "revision": number,
        });
        plan.create(key, body);
    }
}

/// The FNV-1a hash of the template and collision count, encoded as in Kubernetes.
pub(crate) fn template_hash(template: &PodTemplate, collision_count: Option<i64>) -> String {
    let mut bytes = template.json.to_vec();
    if let Some(count) = collision_count {
        bytes.extend_from_slice(&count.to_le_bytes());
    }
    owner::safe_encode(fnv::hash_32(&bytes))
}

/// Deletes the oldest `n_surplus` unused revisions.
pub(crate) fn prune(plan: &mut Plan, unused: &[&Arc<ControllerRevision>], n_surplus: usize) {
    for revision in unused.iter().take(n_surplus).filter(|it| !it.meta.is_terminating()) {
        plan.delete(&revision.meta);
    }
}
