//! Discovery of groups, versions and resources, in the legacy and the aggregated format.
//!
//! As in Kubernetes, legacy resource entries omit the group and version if they equal the list's.

use super::{DiscoveryRoot, ServedKind, ServedSubresource};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use kactor_json::{Map, Value, json};
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

pub(super) fn api_versions(kinds: &[ServedKind], address: &str) -> Value {
    let core = groups(kinds).find(|it| it[0].group.is_empty()).unwrap_or_default();
    let versions: Vec<&str> = versions_of(core);
    json!({
        "kind": "APIVersions",
        "versions": versions,
        "serverAddressByClientCIDRs": [{ "clientCIDR": "0.0.0.0/0", "serverAddress": address }],
    })
}

pub(super) fn api_groups(kinds: &[ServedKind]) -> Value {
    let groups: Vec<Value> =
        groups(kinds).filter(|group| !group[0].group.is_empty()).map(group_entry).collect();
    json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": groups })
}

pub(super) fn api_group(kinds: &[ServedKind], group: &str) -> Option<Value> {
    let group_kinds = groups(kinds).find(|it| it[0].group == group && !group.is_empty())?;
    let mut entry = group_entry(group_kinds);
    entry["kind"] = json!("APIGroup");
    entry["apiVersion"] = json!("v1");
    Some(entry)
}

/// Builds the entry for the kinds of one group.
fn group_entry(kinds: &[ServedKind]) -> Value {
    let group = &kinds[0].group;
    let versions: Vec<Value> = versions_of(kinds)
        .into_iter()
        .map(|version| json!({ "groupVersion": format!("{group}/{version}"), "version": version }))
        .collect();
    json!({ "name": group, "preferredVersion": versions[0], "versions": versions })
}

/// This is a struct instead of a `Value`, which would sort the keys. Scripts match this document as text, so it keeps
/// Kubernetes' key order.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ApiResourceList<'a> {
    kind: &'a str,
    api_version: &'a str,
    group_version: String,
    resources: Vec<ApiResource<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ApiResource<'a> {
    name: String,
    singular_name: &'a str,
    namespaced: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<&'a str>,
    kind: &'a str,
    verbs: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    short_names: &'a [String],
    #[serde(skip_serializing_if = "<[String]>::is_empty")]
    categories: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    storage_version_hash: Option<String>,
}

/// Builds the `APIResourceList` for the kinds of one group version.
pub(super) fn api_resources(kinds: &[ServedKind]) -> Option<Vec<u8>> {
    let ServedKind { group, version, .. } = kinds.first()?;
    let group_version =
        if group.is_empty() { version.clone() } else { format!("{group}/{version}") };
    let mut resources = Vec::new();
    for kind in kinds {
        resources.push(resource_entry(kind));
        resources.extend(
            kind.subresources.iter().map(|subresource| subresource_entry(kind, subresource)),
        );
    }
    let list =
        ApiResourceList { kind: "APIResourceList", api_version: "v1", group_version, resources };
    let mut json = serde_json::to_vec(&list).expect("serializing a resource list cannot fail");
    json.push(b'\n');
    Some(json)
}

fn resource_entry(kind: &ServedKind) -> ApiResource<'_> {
    ApiResource {
        name: kind.resource.clone(),
        singular_name: &kind.singular,
        namespaced: kind.namespaced,
        group: None,
        version: None,
        kind: &kind.kind,
        verbs: &kind.verbs,
        short_names: &kind.short_names,
        categories: &kind.categories,
        storage_version_hash: kind.stored_as.as_ref().map(|it| storage_version_hash(&it.0, &it.1)),
    }
}

fn subresource_entry<'a>(kind: &ServedKind, subresource: &'a ServedSubresource) -> ApiResource<'a> {
    let group_version = subresource.group_version.as_ref();
    ApiResource {
        name: format!("{}/{}", kind.resource, subresource.name),
        singular_name: "",
        namespaced: kind.namespaced,
        group: group_version.map(|(group, _)| group.as_str()),
        version: group_version.map(|(_, version)| version.as_str()),
        kind: &subresource.kind,
        verbs: &subresource.verbs,
        short_names: &[],
        categories: &[],
        storage_version_hash: None,
    }
}

/// Returns the hash that changes with the storage version, which migration tools watch. It is computed as in
/// Kubernetes, so the values are the same.
fn storage_version_hash(api_version: &str, kind: &str) -> String {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    STANDARD.encode(&Sha256::digest(format!("{group}/{version}/{kind}"))[..8])
}

pub(super) fn aggregated_discovery(kinds: &[ServedKind], root: DiscoveryRoot) -> Value {
    let is_in_root =
        |group: &&[ServedKind]| group[0].group.is_empty() == (root == DiscoveryRoot::Core);
    let items: Vec<Value> = groups(kinds)
        .filter(is_in_root)
        .map(|group| {
            let versions: Vec<Value> = versions_of(group)
                .into_iter()
                .map(|version| aggregated_version(group, version))
                .collect();
            let metadata = match group[0].group.as_str() {
                "" => json!({}),
                name => json!({ "name": name }),
            };
            json!({ "metadata": metadata, "versions": versions })
        })
        .collect();
    json!({
        "kind": "APIGroupDiscoveryList",
        "apiVersion": "apidiscovery.k8s.io/v2",
        "metadata": {},
        "items": items,
    })
}

fn aggregated_version(group: &[ServedKind], version: &str) -> Value {
    let resources: Vec<Value> =
        group.iter().filter(|kind| kind.version == version).map(aggregated_resource).collect();
    json!({ "version": version, "resources": resources, "freshness": "Current" })
}

fn aggregated_resource(kind: &ServedKind) -> Value {
    let mut entry = json!({
        "resource": kind.resource,
        "responseKind": response_kind("", "", &kind.kind),
        "scope": if kind.namespaced { "Namespaced" } else { "Cluster" },
        "singularResource": kind.singular,
        "verbs": kind.verbs,
    });
    let fields: &mut Map = entry.as_object_mut().expect("the entry is an object");
    let mut lists = BTreeMap::new();
    lists.insert("shortNames", json!(kind.short_names));
    lists.insert("categories", json!(kind.categories));
    let subresources = kind.subresources.iter().map(|subresource| {
        let (group, version) = subresource.group_version.clone().unwrap_or_default();
        json!({
            "subresource": subresource.name,
            "responseKind": response_kind(&group, &version, &subresource.kind),
            "verbs": subresource.verbs,
        })
    });
    lists.insert("subresources", Value::Array(subresources.collect()));
    for (name, list) in lists {
        if list.as_array().is_some_and(|list| !list.is_empty()) {
            fields.insert(name.to_owned(), list);
        }
    }
    entry
}

fn response_kind(group: &str, version: &str, kind: &str) -> Value {
    json!({ "group": group, "version": version, "kind": kind })
}

/// Splits the sorted kinds into non-empty slices, one per group.
fn groups(kinds: &[ServedKind]) -> impl Iterator<Item = &[ServedKind]> {
    kinds.chunk_by(|a, b| a.group == b.group)
}

/// Returns a group's versions in order of preference: stable first, then newest first.
fn versions_of(group: &[ServedKind]) -> Vec<&str> {
    let names: std::collections::BTreeSet<&str> =
        group.iter().map(|kind| kind.version.as_str()).collect();
    let mut versions: Vec<&str> = names.into_iter().collect();
    versions.sort_by_key(|version| std::cmp::Reverse(version_priority(version)));
    versions
}

/// Returns a version's sort key: `v2` > `v1` > `v1beta2` > `v1beta1` > `v1alpha1` > nonstandard names, which keep their
/// order.
fn version_priority(version: &str) -> (u8, u32, u32) {
    const UNKNOWN: (u8, u32, u32) = (0, 0, 0);
    let Some(rest) = version.strip_prefix('v') else { return UNKNOWN };
    let sort_key = |stability: u8, major: &str, minor: &str| match (major.parse(), minor.parse()) {
        (Ok(major), Ok(minor)) => (stability, major, minor),
        _ => UNKNOWN,
    };
    match (rest.split_once("beta"), rest.split_once("alpha")) {
        (Some((major, minor)), _) => sort_key(2, major, minor),
        (_, Some((major, minor))) => sort_key(1, major, minor),
        _ => sort_key(3, rest, "0"),
    }
}
