//! The annotations that users write with `kactor.dev/`, and that released versions read with `kactor.io/`.
//!
//! Annotations that always had `kactor.dev/` get no second name. Some of them grant access, and an admission policy
//! that guards one name would miss the other.

/// An annotation with two names.
#[derive(Debug, Clone, Copy)]
pub struct RenamedAnnotation {
    pub name: &'static str,
    former_name: &'static str,
}

/// Makes the containers of a simulated pod succeed at once.
pub const COMPLETES: RenamedAnnotation =
    RenamedAnnotation { name: "kactor.dev/completes", former_name: "kactor.io/completes" };

/// Makes a step of `kactor chaos` delete the object.
pub const CHAOS_DELETE: RenamedAnnotation =
    RenamedAnnotation { name: "kactor.dev/chaos-delete", former_name: "kactor.io/chaos-delete" };

impl RenamedAnnotation {
    /// Returns the value that `lookup` finds for either name. The documented name wins.
    pub fn get<T>(self, lookup: impl Fn(&str) -> Option<T>) -> Option<T> {
        lookup(self.name).or_else(|| lookup(self.former_name))
    }
}
