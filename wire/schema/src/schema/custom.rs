//! Schemas of custom resources, built from a CRD and Kubernetes' ObjectMeta.
//!
//! Each CRD has its own `SchemaTable`, which is freed with the CRD. Scalar fields accept any JSON value here, because
//! OpenAPI validation checks their types later and produces the error messages that clients expect.

use super::{
    BUILT_IN, FieldEntry, ListType, NodeEntry, PatchStrategy, Scalar, Schema, SchemaTable,
    TypeDefinition, UnsetValue, ZeroValue, definition,
};
use kactor_json::Value;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

const OBJECT_META: &str = "io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta";

/// The parts of a CRD schema that determine field ownership: the structure, the list types and what is atomic.
#[derive(Debug, Clone, PartialEq)]
pub enum OwnershipSchema {
    Scalar,
    /// A schemaless value: maps are owned per field, and lists are atomic.
    Schemaless,
    Struct {
        fields: BTreeMap<String, OwnershipField>,
        atomic: bool,
        /// Whether it is a resource, with `apiVersion`, `kind` and `metadata`.
        resource: bool,
        /// `x-kubernetes-preserve-unknown-fields`: undeclared fields are `Schemaless`.
        preserves_unknown: bool,
    },
    Map {
        value: Box<OwnershipSchema>,
        atomic: bool,
    },
    List {
        items: Box<OwnershipSchema>,
        list_type: ListType,
        /// The key fields of a `ListType::Map`.
        keys: Vec<String>,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub struct OwnershipField {
    pub schema: OwnershipSchema,
    /// The default of a list element's key field.
    pub default: Option<Value>,
}

static OBJECT_META_SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let (_, node) = definition(OBJECT_META).expect("the built-in schema data has ObjectMeta");
    let table: &Arc<SchemaTable> = &BUILT_IN;
    Schema {
        table: table.clone(),
        root: node.index,
        group: String::new(),
        version: "v1".to_owned(),
        kind: "ObjectMeta".to_owned(),
    }
});

impl Schema {
    /// Builds the schema of a custom resource.
    pub fn custom(group: &str, version: &str, kind: &str, root: &OwnershipSchema) -> Schema {
        let mut builder = TableBuilder::default();
        let root = builder.add(kind, root);
        Schema {
            table: Arc::new(builder.table),
            root,
            group: group.to_owned(),
            version: version.to_owned(),
            kind: kind.to_owned(),
        }
    }

    /// Returns the schema of `metadata`, which is the same for every kind.
    pub fn object_meta() -> &'static Schema {
        &OBJECT_META_SCHEMA
    }
}

#[derive(Default)]
struct TableBuilder {
    table: SchemaTable,
    /// The node of ObjectMeta, copied on first use.
    object_meta: Option<u32>,
}

impl TableBuilder {
    fn push(&mut self, entry: NodeEntry) -> u32 {
        let index = to_index(self.table.nodes.len());
        self.table.nodes.push(entry);
        index
    }

    fn push_definition(&mut self, definition: TypeDefinition) -> u32 {
        let index = to_index(self.table.definitions.len());
        self.table.definitions.push(definition);
        index
    }

    fn add(&mut self, name: &str, schema: &OwnershipSchema) -> u32 {
        let entry = match schema {
            OwnershipSchema::Scalar => NodeEntry::Scalar(Scalar::Any),
            OwnershipSchema::Schemaless => NodeEntry::Schemaless,
            OwnershipSchema::Struct {
                fields,
                atomic,
                resource,
                preserves_unknown: preserves_unknown_fields,
            } => {
                let mut entries = BTreeMap::new();
                for (name, field) in fields {
                    let node = self.add(name, &field.schema);
                    entries.insert(name.as_str(), field_entry(name, node, field.default.clone()));
                }
                if *resource {
                    for name in ["apiVersion", "kind"] {
                        let node = self.push(NodeEntry::Scalar(Scalar::Text));
                        entries.insert(name, field_entry(name, node, None));
                    }
                    entries.insert("metadata", field_entry("metadata", self.object_meta(), None));
                }
                let unknown_fields =
                    preserves_unknown_fields.then(|| self.push(NodeEntry::Schemaless));
                let definition = self.push_definition(TypeDefinition {
                    unknown_fields,
                    name: name.into(),
                    kinds: Vec::new(),
                    fields: entries.into_values().collect(),
                    required: Vec::new(),
                    always_serialized: Box::default(),
                    atomic: *atomic,
                });
                NodeEntry::Struct { definition, atomic: *atomic }
            }
            OwnershipSchema::Map { value, atomic } => {
                NodeEntry::Map { value: self.add(name, value), atomic: *atomic }
            }
            OwnershipSchema::List { items, list_type, keys } => {
                let keys = keys.iter().map(|key| key.as_str().into()).collect();
                NodeEntry::List { items: self.add(name, items), list_type: *list_type, keys }
            }
        };
        self.push(entry)
    }

    fn object_meta(&mut self) -> u32 {
        if let Some(node) = self.object_meta {
            return node;
        }
        let node = self.copy(OBJECT_META_SCHEMA.root);
        self.object_meta = Some(node);
        node
    }

    /// Copies a node of the built-in table with its descendants. ObjectMeta has no recursive types.
    fn copy(&mut self, index: u32) -> u32 {
        let built_in: &'static SchemaTable = &BUILT_IN;
        let entry = match &built_in.nodes[index as usize] {
            NodeEntry::Schemaless => NodeEntry::Schemaless,
            NodeEntry::Scalar(scalar) => NodeEntry::Scalar(*scalar),
            NodeEntry::Map { value, atomic } => {
                NodeEntry::Map { value: self.copy(*value), atomic: *atomic }
            }
            NodeEntry::List { items, list_type, keys } => NodeEntry::List {
                items: self.copy(*items),
                list_type: *list_type,
                keys: keys.clone(),
            },
            NodeEntry::Struct { definition, atomic } => {
                let source = &built_in.definitions[*definition as usize];
                let fields = source.fields.iter().map(|field| self.copy_field(field)).collect();
                let definition = self.push_definition(TypeDefinition {
                    name: source.name.clone(),
                    kinds: Vec::new(),
                    fields,
                    required: source.required.clone(),
                    always_serialized: source.always_serialized.clone(),
                    atomic: source.atomic,
                    unknown_fields: None,
                });
                NodeEntry::Struct { definition, atomic: *atomic }
            }
        };
        self.push(entry)
    }

    fn copy_field(&mut self, field: &FieldEntry) -> FieldEntry {
        FieldEntry {
            name: field.name.clone(),
            node: self.copy(field.node),
            required: field.required,
            strategy: field.strategy,
            merge_key: field.merge_key.clone(),
            default: field.default.clone(),
            granular: field.granular,
            zero_value: field.zero_value,
            unset_value: field.unset_value,
        }
    }
}

/// Creates the entry of a CRD field. `required` is always false, because in this table it means that a Go struct always
/// serializes the field.
fn field_entry(name: &str, node: u32, default: Option<Value>) -> FieldEntry {
    FieldEntry {
        name: name.into(),
        node,
        required: false,
        strategy: PatchStrategy::default(),
        merge_key: None,
        default,
        granular: false,
        zero_value: ZeroValue::KeptIfSet,
        unset_value: UnsetValue::Omitted,
    }
}

fn to_index(len: usize) -> u32 {
    u32::try_from(len).expect("a request body has far fewer than 2^32 fields")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::managed::{FieldSet, FieldWriter, OnConflict, apply, update_fields};
    use crate::{check_fields, check_types};
    use kactor_json::json;

    fn field(schema: OwnershipSchema) -> OwnershipField {
        OwnershipField { schema, default: None }
    }

    /// `spec` has a scalar, a map list with a defaulted key, an atomic map and a schemaless value.
    fn cron_tab() -> Schema {
        let port = OwnershipField { schema: OwnershipSchema::Scalar, default: Some(json!(80)) };
        let fields = [("port", port), ("image", field(OwnershipSchema::Scalar))];
        let item = OwnershipSchema::Struct {
            fields: fields.map(|(name, it)| (name.to_owned(), it)).into(),
            atomic: false,
            resource: false,
            preserves_unknown: false,
        };
        let ports = OwnershipSchema::List {
            items: Box::new(item),
            list_type: ListType::Map,
            keys: vec!["port".to_owned()],
        };
        let selector =
            OwnershipSchema::Map { value: Box::new(OwnershipSchema::Scalar), atomic: true };
        let spec = OwnershipSchema::Struct {
            fields: [
                ("replicas", OwnershipSchema::Scalar),
                ("ports", ports),
                ("selector", selector),
                ("open", OwnershipSchema::Schemaless),
            ]
            .map(|(name, it)| (name.to_owned(), field(it)))
            .into(),
            atomic: false,
            resource: false,
            preserves_unknown: false,
        };
        let fields = [("spec".to_owned(), field(spec))].into();
        let root = OwnershipSchema::Struct {
            fields,
            atomic: false,
            resource: true,
            preserves_unknown: false,
        };
        Schema::custom("stable.example.com", "v1", "CronTab", &root)
    }

    #[test]
    fn ownership_follows_crd_schema() {
        let schema = cron_tab();
        let ignored = FieldSet::default();
        let writer = FieldWriter {
            manager: "me",
            api_version: "stable.example.com/v1",
            subresource: "",
            time: "2026-01-01T00:00:00Z",
            ignored: &ignored,
        };
        let spec = json!({
            "replicas": 1,
            "ports": [{"image": "a"}, {"port": 81}],
            "selector": {"a": "b"},
            "open": {"deep": {"list": [1]}},
        });
        let config = json!({
            "apiVersion": "stable.example.com/v1", "kind": "CronTab",
            "metadata": {"name": "x", "labels": {"l": "1"}},
            "spec": spec,
        });
        let applied = apply(&schema, None, &config, &writer, OnConflict::Reject).unwrap();
        let entry = &applied.object["metadata"]["managedFields"][0]["fieldsV1"];
        let owned = FieldSet::decode(entry).unwrap().paths();
        assert_eq!(
            owned,
            [
                ".metadata.labels.l",
                ".spec.open.deep.list",
                ".spec.open.deep",
                ".spec.ports[port=80].image",
                ".spec.ports[port=80]",
                ".spec.ports[port=81].port",
                ".spec.ports[port=81]",
                ".spec.replicas",
                ".spec.selector",
            ]
        );

        let mut created = json!({"metadata": {"name": "x"}, "spec": {"replicas": 1}});
        update_fields(&schema, None, &mut created, &writer);
        let entry = &created["metadata"]["managedFields"][0]["fieldsV1"];
        assert_eq!(entry, &json!({"f:spec": {".": {}, "f:replicas": {}}}));
    }

    #[test]
    fn metadata_has_built_in_types() {
        let wrong = json!({"metadata": {"labels": {"a": 1}}, "spec": {"replicas": "many"}});
        let message = check_types(&cron_tab(), &wrong).unwrap_err().to_string();
        assert_eq!(
            message,
            "json: cannot unmarshal number into Go struct field ObjectMeta.metadata.labels of type string"
        );
        let mut metadata = json!({"name": "a", "ownerReferences": [{"nme": "b"}], "extra": 1});
        let problems = check_fields(Schema::object_meta(), &mut metadata);
        let paths: Vec<&str> = problems.iter().map(|it| it.path.as_str()).collect();
        assert_eq!(paths, ["extra", "ownerReferences[0].nme"]);
        assert_eq!(metadata, json!({"name": "a", "ownerReferences": [{}]}));
    }
}
