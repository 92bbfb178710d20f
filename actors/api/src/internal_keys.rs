//! Keys of records that are not API objects.

use kactor_protocol::store::Key;

/// The group of the API server's internal keys. No kind uses it.
pub const INTERNAL_GROUP: &str = "kactor.internal";

/// Returns the key whose revision is bumped whenever a pod is bound to the node. The scheduler makes its bindings
/// conditional on that revision.
pub fn allocation_key(node: &str) -> Option<Key> {
    Key::new(INTERNAL_GROUP, "allocations", "", node).ok()
}
