//! Random JSON for property tests, here and in the crates that scan JSON text.

use kactor_json::Value;
use proptest::prelude::*;

/// JSON values whose strings are full of characters that delimit values.
pub fn any_json() -> impl Strategy<Value = Value> {
    const TEXT: &str = r#"[ab"\\{}\[\],:é\n#\]]{0,20}"#;
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        (-99..99).prop_map(|it| Value::from(f64::from(it) / 4.0)),
        TEXT.prop_map(Value::from),
    ];
    leaf.prop_recursive(4, 40, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
            prop::collection::btree_map(prop_oneof![TEXT, "[ab]"], inner, 0..4)
                .prop_map(|it| it.into_iter().collect()),
        ]
    })
}
