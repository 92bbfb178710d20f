//! Computes the patch that client-side `kubectl apply` sends for an existing object.
//!
//! The patch sets what differs between the manifest and the live object, and removes what the last applied manifest had
//! and the new manifest lacks. Fields that only other clients have set are kept.

use std::collections::BTreeMap;

use kactor_json::{Map, SmolStr, Value, json};
use kactor_schema::{NodeShape, PatchStrategy, Schema, SchemaNode};

/// Returns a strategic merge patch, or a JSON merge patch if there is no schema. It is empty if nothing changes.
pub(super) fn three_way_patch(
    schema: Option<&Schema>,
    last_applied: &Value,
    manifest: &Value,
    live: &Value,
) -> Map {
    object_patch(schema.map(Schema::root), false, [last_applied, manifest, live])
}

fn object_patch(
    node: Option<SchemaNode<'_>>,
    retain_keys: bool,
    [last_applied, manifest, live]: [&Value; 3],
) -> Map {
    let mut patch = Map::new();
    for (name, _) in fields(last_applied) {
        if manifest.get(name).is_none() && live.get(name).is_some() {
            patch.insert(name.clone(), Value::Null);
        }
    }
    for (name, value) in fields(manifest) {
        let field = match node.map(SchemaNode::shape) {
            Some(NodeShape::Struct(it)) => it.field(name),
            _ => None,
        };
        let strategy = field.map(|it| it.strategy()).unwrap_or_default();
        let child = node.and_then(|it| it.child(name));
        match (value, &live[name]) {
            (Value::Object(_), Value::Object(_)) if !strategy.replace => {
                let versions = [&last_applied[name], value, &live[name]];
                let nested = object_patch(child, strategy.retain_keys, versions);
                if !nested.is_empty() {
                    patch.insert(name.clone(), nested.into());
                }
            }
            (Value::Array(items), Value::Array(live_items)) if strategy.merge => {
                let last_items = last_applied[name].as_array().map_or(&[][..], Vec::as_slice);
                let list = MergeList {
                    name,
                    item_node: child.and_then(SchemaNode::list).map(|it| it.items),
                    merge_key: field.and_then(|it| it.merge_key()),
                    strategy,
                };
                list.add_to(&mut patch, last_items, items, live_items);
            }
            (_, live_value) if value == live_value => {}
            _ => drop(patch.insert(name.clone(), value.clone())),
        }
    }
    // In a union such as a volume, the fields of the other alternatives are cleared.
    let has_other_fields = || fields(live).any(|(name, _)| manifest.get(name).is_none());
    if retain_keys && (!patch.is_empty() || has_other_fields()) {
        let names: Vec<_> = fields(manifest).filter(|it| !it.1.is_null()).map(|it| it.0).collect();
        if !names.is_empty() {
            patch.insert("$retainKeys", json!(names));
        }
    }
    patch
}

fn fields(object: &Value) -> impl Iterator<Item = (&SmolStr, &Value)> {
    object.as_object().into_iter().flatten()
}

/// A list that is merged by a key of its items, or as a set of scalars.
struct MergeList<'a> {
    name: &'a str,
    item_node: Option<SchemaNode<'a>>,
    merge_key: Option<&'a str>,
    strategy: PatchStrategy,
}

impl MergeList<'_> {
    fn add_to(&self, patch: &mut Map, last_applied: &[Value], manifest: &[Value], live: &[Value]) {
        let (mut last_by_id, mut live_by_id) = (self.index(last_applied), self.index(live));
        let mut changes = Vec::new();
        for item in manifest {
            let id = self.identity(item).to_string();
            let last_item = last_by_id.get_mut(&id).and_then(Vec::pop).unwrap_or(&Value::Null);
            match (live_by_id.get_mut(&id).and_then(Vec::pop), self.merge_key) {
                (None, _) => changes.push(item.clone()),
                (Some(live_item), Some(key)) => {
                    let versions = [last_item, item, live_item];
                    let mut change =
                        object_patch(self.item_node, self.strategy.retain_keys, versions);
                    if !change.is_empty() {
                        change.insert(key.to_owned(), item[key].clone());
                        changes.push(change.into());
                    }
                }
                (Some(_), None) => {}
            }
        }
        let kept = self.index(manifest);
        let is_kept = |it: &&Value| kept.contains_key(&self.identity(it).to_string());
        let order: Vec<Value> = manifest.iter().map(|it| self.identity(it)).collect();
        let is_in_order = live.iter().filter(is_kept).map(|it| self.identity(it)).eq(order.clone());
        let removed = last_applied.iter().filter(|it| !is_kept(it));
        let mut removed: Vec<Value> = removed.map(|it| self.identity(it)).collect();
        if !order.is_empty() && (!changes.is_empty() || !is_in_order) {
            patch.insert(format!("$setElementOrder/{}", self.name), order.into());
        }
        if self.merge_key.is_some() {
            removed.iter_mut().for_each(|it| it["$patch"] = "delete".into());
            changes.append(&mut removed);
        }
        if !removed.is_empty() {
            patch.insert(format!("$deleteFromPrimitiveList/{}", self.name), removed.into());
        }
        if !changes.is_empty() {
            patch.insert(self.name.to_owned(), changes.into());
        }
    }

    fn identity(&self, item: &Value) -> Value {
        self.merge_key.map_or_else(|| item.clone(), |key| json!({ key: item[key] }))
    }

    /// Groups the items by identity, each group in reverse order. Identities can repeat, as with port 53 for TCP and
    /// for UDP.
    fn index<'v>(&self, items: &'v [Value]) -> BTreeMap<String, Vec<&'v Value>> {
        let mut index = BTreeMap::<_, Vec<_>>::new();
        for item in items.iter().rev() {
            index.entry(self.identity(item).to_string()).or_default().push(item);
        }
        index
    }
}

#[cfg(test)]
mod tests {
    use kactor_schema::patch::strategic_merge;

    use super::*;

    #[test]
    fn patch_sets_and_removes_only_what_the_manifests_name() {
        let env = |names: &str| {
            let env: Vec<Value> = names.chars().map(|it| json!({"name": it})).collect();
            json!({"containers": [{"name": "c", "env": env}]})
        };
        let volume = |source: &str| json!({"volumes": [{"name": "v", source: {}}]});
        let ports = |first: &str| {
            let ports = json!([{"containerPort": 53, "protocol": first}, {"containerPort": 53, "protocol": "UDP"}]);
            json!({"containers": [{"name": "c", "ports": ports}]})
        };
        let labels = |labels: Value| json!({"nodeSelector": labels});
        let schema = Schema::of("", "v1", "Pod").unwrap();
        for (last_applied, manifest, live, expected) in [
            (env("ab"), env("ac"), env("abx"), env("acx")),
            (env("ab"), env("ba"), env("ab"), env("ba")),
            (env("ab"), env("a"), env("ab"), env("a")),
            (json!({}), volume("configMap"), volume("emptyDir"), volume("configMap")),
            (ports("TCP"), ports("TCP"), ports("TCP"), ports("TCP")),
            (
                labels(json!({"a": "1", "b": "1"})),
                labels(json!({"a": "2"})),
                labels(json!({"a": "1", "b": "1", "other": "1"})),
                labels(json!({"a": "2", "other": "1"})),
            ),
        ] {
            let [last_applied, manifest, live] =
                [last_applied, manifest, live].map(|it| json!({"spec": it}));
            let patch = three_way_patch(Some(schema), &last_applied, &manifest, &live);
            assert_eq!(patch.is_empty(), live["spec"] == expected, "{patch:?}");
            let patched = strategic_merge(schema, &live, &patch.into()).unwrap();
            assert_eq!(patched["spec"], expected);
        }
    }
}
