//! The object that a pod spec under validation belongs to.

/// Whether a spec belongs to a pod or to a template. A template may omit some values that a pod requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpecOwner<'a> {
    Pod { name: &'a str },
    Template,
}
