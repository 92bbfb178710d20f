//! JSONPath for printer columns: the subset of client-go's JSONPath that is needed to select one value.
//!
//! Supports fields, indexes, ranges, wildcards, unions, `..` and filters such as
//! `.status.conditions[?(@.type=="Ready")].status`. A table shows only the first match, so evaluation never builds
//! lists.

use std::cell::Cell;
use std::cmp::Ordering;

use kactor_json::Value;

/// Filters can nest and each level uses stack, so the path length bounds the recursion depth.
const PATH_BYTES_MAX: usize = 1024;
/// Maximum number of values that one evaluation visits. Each union and each `..` multiplies the count.
const VISITS_MAX: u32 = 100_000;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JsonPath(Vec<PathSegment>);

#[derive(Debug, Clone, PartialEq)]
enum PathSegment {
    Field(String),
    /// All elements of a list, or all values of a map.
    Wildcard,
    /// An index. A negative index counts from the end.
    Index(i64),
    Range {
        from: i64,
        to: Option<i64>,
    },
    Filter(PathFilter),
    /// `[0,2]`, `['a','b']`.
    Union(Vec<PathSegment>),
    /// `..`: the value itself, then all of its descendants.
    RecursiveDescent,
}

#[derive(Debug, Clone, PartialEq)]
struct PathFilter {
    left: JsonPath,
    /// Without a comparison, the filter tests that the value exists.
    comparison: Option<(CompareOp, Operand)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CompareOp {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Debug, Clone, PartialEq)]
enum Operand {
    Path(JsonPath),
    Literal(Value),
}

impl JsonPath {
    /// Parses a path such as `.spec.replicas`. Returns `None` if it is invalid or unsupported.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > PATH_BYTES_MAX {
            return None;
        }
        let (mut segments, mut rest) = (Vec::new(), text.trim());
        while !rest.is_empty() {
            if let Some(inner) = rest.strip_prefix('[') {
                let end = closing_bracket(inner)?;
                segments.push(parse_bracket(inner[..end].trim())?);
                rest = &inner[end + 1..];
                continue;
            }
            if let Some(after_dots) = rest.strip_prefix("..") {
                if after_dots.is_empty() || after_dots.starts_with('.') {
                    return None;
                }
                segments.push(PathSegment::RecursiveDescent);
                rest = &rest[1..];
            }
            rest = rest.strip_prefix('.')?;
            let (name, after) = parse_field(rest);
            rest = after;
            match name.as_str() {
                // `.` alone is the object itself, and `.[0]` means `[0]`.
                "" if rest.is_empty() || rest.starts_with('[') => {}
                "" => return None,
                "*" => segments.push(PathSegment::Wildcard),
                _ => segments.push(PathSegment::Field(name)),
            }
        }
        Some(Self(segments))
    }

    /// The first value that the path selects.
    pub fn first<'a>(&self, object: &'a Value) -> Option<&'a Value> {
        find_first(&self.0, object, &Cell::new(VISITS_MAX))
    }
}

fn find_first<'a>(
    segments: &[PathSegment],
    value: &'a Value,
    budget: &Cell<u32>,
) -> Option<&'a Value> {
    match segments.split_first() {
        Some((segment, rest)) => find_first_from(segment, rest, value, budget),
        None => Some(value),
    }
}

fn find_first_from<'a>(
    segment: &PathSegment,
    rest: &[PathSegment],
    value: &'a Value,
    budget: &Cell<u32>,
) -> Option<&'a Value> {
    budget.set(budget.get().checked_sub(1)?);
    let descend = |it: &'a Value| find_first(rest, it, budget);
    match segment {
        PathSegment::Field(name) => descend(value.get(name)?),
        PathSegment::Wildcard => children(value, budget).find_map(descend),
        PathSegment::Index(index) => {
            let items = value.as_array()?;
            descend(items.get(resolve_index(*index, items.len())?)?)
        }
        PathSegment::Range { from, to } => {
            let items = value.as_array()?;
            let from = resolve_index(*from, items.len())?;
            let to = to.map_or(Some(items.len()), |it| resolve_index(it, items.len()))?;
            let items = items.get(from..to.min(items.len()))?.iter();
            items.take_while(|_| budget.get() > 0).find_map(descend)
        }
        PathSegment::Filter(filter) if value.is_array() => {
            children(value, budget).filter(|it| filter.matches(it, budget)).find_map(descend)
        }
        PathSegment::Filter(_) => None,
        PathSegment::Union(members) => {
            members.iter().find_map(|it| find_first_from(it, rest, value, budget))
        }
        PathSegment::RecursiveDescent => descend(value).or_else(|| {
            children(value, budget).find_map(|it| find_first_from(segment, rest, it, budget))
        }),
    }
}

/// The elements of a list or the values of a map. Each one is charged to the budget.
fn children<'a>(value: &'a Value, budget: &Cell<u32>) -> impl Iterator<Item = &'a Value> {
    let map_values = value.as_object().into_iter().flat_map(|it| it.values());
    let values = value.as_array().into_iter().flatten().chain(map_values);
    values.take_while(|_| budget.replace(budget.get().saturating_sub(1)) > 0)
}

/// Resolves a possibly negative index. Returns `None` if it points before the start.
fn resolve_index(index: i64, len: usize) -> Option<usize> {
    match usize::try_from(index) {
        Ok(index) => Some(index),
        Err(_) => len.checked_sub(usize::try_from(index.unsigned_abs()).ok()?),
    }
}

impl PathFilter {
    fn parse(text: &str) -> Option<Self> {
        let parse_relative = |text: &str| JsonPath::parse(text.trim().strip_prefix('@')?);
        let Some(index) = text.find(['!', '<', '>', '=']) else {
            return Some(Self { left: parse_relative(text)?, comparison: None });
        };
        let (left, right) = text.split_at(index);
        let operators = [
            ("==", CompareOp::Equal),
            ("!=", CompareOp::NotEqual),
            ("<=", CompareOp::LessOrEqual),
            (">=", CompareOp::GreaterOrEqual),
            ("<", CompareOp::Less),
            (">", CompareOp::Greater),
        ];
        let (right, comparison) = operators
            .iter()
            .find_map(|(sign, it)| Some((right.strip_prefix(sign)?.trim(), *it)))?;
        let right = match right.strip_prefix('@') {
            Some(path) => Operand::Path(JsonPath::parse(path)?),
            None => Operand::Literal(parse_literal(right)?),
        };
        Some(Self { left: parse_relative(left)?, comparison: Some((comparison, right)) })
    }

    fn matches(&self, element: &Value, budget: &Cell<u32>) -> bool {
        let Some(left) = find_first(&self.left.0, element, budget) else { return false };
        let Some((comparison, right)) = &self.comparison else { return true };
        let right = match right {
            Operand::Path(path) => find_first(&path.0, element, budget),
            Operand::Literal(value) => Some(value),
        };
        let Some(order) = right.and_then(|it| compare(left, it)) else { return false };
        match comparison {
            CompareOp::Equal => order.is_eq(),
            CompareOp::NotEqual => order.is_ne(),
            CompareOp::Less => order.is_lt(),
            CompareOp::LessOrEqual => order.is_le(),
            CompareOp::Greater => order.is_gt(),
            CompareOp::GreaterOrEqual => order.is_ge(),
        }
    }
}

/// Returns `None` if the values are not comparable.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => left.as_f64()?.partial_cmp(&right.as_f64()?),
        _ => None,
    }
}

/// Returns the unescaped field name and the remaining input.
fn parse_field(text: &str) -> (String, &str) {
    let (mut name, mut chars) = (String::new(), text.char_indices());
    while let Some((index, it)) = chars.next() {
        match it {
            '\\' => name.extend(chars.next().map(|it| it.1)),
            '.' | ',' | '[' | ']' | '$' | '@' | '{' | '}' | ' ' => return (name, &text[index..]),
            _ => name.push(it),
        }
    }
    (name, "")
}

/// Finds the `]` that closes a bracket opened before `text`, skipping quoted strings and nested brackets.
fn closing_bracket(text: &str) -> Option<usize> {
    let (mut depth, mut quote) = (0, None);
    for (index, it) in text.char_indices() {
        match (quote, it) {
            (Some(open), _) if open == it => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(it),
            (None, '[') => depth += 1,
            (None, ']') if depth == 0 => return Some(index),
            (None, ']') => depth -= 1,
            _ => {}
        }
    }
    None
}

fn parse_bracket(text: &str) -> Option<PathSegment> {
    if let Some(filter) = text.strip_prefix("?(").and_then(|it| it.strip_suffix(')')) {
        return PathFilter::parse(filter).map(PathSegment::Filter);
    }
    let is_one_name = unquote(text).is_some_and(|it| !it.contains(['\'', '"']));
    if text.contains(',') && !is_one_name {
        let segments: Option<Vec<PathSegment>> =
            text.split(',').map(|it| parse_bracket(it.trim())).collect();
        return segments.map(PathSegment::Union);
    }
    if text == "*" {
        return Some(PathSegment::Wildcard);
    }
    if let Some(name) = unquote(text) {
        return Some(PathSegment::Field(name.to_owned()));
    }
    let Some((from, to)) = text.split_once(':') else {
        return text.parse().ok().map(PathSegment::Index);
    };
    let from = if from.is_empty() { 0 } else { from.parse().ok()? };
    let to = if to.is_empty() { None } else { Some(to.parse().ok()?) };
    Some(PathSegment::Range { from, to })
}

fn parse_literal(text: &str) -> Option<Value> {
    match unquote(text) {
        Some(text) => Some(Value::from(text)),
        None => serde_json::from_str(text).ok().filter(|it: &Value| !it.is_string()),
    }
}

fn unquote(text: &str) -> Option<&str> {
    ['\'', '"'].iter().find_map(|it| text.strip_prefix(*it)?.strip_suffix(*it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kactor_json::json;

    #[test]
    fn selects_first_match() {
        let object = json!({
            "metadata": {"annotations": {"example.com/a": "x"}},
            "spec": {"replicas": 3, "ports": [{"port": 80}, {"port": 443, "name": "tls"}]},
            "status": {"conditions": [{"type": "Ready", "status": "True"}, {"type": "Odd]", "status": "False"}]},
        });
        for (path, expected) in [
            (".spec.replicas", json!(3)),
            (".metadata.annotations.example\\.com/a", json!("x")),
            (".metadata.annotations['example.com/a']", json!("x")),
            (".spec.ports[0].port", json!(80)),
            ("..replicas", json!(3)),
            (".spec..name", json!("tls")),
            ("..[1].port", json!(443)),
            ("..conditions[?(@..type=='Odd]')].status", json!("False")),
            (".spec.ports[0,1].name", json!("tls")),
            (".spec.ports[1, 0].port", json!(443)),
            (".spec['size','replicas']", json!(3)),
            (".spec.ports[-1].port", json!(443)),
            (".spec.ports[1:].port", json!(443)),
            (".spec.ports[*].name", json!("tls")),
            (".spec.ports[?(@.port > 80)].name", json!("tls")),
            (".spec.ports[?(@.name)].port", json!(443)),
            (".status.conditions[?(@.type==\"Ready\")].status", json!("True")),
            (".status.conditions[?(@.type=='Odd]')].status", json!("False")),
            (".status.conditions[?(@.type!='Ready')].status", json!("False")),
        ] {
            let parsed = JsonPath::parse(path).expect(path);
            assert_eq!(parsed.first(&object), Some(&expected), "{path}");
        }
        for path in
            [".spec.x", ".spec.ports.port", ".spec.ports[7]", ".spec.ports[?(@.port==\"80\")]"]
        {
            assert_eq!(JsonPath::parse(path).expect(path).first(&object), None, "{path}");
        }
    }

    #[test]
    fn rejects_invalid_paths() {
        for path in [
            "spec",
            "...a",
            ".a..",
            ".a[0,]",
            ".a[",
            ".a[x]",
            ".a[?(b)]",
            ".a b",
            &".a".repeat(3000),
        ] {
            assert_eq!(JsonPath::parse(path), None, "{path:.20}");
        }
        let nested = |depth: usize| format!("{}{}", "[?(@".repeat(depth), ")]".repeat(depth));
        assert!(JsonPath::parse(&nested(20)).is_some());
        assert_eq!(JsonPath::parse(&nested(600)), None, "nested too deeply");
    }

    #[test]
    fn exponential_search_is_bounded() {
        let deep = (0..100).fold(json!(1), |inner, _| json!([inner]));
        for step in ["[0,0]", "..[0]"] {
            let path = JsonPath::parse(&format!("{}.absent", step.repeat(50))).expect(step);
            assert_eq!(path.first(&deep), None);
        }
    }

    proptest::proptest! {
        #[test]
        fn evaluation_never_panics(text in "([.]|a|b|\\[|\\]|\\*|[?][(]@|[)]|==|'|:|,|-?[0-2]|\\PC){0,20}") {
            let object = json!({"a": [{"a": 1, "b": "x"}, {"a": [2, 3]}], "b": {"a": null}});
            crate::fuzz::json_path(&text, &object);
        }
    }
}
