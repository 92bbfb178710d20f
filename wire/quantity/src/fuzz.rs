//! Invariants that hold for any input, shared by the property tests and the cargo-fuzz targets (`fuzz/`).

use crate::Quantity;

/// A quantity is either rejected or round-trips through its canonical form.
pub fn quantity(text: &str) {
    let Ok(parsed) = text.parse::<Quantity>() else { return };
    let printed = parsed.to_string();
    let reparsed: Quantity = printed.parse().expect("the canonical form should parse");
    assert_eq!((reparsed, reparsed.to_string()), (parsed, printed), "{text}");
}
