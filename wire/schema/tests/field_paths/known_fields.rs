//! Looks up paths in the schemas of all stable built-in kinds, starting from any of their structs.

use std::collections::{BTreeMap, BTreeSet};

use flate2::read::DeflateDecoder;
use kactor_schema::{NodeShape, Scalar, Schema, SchemaNode};
use serde_json::Value;

/// A segment that is an index, or that is computed at run time.
pub const ANY: &str = "*";

pub type FieldPath = Vec<String>;

/// For each field name, the structs that have such a field, with the names of their types.
#[derive(Default)]
pub struct KnownFields(BTreeMap<&'static str, Vec<(&'static str, SchemaNode<'static>)>>);

impl KnownFields {
    pub fn load() -> Self {
        let data = DeflateDecoder::new(&include_bytes!("../../data/facts.json.deflate")[..]);
        let facts: Value = serde_json::from_reader(std::io::BufReader::new(data)).expect("JSON");
        let (mut known, mut seen) = (Self::default(), BTreeSet::new());
        let definitions = facts["definitions"].as_array().expect("a list of definitions");
        for kind in definitions.iter().filter_map(|it| it["g"].as_array()).flatten() {
            let [group, version, kind] = [0, 1, 2].map(|it| kind[it].as_str().expect("a name"));
            if version.contains("alpha") || version.contains("beta") {
                continue;
            }
            known.add(Schema::of(group, version, kind).expect("a built-in kind").root(), &mut seen);
        }
        known
    }

    fn add(&mut self, node: SchemaNode<'static>, seen: &mut BTreeSet<&'static str>) {
        match node.shape() {
            NodeShape::List(list) => self.add(list.items, seen),
            NodeShape::Map(value) => self.add(value, seen),
            NodeShape::Struct(fields) if seen.insert(fields.definition_name()) => {
                for field in fields.fields() {
                    self.0.entry(field.name()).or_default().push((fields.type_name(), node));
                    self.add(field.node(), seen);
                }
            }
            NodeShape::Struct(_) | NodeShape::Scalar(_) => {}
        }
    }

    /// Whether one struct, whose type's name has one of the `type_suffixes`, contains all the paths.
    pub fn has_all(&self, paths: &[FieldPath], type_suffixes: &[&str]) -> bool {
        let Some(first) = paths.first() else { return true };
        self.0.get(first[0].as_str()).into_iter().flatten().any(|(type_name, node)| {
            type_suffixes.iter().any(|it| type_name.ends_with(it))
                && paths.iter().all(|path| contains(*node, path))
        })
    }

    pub fn has(&self, path: &FieldPath) -> bool {
        self.has_all(std::slice::from_ref(path), &[""])
    }

    pub fn has_name(&self, name: &str) -> bool {
        name == ANY || self.0.contains_key(name)
    }

    /// Whether one slip of the keyboard turns the name of a field into `word`.
    pub fn has_similar_name(&self, word: &str) -> bool {
        self.0.keys().any(|it| is_similar(it.as_bytes(), word.as_bytes()))
    }
}

fn contains(node: SchemaNode<'_>, path: &[String]) -> bool {
    let Some((name, rest)) = path.split_first() else { return true };
    match node.shape() {
        NodeShape::List(list) => contains(list.items, if name == ANY { rest } else { path }),
        NodeShape::Map(value) => contains(value, rest),
        NodeShape::Struct(it) if name == ANY => it.fields().any(|it| contains(it.node(), rest)),
        NodeShape::Struct(it) => it.field(name).is_some_and(|it| contains(it.node(), rest)),
        NodeShape::Scalar(scalar) => matches!(scalar, Scalar::Any | Scalar::Object),
    }
}

fn is_similar(a: &[u8], b: &[u8]) -> bool {
    match (a, b) {
        ([x, a @ ..], [y, b @ ..]) | ([a @ .., x], [b @ .., y]) if x == y => is_similar(a, b),
        ([w, x], [y, z]) if (w, x) == (z, y) => true,
        _ => a.len() <= 1 && b.len() <= 1,
    }
}
