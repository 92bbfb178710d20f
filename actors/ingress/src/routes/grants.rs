//! Checks cross-namespace references against the Gateway API's ReferenceGrants.

use kactor_view::json;
use serde_json::Value;

use super::{GATEWAY_GROUP, RoutingObjects, namespace};

/// A reference from an object of the Gateway API to one of the core group.
pub(super) struct ObjectRef<'a> {
    /// The kind and namespace of the referring object.
    pub from: (&'a str, &'a str),
    /// The kind, namespace and name of the referenced object.
    pub to: (&'a str, &'a str, &'a str),
}

impl ObjectRef<'_> {
    pub fn is_granted(&self, objects: &RoutingObjects) -> bool {
        let (from_kind, from_namespace) = self.from;
        let (to_kind, to_namespace, to_name) = self.to;
        let is_from = |it: &Value| {
            json::text(it, "/group") == GATEWAY_GROUP
                && json::text(it, "/kind") == from_kind
                && json::text(it, "/namespace") == from_namespace
        };
        let is_to = |it: &Value| {
            json::text(it, "/group").is_empty()
                && json::text(it, "/kind") == to_kind
                && json::opt_text(it, "/name").is_none_or(|it| it == to_name)
        };
        from_namespace == to_namespace
            || objects.undeleted("referencegrants").any(|it| {
                namespace(it) == to_namespace
                    && json::list(it, "/spec/from").iter().any(is_from)
                    && json::list(it, "/spec/to").iter().any(is_to)
            })
    }
}
