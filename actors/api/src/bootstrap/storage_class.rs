//! The default StorageClass, backed by directories on the nodes' disks, so that stateful workloads run without setup.
//!
//! It is created only once, so later starts do not undo a change or a deletion. An annotation on the kube-system
//! namespace records that it was created.

use kactor_json::{Value, json};
use kactor_objects::meta;
use kactor_objects::status::Status;
use kactor_protocol::node::LOCAL_PV_PROVISIONER;
use kactor_protocol::time::Deadline;

use crate::api::Api;
use crate::request::{Operation, PatchType, Resource};

const CREATED_ANNOTATION: &str = "kactor.dev/default-storage-class";
const DESCRIPTION: &str = "Directories on the nodes' disks. A PVC gets a directory on the node of its first pod, and all pods that \
     use the PVC run on that node. Sizes are enforced only if that disk has project quotas.";

impl Api {
    /// Creates the StorageClass `local`, unless it was created before.
    pub(super) async fn create_default_storage_class(
        &self,
        deadline: Deadline,
    ) -> Result<(), Status> {
        let namespace = Resource::new("", "v1", "namespaces").named("kube-system");
        let existing =
            self.request_as_api_server(Operation::Get, &namespace, None, deadline).await?;
        if meta::annotation(&existing.object.to_json(), CREATED_ANNOTATION).is_some() {
            return Ok(());
        }
        self.ensure_object(&local_class(), deadline).await?;
        let patch = json!({"metadata": {"annotations": {CREATED_ANNOTATION: "local"}}});
        let merge = Operation::Patch(PatchType::Merge);
        self.request_as_api_server(merge, &namespace, Some(patch), deadline).await.map(drop)
    }
}

fn local_class() -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": "local",
            "annotations": {
                "storageclass.kubernetes.io/is-default-class": "true",
                "kubernetes.io/description": DESCRIPTION,
            },
        },
        "provisioner": LOCAL_PV_PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    })
}
