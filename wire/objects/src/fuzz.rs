//! Invariants that hold for any selector, schedule, JSONPath or schema, shared by the property tests and the cargo-fuzz
//! targets (`fuzz/`).

use kactor_json::Value;
use kactor_rules::cron::{self, LocalTime};

use crate::custom::json_path::JsonPath;
use crate::custom::structural::{StructuralSchema, check};
use crate::field_error::FieldPath;
use crate::fields::FieldSelector;
use crate::registry::registry;

pub use kactor_model::fuzz::label_selector;

/// Parsing and matching a field selector never panics.
pub fn field_selector(text: &str) {
    let pods = registry().by_resource("", "v1", "pods").expect("a built-in kind");
    if let Ok(selector) = FieldSelector::parse(pods, text) {
        selector.matches(&Value::Null);
    }
}

/// A schedule is rejected, never matches, or yields a time after the previous one.
pub fn schedule(text: &str) {
    let last = LocalTime::from_seconds(1_795_262_399);
    let next = cron::parse(text).ok().and_then(|it| it.next_after(last));
    assert!(next.is_none_or(|it| it > last), "{text}: {next:?}");
}

/// Parsing and evaluating a printer column's JSONPath never panics.
pub fn json_path(text: &str, object: &Value) {
    if let Some(path) = JsonPath::parse(text) {
        path.first(object);
    }
}

/// No combination of schema and object causes a panic, and defaulting and pruning are idempotent.
pub fn schema(schema: &Value, object: &Value, old: &Value) {
    check(schema, &FieldPath::new("schema"));
    let structural = StructuralSchema::parse(schema, false);
    structural.validate(object, Some(old));
    structural.field_schema("g", "v1", "K");

    let mut once = object.clone();
    structural.apply_defaults(&mut once);
    let mut twice = once.clone();
    structural.apply_defaults(&mut twice);
    assert_eq!(once, twice);

    structural.prune(&mut once);
    let mut twice = once.clone();
    assert!(structural.prune(&mut twice).is_empty());
    assert_eq!(once, twice);
}
