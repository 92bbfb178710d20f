//! Stores `--disable` in the cluster, where the controllers read it, and keeps the classes of disabled local storage
//! from being the default. Nothing is deleted, so enabling a component again restores it.

use std::time::Duration;

use kactor_api::internal_client::InternalClient;
use kactor_api::{Api, Resource, Status};
use kactor_json::{Value, json};
use kactor_model::components::{BuiltInComponent, DISABLED_ANNOTATION, DisabledComponents};
use kactor_objects::meta;
use kactor_protocol::node::LOCAL_PV_PROVISIONER;
use kactor_protocol::store::Key;

const IS_DEFAULT: &str = "storageclass.kubernetes.io/is-default-class";
/// On a StorageClass that was the default until local storage was disabled.
const WAS_DEFAULT: &str = "kactor.dev/was-default-class";
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Retries until it succeeds. It needs no quorum unless the components have changed.
pub async fn store_in_cluster(api: &Api, disabled: DisabledComponents) {
    // The controller of the kube-dns Service needs to know about DNS. It also looks at the nodes.
    let shared = disabled.iter().filter(|it| !it.is_per_host() || *it == BuiltInComponent::Dns);
    // Each control host runs its own ingress controller and metrics API.
    let is_local =
        |it: &BuiltInComponent| matches!(it, BuiltInComponent::Ingress | BuiltInComponent::Metrics);
    let shared: DisabledComponents = shared.filter(|it| !is_local(it)).collect();
    let client = InternalClient { api: api.clone(), name: "kactor-up", leader_epoch: None };
    while read_stored(api) != shared {
        let Err(status) = write(&client, shared).await else { return };
        tracing::warn!(%status, "failed to store the disabled components; will retry");
        api.env().sleep(RETRY_INTERVAL).await;
    }
}

fn read_stored(api: &Api) -> DisabledComponents {
    let stored =
        Key::new("", "namespaces", "", "kube-system").ok().and_then(|it| api.store().get(&it));
    let namespace: Option<Value> =
        stored.and_then(|it| serde_json::from_slice(&it.value.body).ok());
    let text = namespace.as_ref().and_then(|it| meta::annotation(it, DISABLED_ANNOTATION));
    DisabledComponents::from_annotation(text)
}

/// The annotation is written last, so that an interrupted attempt is repeated.
async fn write(client: &InternalClient, disabled: DisabledComponents) -> Result<(), Status> {
    let classes = || Resource::new("storage.k8s.io", "v1", "storageclasses");
    let list = client.list(classes(), String::new()).await?;
    let items = list["items"].as_array().cloned().unwrap_or_default();
    for (name, annotations) in
        class_changes(&items, disabled.contains(BuiltInComponent::LocalStorage))
    {
        let patch = json!({"metadata": {"annotations": annotations}});
        client.merge_patch_at_startup(classes().named(&name), patch).await?;
    }
    let value = (!disabled.is_empty()).then(|| disabled.to_string());
    let patch = json!({"metadata": {"annotations": {DISABLED_ANNOTATION: value}}});
    client
        .merge_patch_at_startup(Resource::new("", "v1", "namespaces").named("kube-system"), patch)
        .await
}

/// Returns the annotations to patch, by class. A class that has become the default in the meantime stays it.
fn class_changes(classes: &[Value], is_disabled: bool) -> Vec<(String, Value)> {
    let is_default = |class: &Value| meta::annotation(class, IS_DEFAULT) == Some("true");
    let mut changes = Vec::new();
    for class in classes.iter().filter(|it| it["provisioner"] == LOCAL_PV_PROVISIONER) {
        let annotations = if is_disabled && is_default(class) {
            json!({IS_DEFAULT: "false", WAS_DEFAULT: "true"})
        } else if !is_disabled && meta::annotation(class, WAS_DEFAULT).is_some() {
            let restores = is_default(class) || !classes.iter().any(is_default);
            json!({IS_DEFAULT: restores.to_string(), WAS_DEFAULT: null})
        } else {
            continue;
        };
        changes.push((meta::name(class).to_owned(), annotations));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_class_is_the_default_again_unless_another_is() {
        let class = |provisioner: &str, annotations: Value| {
            let metadata = json!({"name": "c", "annotations": annotations});
            json!({"metadata": metadata, "provisioner": provisioner})
        };
        let other = class("csi.example", json!({IS_DEFAULT: "true"}));
        let local = class(LOCAL_PV_PROVISIONER, json!({IS_DEFAULT: "true"}));
        let changes = class_changes(&[other.clone(), local], true);
        assert_eq!(changes.len(), 1);
        assert_eq!(changes[0].1[IS_DEFAULT], "false");
        let local = class(LOCAL_PV_PROVISIONER, changes[0].1.clone());
        assert_eq!(class_changes(std::slice::from_ref(&local), false)[0].1[IS_DEFAULT], "true");
        assert_eq!(class_changes(&[local, other], false)[0].1[IS_DEFAULT], "false");
    }
}
