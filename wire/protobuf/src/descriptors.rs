//! Descriptors of Kubernetes' protobuf types: each field's number, JSON name and wire representation.
//!
//! They come from data/protobuf.json.deflate (wire/schema/tools/protobuf.py). Types refer to each other
//! by index, so walking an object needs no name lookups.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::LazyLock;

use serde::Deserialize;

const META: &str = "k8s.io/apimachinery/pkg/apis/meta/v1";

#[derive(Deserialize)]
struct DescriptorFile {
    types: BTreeMap<String, Vec<FieldEntry>>,
}

/// Number, JSON name, cardinality, type, and flags: `p`ointer, `o`mitempty, in`l`ine.
type FieldEntry = (u32, String, Cardinality, String, String);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Cardinality {
    One,
    List,
    Map,
}

/// A protobuf message type.
#[derive(Debug)]
pub(super) struct ProtoDescriptor {
    /// `k8s.io/api/core/v1.PodSpec`
    pub name: String,
    /// Sorted by number, the order in which Go writes them.
    pub fields: Vec<FieldDescriptor>,
    /// A hash table from JSON name to position in `fields`, with linear probing. Its size is a power of two, and at
    /// least half of its slots are empty.
    positions: Vec<Option<u8>>,
}

/// One field of a message.
#[derive(Debug)]
pub(super) struct FieldDescriptor {
    pub number: u32,
    pub json_name: String,
    pub cardinality: Cardinality,
    pub field_type: FieldType,
    /// A Go pointer: a value on the wire was explicitly set.
    pub pointer: bool,
    pub omit_empty: bool,
    /// In JSON, its fields are inlined into the parent.
    pub inline: bool,
}

/// How a value is represented on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FieldType {
    String,
    Bytes,
    Int,
    Double,
    Bool,
    Quantity,
    IntOrString,
    Time,
    MicroTime,
    /// Bytes that contain JSON.
    Raw,
    /// A message that wraps a list of strings.
    StringList,
    /// A union message, such as `JSONSchemaPropsOrBool`. JSON has only the field that is set, without its name: a
    /// schema, or a boolean or list in its place.
    Union(TypeIndex),
    Message(TypeIndex),
}

/// An index into `TYPES`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TypeIndex(usize);

pub(super) static TYPES: LazyLock<Vec<ProtoDescriptor>> = LazyLock::new(|| {
    let packed = include_bytes!("../data/protobuf.json.deflate");
    let mut text = Vec::new();
    flate2::read::DeflateDecoder::new(&packed[..])
        .read_to_end(&mut text)
        .expect("the embedded descriptors decompress");
    let file: DescriptorFile =
        serde_json::from_slice(&text).expect("the embedded descriptors are valid JSON");
    let names: Vec<String> = file.types.keys().cloned().collect();
    let index_of = |name: &str| {
        let index = names.binary_search_by(|it| it.as_str().cmp(name));
        TypeIndex(index.unwrap_or_else(|_| panic!("no descriptor for field type {name}")))
    };
    let field = |(number, json_name, cardinality, field_type, flags): FieldEntry| {
        let has = |flag| flags.contains(flag);
        let (pointer, omit_empty, inline) = (has('p'), has('o'), has('l'));
        let field_type = parse_field_type(&field_type, index_of);
        FieldDescriptor { number, json_name, cardinality, field_type, pointer, omit_empty, inline }
    };
    let mut types = Vec::with_capacity(names.len());
    for (name, entries) in file.types {
        let mut fields: Vec<FieldDescriptor> = entries.into_iter().map(field).collect();
        fields.sort_by_key(|it| it.number);
        types.push(ProtoDescriptor { name, positions: position_table(&fields), fields });
    }
    types
});

fn position_table(fields: &[FieldDescriptor]) -> Vec<Option<u8>> {
    let mut table = vec![None; (2 * fields.len()).next_power_of_two()];
    let mask = table.len() - 1;
    for (position, field) in fields.iter().enumerate() {
        let mut slot = name_hash(field.json_name.as_bytes());
        while table[slot & mask].is_some() {
            slot += 1;
        }
        table[slot & mask] = Some(position.try_into().expect("no message has over 256 fields"));
    }
    table
}

/// Hashes only the length and the first and last bytes, which distinguish most of a message's field names.
fn name_hash(name: &[u8]) -> usize {
    match *name {
        [first, .., last] => 7 * name.len() + 13 * usize::from(first) + usize::from(last),
        _ => 0,
    }
}

fn parse_field_type(name: &str, index_of: impl Fn(&str) -> TypeIndex) -> FieldType {
    match name {
        "string" => FieldType::String,
        "bytes" => FieldType::Bytes,
        "int" => FieldType::Int,
        "double" => FieldType::Double,
        "bool" => FieldType::Bool,
        "quantity" => FieldType::Quantity,
        "intorstring" => FieldType::IntOrString,
        "time" => FieldType::Time,
        "microtime" => FieldType::MicroTime,
        "raw" => FieldType::Raw,
        "items" => FieldType::StringList,
        _ => match name.strip_prefix("either ") {
            Some(name) => FieldType::Union(index_of(name)),
            None => FieldType::Message(index_of(name)),
        },
    }
}

impl TypeIndex {
    pub fn get(self) -> &'static ProtoDescriptor {
        &TYPES[self.0]
    }
}

impl ProtoDescriptor {
    /// The position in `fields` of the field with this JSON name.
    pub fn position_of(&self, json_name: &[u8]) -> Option<usize> {
        let mut slot = name_hash(json_name);
        loop {
            let position = usize::from(self.positions[slot & (self.positions.len() - 1)]?);
            if self.fields[position].json_name.as_bytes() == json_name {
                return Some(position);
            }
            slot += 1;
        }
    }

    pub fn field(&self, number: u32) -> Option<&FieldDescriptor> {
        let index = self.fields.binary_search_by_key(&number, |it| it.number).ok()?;
        Some(&self.fields[index])
    }
}

/// `apps/v1`, `Deployment` → `k8s.io/api/apps/v1.Deployment`. Options, `Status` and metadata are the same in every
/// group.
pub(super) fn type_of(api_version: &str, kind: &str) -> Option<&'static ProtoDescriptor> {
    let (group, version) = api_version.split_once('/').unwrap_or(("core", api_version));
    let (group_prefix, domain) = group.split_once('.').unwrap_or((group, "k8s.io"));
    let is_built_in = domain == "k8s.io" || domain.ends_with(".k8s.io");
    let find = |parts: &[&str]| {
        let name = parts.concat();
        TYPES.binary_search_by(|it| it.name.cmp(&name)).ok().map(|index| &TYPES[index])
    };
    let in_group =
        is_built_in.then(|| find(&["k8s.io/api/", group_prefix, "/", version, ".", kind]));
    in_group.flatten().or_else(|| find(&[META, ".", kind]))
}

/// The descriptor of `ListMeta`.
pub(super) fn list_meta() -> &'static ProtoDescriptor {
    type_of("v1", "ListMeta").expect("the descriptors include ListMeta")
}

/// Whether objects of this kind can be encoded as protobuf.
pub fn supports(api_version: &str, kind: &str) -> bool {
    type_of(api_version, kind).is_some()
}
