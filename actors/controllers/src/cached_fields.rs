//! Removes the fields that the cache does not read from an object's stored JSON, before it is parsed. Skipping text is
//! much cheaper than building and freeing a tree for it.

use std::sync::LazyLock;

use kactor_cache::ClusterCache;
use kactor_json::{FieldMask, JsonCursor};
use kactor_protocol::store::Key;
use serde_json::Value;

static METADATA_ONLY: LazyLock<FieldMask> = LazyLock::new(|| {
    FieldMask::only(&["apiVersion", "kind", "metadata"]).without(&["metadata.managedFields"])
});
static WHOLE_OBJECT: LazyLock<FieldMask> =
    LazyLock::new(|| FieldMask::all().without(&["metadata.managedFields"]));

static POD: LazyLock<FieldMask> = LazyLock::new(|| {
    let container = FieldMask::only(&[
        "image",
        "name",
        "ports",
        "resources",
        "restartPolicy",
        "restartPolicyRules",
    ]);
    let container_status = FieldMask::only(&[
        "allocatedResources",
        "name",
        "resources",
        "restartCount",
        "state.terminated",
    ]);
    let pod = FieldMask::all().without(&[
        "metadata.managedFields",
        "spec.dnsPolicy",
        "spec.enableServiceLinks",
        "spec.ephemeralContainers",
        "spec.imagePullSecrets",
        "spec.restartPolicy",
        "spec.securityContext",
        "spec.serviceAccount",
        "spec.terminationGracePeriodSeconds",
        "spec.volumes.configMap",
        "spec.volumes.downwardAPI",
        "spec.volumes.secret",
        "status.hostIP",
        "status.hostIPs",
        "status.qosClass",
    ]);
    let projected = FieldMask::only(&["sources.clusterTrustBundle", "sources.podCertificate"]);
    pod.with("spec.containers", container.clone())
        .with("spec.volumes.projected", projected)
        .with("spec.initContainers", container)
        .with("status.containerStatuses", container_status.clone())
        .with("status.initContainerStatuses", container_status)
});

/// Parses at least the fields that the object's projection reads. Returns `None` if the body is malformed.
pub(crate) fn parse(key: &Key, body: &[u8]) -> Option<Value> {
    let mask = match (key.group(), key.resource()) {
        ("", "pods") => &POD,
        _ if ClusterCache::reads_body(key) => &WHOLE_OBJECT,
        _ => &METADATA_ONLY,
    };
    let mut selected = Vec::with_capacity(body.len());
    // The cursor only reads JSON without whitespace, which is what the API stores.
    let text = mask.copy(&mut JsonCursor::new(body), &mut selected).map_or(body, |()| &selected);
    serde_json::from_str(std::str::from_utf8(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;
    use kactor_cache::{CurrentValue, Revision, Uid};
    use serde_json::json;

    use super::*;

    /// Describes a cache that holds only this object, including its side tables.
    fn project(key: &Key, body: &Value) -> String {
        let (mut cache, uid) = (ClusterCache::default(), Uid::from("u"));
        cache.apply(
            Revision(1),
            key,
            Some(CurrentValue { uid: &uid, modified: Revision(1), body }),
        );
        format!("{cache:?}")
    }

    #[test]
    fn projections_of_the_full_samples_are_unchanged() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/../../wire/objects/testdata");
        for kind in kactor_cache::kinds::KINDS {
            let group = if kind.group.is_empty() { "core" } else { kind.group };
            let path = format!("{directory}/{group}.{}.{}.json", kind.version, kind.kind);
            let sample = std::fs::read_to_string(&path).expect(&path);
            // The samples' placeholders leave out sidecars, and their quantities are all zero.
            let realistic =
                sample.replace("restartPolicyValue", "Always").replace("\"0\"", "\"1\"");
            let namespace = if kind.namespaced { "ns" } else { "" };
            let key = Key::new(kind.group, kind.resource, namespace, "a").unwrap();
            for text in [sample, realistic] {
                let object: Value = text.parse().unwrap();
                let selected = parse(&key, object.to_string().as_bytes()).unwrap();
                assert_eq!(project(&key, &selected), project(&key, &object), "{path}");
            }
        }
    }

    #[test]
    fn projection_is_the_same_as_that_of_the_whole_object() {
        let cpu = |amount: &str| json!({"requests": {"cpu": amount}});
        let containers = json!([{"name": "unused"}, {
            "name": "c", "image": "i", "env": [{"name": "SKIPPED"}], "resources": cpu("1"), "restartPolicy": "Always",
            "ports": [{"name": "p", "containerPort": 1, "hostPort": 2}],
            "restartPolicyRules": [{"action": "RestartAllContainers"}],
        }]);
        let statuses = json!([{
            "name": "c", "imageID": "SKIPPED", "restartCount": 2, "resources": cpu("2"),
            "allocatedResources": {"memory": "3"},
            "state": {"terminated": {"exitCode": 3, "finishedAt": "2026-01-01T00:00:00Z"}},
        }]);
        let object = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": "a", "labels": {"managedFields": "\"}"}, "managedFields": ["SKIPPED"]},
            "spec": {"containers": containers, "initContainers": containers, "nodeName": "n", "volumes": [
                {"projected": {"sources": [{"secret": {"name": "SKIPPED"}}, {"podCertificate": {"signerName": "a/b"}}]}},
                {"projected": {"sources": [{"clusterTrustBundle": {"name": "b"}}]}},
                {"name": "e", "ephemeral": {"volumeClaimTemplate": {"spec": {}}}},
            ]},
            "status": {"containerStatuses": statuses, "initContainerStatuses": statuses, "podIP": "10.0.0.1"},
        });
        for key in ["pod/a", "event/a"].map(key_of) {
            let selected = parse(&key, object.to_string().as_bytes()).unwrap();
            assert_eq!(project(&key, &selected), project(&key, &object));
            assert!(!selected.to_string().contains("SKIPPED"), "{selected}");
            assert_eq!(parse(&key, format!("{object:#}").as_bytes()).as_ref(), Some(&object));
        }
    }

    #[test]
    fn rejects_malformed_body() {
        for body in ["", "{", r#"{"spec":{"containers":[{},"#, r#"{"spec":[}"#] {
            assert_eq!(parse(&key_of("pod/a"), body.as_bytes()), None, "{body}");
        }
    }
}
