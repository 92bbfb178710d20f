//! Loads the built-in schema data from data/facts.json.deflate, which tools/facts.py generates.
//!
//! The file encodes types as short strings: one letter for a scalar, `@name` for a definition, `aT` for a list of `T`
//! and `mT` for a map of `T`. The file is committed, so invalid content is a bug and panics.

use super::{
    FieldEntry, GroupVersionKindName, ListType, NodeEntry, PatchStrategy, Scalar, SchemaTable,
    TypeDefinition, UnsetValue, ZeroValue,
};
use kactor_json::Value;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::Read;

pub(crate) const SCHEMA_DATA: &[u8] = include_bytes!("../../data/facts.json.deflate");

#[derive(Deserialize)]
struct SchemaFile {
    version: String,
    definitions: Vec<FileDefinition>,
}

#[derive(Deserialize)]
struct FileDefinition {
    #[serde(rename = "n")]
    name: Box<str>,
    #[serde(default)]
    #[serde(rename = "g")]
    kinds: Vec<(Box<str>, Box<str>, Box<str>)>,
    #[serde(default)]
    #[serde(rename = "k")]
    special_scalar: Option<String>,
    #[serde(default)]
    #[serde(rename = "p")]
    properties: BTreeMap<Box<str>, FileField>,
    #[serde(default)]
    #[serde(rename = "r")]
    required: Vec<Box<str>>,
    #[serde(default)]
    #[serde(rename = "a")]
    atomic: u8,
    /// One letter per field, in order, for its `ZeroValue`. `.` is `KeptIfSet` (the default), `o` is `Omitted` and `w`
    /// is `AlwaysWritten`.
    #[serde(default)]
    #[serde(rename = "z")]
    zero_values: String,
    /// One letter per field, in order, for its `UnsetValue`.
    #[serde(default)]
    #[serde(rename = "u")]
    unset_values: String,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum FileField {
    Plain(String),
    WithOptions(String, FieldOptions),
}

#[derive(Deserialize, Default)]
struct FieldOptions {
    #[serde(rename = "lt")]
    list_type: Option<String>,
    #[serde(default)]
    #[serde(rename = "lk")]
    list_keys: Vec<Box<str>>,
    #[serde(rename = "mt")]
    map_type: Option<String>,
    #[serde(rename = "ps")]
    patch_strategy: Option<String>,
    #[serde(rename = "pk")]
    patch_merge_key: Option<Box<str>>,
    #[serde(rename = "d")]
    default_value: Option<Box<str>>,
}

pub(super) fn load() -> SchemaTable {
    let mut text = Vec::new();
    flate2::read::DeflateDecoder::new(SCHEMA_DATA)
        .read_to_end(&mut text)
        .expect("the committed schema data decompresses");
    let file: SchemaFile =
        serde_json::from_slice(&text).expect("the committed schema data is JSON");
    let mut table = SchemaTable { version: file.version, ..SchemaTable::default() };
    for (index, definition) in file.definitions.iter().enumerate() {
        table.by_name.insert(definition.name.clone(), to_index(index));
        let entry = match definition.special_scalar.as_deref() {
            Some(special) => NodeEntry::Scalar(special_scalar(special)),
            None => {
                NodeEntry::Struct { definition: to_index(index), atomic: definition.atomic == 1 }
            }
        };
        let node = table.push(entry);
        table.definition_nodes.push(node);
    }
    for definition in file.definitions {
        let loaded = table.definition(definition);
        table.definitions.push(loaded);
    }
    table
}

fn to_index(index: usize) -> u32 {
    u32::try_from(index).expect("the table has far fewer than 2^32 nodes")
}

impl SchemaTable {
    fn push(&mut self, entry: NodeEntry) -> u32 {
        self.nodes.push(entry);
        to_index(self.nodes.len() - 1)
    }

    fn definition(&mut self, file: FileDefinition) -> TypeDefinition {
        let mut zero_value_codes = file.zero_values.chars();
        let mut unset_value_codes = file.unset_values.chars();
        let fields: Vec<FieldEntry> = file
            .properties
            .into_iter()
            .map(|(name, field)| {
                let zero_value = parse_zero_value(zero_value_codes.next());
                let required = file.required.contains(&name);
                let (type_name, options) = match field {
                    FileField::Plain(type_name) => (type_name, FieldOptions::default()),
                    FileField::WithOptions(type_name, options) => (type_name, options),
                };
                let node = self.node(&type_name, &options);
                let strategy =
                    parse_strategy(options.patch_strategy.as_deref().unwrap_or_default());
                let granular = options.map_type.as_deref() == Some("granular");
                let (merge_key, default) =
                    (options.patch_merge_key, options.default_value.map(|it| Value::from(&*it)));
                FieldEntry {
                    name,
                    node,
                    required,
                    strategy,
                    merge_key,
                    default,
                    granular,
                    zero_value,
                    unset_value: parse_unset_value(unset_value_codes.next()),
                }
            })
            .collect();
        let kinds = file
            .kinds
            .into_iter()
            .map(|(group, version, kind)| GroupVersionKindName { group, version, kind })
            .collect();
        let is_written = |(index, entry): (usize, &FieldEntry)| {
            (entry.zero_value == ZeroValue::AlwaysWritten).then(|| to_index(index))
        };
        let always_serialized = fields.iter().enumerate().filter_map(is_written).collect();
        let (name, required, atomic) = (file.name, file.required, file.atomic == 1);
        TypeDefinition {
            name,
            kinds,
            fields,
            required,
            always_serialized,
            atomic,
            unknown_fields: None,
        }
    }

    fn node(&mut self, type_name: &str, options: &FieldOptions) -> u32 {
        let atomic = options.map_type.as_deref().map(|map_type| map_type == "atomic");
        let (letter, rest) = type_name.split_at(1);
        let entry = match letter {
            "@" => {
                let definition = *self.by_name.get(rest).expect("a reference has its definition");
                let node = self.definition_nodes[definition as usize];
                match (atomic, &self.nodes[node as usize]) {
                    (Some(atomic), NodeEntry::Struct { definition, .. }) => {
                        NodeEntry::Struct { definition: *definition, atomic }
                    }
                    _ => return node,
                }
            }
            "a" => {
                let items = self.node(rest, &FieldOptions::default());
                let list_type = parse_list_type(options.list_type.as_deref());
                NodeEntry::List { items, list_type, keys: options.list_keys.clone().into() }
            }
            "m" => {
                let value = self.node(rest, &FieldOptions::default());
                NodeEntry::Map { value, atomic: atomic.unwrap_or(false) }
            }
            scalar => NodeEntry::Scalar(plain_scalar(scalar)),
        };
        self.push(entry)
    }
}

fn parse_list_type(text: Option<&str>) -> ListType {
    match text {
        Some("map") => ListType::Map,
        Some("set") => ListType::Set,
        _ => ListType::Atomic,
    }
}

fn parse_strategy(text: &str) -> PatchStrategy {
    let has = |name| text.split(',').any(|part| part == name);
    PatchStrategy { merge: has("merge"), retain_keys: has("retainKeys"), replace: has("replace") }
}

fn parse_zero_value(code: Option<char>) -> ZeroValue {
    match code {
        None | Some('.') => ZeroValue::KeptIfSet,
        Some('o') => ZeroValue::Omitted,
        Some('w') => ZeroValue::AlwaysWritten,
        Some(other) => panic!("data/facts.json.deflate has an unknown zero-value code {other:?}"),
    }
}

fn parse_unset_value(code: Option<char>) -> UnsetValue {
    match code {
        None | Some('.') => UnsetValue::Omitted,
        Some('z') => UnsetValue::Zero,
        Some('n') => UnsetValue::Null,
        Some('e') => UnsetValue::NullIfEmpty,
        Some(other) => panic!("data/facts.json.deflate has an unknown unset-value code {other:?}"),
    }
}

fn plain_scalar(code: &str) -> Scalar {
    match code {
        "s" => Scalar::Text,
        "y" => Scalar::Bytes,
        "i" => Scalar::Int32,
        "l" => Scalar::Int64,
        "d" => Scalar::Double,
        "b" => Scalar::Boolean,
        other => panic!("data/facts.json.deflate has an unknown scalar type {other:?}"),
    }
}

fn special_scalar(name: &str) -> Scalar {
    match name {
        "any" => Scalar::Any,
        "object" => Scalar::Object,
        "quantity" => Scalar::Quantity,
        "int-or-string" => Scalar::IntOrString,
        "time" => Scalar::Time,
        "micro-time" => Scalar::MicroTime,
        other => panic!("data/facts.json.deflate has an unknown special type {other:?}"),
    }
}
