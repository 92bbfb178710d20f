//! Invariants that hold for any input, shared by the property tests and the cargo-fuzz targets (`fuzz/`).

use crate::labels::LabelSelector;

/// A label selector is either rejected or round-trips through its string form.
pub fn label_selector(text: &str) {
    let Ok(first) = LabelSelector::parse(text) else { return };
    let printed = first.to_string();
    let reparsed = LabelSelector::parse(&printed).expect("the printed selector should parse");
    assert_eq!(reparsed.to_string(), printed, "{text}");
}
