//! RBAC: which requests the roles and bindings allow for a user.

mod policy;
mod rule;
mod user;

pub use policy::{Grant, RbacPolicy, RoleBinding, RoleRef};
pub use rule::{PolicyRule, ResourceRequest, path_matches};
pub use user::*;
