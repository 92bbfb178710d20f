//! The property that the fuzz target and the property tests check.

use serde::Deserialize;

use crate::Value;

/// The tree accepts the same documents as serde_json's, and prints them as the same bytes.
pub fn agrees_with_serde_json(text: &[u8]) {
    // serde_json gives a special meaning to keys with this prefix.
    if String::from_utf8_lossy(text).contains("$serde_json::") {
        return;
    }
    let (value, expected) = (crate::parse(text), serde_json::from_slice::<serde_json::Value>(text));
    assert_eq!(value.is_ok(), expected.is_ok());
    let (Ok(value), Ok(expected)) = (value, expected) else { return };
    assert_eq!(value.to_string(), expected.to_string());
    assert_eq!(format!("{value:#}"), format!("{expected:#}"));
    assert_eq!(value, Value::from(&expected));
    assert_eq!(value.to_serde(), expected);
    assert_eq!(serde_json::Value::deserialize(&value).ok(), Some(expected));
}
