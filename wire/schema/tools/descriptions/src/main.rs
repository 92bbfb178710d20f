//! Generates ../../data/descriptions.json.deflate, the descriptions for `kubectl explain`, from k8s-openapi's schemas.
//!
//! Run it manually. It is not part of the build, because k8s-openapi is large and production must not depend on it. The
//! output is `{definition: [description, {field: description}]}`, as raw deflate.

mod each_type;

use flate2::{Compression, write::DeflateEncoder};
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value, json};
use std::io::Write;

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut definitions = Map::new();
    let mut generator = SchemaGenerator::default();
    macro_rules! add {
        ($type:ty) => {
            let schema = <$type>::json_schema(&mut generator);
            definitions.insert(<$type>::schema_name().into_owned(), extract_descriptions(schema.as_value()));
        };
    }
    each_type::each_type!(add);
    let text = serde_json::to_vec(&Value::Object(definitions))?;
    let target = concat!(env!("CARGO_MANIFEST_DIR"), "/../../data/descriptions.json.deflate");
    let mut encoder = DeflateEncoder::new(std::fs::File::create(target)?, Compression::best());
    encoder.write_all(&text)?;
    encoder.finish()?;
    println!("{} bytes of descriptions", text.len());
    Ok(())
}

fn extract_descriptions(schema: &Value) -> Value {
    let text = |node: &Value| node["description"].as_str().unwrap_or_default().to_owned();
    let fields: Map<String, Value> = schema["properties"]
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, field)| (name.clone(), Value::String(text(field))))
        .filter(|(_, text)| text != "")
        .collect();
    json!([text(schema), fields])
}
