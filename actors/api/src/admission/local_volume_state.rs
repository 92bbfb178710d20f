//! Keeps the state of a local PV when another program rewrites its labels or annotations. Kubernetes has no such plugin.
//!
//! The node affinity says where a volume is. Watches, the node authorizer and released hosts need that as a label, so
//! the label is derived on every write, as `kubernetes.io/metadata.name` is for a Namespace.

use kactor_json::Value;
use kactor_model::volume_transfer::affinity_hostname;
use kactor_model::well_known::{
    COPY_ANNOTATION, DIRECTORY_ANNOTATION, DIRECTORY_CREATED, DIRECTORY_PENDING, HOLD_ANNOTATION,
    HOSTNAME_LABEL, PROVISIONED_BY_ANNOTATION, RESTORE_ANNOTATION, STANDBY_ANNOTATION,
    SURVEY_ANNOTATION, TRANSFER_ANNOTATION,
};
use kactor_objects::status::Status;
use kactor_objects::{json, meta};
use kactor_protocol::node::{LOCAL_PV_NODE_LABEL, LOCAL_PV_PROVISIONER};
use kactor_protocol::store::Key;

use super::plugin::{AdmissionContext, AdmissionPlugin};
use crate::request::Operation;
use crate::store_reader::StoreReader;

const OWN_PREFIX: &str = "kactor.dev/";
/// These decide which data pods get. kactor changes them only by patches.
const OPERATION_ANNOTATIONS: [&str; 6] = [
    COPY_ANNOTATION,
    HOLD_ANNOTATION,
    RESTORE_ANNOTATION,
    STANDBY_ANNOTATION,
    SURVEY_ANNOTATION,
    TRANSFER_ANNOTATION,
];

pub(super) struct LocalVolumeState;

impl AdmissionPlugin for LocalVolumeState {
    fn complete(&self, admission: &AdmissionContext<'_>, new: &mut Value) -> Result<(), Status> {
        if !admission.is_kind("", "PersistentVolume") {
            return Ok(());
        }
        if let Some(old) = admission.old.filter(|it| is_local(it)) {
            keep_annotations(admission.request.operation, new, old);
        }
        if is_local(new)
            && let Some(host) = derive_host(&admission.deps.store, new, admission.old)
        {
            meta::set_label(new, LOCAL_PV_NODE_LABEL, &host);
        }
        Ok(())
    }
}

fn is_local(volume: &Value) -> bool {
    meta::annotation(volume, PROVISIONED_BY_ANNOTATION) == Some(LOCAL_PV_PROVISIONER)
}

fn keep_annotations(operation: Operation, new: &mut Value, old: &Value) {
    // Nobody removes the provisioner's name, except by replacing all annotations.
    let has_lost_all = meta::annotation(new, PROVISIONED_BY_ANNOTATION).is_none();
    if has_lost_all {
        for (key, value) in json::text_map(old, "metadata.annotations") {
            if key.starts_with(OWN_PREFIX) || key == PROVISIONED_BY_ANNOTATION {
                meta::set_annotation(new, &key, &value);
            }
        }
    }
    // A saved manifest must neither end an operation nor repeat an old one.
    if has_lost_all || operation == Operation::Update {
        let annotations = json::ensure_object(json::entry_mut(new, "metadata.annotations"));
        for key in OPERATION_ANNOTATIONS {
            match meta::annotation(old, key) {
                Some(value) => annotations.insert(key, value.into()),
                None => annotations.remove(key),
            };
        }
    }
    // Otherwise a lost directory would be replaced by an empty one.
    if meta::annotation(old, DIRECTORY_ANNOTATION) == Some(DIRECTORY_CREATED)
        && meta::annotation(new, DIRECTORY_ANNOTATION) == Some(DIRECTORY_PENDING)
    {
        meta::set_annotation(new, DIRECTORY_ANNOTATION, DIRECTORY_CREATED);
    }
}

/// The affinity has a Node's hostname label, which is usually its name. If no known name fits, the host stays, because
/// its Node may be gone only for a while.
fn derive_host(store: &StoreReader, new: &Value, old: Option<&Value>) -> Option<String> {
    let affinity = "spec.nodeAffinity";
    let unmoved = old.filter(|it| json::get(it, affinity) == json::get(new, affinity));
    let previous = unmoved.and_then(|it| meta::label(it, LOCAL_PV_NODE_LABEL));
    let (requested, hostname) = (meta::label(new, LOCAL_PV_NODE_LABEL), affinity_hostname(new));
    let fallback = previous.or(requested).or(hostname);
    if requested == hostname && fallback == hostname {
        return fallback.map(str::to_owned);
    }
    let fits = |name: &&str| {
        let stored = Key::new("", "nodes", "", name).ok().and_then(|it| store.get(&it));
        let node = stored.and_then(|it| kactor_json::parse(&it.value.body).ok());
        node.is_some_and(|it| meta::label(&it, HOSTNAME_LABEL).or(Some(name)) == hostname)
    };
    let fitting = [requested, previous, hostname].into_iter().flatten().find(fits);
    fitting.or(fallback).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use kactor_json::json;
    use kactor_model::volume_transfer::node_affinity;

    use super::*;
    use crate::tests::fixture::ApiFixture;
    use crate::{PatchType, User};

    const PATH: &str = "persistentvolumes/pvc-1";

    /// The Node `renamed` has the hostname `old-name`.
    async fn cluster_with_volume(hostname: &str, label: Option<&str>) -> ApiFixture {
        let fixture = ApiFixture::new().await;
        for (name, hostname) in [("a", "a"), ("b", "b"), ("renamed", "old-name")] {
            let node =
                json!({ "metadata": { "name": name, "labels": { HOSTNAME_LABEL: hostname } } });
            fixture.create("nodes", node).await.unwrap();
        }
        let annotations = json!({
            PROVISIONED_BY_ANNOTATION: LOCAL_PV_PROVISIONER,
            DIRECTORY_ANNOTATION: DIRECTORY_CREATED,
            HOLD_ANNOTATION: "held",
            "kactor.dev/backup-status": "{}",
        });
        let mut volume = json!({
            "metadata": { "name": "pvc-1", "annotations": annotations },
            "spec": {
                "accessModes": ["ReadWriteOnce"],
                "capacity": { "storage": "1Gi" },
                "local": { "path": "/v/pvc-1" },
                "nodeAffinity": node_affinity(&json!({ "metadata": { "name": hostname } })),
            },
        });
        label.iter().for_each(|it| meta::set_label(&mut volume, LOCAL_PV_NODE_LABEL, it));
        fixture.create("persistentvolumes", volume).await.unwrap();
        fixture
    }

    async fn patch(fixture: &ApiFixture, metadata: Value) -> Value {
        let (merge, body) = (Operation::Patch(PatchType::Merge), json!({ "metadata": metadata }));
        fixture.send_as(&User::api_server(), merge, PATH, Some(body)).await.unwrap()
    }

    #[tokio::test]
    async fn host_label_follows_the_node_affinity() {
        for (hostname, created, patched, expected) in [
            ("a", Some("a"), Some("b"), "a"),
            ("a", Some("a"), Some("gone"), "a"),
            ("a", Some("a"), None, "a"),
            ("a", Some("b"), Some("b"), "a"),
            ("a", None, None, "a"),
            ("gone", Some("gone"), Some("b"), "gone"),
            ("old-name", Some("renamed"), Some("old-name"), "renamed"),
            ("old-name", None, Some("renamed"), "renamed"),
        ] {
            let fixture = cluster_with_volume(hostname, created).await;
            let volume =
                patch(&fixture, json!({ "labels": { LOCAL_PV_NODE_LABEL: patched } })).await;
            let found = meta::label(&volume, LOCAL_PV_NODE_LABEL);
            assert_eq!(found, Some(expected), "{hostname} {created:?} {patched:?}");
        }
    }

    #[tokio::test]
    async fn annotations_outlast_a_replacement_but_can_be_removed_one_by_one() {
        let fixture = cluster_with_volume("a", None).await;
        let before = fixture.get(PATH).await.unwrap();
        let cleared = patch(&fixture, json!({ "annotations": null, "labels": null })).await;
        assert_eq!(meta::annotations(&cleared), meta::annotations(&before));
        assert_eq!(meta::labels(&cleared), meta::labels(&before));

        let mut saved = cleared;
        let annotations = &mut saved["metadata"]["annotations"];
        json::ensure_object(annotations).remove(HOLD_ANNOTATION);
        annotations[RESTORE_ANNOTATION] = json!("an old restore");
        annotations[DIRECTORY_ANNOTATION] = json!(DIRECTORY_PENDING);
        let replaced = fixture.update(PATH, saved).await.unwrap();
        assert_eq!(meta::annotations(&replaced), meta::annotations(&before));

        for key in [HOLD_ANNOTATION, "kactor.dev/backup-status"] {
            let volume = patch(&fixture, json!({ "annotations": { key: null } })).await;
            assert_eq!(meta::annotation(&volume, key), None);
        }
    }
}
