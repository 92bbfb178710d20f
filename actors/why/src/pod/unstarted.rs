//! Explains a pod that has no node, configuration or image. It follows no host that the pod calls, so the diagnosis
//! of another pod can use it without recursion.

use kactor_json::Value;
use kactor_model::json;

use super::view::{containers, is_any_unstarted};
use super::{images, references, scheduling};
use crate::cluster::Cluster;
use crate::finding::Finding;

pub(crate) async fn explain(cluster: &Cluster<'_>, pod: &Value) -> Option<Finding> {
    let mut finding = None;
    if json::text(pod, "spec.nodeName").is_empty() {
        finding = Some(scheduling::explain(cluster, pod).await);
    } else if is_any_unstarted(pod) {
        finding = references::explain_missing_configuration(cluster, pod).await;
        for container in containers(pod) {
            finding = finding.or(images::explain(cluster, &container).await);
        }
    }
    Some(finding.filter(Finding::is_problem)?.with_link(pod, "Pending"))
}
