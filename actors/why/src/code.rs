//! What every finding of `why`, `try` and `sim` has: a stable code with its title, and a confidence.

use kactor_json::Value;
use kactor_model::json;
use serde::Serialize;

mod access;
mod objects;
mod pods;

pub use access::*;
pub use objects::*;
pub use pods::*;

/// Lists the codes that are intended for an object, separated by commas.
pub const ACCEPT_ANNOTATION: &str = "kactor.dev/accept";

/// Users put the name into annotations and pipelines, so a released one keeps its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Code {
    #[serde(rename = "code")]
    pub name: &'static str,
    /// At most 40 characters, so that it fits on a phone.
    pub title: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Confidence {
    /// No harm is shown, so what was seen may be intended.
    Note,
    /// The cause is probable.
    Likely,
    Proved,
}

/// Declares a constant for each code, and a list of all of them.
#[macro_export]
macro_rules! codes {
    ($list:ident: $($constant:ident $name:literal $title:literal)*) => {
        $(#[doc = $title] pub const $constant: $crate::Code = $crate::Code { name: $name, title: $title };)*
        pub const $list: &[$crate::Code] = &[$($constant),*];
    };
}

/// The codes of `kactor why`.
pub fn all() -> impl Iterator<Item = Code> {
    [POD_CODES, ACCESS_CODES, OBJECT_CODES].into_iter().flatten().copied()
}

impl Code {
    /// Whether the object's annotation accepts this finding.
    pub fn is_accepted_by(self, object: &Value) -> bool {
        let names = json::text(&object["metadata"]["annotations"][ACCEPT_ANNOTATION], "");
        names.split([',', ' ', '\n']).any(|it| it.trim().eq_ignore_ascii_case(self.name))
    }
}
