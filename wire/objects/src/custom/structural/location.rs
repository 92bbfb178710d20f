//! The current position of a schema walk, as a linked list on the stack. It is only formatted when there is an error.

use crate::field_error::FieldPath;

#[derive(Debug, Clone, Copy)]
pub(super) enum Location<'a> {
    /// The path at which the walk starts; the root for a complete object.
    Start(&'a FieldPath),
    Field(&'a Location<'a>, &'a str),
    /// A map entry: `labels[a.b]`.
    Key(&'a Location<'a>, &'a str),
    Index(&'a Location<'a>, usize),
}

impl Location<'_> {
    pub fn path(&self) -> FieldPath {
        self.join_to(self.start())
    }

    /// The path relative to the start, as it appears in the validator's messages.
    pub fn relative_path(&self) -> FieldPath {
        self.join_to(&FieldPath::ROOT)
    }

    pub fn start(&self) -> &FieldPath {
        match self {
            Self::Start(start) => start,
            Self::Field(parent, _) | Self::Key(parent, _) | Self::Index(parent, _) => {
                parent.start()
            }
        }
    }

    fn join_to(&self, start: &FieldPath) -> FieldPath {
        match self {
            Self::Start(_) => start.clone(),
            Self::Field(parent, name) => parent.join_to(start).child(truncate_key(name)),
            Self::Key(parent, key) => parent.join_to(start).key(truncate_key(key)),
            Self::Index(parent, index) => parent.join_to(start).index(*index),
        }
    }
}

/// Truncates a map key, which can be megabytes long and is repeated in every error below it.
fn truncate_key(key: &str) -> &str {
    const KEY_BYTES_MAX: usize = 512;
    &key[..key.floor_char_boundary(KEY_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_absolute_and_relative_paths() {
        let start = FieldPath::new("schema.default");
        let start = Location::Start(&start);
        let list = Location::Field(&start, "ports");
        let item = Location::Index(&list, 2);
        let label = Location::Key(&item, "a.b");
        assert_eq!(label.path().as_str(), "schema.default.ports[2][a.b]");
        assert_eq!(label.relative_path().as_str(), "ports[2][a.b]");
    }
}
