//! Merges this server's discovery documents (legacy and aggregated format) and OpenAPI documents with those of
//! aggregated API servers.
//!
//! Groups, and the versions of a group, are ordered by the priorities in their APIServices; the first version is the
//! preferred one. Reference: Kubernetes kube-aggregator, pkg/apiserver/handler_apis.go and handler_discovery.go.

use kactor_api::ApiServices;
use kactor_json::{Value, json};
use kactor_schema::documents::AggregatedOpenApi;

use crate::remote_documents::RemoteDocument;

pub(crate) mod cache;

/// `/apis`: an `APIGroupList` that includes the aggregated groups.
pub(crate) fn merge_group_list(mut local: Value, api_services: &ApiServices) -> Value {
    let mut groups: Vec<Value> = take_array(&mut local["groups"]);
    for aggregated_api in api_services.iter() {
        let name = aggregated_api.group.as_str();
        let index = groups.iter().position(|it| it["name"] == name).unwrap_or_else(|| {
            groups.push(json!({ "name": name, "versions": [] }));
            groups.len() - 1
        });
        add_version(&mut groups[index], name, &aggregated_api.version, api_services);
    }
    sort_groups(&mut groups, api_services, |it| text(&it["name"]));
    local["groups"] = Value::Array(groups);
    local
}

/// `/apis/GROUP`: an `APIGroup`, if any server serves the group.
pub(crate) fn merge_group(
    local: Option<Value>,
    name: &str,
    api_services: &ApiServices,
) -> Option<Value> {
    let mut group = local;
    for aggregated_api in api_services.in_group(name) {
        let group = group.get_or_insert_with(
            || json!({ "kind": "APIGroup", "apiVersion": "v1", "name": name, "versions": [] }),
        );
        add_version(group, name, &aggregated_api.version, api_services);
    }
    group
}

fn add_version(group: &mut Value, name: &str, version: &str, api_services: &ApiServices) {
    let mut versions = take_array(&mut group["versions"]);
    versions.push(json!({ "groupVersion": format!("{name}/{version}"), "version": version }));
    versions.sort_by_key(|it| api_services.version_sort_key(name, text(&it["version"])));
    group["preferredVersion"] = versions[0].clone();
    group["versions"] = Value::Array(versions);
}

/// `/apis` as an `APIGroupDiscoveryList`, including each aggregated server's `/apis/GROUP/VERSION`.
pub(crate) fn merge_aggregated_discovery(
    mut local: Value,
    api_services: &ApiServices,
    remote: &[RemoteDocument],
) -> Value {
    let mut groups: Vec<Value> = take_array(&mut local["items"]);
    for it in remote {
        let name = it.aggregated_api.group.as_str();
        let index = groups.iter().position(|it| it["metadata"]["name"] == name);
        let index = index.unwrap_or_else(|| {
            groups.push(json!({ "metadata": { "name": name }, "versions": [] }));
            groups.len() - 1
        });
        let mut version = json!({ "version": it.aggregated_api.version });
        if let Some(document) = &it.document {
            version["resources"] = to_aggregated_resources(document);
        }
        version["freshness"] = json!(if it.is_stale { "Stale" } else { "Current" });
        let mut versions = take_array(&mut groups[index]["versions"]);
        versions.push(version);
        versions.sort_by_key(|it| api_services.version_sort_key(name, text(&it["version"])));
        groups[index]["versions"] = Value::Array(versions);
    }
    sort_groups(&mut groups, api_services, |it| text(&it["metadata"]["name"]));
    local["items"] = Value::Array(groups);
    local
}

/// Converts an `APIResourceList` to the aggregated discovery format, in which subresources are nested under their
/// resource.
fn to_aggregated_resources(list: &Value) -> Value {
    let mut items: Vec<Value> = Vec::new();
    for it in list["resources"].as_array().into_iter().flatten() {
        let (name, subresource) = match text(&it["name"]).split_once('/') {
            Some((name, subresource)) => (name, Some(subresource)),
            None => (text(&it["name"]), None),
        };
        let index = items.iter().position(|it| it["resource"] == name).unwrap_or_else(|| {
            // Some servers list subresources of resources that they do not serve themselves.
            items.push(json!({ "resource": name, "scope": scope(it), "verbs": [] }));
            items.len() - 1
        });
        let kind = json!({
            "group": text(&it["group"]), "version": text(&it["version"]), "kind": it["kind"],
        });
        match subresource {
            Some(subresource) => {
                let entry = json!({ "subresource": subresource, "responseKind": kind, "verbs": it["verbs"] });
                let mut subresources = take_array(&mut items[index]["subresources"]);
                subresources.push(entry);
                items[index]["subresources"] = Value::Array(subresources);
            }
            None => {
                let resource = &mut items[index];
                resource["responseKind"] = kind;
                resource["verbs"] = it["verbs"].clone();
                resource["singularResource"] = json!(text(&it["singularName"]));
                for field in ["shortNames", "categories"] {
                    if it[field].is_array() {
                        resource[field] = it[field].clone();
                    }
                }
            }
        }
    }
    Value::Array(items)
}

fn scope(resource: &Value) -> &'static str {
    if resource["namespaced"] == true { "Namespaced" } else { "Cluster" }
}

/// `/openapi/v3`, including the entries from the aggregated servers' indexes.
pub(crate) fn openapi_v3_index(mut local: Value, remote: &[RemoteDocument]) -> Value {
    for it in remote {
        let path = format!("apis/{}/{}", it.aggregated_api.group, it.aggregated_api.version);
        let entry = it.document.as_ref().and_then(|it| it["paths"].get(&path));
        let Some(entry) = entry else { continue };
        // Always use our own path, which is proxied, regardless of the URL that the server lists.
        let query = text(&entry["serverRelativeURL"]).split_once('?').map_or("", |it| it.1);
        let separator = if query.is_empty() { "" } else { "?" };
        let url = format!("/openapi/v3/{path}{separator}{query}");
        local["paths"][path] = json!({ "serverRelativeURL": url });
    }
    local
}

/// Extracts from each server's `/openapi/v2` the paths that it serves, and its definitions.
pub(crate) fn openapi_v2_parts(remote: &[RemoteDocument]) -> AggregatedOpenApi {
    let mut parts = AggregatedOpenApi::default();
    for it in remote {
        let Some(document) = &it.document else { continue };
        let prefix = format!("/apis/{}/{}/", it.aggregated_api.group, it.aggregated_api.version);
        let entries = |field: &str| document[field].as_object().into_iter().flatten();
        for (path, item) in entries("paths").filter(|it| format!("{}/", it.0).starts_with(&prefix))
        {
            parts.paths.insert(path.clone(), item.clone());
        }
        for (name, schema) in entries("definitions") {
            parts.definitions.get_or_insert(name, schema.clone());
        }
    }
    parts
}

fn sort_groups(groups: &mut [Value], api_services: &ApiServices, name: fn(&Value) -> &str) {
    groups.sort_by_key(|it| {
        let versions = it["versions"].as_array().into_iter().flatten();
        api_services.group_sort_key(name(it), versions.map(|it| text(&it["version"])))
    });
}

fn take_array(list: &mut Value) -> Vec<Value> {
    match list.take() {
        Value::Array(items) => items,
        _ => Vec::new(),
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
