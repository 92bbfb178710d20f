//! Additional keywords of Kubernetes' OpenAPI documents: `enum`, `default`, unions and explicit list types
//! (data/NOTICE).
//!
//! Only the OpenAPI documents need them, so they are separate from the schema data. tools/keywords.py generates them.

use super::rendering::Dialect;
use kactor_json::{Map, Value, json};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::io::Read;

pub(super) const KEYWORDS: &[u8] = include_bytes!("../../data/keywords.json.deflate");

/// The additional keywords by definition name. Each entry is a partial schema that holds only those keywords.
#[derive(Deserialize)]
pub(super) struct Keywords(BTreeMap<String, Map>);

impl Keywords {
    pub fn load() -> Keywords {
        let mut text = Vec::new();
        flate2::read::DeflateDecoder::new(KEYWORDS)
            .read_to_end(&mut text)
            .expect("the committed keywords decompress");
        serde_json::from_slice(&text).expect("the committed keywords are JSON")
    }

    /// Adds the keywords of a definition to its rendered schema.
    pub fn add_to(&self, schema: &mut Value, definition: &str, dialect: Dialect) {
        if let Some(keywords) = self.0.get(definition) {
            add_keywords(schema, keywords, dialect);
        }
    }
}

fn add_keywords(schema: &mut Value, keywords: &Map, dialect: Dialect) {
    for (keyword, value) in keywords {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(properties)) => {
                for (name, nested) in properties {
                    add_nested_keywords(
                        schema.get_mut(keyword).and_then(|it| it.get_mut(name)),
                        nested,
                        dialect,
                    );
                }
            }
            ("items" | "additionalProperties", _) => {
                add_nested_keywords(schema.get_mut(keyword), value, dialect)
            }
            // Kubernetes publishes defaults in OpenAPI v3 only.
            ("default", _) if dialect == Dialect::V2 => {}
            _ => {
                // OpenAPI v3 ignores the siblings of a `$ref`, so wrap the reference in `allOf`.
                if dialect == Dialect::V3 && schema.get("$ref").is_some() {
                    *schema = json!({ "allOf": [schema.take()] });
                }
                schema[keyword] = value.clone();
            }
        }
    }
}

fn add_nested_keywords(schema: Option<&mut Value>, keywords: &Value, dialect: Dialect) {
    if let (Some(schema), Some(keywords)) = (schema, keywords.as_object()) {
        add_keywords(schema, keywords, dialect);
    }
}
