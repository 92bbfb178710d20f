//! The paths of printer columns: of client-go's JSONPath what leads to one value.
//!
//! Fields, elements, ranges, wildcards, unions, `..` and filters such as `.status.conditions[?(@.type=="Ready")].status`. A table
//! shows the first value that is found, so nothing here makes lists.

use std::cell::Cell;
use std::cmp::Ordering;

use serde_json::Value;

/// Filters hold paths with filters: this bounds how deep, and each level takes stack.
const PATH_BYTES_MAX: usize = 1024;
/// Values that one search looks at: each union and each `..` multiplies them.
const LOOKS_MAX: u32 = 100_000;

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JsonPath(Vec<Step>);

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(String),
    /// All elements of a list, or all values of a map.
    Every,
    /// From the end when negative.
    Element(i64),
    Range {
        from: i64,
        to: Option<i64>,
    },
    Filter(Filter),
    /// `[0,2]`, `['a','b']`.
    Union(Vec<Step>),
    /// `..`: the value itself, then all that is in it.
    Descent,
}

#[derive(Debug, Clone, PartialEq)]
struct Filter {
    left: JsonPath,
    /// Without one the value must be there.
    test: Option<(Comparison, Operand)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

#[derive(Debug, Clone, PartialEq)]
enum Operand {
    Path(JsonPath),
    Literal(Value),
}

impl JsonPath {
    /// Reads `.spec.replicas`; `None` for what is not understood.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() > PATH_BYTES_MAX {
            return None;
        }
        let (mut steps, mut rest) = (Vec::new(), text.trim());
        while !rest.is_empty() {
            if let Some(inner) = rest.strip_prefix('[') {
                let end = closing_bracket(inner)?;
                steps.push(bracket(inner[..end].trim())?);
                rest = &inner[end + 1..];
                continue;
            }
            if let Some(behind) = rest.strip_prefix("..") {
                if behind.is_empty() || behind.starts_with('.') {
                    return None;
                }
                steps.push(Step::Descent);
                rest = &rest[1..];
            }
            rest = rest.strip_prefix('.')?;
            let (name, after) = field(rest);
            rest = after;
            match name.as_str() {
                // `.` alone is the object itself, and `.[0]` means `[0]`.
                "" if rest.is_empty() || rest.starts_with('[') => {}
                "" => return None,
                "*" => steps.push(Step::Every),
                _ => steps.push(Step::Field(name)),
            }
        }
        Some(Self(steps))
    }

    /// The first value that the path leads to.
    pub fn first<'a>(&self, object: &'a Value) -> Option<&'a Value> {
        first(&self.0, object, &Cell::new(LOOKS_MAX))
    }
}

fn first<'a>(steps: &[Step], value: &'a Value, looks: &Cell<u32>) -> Option<&'a Value> {
    match steps.split_first() {
        Some((step, rest)) => first_by(step, rest, value, looks),
        None => Some(value),
    }
}

fn first_by<'a>(
    step: &Step,
    rest: &[Step],
    value: &'a Value,
    looks: &Cell<u32>,
) -> Option<&'a Value> {
    looks.set(looks.get().checked_sub(1)?);
    let onward = |it: &'a Value| first(rest, it, looks);
    match step {
        Step::Field(name) => onward(value.get(name)?),
        Step::Every => parts(value, looks).find_map(onward),
        Step::Element(at) => {
            let items = value.as_array()?;
            onward(items.get(place(*at, items.len())?)?)
        }
        Step::Range { from, to } => {
            let items = value.as_array()?;
            let from = place(*from, items.len())?;
            let to = to.map_or(Some(items.len()), |it| place(it, items.len()))?;
            let items = items.get(from..to.min(items.len()))?.iter();
            items.take_while(|_| looks.get() > 0).find_map(onward)
        }
        Step::Filter(filter) if value.is_array() => {
            parts(value, looks).filter(|it| filter.holds(it, looks)).find_map(onward)
        }
        Step::Filter(_) => None,
        Step::Union(each) => each.iter().find_map(|it| first_by(it, rest, value, looks)),
        Step::Descent => onward(value)
            .or_else(|| parts(value, looks).find_map(|it| first_by(step, rest, it, looks))),
    }
}

/// The elements of a list or the values of a map, each for one look.
fn parts<'a>(value: &'a Value, looks: &Cell<u32>) -> impl Iterator<Item = &'a Value> {
    let of_map = value.as_object().into_iter().flat_map(|it| it.values());
    let all = value.as_array().into_iter().flatten().chain(of_map);
    all.take_while(|_| looks.replace(looks.get().saturating_sub(1)) > 0)
}

/// Where an index that may count from the end points; `None` before the beginning.
fn place(at: i64, len: usize) -> Option<usize> {
    match usize::try_from(at) {
        Ok(at) => Some(at),
        Err(_) => len.checked_sub(usize::try_from(at.unsigned_abs()).ok()?),
    }
}

impl Filter {
    fn parse(text: &str) -> Option<Self> {
        let of_element = |text: &str| JsonPath::parse(text.trim().strip_prefix('@')?);
        let Some(at) = text.find(['!', '<', '>', '=']) else {
            return Some(Self { left: of_element(text)?, test: None });
        };
        let (left, right) = text.split_at(at);
        let signs = [
            ("==", Comparison::Equal),
            ("!=", Comparison::NotEqual),
            ("<=", Comparison::AtMost),
            (">=", Comparison::AtLeast),
            ("<", Comparison::Less),
            (">", Comparison::Greater),
        ];
        let (right, comparison) =
            signs.iter().find_map(|(sign, it)| Some((right.strip_prefix(sign)?.trim(), *it)))?;
        let right = match right.strip_prefix('@') {
            Some(path) => Operand::Path(JsonPath::parse(path)?),
            None => Operand::Literal(literal(right)?),
        };
        Some(Self { left: of_element(left)?, test: Some((comparison, right)) })
    }

    fn holds(&self, element: &Value, looks: &Cell<u32>) -> bool {
        let Some(left) = first(&self.left.0, element, looks) else { return false };
        let Some((comparison, right)) = &self.test else { return true };
        let right = match right {
            Operand::Path(path) => first(&path.0, element, looks),
            Operand::Literal(value) => Some(value),
        };
        let Some(order) = right.and_then(|it| compare(left, it)) else { return false };
        match comparison {
            Comparison::Equal => order.is_eq(),
            Comparison::NotEqual => order.is_ne(),
            Comparison::Less => order.is_lt(),
            Comparison::AtMost => order.is_le(),
            Comparison::Greater => order.is_gt(),
            Comparison::AtLeast => order.is_ge(),
        }
    }
}

/// `None` for values that cannot be compared.
fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::String(left), Value::String(right)) => Some(left.cmp(right)),
        (Value::Bool(left), Value::Bool(right)) => Some(left.cmp(right)),
        (Value::Number(left), Value::Number(right)) => left.as_f64()?.partial_cmp(&right.as_f64()?),
        _ => None,
    }
}

/// A field's name with its escapes undone, and what follows.
fn field(text: &str) -> (String, &str) {
    let (mut name, mut chars) = (String::new(), text.char_indices());
    while let Some((at, it)) = chars.next() {
        match it {
            '\\' => name.extend(chars.next().map(|it| it.1)),
            '.' | ',' | '[' | ']' | '$' | '@' | '{' | '}' | ' ' => return (name, &text[at..]),
            _ => name.push(it),
        }
    }
    (name, "")
}

/// Where the bracket closes that was opened before `text`: not inside of quotes or of other brackets.
fn closing_bracket(text: &str) -> Option<usize> {
    let (mut depth, mut quote) = (0, None);
    for (at, it) in text.char_indices() {
        match (quote, it) {
            (Some(open), _) if open == it => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(it),
            (None, '[') => depth += 1,
            (None, ']') if depth == 0 => return Some(at),
            (None, ']') => depth -= 1,
            _ => {}
        }
    }
    None
}

fn bracket(text: &str) -> Option<Step> {
    if let Some(filter) = text.strip_prefix("?(").and_then(|it| it.strip_suffix(')')) {
        return Filter::parse(filter).map(Step::Filter);
    }
    let is_one_name = quoted(text).is_some_and(|it| !it.contains(['\'', '"']));
    if text.contains(',') && !is_one_name {
        let each: Option<Vec<Step>> = text.split(',').map(|it| bracket(it.trim())).collect();
        return each.map(Step::Union);
    }
    if text == "*" {
        return Some(Step::Every);
    }
    if let Some(name) = quoted(text) {
        return Some(Step::Field(name.to_owned()));
    }
    let Some((from, to)) = text.split_once(':') else {
        return text.parse().ok().map(Step::Element);
    };
    let from = if from.is_empty() { 0 } else { from.parse().ok()? };
    let to = if to.is_empty() { None } else { Some(to.parse().ok()?) };
    Some(Step::Range { from, to })
}

fn literal(text: &str) -> Option<Value> {
    match quoted(text) {
        Some(text) => Some(Value::from(text)),
        None => serde_json::from_str(text).ok().filter(|it: &Value| !it.is_string()),
    }
}

fn quoted(text: &str) -> Option<&str> {
    ['\'', '"'].iter().find_map(|it| text.strip_prefix(*it)?.strip_suffix(*it))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn paths_lead_to_the_first_value() {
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
    fn what_is_not_understood_is_no_path() {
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
        assert_eq!(JsonPath::parse(&nested(600)), None, "too deep for a stack");
    }

    #[test]
    fn a_search_that_branches_without_end_ends() {
        let deep = (0..100).fold(json!(1), |inner, _| json!([inner]));
        for step in ["[0,0]", "..[0]"] {
            let path = JsonPath::parse(&format!("{}.absent", step.repeat(50))).expect(step);
            assert_eq!(path.first(&deep), None);
        }
    }

    proptest::proptest! {
        #[test]
        fn any_path_leads_somewhere_or_nowhere(text in "([.]|a|b|\\[|\\]|\\*|[?][(]@|[)]|==|'|:|,|-?[0-2]|\\PC){0,20}") {
            let object = json!({"a": [{"a": 1, "b": "x"}, {"a": [2, 3]}], "b": {"a": null}});
            crate::fuzz::json_path(&text, &object);
        }
    }
}
