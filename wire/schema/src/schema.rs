//! The typed field schema of a kind: field types, list types, list keys and patch strategies.
//!
//! A schema is a root index into a table of nodes, so 771 definitions that reference each other, some recursively, take
//! a few hundred kilobytes and need no reference counting. The built-in table is loaded once from the compressed data
//! in data/. Each CRD has its own table (`custom`), which is why `Schema` holds an `Arc`.

mod built_in;
mod custom;

pub(crate) use built_in::SCHEMA_DATA;
pub use custom::{OwnershipField, OwnershipSchema};

use kactor_json::Value;
use kactor_json::map::is_same_key;
use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

/// The schema of one kind.
#[derive(Debug, Clone)]
pub struct Schema {
    table: Arc<SchemaTable>,
    root: u32,
    pub group: String,
    pub version: String,
    pub kind: String,
}

static BUILT_IN: LazyLock<Arc<SchemaTable>> = LazyLock::new(|| Arc::new(built_in::load()));

/// The built-in schemas, sorted by `sort_key`. Every request does a lookup here, so the lookup must not
/// allocate.
static KINDS: LazyLock<Vec<Schema>> = LazyLock::new(|| by_kind(&BUILT_IN));

type SortKey<'a> = (usize, usize, [&'a str; 3]);

/// The lengths come first, so that most steps of a search compare no text.
fn sort_key<'a>(group: &'a str, version: &'a str, kind: &'a str) -> SortKey<'a> {
    (kind.len(), group.len(), [kind, group, version])
}

impl Schema {
    /// Returns the schema of a built-in kind. The core group is `""`. Lists (`PodList`) are kinds too.
    pub fn of(group: &str, version: &str, kind: &str) -> Option<&'static Schema> {
        let key = sort_key(group, version, kind);
        let index = KINDS.binary_search_by(|schema| schema.sort_key().cmp(&key));
        index.ok().map(|index| &KINDS[index])
    }

    fn sort_key(&self) -> SortKey<'_> {
        sort_key(&self.group, &self.version, &self.kind)
    }

    pub fn root(&self) -> SchemaNode<'_> {
        SchemaNode { table: &self.table, index: self.root }
    }

    /// Returns the node at a dotted path, descending through lists: `spec.template.spec.containers.image`.
    pub fn at(&self, path: &str) -> Option<SchemaNode<'_>> {
        path.split('.').try_fold(self.root(), |node, name| node.through_lists().child(name))
    }

    /// `apps/v1`, or `v1` in the core group.
    pub fn api_version(&self) -> String {
        match self.group.as_str() {
            "" => self.version.clone(),
            group => format!("{group}/{}", self.version),
        }
    }
}

/// Looks up a built-in definition by name, for the OpenAPI documents.
pub(crate) fn definition(name: &str) -> Option<(&'static TypeDefinition, SchemaNode<'static>)> {
    let table: &'static SchemaTable = &BUILT_IN;
    let index = *table.by_name.get(name)?;
    Some((
        &table.definitions[index as usize],
        SchemaNode { table, index: table.definition_nodes[index as usize] },
    ))
}

/// Returns the Kubernetes version that the schema data was generated from.
pub(crate) fn kubernetes_version() -> &'static str {
    &BUILT_IN.version
}

fn by_kind(table: &Arc<SchemaTable>) -> Vec<Schema> {
    let mut kinds = Vec::new();
    for (definition, &root) in table.definitions.iter().zip(&table.definition_nodes) {
        for gvk in &definition.kinds {
            let (group, version) = (gvk.group.to_string(), gvk.version.to_string());
            let schema =
                Schema { table: table.clone(), root, group, version, kind: gvk.kind.to_string() };
            kinds.push(schema);
        }
    }
    kinds.sort_by(|a, b| a.sort_key().cmp(&b.sort_key()));
    kinds
}

/// All definitions and schema nodes.
#[derive(Debug, Default)]
pub(crate) struct SchemaTable {
    version: String,
    nodes: Vec<NodeEntry>,
    definitions: Vec<TypeDefinition>,
    definition_nodes: Vec<u32>,
    by_name: BTreeMap<Box<str>, u32>,
}

#[derive(Debug)]
enum NodeEntry {
    Scalar(Scalar),
    /// A schemaless JSON value. Server-side apply tracks the owner of each field of its maps separately.
    Schemaless,
    Struct {
        definition: u32,
        atomic: bool,
    },
    Map {
        value: u32,
        atomic: bool,
    },
    List {
        items: u32,
        list_type: ListType,
        keys: Box<[Box<str>]>,
    },
}

/// A named API type: its sorted fields, its required fields, and the kinds that it represents.
#[derive(Debug)]
pub(crate) struct TypeDefinition {
    pub name: Box<str>,
    pub kinds: Vec<GroupVersionKindName>,
    pub fields: Vec<FieldEntry>,
    pub required: Vec<Box<str>>,
    /// The indices in `fields` of the fields that Go always serializes.
    pub always_serialized: Box<[u32]>,
    pub atomic: bool,
    /// The schema node for undeclared fields, if a CRD preserves them.
    pub unknown_fields: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupVersionKindName {
    pub group: Box<str>,
    pub version: Box<str>,
    pub kind: Box<str>,
}

#[derive(Debug)]
pub(crate) struct FieldEntry {
    pub name: Box<str>,
    node: u32,
    required: bool,
    strategy: PatchStrategy,
    merge_key: Option<Box<str>>,
    default: Option<Value>,
    granular: bool,
    zero_value: ZeroValue,
    unset_value: UnsetValue,
}

/// What a response of Kubernetes contains for a field that is not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UnsetValue {
    Omitted,
    /// The zero value of the field's type, which is null for a time.
    Zero,
    /// Null: a pointer, list or map without `omitempty`.
    Null,
    /// Like `Null`, and an empty list is null too, because Kubernetes stores the object as protobuf.
    NullIfEmpty,
}

/// How Kubernetes' Go type serializes a field that is not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ZeroValue {
    /// An unset field is omitted, but an explicit zero value is kept: a pointer, or a type with custom serialization.
    #[default]
    KeptIfSet,
    /// The zero value is omitted too: `""`, `0`, `false`, `[]`, `{}`.
    Omitted,
    /// The zero value is always written: a non-pointer struct, or a scalar without `omitempty`.
    AlwaysWritten,
}

/// The type of a leaf value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scalar {
    /// Any JSON value.
    Any,
    /// Any JSON object, without a schema (RawExtension, FieldsV1).
    Object,
    Boolean,
    Int32,
    Int64,
    Double,
    Text,
    /// Base64 text.
    Bytes,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
}

/// How the elements of a list are identified (`x-kubernetes-list-type`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListType {
    /// The list is a single value with one owner.
    Atomic,
    /// Elements are identified by their value.
    Set,
    /// Elements are identified by their key fields.
    Map,
}

/// How a strategic merge patch treats a field (`x-kubernetes-patch-strategy`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PatchStrategy {
    /// A list is merged by its merge key, or as a set of scalars.
    pub merge: bool,
    /// A map keeps only the fields that `$retainKeys` lists.
    pub retain_keys: bool,
    /// An explicit `replace` strategy. Lists are replaced by default, but maps are replaced only if this is set.
    pub replace: bool,
}

/// A cheap, copyable cursor to one node of a schema.
#[derive(Debug, Clone, Copy)]
pub struct SchemaNode<'a> {
    table: &'a SchemaTable,
    index: u32,
}

/// The type of a node.
#[derive(Debug, Clone, Copy)]
pub enum NodeShape<'a> {
    Scalar(Scalar),
    Struct(StructSchema<'a>),
    Map(SchemaNode<'a>),
    List(ListSchema<'a>),
}

#[derive(Debug, Clone, Copy)]
pub struct ListSchema<'a> {
    pub items: SchemaNode<'a>,
    pub list_type: ListType,
    /// The key fields of a `ListType::Map`.
    pub keys: &'a [Box<str>],
}

#[derive(Debug, Clone, Copy)]
pub struct StructSchema<'a> {
    table: &'a SchemaTable,
    definition: &'a TypeDefinition,
}

/// A field of a struct.
#[derive(Debug, Clone, Copy)]
pub struct FieldSchema<'a> {
    table: &'a SchemaTable,
    entry: &'a FieldEntry,
}

impl<'a> SchemaNode<'a> {
    pub fn shape(self) -> NodeShape<'a> {
        let node_at = |index| SchemaNode { table: self.table, index };
        match &self.table.nodes[self.index as usize] {
            NodeEntry::Scalar(scalar) => NodeShape::Scalar(*scalar),
            NodeEntry::Schemaless => NodeShape::Scalar(Scalar::Any),
            NodeEntry::Struct { definition, .. } => NodeShape::Struct(StructSchema {
                table: self.table,
                definition: &self.table.definitions[*definition as usize],
            }),
            NodeEntry::Map { value, .. } => NodeShape::Map(node_at(*value)),
            NodeEntry::List { items, list_type, keys } => {
                NodeShape::List(ListSchema { items: node_at(*items), list_type: *list_type, keys })
            }
        }
    }

    /// Whether the value is owned as a unit, for example because of `x-kubernetes-map-type: atomic`.
    pub fn is_atomic(self) -> bool {
        match &self.table.nodes[self.index as usize] {
            NodeEntry::Struct { atomic, .. } | NodeEntry::Map { atomic, .. } => *atomic,
            NodeEntry::List { list_type, .. } => *list_type == ListType::Atomic,
            NodeEntry::Scalar(_) => true,
            NodeEntry::Schemaless => false,
        }
    }

    /// The node of a field of a struct or of a value of a map.
    pub fn child(self, name: &str) -> Option<SchemaNode<'a>> {
        match self.shape() {
            NodeShape::Struct(fields) => fields.field(name).map(FieldSchema::node).or_else(|| {
                fields
                    .definition
                    .unknown_fields
                    .map(|index| SchemaNode { table: self.table, index })
            }),
            NodeShape::Map(value) => Some(value),
            NodeShape::Scalar(_) if !self.is_atomic() => Some(self), // The children of a schemaless value are schemaless too.
            NodeShape::List(_) | NodeShape::Scalar(_) => None,
        }
    }

    pub fn list(self) -> Option<ListSchema<'a>> {
        match self.shape() {
            NodeShape::List(list) => Some(list),
            _ => None,
        }
    }

    /// Returns the definition that this node refers to.
    pub(crate) fn definition(self) -> Option<&'a TypeDefinition> {
        let definitions = &self.table.definitions;
        match &self.table.nodes[self.index as usize] {
            NodeEntry::Struct { definition, .. } => Some(&definitions[*definition as usize]),
            // The first nodes of the table are those of the definitions, in the same order.
            _ => definitions.get(self.index as usize),
        }
    }

    pub(crate) fn through_lists(self) -> SchemaNode<'a> {
        match self.shape() {
            NodeShape::List(list) => list.items.through_lists(),
            _ => self,
        }
    }

    /// The Go type's name as its decoder prints it: `int32`, `v1.PodSpec`, `map[string]string`.
    pub fn go_type(self) -> String {
        match self.shape() {
            NodeShape::Scalar(scalar) => scalar.go_type().to_owned(),
            NodeShape::Struct(it) => format!("{}.{}", it.package(), it.type_name()),
            NodeShape::Map(value) => format!("map[string]{}", value.go_type()),
            NodeShape::List(list) => format!("[]{}", list.items.go_type()),
        }
    }
}

impl Scalar {
    fn go_type(self) -> &'static str {
        match self {
            Scalar::Any => "interface {}",
            Scalar::Object => "map[string]interface {}",
            Scalar::Boolean => "bool",
            Scalar::Int32 => "int32",
            Scalar::Int64 => "int64",
            Scalar::Double => "float64",
            Scalar::Text => "string",
            Scalar::Bytes => "[]uint8",
            Scalar::Time => "v1.Time",
            Scalar::MicroTime => "v1.MicroTime",
            Scalar::Quantity => "resource.Quantity",
            Scalar::IntOrString => "intstr.IntOrString",
        }
    }
}

impl<'a> StructSchema<'a> {
    pub fn field(self, name: &str) -> Option<FieldSchema<'a>> {
        let fields = &self.definition.fields; // The fields are sorted by name.
        let index = match fields.len() {
            // A scan rejects most names by their length, while each step of a binary search calls `memcmp`.
            ..=64 => fields.iter().position(|entry| is_same_key(&entry.name, name))?,
            _ => fields.binary_search_by(|entry| (*entry.name).cmp(name)).ok()?,
        };
        Some(FieldSchema { table: self.table, entry: &fields[index] })
    }

    pub fn fields(self) -> impl Iterator<Item = FieldSchema<'a>> {
        self.definition.fields.iter().map(move |entry| FieldSchema { table: self.table, entry })
    }

    /// Returns the fields that Go always serializes.
    pub fn always_serialized(self) -> impl Iterator<Item = FieldSchema<'a>> {
        let StructSchema { table, definition } = self;
        let entries =
            definition.always_serialized.iter().map(|index| &definition.fields[*index as usize]);
        entries.map(move |entry| FieldSchema { table, entry })
    }

    /// Returns the full name, such as `io.k8s.api.apps.v1.DeploymentSpec`.
    pub fn definition_name(self) -> &'a str {
        &self.definition.name
    }

    /// Returns the Go type name, such as `DeploymentSpec`.
    pub fn type_name(self) -> &'a str {
        self.definition.name.rsplit('.').next().unwrap_or_default()
    }

    fn package(self) -> &'a str {
        self.definition.name.rsplit('.').nth(1).unwrap_or_default()
    }
}

impl<'a> FieldSchema<'a> {
    pub fn name(self) -> &'a str {
        &self.entry.name
    }

    pub fn node(self) -> SchemaNode<'a> {
        SchemaNode { table: self.table, index: self.entry.node }
    }

    pub fn required(self) -> bool {
        self.entry.required
    }

    pub fn strategy(self) -> PatchStrategy {
        self.entry.strategy
    }

    pub fn zero_value(self) -> ZeroValue {
        self.entry.zero_value
    }

    pub fn unset_value(self) -> UnsetValue {
        self.entry.unset_value
    }

    /// The key by which strategic merge finds an element of this list.
    pub fn merge_key(self) -> Option<&'a str> {
        self.entry.merge_key.as_deref()
    }

    /// Returns the default of a list element's key field.
    pub fn default(self) -> Option<Value> {
        self.entry.default.clone()
    }

    /// Whether the field is marked `granular`, overriding an atomic definition.
    pub(crate) fn granular(self) -> bool {
        self.entry.granular
    }
}

#[cfg(test)]
mod tests;
