//! Tests of the discovery and OpenAPI documents.

use super::*;
use kactor_json::json;
use std::collections::BTreeSet;

fn strings(items: &[&str]) -> Vec<String> {
    items.iter().map(|word| (*word).to_owned()).collect()
}

fn served(group: &str, kind: &str, resource: &str) -> ServedKind {
    ServedKind {
        group: group.to_owned(),
        version: "v1".to_owned(),
        kind: kind.to_owned(),
        resource: resource.to_owned(),
        singular: kind.to_lowercase(),
        namespaced: true,
        short_names: Vec::new(),
        categories: strings(&["all"]),
        verbs: strings(&[
            "create",
            "delete",
            "deletecollection",
            "get",
            "list",
            "patch",
            "update",
            "watch",
        ]),
        subresources: Vec::new(),
        stored_as: Some((format!("{group}/v1"), kind.to_owned())),
        custom: None,
    }
}

fn documents() -> ApiDocuments {
    let mut pod = served("", "Pod", "pods");
    pod.short_names = strings(&["po"]);
    let subresource = |name: &str, kind: &str, verbs: &[&str]| ServedSubresource {
        name: name.to_owned(),
        group_version: None,
        kind: kind.to_owned(),
        verbs: strings(verbs),
    };
    pod.subresources = vec![
        subresource("exec", "PodExecOptions", &["create", "get"]),
        subresource("log", "Pod", &["get"]),
        subresource("status", "Pod", &["get", "patch", "update"]),
    ];
    let mut namespace = served("", "Namespace", "namespaces");
    namespace.namespaced = false;
    let mut deployment = served("apps", "Deployment", "deployments");
    deployment.subresources = vec![ServedSubresource {
        group_version: Some(("autoscaling".to_owned(), "v1".to_owned())),
        ..subresource("scale", "Scale", &["get", "patch", "update"])
    }];
    ApiDocuments::new(vec![deployment, namespace, pod])
}

fn v3(group: &str) -> Value {
    let document = documents().openapi_v3(group, "v1").expect("the group version is served");
    serde_json::from_slice(&document.decompressed()).expect("the document is JSON")
}

fn v2() -> Value {
    serde_json::from_slice(&documents().openapi_v2().decompressed()).expect("the document is JSON")
}

#[test]
fn legacy_discovery_lists_served_kinds() {
    let documents = documents();
    assert_eq!(documents.api_versions("10.0.0.1:6443")["versions"], json!(["v1"]));
    let groups = documents.api_groups();
    assert_eq!(
        groups["groups"],
        json!([{
            "name": "apps",
            "preferredVersion": {"groupVersion": "apps/v1", "version": "v1"},
            "versions": [{"groupVersion": "apps/v1", "version": "v1"}],
        }])
    );
    assert_eq!(
        documents.api_group("apps").expect("the group version is served")["kind"],
        "APIGroup"
    );
    assert!(documents.api_group("batch").is_none() && documents.api_group("").is_none());
    let resources =
        |group: &str| documents.api_resources(group, "v1").expect("the group version is served");
    let text = String::from_utf8(resources("")).expect("valid JSON");
    let pods = r#"{"name":"pods","singularName":"pod","namespaced":true,"kind":"Pod","verbs":["create","delete","deletecollection","get","list","patch","update","watch"],"shortNames":["po"],"categories":["all"],"storageVersionHash":"xPOwRZ+Yhw8="}"#;
    assert!(text.contains(pods), "{text}");
    let core: Value = serde_json::from_str(&text).expect("valid JSON");
    assert_eq!(core["groupVersion"], "v1");
    let names: Vec<&str> = core["resources"]
        .as_array()
        .expect("the value is a list")
        .iter()
        .filter_map(|resource| resource["name"].as_str())
        .collect();
    assert_eq!(names, ["namespaces", "pods", "pods/exec", "pods/log", "pods/status"]);
    assert_eq!(core["resources"][1]["shortNames"], json!(["po"]));
    let apps: Value = serde_json::from_slice(&resources("apps")).expect("valid JSON");
    assert_eq!(apps["resources"][1]["group"], "autoscaling");
    assert!(documents.api_resources("apps", "v2").is_none());
}

#[test]
fn aggregated_discovery_separates_core_group() {
    let core = documents().aggregated_discovery(DiscoveryRoot::Core);
    assert_eq!(core["apiVersion"], "apidiscovery.k8s.io/v2");
    assert_eq!(core["items"].as_array().expect("the value is a list").len(), 1);
    let pods = &core["items"][0]["versions"][0]["resources"][1];
    assert_eq!((&pods["resource"], &pods["scope"]), (&json!("pods"), &json!("Namespaced")));
    assert_eq!(pods["subresources"][2]["verbs"], json!(["get", "patch", "update"]));
    let groups = documents().aggregated_discovery(DiscoveryRoot::Groups);
    assert_eq!(groups["items"][0]["metadata"]["name"], "apps");
    let deployments = &groups["items"][0]["versions"][0]["resources"][0];
    assert_eq!(
        deployments["subresources"][0]["responseKind"],
        json!({"group": "autoscaling", "version": "v1", "kind": "Scale"})
    );
}

#[test]
fn openapi_has_enums_defaults_unions_and_operation_ids() {
    let documents = documents();
    let parse = |it: OpenApiDocument| {
        serde_json::from_slice::<Value>(&it.decompressed()).expect("valid JSON")
    };
    let v2 = parse(documents.openapi_v2());
    let v3 = parse(documents.openapi_v3("", "v1").expect("the group version is served"));
    let policies = json!(["Always", "Never", "OnFailure"]);
    let (v2_prefix, v3_prefix) =
        ("/definitions/io.k8s.api.core.v1", "/components/schemas/io.k8s.api.core.v1");
    for (document, pointer, expected) in [
        (&v2, format!("{v2_prefix}.PodSpec/properties/restartPolicy/enum"), Some(policies.clone())),
        (&v3, format!("{v3_prefix}.PodSpec/properties/restartPolicy/enum"), Some(policies)),
        (&v2, format!("{v2_prefix}.ContainerPort/properties/protocol/default"), None),
        (&v3, format!("{v3_prefix}.ContainerPort/properties/protocol/default"), Some(json!("TCP"))),
        (&v3, format!("{v3_prefix}.PodList/properties/items/x-kubernetes-list-type"), None),
        (
            &v3,
            format!("{v3_prefix}.SeccompProfile/x-kubernetes-unions/0/discriminator"),
            Some(json!("type")),
        ),
        (&v3, "/components/schemas/io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent/x-kubernetes-group-version-kind/1".into(), None),
        (&v3, "/paths/~1api~1v1~1/get/operationId".into(), Some(json!("getCoreV1APIResources"))),
        (
            &v2,
            "/paths/~1api~1v1~1pods/get/operationId".into(),
            Some(json!("listCoreV1PodForAllNamespaces")),
        ),
    ] {
        assert_eq!(document.pointer(&pointer), expected.as_ref(), "{pointer}");
    }
}

#[test]
fn orders_versions_by_preference() {
    let versions = ["v1beta1", "v2", "foo", "v1", "v1alpha1", "v1beta2", "v10"];
    let kinds = versions.map(|version| ServedKind {
        version: version.to_owned(),
        ..served("example.com", "Thing", "things")
    });
    let groups = ApiDocuments::new(kinds.into()).api_groups();
    let listed: Vec<&str> = groups["groups"][0]["versions"]
        .as_array()
        .expect("the value is a list")
        .iter()
        .filter_map(|version| version["version"].as_str())
        .collect();
    assert_eq!(listed, ["v10", "v2", "v1", "v1beta2", "v1beta1", "v1alpha1", "foo"]);
}

/// Defined in the documents although no path references it.
const WATCH_EVENT: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.WatchEvent";

fn collect_references(value: &Value, prefix: &str, names: &mut BTreeSet<String>) {
    match value {
        Value::Object(fields) => {
            if let Some(Value::String(target)) = fields.get("$ref") {
                names.insert(
                    target.strip_prefix(prefix).expect("the reference is local").to_owned(),
                );
            }
            fields.values().for_each(|value| collect_references(value, prefix, names));
        }
        Value::Array(items) => {
            items.iter().for_each(|item| collect_references(item, prefix, names))
        }
        _ => {}
    }
}

#[test]
fn defines_exactly_the_referenced_definitions() {
    for (document, schemas, prefix) in [
        (v3(""), "/components/schemas", "#/components/schemas/"),
        (v3("apps"), "/components/schemas", "#/components/schemas/"),
        (v2(), "/definitions", "#/definitions/"),
    ] {
        let mut referenced = BTreeSet::from([WATCH_EVENT.to_owned()]);
        collect_references(&document, prefix, &mut referenced);
        let defined = document
            .pointer(schemas)
            .and_then(Value::as_object)
            .expect("the document has definitions");
        assert_eq!(defined.keys().map(ToString::to_string).collect::<BTreeSet<_>>(), referenced);
        assert!(
            !defined.contains_key("io.k8s.api.batch.v1.Job"),
            "a kind that is not served has no definition"
        );
    }
}

#[test]
fn openapi_v3_supports_kubectl_explain_and_apply() {
    let apps = v3("apps");
    let deployment = &apps["components"]["schemas"]["io.k8s.api.apps.v1.Deployment"];
    assert_eq!(
        deployment["x-kubernetes-group-version-kind"],
        json!([{"group": "apps", "version": "v1", "kind": "Deployment"}])
    );
    assert!(deployment["description"].as_str().is_some_and(|text| text.contains("Pods")));
    let pod_spec = &apps["components"]["schemas"]["io.k8s.api.core.v1.PodSpec"];
    let containers = &pod_spec["properties"]["containers"];
    assert_eq!(containers["x-kubernetes-list-map-keys"], json!(["name"]));
    assert_eq!(containers["x-kubernetes-patch-merge-key"], "name");
    assert_eq!(containers["x-kubernetes-patch-strategy"], "merge");
    assert_eq!(pod_spec["required"], json!(["containers"]));
    let item = &apps["paths"]["/apis/apps/v1/namespaces/{namespace}/deployments/{name}"];
    assert_eq!(item["patch"]["x-kubernetes-group-version-kind"]["kind"], "Deployment");
    assert_eq!(item["get"].get("parameters"), None, "an empty list is omitted");
    let names: Vec<&str> = item["patch"]["parameters"]
        .as_array()
        .expect("the value is a list")
        .iter()
        .filter_map(|parameter| parameter["name"].as_str())
        .collect();
    assert!(names.contains(&"fieldValidation") && names.contains(&"dryRun"), "{names:?}");
    assert!(v3("")["paths"].get("/api/v1/namespaces/{name}").is_some());
    assert_eq!(
        v3("")["paths"]["/api/v1/namespaces/{namespace}/pods/{name}/exec"]["post"]["x-kubernetes-action"],
        "connect"
    );
}

/// Returns documents with the custom resource `Widget`, whose CRD is at `revision`.
fn with_widgets(revision: &str) -> ApiDocuments {
    let mut widget = served("example.com", "Widget", "widgets");
    widget.custom = Some(revision.to_owned());
    let schema = |_: &ServedKind| {
        let size = json!({"type": "integer", "nullable": true, "description": "The size."});
        Some(json!({"type": "object", "properties": {"size": size}, "required": ["size"]}))
    };
    let kinds = vec![served("apps", "Deployment", "deployments"), widget];
    ApiDocuments::with_schemas(kinds, Arc::new(schema))
}

#[test]
fn describes_custom_resources_from_crd_schema() {
    let documents = with_widgets("7");
    let v3 = documents
        .openapi_v3("example.com", "v1")
        .expect("the group version is served")
        .decompressed();
    let v3: Value = serde_json::from_slice(&v3).expect("the document is JSON");
    let v2: Value = serde_json::from_slice(&documents.openapi_v2().decompressed())
        .expect("the document is JSON");
    for (document, schemas, prefix) in [
        (&v3, "/components/schemas", "#/components/schemas/"),
        (&v2, "/definitions", "#/definitions/"),
    ] {
        // Only the OpenAPI v2 document also contains the built-in kinds, and with them WatchEvent.
        let mut referenced = BTreeSet::from_iter((document == &v2).then(|| WATCH_EVENT.to_owned()));
        collect_references(document, prefix, &mut referenced);
        let defined = document
            .pointer(schemas)
            .and_then(Value::as_object)
            .expect("the document has definitions");
        assert_eq!(defined.keys().map(ToString::to_string).collect::<BTreeSet<_>>(), referenced);
        let widget = &defined["com.example.v1.Widget"];
        assert_eq!(widget["required"], json!(["size"]));
        assert_eq!(
            widget["x-kubernetes-group-version-kind"],
            json!([{"group": "example.com", "version": "v1", "kind": "Widget"}])
        );
        let is_v2 = schemas == "/definitions";
        assert_eq!(
            widget["properties"]["size"].get("type").is_none(),
            is_v2,
            "a nullable field has no type in OpenAPI v2"
        );
        assert!(widget["properties"]["metadata"].is_object());
    }
    let item = &v3["paths"]["/apis/example.com/v1/namespaces/{namespace}/widgets/{name}"]["patch"];
    let content = item["requestBody"]["content"]
        .as_object()
        .expect("the PATCH operation lists its media types");
    assert!(!content.contains_key("application/strategic-merge-patch+json"), "{content:?}");
    assert_eq!(item["x-kubernetes-action"], "patch");
}

#[test]
fn renders_schemas_with_unknown_fields_and_embedded_resources() {
    let mut open = served("example.com", "Open", "opens");
    open.custom = Some("1".to_owned());
    let mut holder = served("example.com", "Holder", "holders");
    holder.custom = Some("1".to_owned());
    let schema = |kind: &ServedKind| {
        let size = json!({"type": "integer"});
        Some(match kind.kind.as_str() {
            "Open" => json!({
                "type": "object",
                "x-kubernetes-preserve-unknown-fields": true,
                "properties": {"size": size},
            }),
            _ => json!({"type": "object", "properties": {"template": {
                "type": "object",
                "x-kubernetes-embedded-resource": true,
                "properties": {"size": size},
            }}}),
        })
    };
    let documents = ApiDocuments::with_schemas(vec![holder, open], Arc::new(schema));
    let v2: Value = serde_json::from_slice(&documents.openapi_v2().decompressed())
        .expect("the document is JSON");
    let v3 = documents
        .openapi_v3("example.com", "v1")
        .expect("the group version is served")
        .decompressed();
    let v3: Value = serde_json::from_slice(&v3).expect("the document is JSON");
    let gvk = json!([{"group": "example.com", "version": "v1", "kind": "Open"}]);
    let open = "com.example.v1.Open";
    assert_eq!(
        v2["definitions"][open],
        json!({"type": "object", "x-kubernetes-group-version-kind": gvk})
    );
    let (v2, v3) = (&v2["definitions"], &v3["components"]["schemas"]);
    let fields = v3[open]["properties"].as_object().expect("the schema has properties");
    assert!(fields.keys().eq(["apiVersion", "kind", "metadata", "size"]), "{fields:?}");
    for definitions in [v2, v3] {
        let template = &definitions["com.example.v1.Holder"]["properties"]["template"];
        let fields = template["properties"].as_object().expect("the schema has properties");
        assert!(fields.keys().eq(["apiVersion", "kind", "metadata", "size"]), "{fields:?}");
        assert_eq!(template["required"], json!(["apiVersion", "kind"]));
    }
}

#[test]
fn regenerates_only_changed_groups() {
    let before = with_widgets("7");
    let gzip = |documents: &ApiDocuments, group: &str| {
        documents.openapi_v3(group, "v1").expect("the group version is served").gzip
    };
    let (apps, widgets) = (gzip(&before, "apps"), gzip(&before, "example.com"));
    let after = with_widgets("8").with_cache_from(&before);
    assert!(Arc::ptr_eq(&gzip(&after, "apps"), &apps), "the unchanged group's document is reused");
    assert!(!Arc::ptr_eq(&gzip(&after, "example.com"), &widgets));
    let etag_of = |it: &ApiDocuments| it.openapi_v3("example.com", "v1").map(|it| it.etag);
    assert_ne!(etag_of(&after), etag_of(&before));
}

#[test]
fn operation_ids_are_unique_and_match_kubernetes() {
    let document = v2();
    let mut ids = BTreeSet::new();
    for item in document["paths"].as_object().expect("the document has paths").values() {
        for operation in item.as_object().expect("a path item is an object").values() {
            if let Some(id) = operation["operationId"].as_str() {
                assert!(ids.insert(id.to_owned()), "duplicate operation ID {id}");
            }
        }
    }
    for id in [
        "listCoreV1NamespacedPod",
        "readCoreV1Namespace",
        "deleteCoreV1CollectionNamespacedPod",
        "patchAppsV1NamespacedDeploymentScale",
        "readCoreV1NamespacedPodLog",
        "connectCoreV1PostNamespacedPodExec",
    ] {
        assert!(ids.contains(id), "{id} is missing from {ids:?}");
    }
}

#[test]
fn index_lists_each_document_with_etag() {
    let documents = documents();
    let index = documents.openapi_v3_index();
    for (group, path) in [("", "api/v1"), ("apps", "apis/apps/v1")] {
        let etag = documents.openapi_v3(group, "v1").expect("the group version is served").etag;
        assert_eq!(
            index["paths"][path]["serverRelativeURL"],
            json!(format!("/openapi/v3/{path}?hash={etag}"))
        );
    }
    assert!(documents.openapi_v3("batch", "v1").is_none());
    let other = ApiDocuments::new(vec![served("apps", "ReplicaSet", "replicasets")]);
    let etag_of = |documents: &ApiDocuments| documents.openapi_v3("apps", "v1").map(|it| it.etag);
    assert_ne!(etag_of(&documents), etag_of(&other), "different content has a different ETag");
}

/// Returns the field numbers and bytes of a protobuf message. Varints have no bytes.
fn decode_fields(mut bytes: &[u8]) -> Vec<(u64, &[u8])> {
    fn varint(bytes: &mut &[u8]) -> u64 {
        let mut value = 0;
        for shift in (0..64).step_by(7) {
            let (first, rest) = bytes.split_first().expect("the varint is complete");
            *bytes = rest;
            value |= u64::from(first & 0x7f) << shift;
            if first & 0x80 == 0 {
                return value;
            }
        }
        panic!("a varint of more than ten bytes");
    }
    let mut decoded = Vec::new();
    while !bytes.is_empty() {
        let key = varint(&mut bytes);
        match key & 7 {
            0 => {
                varint(&mut bytes);
                decoded.push((key >> 3, &[][..]));
            }
            2 => {
                let length = usize::try_from(varint(&mut bytes)).expect("the length fits in usize");
                let (value, rest) = bytes.split_at(length);
                bytes = rest;
                decoded.push((key >> 3, value));
            }
            other => panic!("wire type {other} is not used here"),
        }
    }
    decoded
}

/// Returns the names of the name-value pairs in the given field.
fn names(bytes: &[u8], number: u64) -> Vec<String> {
    let pairs = decode_fields(bytes).into_iter().filter(|(field, _)| *field == number);
    pairs
        .map(|(_, pair)| {
            String::from_utf8(decode_fields(pair)[0].1.to_vec()).expect("the name is UTF-8")
        })
        .collect()
}

#[test]
fn protobuf_matches_json_paths_and_definitions() {
    let bytes = documents().openapi_v2_protobuf().decompressed();
    let document = decode_fields(&bytes);
    let field_bytes = |number: u64| {
        document.iter().find(|(field, _)| *field == number).expect("the field exists").1
    };
    assert_eq!(field_bytes(1), b"2.0");
    let json = v2();
    let keys = |value: &Value| -> BTreeSet<String> {
        value.as_object().expect("the value is an object").keys().map(ToString::to_string).collect()
    };
    let set = |names: Vec<String>| names.into_iter().collect::<BTreeSet<_>>();
    assert_eq!(set(names(field_bytes(8), 2)), keys(&json["paths"]));
    assert_eq!(set(names(field_bytes(9), 1)), keys(&json["definitions"]));
    let pod = decode_fields(field_bytes(9))
        .into_iter()
        .map(|(_, pair)| decode_fields(pair))
        .find(|pair| pair[0].1 == b"io.k8s.api.core.v1.Pod")
        .expect("Pod is defined");
    let schema = pod[1].1;
    assert_eq!(names(schema, 31), ["x-kubernetes-group-version-kind"]);
    let properties = decode_fields(schema)
        .into_iter()
        .find(|(field, _)| *field == 25)
        .expect("the schema has properties");
    assert_eq!(names(properties.1, 1), ["apiVersion", "kind", "metadata", "spec", "status"]);
}
