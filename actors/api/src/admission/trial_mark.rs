//! Keeps the mark of a trial restore on each host's Node equal to that on the Namespace `kube-system`. A host that
//! joins a trial then has it before it can announce an address. Kubernetes has no such plugin.

use kactor_json::Value;
use kactor_model::hosts::is_kactor_host;
use kactor_model::well_known::TRIAL_ANNOTATION;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_store::Store;

use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::store_reader::StoreReader;

pub(super) struct TrialMark;

impl AdmissionPlugin for TrialMark {
    fn complete(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if !admission.is_kind("", "Node") || !is_kactor_host(new) {
            return Ok(());
        }
        if let Some(reason) = read_mark(&admission.deps.store) {
            meta::set_annotation(new, TRIAL_ANNOTATION, &reason);
        } else if meta::annotation(new, TRIAL_ANNOTATION).is_some() {
            json::ensure_object(json::entry_mut(new, "metadata.annotations"))
                .remove(TRIAL_ANNOTATION);
        }
        Ok(())
    }
}

/// Why the cluster is a trial of a restore, if it is one. The text is untrusted.
pub fn trial_reason(store: &Store) -> Option<String> {
    read_mark(&StoreReader::new(store.clone()))
}

fn read_mark(store: &StoreReader) -> Option<String> {
    let stored = store.get(&Key::new("", "namespaces", "", "kube-system").ok()?)?;
    // Every write of a Node comes here, so only a Namespace that may have the mark is parsed.
    let text =
        std::str::from_utf8(&stored.value.body).ok().filter(|it| it.contains(TRIAL_ANNOTATION))?;
    let namespace = kactor_json::parse(text.as_bytes()).ok()?;
    meta::annotation(&namespace, TRIAL_ANNOTATION).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;

    use super::*;
    use crate::tests::fixture::ApiFixture;
    use crate::{Operation, PatchType};

    #[tokio::test]
    async fn nodes_of_hosts_have_the_mark_as_long_as_the_cluster_has() {
        let fixture = ApiFixture::new().await;
        let annotate = async |path: &str, mark: Option<&str>| {
            let patch = json!({ "metadata": { "annotations": { TRIAL_ANNOTATION: mark } } });
            let admin = crate::User::api_server();
            let merge = Operation::Patch(PatchType::Merge);
            fixture.send_as(&admin, merge, path, Some(patch)).await.unwrap()
        };
        let is_marked = |node: &Value| meta::annotation(node, TRIAL_ANNOTATION).is_some();
        annotate("namespaces/kube-system", Some("why")).await;
        for (name, version, expected) in [("host", "v1+kactor", true), ("kubelet", "v1", false)] {
            let status = json!({ "nodeInfo": { "kubeletVersion": version } });
            let node = json!({ "metadata": { "name": name }, "status": status });
            assert_eq!(is_marked(&fixture.create("nodes", node).await.unwrap()), expected);
        }
        assert!(is_marked(&annotate("nodes/host", None).await));
        annotate("namespaces/kube-system", None).await;
        assert!(!is_marked(&annotate("nodes/host", Some("why")).await));
    }
}
