//! The built-in StorageClasses, backed by directories on the nodes' disks, so that stateful workloads run without setup.
//!
//! Each is created only once, so later starts do not undo a change or a deletion. Annotations on the kube-system
//! namespace record that they were created.

use kactor_json::{Value, json};
use kactor_model::well_known::MAX_LOSS_PARAMETER;
use kactor_objects::meta;
use kactor_objects::status::Status;
use kactor_protocol::node::LOCAL_PV_PROVISIONER;
use kactor_protocol::time::Deadline;

use crate::api::Api;
use crate::request::{Operation, PatchType, Resource};

const CREATED_ANNOTATION: &str = "kactor.dev/default-storage-class";
const STANDBY_CREATED_ANNOTATION: &str = "kactor.dev/standby-storage-class";
const STANDBY_DESCRIPTION: &str = "Like local, but another host keeps a copy, and starts the pods if theirs fails. A failover \
     loses at most the last minute of writes.";
const DESCRIPTION: &str = "Directories on the nodes' disks. A PVC gets a directory on the node of its first pod, and all pods that \
     use the PVC run on that node. Sizes are enforced only if that disk has project quotas.";

impl Api {
    /// Creates the StorageClasses `local` and `local-standby`, unless they were created before.
    pub(super) async fn create_storage_classes(&self, deadline: Deadline) -> Result<(), Status> {
        let namespace = Resource::new("", "v1", "namespaces").named("kube-system");
        let existing =
            self.request_as_api_server(Operation::Get, &namespace, None, deadline).await?;
        let (existing, mut created) = (existing.object.to_json(), json!({}));
        for (annotation, class) in
            [(CREATED_ANNOTATION, local_class()), (STANDBY_CREATED_ANNOTATION, standby_class())]
        {
            if meta::annotation(&existing, annotation).is_none() {
                self.ensure_object(&class, deadline).await?;
                meta::set_annotation(&mut created, annotation, meta::name(&class));
            }
        }
        if created["metadata"].is_null() {
            return Ok(());
        }
        let merge = Operation::Patch(PatchType::Merge);
        self.request_as_api_server(merge, &namespace, Some(created), deadline).await.map(drop)
    }
}

fn class(name: &str, description: &str) -> Value {
    json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": { "name": name, "annotations": { "kubernetes.io/description": description } },
        "provisioner": LOCAL_PV_PROVISIONER,
        "reclaimPolicy": "Delete",
        "volumeBindingMode": "WaitForFirstConsumer",
    })
}

fn local_class() -> Value {
    let mut class = class("local", DESCRIPTION);
    meta::set_annotation(&mut class, "storageclass.kubernetes.io/is-default-class", "true");
    class
}

fn standby_class() -> Value {
    let mut class = class("local-standby", STANDBY_DESCRIPTION);
    class["parameters"] = json!({ MAX_LOSS_PARAMETER: "1m" });
    class
}
