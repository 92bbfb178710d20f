//! Escaping of field names in expressions: `foo-bar` is `foo__dash__bar`, and `namespace` is `__namespace__`.

use crate::parser::RESERVED_WORDS;

/// Whether the name is a CEL keyword or reserved word, which cannot be an identifier.
pub fn is_reserved(name: &str) -> bool {
    matches!(name, "true" | "false" | "null" | "in") || RESERVED_WORDS.contains(&name)
}

/// Escapes a field name. Returns `None` if no expression can refer to it.
pub(crate) fn escape(name: &str) -> Option<String> {
    if name.is_empty() || name.starts_with(|it: char| it.is_ascii_digit()) {
        return None;
    }
    if is_reserved(name) {
        return Some(format!("__{name}__"));
    }
    let mut result = String::with_capacity(name.len());
    let mut rest = name;
    while let Some(first) = rest.chars().next() {
        let (len, replacement) = match first {
            '_' if rest.starts_with("__") => (2, "__underscores__"),
            '.' => (1, "__dot__"),
            '-' => (1, "__dash__"),
            '/' => (1, "__slash__"),
            it if it.is_ascii_alphanumeric() || it == '_' => (1, &rest[..1]),
            _ => return None,
        };
        result.push_str(replacement);
        rest = &rest[len..];
    }
    Some(result)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_field_names() {
        for (name, expected) in [
            ("replicas", Some("replicas")),
            ("namespace", Some("__namespace__")),
            ("namespaces", Some("namespaces")),
            ("foo-bar.io/x", Some("foo__dash__bar__dot__io__slash__x")),
            ("a__b", Some("a__underscores__b")),
            ("_a_b", Some("_a_b")),
            ("1a", None),
            ("a b", None),
            ("ä", None),
            ("", None),
        ] {
            assert_eq!(escape(name).as_deref(), expected, "{name}");
        }
    }
}
