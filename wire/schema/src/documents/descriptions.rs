//! The descriptions that `kubectl explain` shows, from k8s-openapi's schemas (data/NOTICE).
//!
//! They are the largest data here and rarely needed, so they are loaded for each generated document and then dropped.

use super::keywords::Keywords;
use std::collections::BTreeMap;
use std::io::Read;

pub(super) const DESCRIPTIONS: &[u8] = include_bytes!("../../data/descriptions.json.deflate");

/// The descriptions and additional schema keywords of the OpenAPI definitions.
pub(super) struct Descriptions {
    /// The description of each definition and of its fields, by definition name.
    texts: BTreeMap<String, (String, BTreeMap<String, String>)>,
    pub keywords: Keywords,
}

impl Descriptions {
    pub fn load() -> Descriptions {
        let mut text = Vec::new();
        flate2::read::DeflateDecoder::new(DESCRIPTIONS)
            .read_to_end(&mut text)
            .expect("the committed descriptions decompress");
        let texts = serde_json::from_slice(&text).expect("the committed descriptions are JSON");
        Descriptions { texts, keywords: Keywords::load() }
    }

    pub fn for_definition(&self, definition: &str) -> Option<String> {
        match self.texts.get(definition) {
            Some((text, _)) => Some(text.clone()).filter(|text| !text.is_empty()),
            None => {
                let kind = definition.rsplit('.').next()?.strip_suffix("List")?;
                Some(format!("{kind}List is a list of {kind} objects."))
            }
        }
    }

    /// Returns a field's description. k8s-openapi has only one generic list type, so the fields of lists are described
    /// here or taken from their element kind.
    pub fn for_field(&self, definition: &str, field: &str) -> Option<String> {
        if let Some((_, fields)) = self.texts.get(definition) {
            return fields.get(field).cloned();
        }
        let kind = definition.strip_suffix("List")?;
        match field {
            "items" => Some("The objects of this list.".to_owned()),
            "metadata" => {
                Some("The list's own metadata: its resourceVersion and paging.".to_owned())
            }
            field => self.texts.get(kind)?.1.get(field).cloned(),
        }
    }
}
