//! Invariants for arbitrary YAML input, shared by property tests and cargo-fuzz (`fuzz/`).

use crate::yaml::{find_duplicate_keys, parse_document, parse_documents, to_json};

/// Checks that parsing does not panic, and that a text parses if and only if it converts to JSON.
pub fn yaml(text: &str) {
    assert_eq!(parse_document(text).is_ok(), to_json(text).is_ok(), "{text:?}");
    let _ = parse_documents(text);
    find_duplicate_keys(text);
}
