//! Resolves the names that kubectl accepts for a kind, through the API's discovery documents.

use kactor_json::Value;
use kactor_model::json;

use crate::ApiReader;

/// Converts `KIND[[.VERSION].GROUP]/[NAMESPACE/]NAME` to a store key. Returns `None` if the text has another form, or
/// if discovery does not list the kind.
pub async fn discover_key(
    reader: &dyn ApiReader,
    object: &str,
    default_namespace: &str,
) -> Option<String> {
    let (kind, namespace, name) = match object.split('/').collect::<Vec<_>>()[..] {
        [kind, name] => (kind, default_namespace, name),
        [kind, namespace, name] => (kind, namespace, name),
        _ => return None,
    };
    let (kind, qualifier) = kind.split_once('.').unwrap_or((kind, ""));
    let groups = reader.get("/apis").await.ok()??;
    let mut versions = vec![("", "v1")];
    for group in json::list(&groups, "groups") {
        for version in json::list(group, "versions") {
            versions.push((json::text(group, "name"), json::text(version, "version")));
        }
    }
    for (group, version) in versions {
        if !["", group, &format!("{version}.{group}")].contains(&qualifier) {
            continue;
        }
        let path = match group {
            "" => format!("/api/{version}"),
            _ => format!("/apis/{group}/{version}"),
        };
        // An unavailable aggregated API must not hide the groups after it.
        let Ok(Some(list)) = reader.get(&path).await else { continue };
        if let Some(it) = json::list(&list, "resources").iter().find(|it| has_name(it, kind)) {
            let namespace = if json::is_true(it, "namespaced") { namespace } else { "" };
            return Some(format!("/{group}/{}/{namespace}/{name}", json::text(it, "name")));
        }
    }
    None
}

fn has_name(resource: &Value, name: &str) -> bool {
    let is_subresource = json::text(resource, "name").contains('/');
    let names = ["name", "singularName", "kind"].map(|field| &resource[field]);
    let names = names.into_iter().chain(json::list(resource, "shortNames"));
    !is_subresource && names.filter_map(Value::as_str).any(|it| it.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use kactor_json::json;

    use super::*;
    use crate::ApiReadError;

    struct FakeDiscovery;

    #[async_trait::async_trait]
    impl ApiReader for FakeDiscovery {
        async fn get(&self, path: &str) -> Result<Option<Value>, ApiReadError> {
            let group = |name: &str| json!({"name": name, "versions": [{"version": "v1"}]});
            Ok(Some(match path {
                "/apis" => json!({"groups": [group("down.example.com"), group("example.com")]}),
                "/api/v1" => json!({"resources": [{"name": "nodes", "kind": "Node"}]}),
                "/apis/example.com/v1" => json!({"resources": [
                    {"name": "widgets/status", "kind": "Widget", "namespaced": true},
                    {"name": "widgets", "kind": "Widget", "namespaced": true, "shortNames": ["wd"]},
                    {"name": "zones", "kind": "Zone", "namespaced": false},
                ]}),
                _ => return Err(ApiReadError { message: "unavailable".to_owned() }),
            }))
        }
    }

    #[test]
    fn resolves_the_names_that_kubectl_accepts() {
        for (object, key) in [
            ("widget/a", Some("/example.com/widgets/default/a")),
            ("wd/shop/a", Some("/example.com/widgets/shop/a")),
            ("widget.example.com/a", Some("/example.com/widgets/default/a")),
            ("Widget.v1.example.com/a", Some("/example.com/widgets/default/a")),
            ("zones.example.com/a", Some("/example.com/zones//a")),
            ("Node/a", Some("//nodes//a")),
            ("widget.example.org/a", None),
            ("widget", None),
            ("/example.com/widgets/shop/a", None),
        ] {
            let found = block_on(discover_key(&FakeDiscovery, object, "default"));
            assert_eq!(found.as_deref(), key, "{object}");
        }
    }
}
