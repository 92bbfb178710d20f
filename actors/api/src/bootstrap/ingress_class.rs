//! Creates the IngressClass of the built-in ingress controller, if that is enabled. It becomes the default class if the
//! cluster has no Ingresses and no other IngressClasses.
//!
//! Like the default StorageClass, it is created only once, which an annotation on the kube-system namespace records.

use kactor_json::json;
use kactor_model::well_known::DEFAULT_INGRESS_CLASS_ANNOTATION;
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::time::Deadline;

use crate::api::Api;
use crate::request::{Operation, PatchType, Resource};

const CREATED_ANNOTATION: &str = "kactor.dev/ingress-class";

impl Api {
    /// Creates the IngressClass `kactor` for this controller, unless it was created before.
    pub async fn create_ingress_class(
        &self,
        controller: &str,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let namespace = Resource::new("", "v1", "namespaces").named("kube-system");
        let existing =
            self.request_as_api_server(Operation::Get, &namespace, None, deadline).await?;
        if meta::annotation(&existing.object.to_json(), CREATED_ANNOTATION).is_some() {
            return Ok(());
        }
        let annotations = match self.has_ingresses(deadline).await? {
            true => json!({}),
            false => json!({DEFAULT_INGRESS_CLASS_ANNOTATION: "true"}),
        };
        let class = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "IngressClass",
            "metadata": {"name": "kactor", "annotations": annotations},
            "spec": {"controller": controller},
        });
        self.ensure_object(&class, deadline).await?;
        let patch = json!({"metadata": {"annotations": {CREATED_ANNOTATION: "kactor"}}});
        let merge = Operation::Patch(PatchType::Merge);
        self.request_as_api_server(merge, &namespace, Some(patch), deadline).await.map(drop)
    }

    /// Whether the cluster has any Ingress or IngressClass, in which case another controller may already serve them. A
    /// new default class would take over the Ingresses without a class, along with ports 80 and 443.
    async fn has_ingresses(&self, deadline: Deadline) -> Result<bool, Status> {
        for resource in ["ingressclasses", "ingresses"] {
            let collection = Resource::new("networking.k8s.io", "v1", resource);
            let list = self
                .request_as_api_server(Operation::List, &collection, None, deadline)
                .await?
                .object
                .to_json();
            if !json::list(&list, "items").is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
