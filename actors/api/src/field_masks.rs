//! The selections of stored fields that several parts of the API read.

use std::sync::LazyLock;

use kactor_json::{FieldMask, Value};

pub(crate) static DELETION_TIMESTAMP_FIELD: LazyLock<FieldMask> =
    LazyLock::new(|| FieldMask::only(&["metadata.deletionTimestamp"]));

/// Parses a stored body without `metadata.managedFields`, which make up half of most objects and are rarely needed.
pub fn parse_without_managed_fields(body: &[u8]) -> Option<Value> {
    static MASK: LazyLock<FieldMask> =
        LazyLock::new(|| FieldMask::all().without(&["metadata.managedFields"]));
    MASK.read(body).ok()
}
