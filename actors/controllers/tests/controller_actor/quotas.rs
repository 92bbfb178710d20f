//! ResourceQuota usage.

use kactor_api::{Operation, PatchType};
use serde_json::{Value, json};

use crate::fixture::block_on;

#[test]
fn modified_pvc_counts_for_its_desired_and_current_attributes_class() {
    block_on(async |cluster| {
        cluster.start_all();
        let wait_for_usage = async |class: &str, used: &str| {
            let is_counted = |it: &Value| it["status"]["used"]["persistentvolumeclaims"] == used;
            let path = format!("resourcequotas/default/{class}");
            cluster.wait_until(&path, |it| it.as_ref().is_ok_and(is_counted)).await;
        };
        for class in ["silver", "gold"] {
            let scope =
                json!({"scopeName": "VolumeAttributesClass", "operator": "In", "values": [class]});
            let spec = json!({"hard": {"persistentvolumeclaims": "5"},
                "scopeSelector": {"matchExpressions": [scope]}});
            cluster
                .create(
                    "resourcequotas/default",
                    json!({"metadata": {"name": class}, "spec": spec}),
                )
                .await;
            wait_for_usage(class, "0").await;
        }
        let volume = json!({"storageClassName": "manual", "volumeAttributesClassName": "silver",
            "accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"},
            "csi": {"driver": "x.io", "volumeHandle": "v"}});
        cluster
            .create("persistentvolumes", json!({"metadata": {"name": "v"}, "spec": volume}))
            .await;
        let claim = json!({"storageClassName": "manual", "volumeAttributesClassName": "silver",
            "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
        let claim = json!({"metadata": {"name": "c"}, "spec": claim});
        cluster.create("persistentvolumeclaims/default", claim).await;
        let path = "persistentvolumeclaims/default/c";
        let is_bound = |it: &Value| it["status"]["phase"] == "Bound";
        let bound = cluster.wait_until(path, |it| it.as_ref().is_ok_and(is_bound)).await;
        assert_eq!(bound["status"]["currentVolumeAttributesClassName"], "silver");
        let modify = json!({"spec": {"volumeAttributesClassName": "gold"}});
        cluster.request(Operation::Patch(PatchType::Merge), path, Some(modify)).await.unwrap();
        wait_for_usage("gold", "1").await;
        wait_for_usage("silver", "1").await;
    });
}
