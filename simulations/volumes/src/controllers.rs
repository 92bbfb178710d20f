//! The other controllers: the readiness of nodes, the binder, the provisioner, and a StatefulSet for each claim.

use kactor_api::Status;
use kactor_json::{Value, json};
use kactor_model::volume_transfer::node_affinity;
use kactor_model::well_known::{
    HOLD_ANNOTATION, PROVISIONED_BY_ANNOTATION, PV_PROTECTION_FINALIZER, PVC_PROTECTION_FINALIZER,
};
use kactor_model::{json, meta};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};
use kactor_volume_model::records::host_of;
use kactor_volume_ops::evidence::is_ready;

use crate::cluster::Cluster;
use crate::control::{CLAIMS, Control, NAMESPACE, Objects, VOLUMES, resource};
use crate::truth::{Fault, volumes_dir};

async fn set_status(
    control: &Control,
    kind: &str,
    name: &str,
    status: Value,
) -> Result<(), Status> {
    let patch = json!({ "status": status });
    control.client.merge_patch(resource(kind).named(name).subresource("status"), patch).await
}

async fn remove_finalizer(
    control: &Control,
    kind: &str,
    object: &Value,
    finalizer: &str,
) -> Result<(), Status> {
    let mut finalizers = meta::finalizers(object);
    if !finalizers.contains(&finalizer) {
        return Ok(());
    }
    finalizers.retain(|it| *it != finalizer);
    let mut patch = json!({ "metadata": { "finalizers": finalizers } });
    json::copy(&mut patch, object, "metadata.resourceVersion");
    control.client.merge_patch(resource(kind).named(meta::name(object)), patch).await
}

fn new_pod(claim: &str, host: &str) -> Value {
    let owner = json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "name": claim, "uid": "u", "controller": true,
    });
    json!({
        "metadata": { "name": claim, "ownerReferences": [owner] },
        "spec": {
            "nodeName": host,
            "automountServiceAccountToken": false,
            "containers": [{ "name": "app", "image": "app" }],
            "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": claim } }],
        },
    })
}

impl Cluster {
    pub(crate) async fn reconcile(&self) -> Result<(), Status> {
        let (control, objects) = (self.model.control(), self.objects());
        for (name, node) in &objects.nodes {
            let is_up = self.model.is_reachable(name);
            if is_up != is_ready(node) && !self.model.has_fault(Fault::NoQuorum) {
                let status = if is_up { "True" } else { "Unknown" };
                let now = self.model.env.wall().rfc3339();
                let ready = json!({ "type": "Ready", "status": status, "lastTransitionTime": now });
                let status = json!({ "conditions": [ready] });
                set_status(&control, "nodes", name, status).await?;
            }
        }
        for (name, volume) in &objects.volumes {
            let phase = if objects.claim_of(volume).is_some() { "Bound" } else { "Released" };
            if json::text(volume, "status.phase") != phase {
                set_status(&control, VOLUMES, name, json!({ "phase": phase })).await?;
            } else if phase == "Released" && meta::is_terminating(volume) {
                remove_finalizer(&control, VOLUMES, volume, PV_PROTECTION_FINALIZER).await?;
            } else if phase == "Released" {
                self.model.truth().deleted_volumes.insert(name.clone());
                control.client.delete(resource(VOLUMES).named(name), meta::uid(volume)).await?;
            }
        }
        for claim in objects.claims.values() {
            self.reconcile_claim(&control, &objects, claim).await?;
        }
        Ok(())
    }

    async fn reconcile_claim(
        &self,
        control: &Control,
        objects: &Objects,
        claim: &Value,
    ) -> Result<(), Status> {
        let name = meta::name(claim);
        let wants_pod =
            !meta::is_terminating(claim) && !self.user.borrow().scaled_down.contains(name);
        let is_free = |volume: &Value| meta::annotation(volume, HOLD_ANNOTATION).is_none();
        let is_cordoned =
            |volume: &Value| json::is_true(&objects.nodes[host_of(volume)], "spec.unschedulable");
        match (objects.pods.get(name), objects.volume_of(name)) {
            (Some(pod), _) if !wants_pod && !meta::is_terminating(pod) => {
                control.client.delete(resource("pods").named(name), meta::uid(pod)).await
            }
            (None, _) if meta::is_terminating(claim) => {
                remove_finalizer(control, CLAIMS, claim, PVC_PROTECTION_FINALIZER).await
            }
            (None, Some(volume)) if wants_pod && is_free(volume) => {
                let host = if is_cordoned(volume) { "" } else { host_of(volume) };
                control.client.create(resource("pods"), new_pod(name, host)).await
            }
            // In place of the scheduler, a pod that has waited is created again.
            (Some(pod), Some(volume))
                if json::text(pod, "spec.nodeName").is_empty()
                    && is_free(volume)
                    && !is_cordoned(volume) =>
            {
                control.client.force_delete(resource("pods").named(name), meta::uid(pod)).await
            }
            _ => Ok(()),
        }
    }

    pub(crate) fn new_volume_name(&self) -> String {
        format!("pvc-{}", self.model.truth().next_id())
    }

    /// Creates a claim and its PV, which `adjust` completes.
    pub(crate) async fn provision(
        &self,
        claim: &str,
        name: &str,
        host: &str,
        adjust: impl FnOnce(&mut Value),
    ) -> anyhow::Result<()> {
        let control = self.model.control();
        anyhow::ensure!(!control.objects().claims.contains_key(claim), "the claim exists");
        let object = json!({
            "metadata": { "name": claim },
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "local",
                "volumeName": name,
                "resources": { "requests": { "storage": "1Gi" } },
            },
        });
        control.client.create(resource(CLAIMS), object).await?;
        let objects = control.objects();
        let (uid, path) =
            (meta::uid(&objects.claims[claim]), format!("{}/{name}", volumes_dir(host)));
        let mut volume = json!({
            "metadata": {
                "name": name,
                "labels": { LOCAL_PV_NODE_LABEL: host },
                "annotations": { PROVISIONED_BY_ANNOTATION: LOCAL_PV_PROVISIONER },
                "finalizers": [PV_PROTECTION_FINALIZER, LOCAL_PV_PROVISIONER],
            },
            "spec": {
                "capacity": { "storage": "1Gi" },
                "accessModes": ["ReadWriteOnce"],
                "persistentVolumeReclaimPolicy": "Delete",
                "storageClassName": "local",
                "claimRef": { "namespace": NAMESPACE, "name": claim, "uid": uid },
                "local": { "path": path },
                "nodeAffinity": node_affinity(&objects.nodes[host]),
            },
        });
        adjust(&mut volume);
        Ok(control.client.create(resource(VOLUMES), volume).await?)
    }
}
