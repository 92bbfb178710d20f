//! Defaulting that all kinds with resource lists share.

use kactor_json::{Value, json};

use crate::quantity;

/// Rewrites each quantity of a resource list in canonical form, rounded up to milli-units. Invalid quantities are left
/// for validation.
pub(crate) fn canonicalize_quantities(list: &mut Value) {
    if let Some(map) = list.as_object_mut() {
        map.values_mut().for_each(|it| {
            if let Ok(quantity) = quantity::from_json(it) {
                *it = json!(quantity.rounded_to_milli().to_string());
            }
        });
    }
}
