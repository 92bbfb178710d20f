//! The part of kubectl's JSONPath templates that tests poll with: fields, indexes, `[*]` and equality filters.

use serde_json::Value;

/// Returns what `kubectl -o jsonpath=TEMPLATE` prints, or `None` if that needs other syntax, prints more than strings,
/// integers and booleans, or is an error.
pub(super) fn render(template: &str, object: &Value) -> Option<String> {
    let (mut output, mut rest) = (String::new(), template);
    while let Some((text, after)) = rest.split_once('{') {
        let (path, after) = after.split_once('}')?;
        let values: Option<Vec<String>> = select(path, object)?.into_iter().map(scalar).collect();
        output += text;
        output += &values?.join(" ");
        rest = after;
    }
    Some(output + rest)
}

fn scalar(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        _ => (value.is_boolean() || value.is_i64()).then(|| value.to_string()),
    }
}

fn select<'a>(mut path: &str, object: &'a Value) -> Option<Vec<&'a Value>> {
    let mut values = vec![object];
    while !path.is_empty() {
        if let Some(rest) = path.strip_prefix('.') {
            let end = rest.find(|it: char| !it.is_ascii_alphanumeric()).unwrap_or(rest.len());
            if end == 0 {
                return None;
            }
            values = values.into_iter().filter_map(|it| it.get(&rest[..end])).collect();
            path = &rest[end..];
        } else {
            let (subscript, rest) = path.strip_prefix('[')?.split_once(']')?;
            let items = values.into_iter().map(|it| select_items(subscript, it.as_array()?));
            values = items.collect::<Option<Vec<_>>>()?.concat();
            path = rest;
        }
    }
    Some(values)
}

fn select_items<'a>(subscript: &str, items: &'a [Value]) -> Option<Vec<&'a Value>> {
    if subscript == "*" {
        return Some(items.iter().collect());
    }
    if let Ok(index) = subscript.parse::<usize>() {
        return Some(vec![items.get(index)?]);
    }
    let (path, expected) =
        subscript.strip_prefix("?(@")?.strip_suffix("\")")?.split_once("==\"")?;
    let mut selected = Vec::new();
    for item in items {
        if select(path, item)?.iter().any(|it| *it == expected) {
            selected.push(item);
        }
    }
    Some(selected)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn renders_simple_templates_and_declines_the_rest() {
        let object = json!({"a": [{"type": "x", "n": 1}, {"type": "y", "n": 2}], "b": true});
        for (template, expected) in [
            ("{.b}|{.absent[0].c}.", Some("true|.")),
            ("{.a[*].type} {.a[1].n}", Some("x y 2")),
            ("{.a[?(@.type==\"y\")].n}", Some("2")),
            ("{.a}", None),
            ("{.a[2].n}", None),
            ("{..n}", None),
            ("{.c\\.d}", None),
            ("{range .a[*]}{.n}{end}", None),
        ] {
            assert_eq!(render(template, &object).as_deref(), expected, "{template}");
        }
    }
}
