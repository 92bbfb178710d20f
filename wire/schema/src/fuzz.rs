//! Invariants for arbitrary documents and patches, shared by property tests and cargo-fuzz (`fuzz/`).

use kactor_json::Value;

use crate::decode::{DEPTH_MAX, decode, depth, repair_unicode};
use crate::managed::{FieldSet, FieldWriter, OnConflict, apply, update_fields};
use crate::patch::{json_patch, merge_patch, strategic_merge};
use crate::schema::Schema;

/// Checks that decoding agrees with serde_json, apart from repairing invalid Unicode.
pub fn json(data: &[u8]) {
    let expected: Option<Value> = serde_json::from_slice(&repair_unicode(data)).ok();
    assert_eq!(decode(data).ok().map(|it| it.value), expected);
}

/// Checks that no patch produces a value that is too deep to parse.
pub fn patch(document: &Value, patch: &Value) {
    let pod = Schema::of("", "v1", "Pod").expect("a built-in kind");
    let results = [
        json_patch(document, patch),
        merge_patch(document, patch),
        strategic_merge(pod, document, patch),
    ];
    for patched in results.into_iter().flatten() {
        assert!(depth(&patched) <= DEPTH_MAX, "{document} patched with {patch}");
    }
}

/// Checks that apply never panics, and that field sets round-trip.
pub fn apply_to(live: &Value, config: &Value) {
    let deployment = Schema::of("apps", "v1", "Deployment").expect("a built-in kind");
    let no_fields = FieldSet::default();
    let (api_version, time) = ("apps/v1", "2026-11-21T12:00:00Z");
    let writer =
        FieldWriter { manager: "m", api_version, subresource: "", time, ignored: &no_fields };
    let _ = apply(deployment, Some(live), config, &writer, OnConflict::Force);
    update_fields(deployment, Some(live), &mut config.clone(), &writer);
    if let Ok(set) = FieldSet::decode(config) {
        assert_eq!(FieldSet::decode(&set.encode()), Ok(set));
    }
}
