//! Binding: the legacy top-level form of a pod's `binding` subresource. It is never stored.

use crate::descriptor::{Kind, Verb};

pub(crate) const KINDS: &[Kind] = &[Kind {
    kind: "Binding",
    resource: "bindings",
    singular: "binding",
    verbs: Verb::CREATE,
    ..Kind::DEFAULT
}];
