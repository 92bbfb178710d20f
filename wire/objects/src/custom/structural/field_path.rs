//! Parses the `fieldPath` of a CEL rule, such as `.spec.replicas` or `.labels['a.b']`. It must name a field of the
//! schema.

use crate::field_error::FieldPath;

use super::node::{AdditionalProperties, StructuralNode};

/// Returns the path as errors print it, or `None` if it is empty or names no field.
pub(super) fn resolve_field_path(node: &StructuralNode, text: &str) -> Option<String> {
    let (mut path, mut node, mut rest) = (FieldPath::ROOT, node, text);
    while !rest.is_empty() {
        let (name, after) = parse_segment(rest)?;
        rest = after;
        (path, node) = match &node.additional_properties {
            AdditionalProperties::Schema(value_schema) if node.properties.is_empty() => {
                (path.key(&name), &**value_schema)
            }
            _ => (path.child(&name), node.properties.get(&name)?),
        };
    }
    (!text.is_empty()).then(|| path.to_string())
}

/// Returns the first field name and the remaining input.
fn parse_segment(text: &str) -> Option<(String, &str)> {
    if let Some(after) = text.strip_prefix('.') {
        let end = after.find(['.', '[', ']']).unwrap_or(after.len());
        return (end > 0).then(|| (after[..end].to_owned(), &after[end..]));
    }
    let quoted = text.strip_prefix("['")?;
    let mut name = String::new();
    let mut chars = quoted.char_indices();
    while let Some((index, ch)) = chars.next() {
        let unescaped = match ch {
            '\'' => return Some((name, quoted[index + 1..].strip_prefix(']')?)),
            '\\' => unescape(chars.next()?.1)?,
            ch => ch,
        };
        name.push(unescaped);
    }
    None
}

fn unescape(ch: char) -> Option<char> {
    Some(match ch {
        'a' => '\u{7}',
        'b' => '\u{8}',
        'f' => '\u{c}',
        'n' => '\n',
        'r' => '\r',
        't' => '\t',
        'v' => '\u{b}',
        '\'' | '\\' => ch,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_json::json;

    #[test]
    fn resolves_only_fields_in_schema() {
        let text = json!({"type": "string"});
        let schema = json!({"type": "object", "properties": {
            "spec": {"type": "object", "properties": {"it's": text}},
            "labels": {"type": "object", "additionalProperties": text},
        }});
        let node = StructuralNode::parse(&schema);
        for (input, printed) in [
            (".spec", Some("spec")),
            (r".spec['it\'s']", Some("spec.it's")),
            (".labels['a.b']", Some("labels[a.b]")),
            (".labels.a", Some("labels[a]")),
            ("", None),
            ("spec", None),
            (".spec.", None),
            (".spec.x", None),
            (".spec[0]", None),
            (".labels['a", None),
        ] {
            assert_eq!(resolve_field_path(&node, input).as_deref(), printed, "{input}");
        }
    }
}
