//! Static estimation of an expression's worst-case cost, from the sizes that the declared types allow.
//!
//! Each function here estimates one kind of node, and the type checker combines the results. A string, list or map
//! without a bound is assumed to be as large as a request can hold. The estimate follows cel-go as Kubernetes
//! configures it and is never higher, so no CRD that Kubernetes accepts is rejected. It is lower where cel-go loses
//! track of a size, as for `string(self.x)`.

use crate::cost::{ArgumentSize, CostRule, LIST_BASE_COST, MAP_BASE_COST, string_traversal_cost};
use crate::declaration::Type;
use crate::limits::REQUEST_BYTES_MAX;
use crate::overload::{Overload, TypePattern};
use crate::syntax::ComprehensionKind;
use crate::value::Value;

/// The maximum length of a number, timestamp or IP address that is converted to a string.
const SCALAR_STRING_LEN_MAX: u64 = 64;

#[derive(Debug, Clone, Copy)]
pub(crate) struct CostEstimate<'t> {
    pub(crate) cost: u64,
    /// The maximum number of characters or elements.
    pub(crate) size: u64,
    /// The minimum size, which is non-zero only for literals.
    size_min: u64,
    /// The size of the largest element.
    element_size: u64,
    /// The declared type of the value, which gives the sizes of its children.
    declared_type: Option<&'t Type>,
    /// The value of a literal integer, or `u64::MAX` for any other expression.
    literal_number: u64,
    /// Whether cel-go tracks a path from a variable to this value. The results of calls and comprehensions have no
    /// path.
    has_path: bool,
}

/// The element type of a call's first argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ElementClass {
    /// Strings or bytes, whose length adds to the cost.
    Strings,
    Other,
    /// The argument's type is `dyn`.
    Unknown,
}

impl<'t> CostEstimate<'t> {
    pub(crate) fn sized(cost: u64, size: u64) -> Self {
        Self {
            cost,
            size,
            size_min: 0,
            element_size: u64::MAX,
            declared_type: None,
            literal_number: u64::MAX,
            has_path: false,
        }
    }

    pub(crate) fn with_cost(self, cost: u64) -> Self {
        Self { cost, ..self }
    }

    /// The estimate for a variable or field of this type.
    pub(crate) fn declared(cost: u64, ty: &'t Type) -> Self {
        let element_size = size_max(ty.element());
        Self {
            element_size,
            declared_type: Some(ty),
            has_path: true,
            ..Self::sized(cost, size_max(ty))
        }
    }

    pub(crate) fn literal(value: &Value<'_>) -> Self {
        let number = match value {
            Value::Int(it) => u64::try_from(*it).unwrap_or(0),
            _ => u64::MAX,
        };
        Self { size_min: value.size(), literal_number: number, ..Self::sized(0, value.size()) }
    }

    /// The estimate for a field of this value. `cost` is the total cost of reaching it.
    pub(crate) fn field(&self, cost: u64, name: &str) -> Self {
        match self.declared_type.and_then(|it| it.field(name)) {
            Some(ty) => Self::declared(cost, ty),
            None => Self::sized(cost, u64::MAX),
        }
    }

    /// The estimate for a list element or map value.
    pub(crate) fn element(&self, cost: u64) -> Self {
        match self.declared_type {
            Some(ty) => Self::declared(cost, ty.element()),
            None => Self::sized(cost, self.element_size),
        }
    }

    /// Marks this value as a field, element or key of `parent`.
    ///
    /// Kubernetes looks up the size of a value by its path, and skips the first segment because that is normally the
    /// variable. If `parent` has no path, the child's path has only one segment. Nothing remains after skipping it, so
    /// the child gets the size of the root variable, which is 0 for an object. Published CRDs depend on this.
    pub(crate) fn child_of(self, parent: &Self, root_size: u64) -> Self {
        let size = if parent.has_path { self.size } else { self.size.min(root_size) };
        Self { size, has_path: true, ..self }
    }

    pub(crate) fn without_path(self) -> Self {
        Self { has_path: false, ..self }
    }

    /// The keys of a map, as a list. Kubernetes estimates each key as an empty string.
    pub(crate) fn keys(&self) -> Self {
        Self { element_size: 0, ..Self::sized(self.cost, self.size) }
    }

    fn total_element_size(&self) -> u64 {
        self.size.saturating_mul(self.element_size)
    }

    /// The estimate for a value that may be either `self` or `other`.
    pub(crate) fn union(&self, other: &Self, cost: u64) -> Self {
        Self {
            cost,
            size: self.size.max(other.size),
            size_min: self.size_min.min(other.size_min),
            element_size: self.element_size.max(other.element_size),
            declared_type: self.declared_type.filter(|_| other.declared_type.is_some()),
            literal_number: u64::MAX,
            has_path: self.has_path && other.has_path,
        }
    }
}

/// The estimate for a list, map or message literal with these elements.
pub(crate) fn estimate_collection_literal<'t>(
    base_cost: u64,
    elements: &[CostEstimate<'t>],
) -> CostEstimate<'t> {
    let cost = elements.iter().fold(base_cost, |sum, it| sum.saturating_add(it.cost));
    let size = elements.len() as u64;
    let element_size = elements.iter().map(|it| it.size).max().unwrap_or(0);
    CostEstimate { element_size, size_min: size, ..CostEstimate::sized(cost, size) }
}

pub(crate) fn estimate_call<'t>(
    overload: &Overload,
    arguments: &[CostEstimate<'t>],
    elements: ElementClass,
    root_size: u64,
) -> CostEstimate<'t> {
    let estimate = estimate_call_result(overload, arguments, elements);
    match arguments.first() {
        Some(parent) if overload.name == "_[_]" => estimate.child_of(parent, root_size),
        _ => estimate.without_path(),
    }
}

/// The estimated cost of the call itself. This is usually the rule that also gives its run-time cost.
fn call_cost(
    overload: &Overload,
    arguments: &[CostEstimate<'_>],
    sizes: &[ArgumentSize],
    elements: ElementClass,
) -> u64 {
    let size = |index: usize| sizes.get(index).map_or(0, |it| it.size);
    match (overload.name, overload.cost) {
        // Kubernetes has no estimate for these functions and counts 1.
        ("isURL" | "optional.unwrap" | "unwrapOpt", _) => 1,
        ("matches", _) if !overload.is_method => 1,
        ("containsIP", _) => string_traversal_cost(size(1)).saturating_add(4),
        ("containsCIDR", _) => string_traversal_cost(size(1)).saturating_add(6),
        ("slice", _) => slice_len_max(arguments).saturating_add(LIST_BASE_COST + 1),
        (_, CostRule::ValidateFormat) => string_traversal_cost(size(1)).saturating_mul(32),
        (_, CostRule::Traverse) if elements == ElementClass::Other => size(0),
        (_, CostRule::Traverse) if elements == ElementClass::Unknown => {
            string_traversal_cost(size(0))
        }
        (_, cost) => cost.for_sizes(sizes),
    }
}

/// The maximum length of a `slice` result, using literal bounds where present.
fn slice_len_max(arguments: &[CostEstimate<'_>]) -> u64 {
    let [list, start, end] = arguments else { return u64::MAX };
    let start = if start.literal_number == u64::MAX { 0 } else { start.literal_number };
    end.literal_number.min(list.size).saturating_sub(start)
}

fn estimate_call_result<'t>(
    overload: &Overload,
    arguments: &[CostEstimate<'t>],
    elements: ElementClass,
) -> CostEstimate<'t> {
    let sizes: Vec<ArgumentSize> = arguments
        .iter()
        .map(|it| ArgumentSize {
            size: it.size,
            // Elements of size 0 or 1 are assumed to be numbers, which have no characters.
            characters: if it.element_size > 1 { it.total_element_size() } else { 0 },
            number: it.literal_number,
        })
        .collect();
    let arguments_cost = arguments.iter().fold(0_u64, |sum, it| sum.saturating_add(it.cost));
    let cost = arguments_cost.saturating_add(call_cost(overload, arguments, &sizes, elements));
    let Some(first) = arguments.first() else {
        return CostEstimate::sized(cost, result_size(overload));
    };
    let size = |index: usize| sizes.get(index).map_or(0, |it| it.size);
    match overload.name {
        "_[_]" | "_[?_]" | "first" | "last" | "min" | "max" | "sum" => first.element(cost),
        "dyn"
        | "value"
        | "optional.of"
        | "optional.ofNonZeroValue"
        | "sort"
        | "distinct"
        | "reverse" => first.with_cost(cost),
        "or" | "orValue" => first.union(&arguments[1], cost),
        "_+_" => CostEstimate {
            size: size(0).saturating_add(size(1)),
            ..first.union(arguments.get(1).unwrap_or(first), cost)
        },
        "slice" => CostEstimate { size: slice_len_max(arguments), ..first.with_cost(cost) },
        "split" => {
            // A literal limit below 1, which means no limit or no parts, is recorded as 0 and ignored here.
            let limit = arguments.get(2).map(|it| it.literal_number).filter(|it| *it > 0);
            let part_count = size(0).min(limit.unwrap_or(u64::MAX));
            CostEstimate { element_size: size(0), ..CostEstimate::sized(cost, part_count) }
        }
        "find" | "findAll" => {
            CostEstimate { element_size: size(0), ..CostEstimate::sized(cost, size(0)) }
        }
        "lowerAscii" | "upperAscii" | "trim" | "substring" | "url" | "getScheme" | "getHost"
        | "getHostname" | "getPort" | "getEscapedPath" | "getQuery" => {
            CostEstimate::sized(cost, size(0))
        }
        "strings.quote" => CostEstimate::sized(cost, size(0).saturating_mul(2).saturating_add(2)),
        "bytes" => CostEstimate::sized(cost, size(0).saturating_mul(4)),
        "string" if overload.parameters == [TypePattern::Bytes] => {
            CostEstimate::sized(cost, size(0))
        }
        "string" => CostEstimate::sized(cost, size(0).max(SCALAR_STRING_LEN_MAX)),
        "charAt" => CostEstimate::sized(cost, 1),
        "replace" => CostEstimate::sized(cost, replace_len_max(arguments)),
        "join" => {
            let separators = size(0).saturating_sub(1).saturating_mul(size(1));
            CostEstimate::sized(cost, sizes[0].characters.saturating_add(separators))
        }
        "flatten" => CostEstimate::sized(cost, size(0)),
        "lists.range" => {
            CostEstimate { element_size: 1, ..CostEstimate::sized(cost, first.literal_number) }
        }
        _ => CostEstimate::sized(cost, result_size(overload)),
    }
}

fn result_size(overload: &Overload) -> u64 {
    match overload.result {
        TypePattern::Str
        | TypePattern::Bytes
        | TypePattern::List(_)
        | TypePattern::Map(..)
        | TypePattern::Dyn => u64::MAX,
        _ => 1,
    }
}

/// The maximum length of a `replace` result. The shortest search string can occur most often.
fn replace_len_max(arguments: &[CostEstimate<'_>]) -> u64 {
    let [input, old, new, ..] = arguments else { return u64::MAX };
    if old.size_min == 0 {
        let match_count = input.size.saturating_add(1);
        return match_count.saturating_mul(new.size).saturating_add(input.size);
    }
    if new.size <= old.size_min {
        return input.size;
    }
    input.size.div_ceil(old.size_min).saturating_mul(new.size)
}

/// The overhead of a comprehension: its fixed cost and its cost per iteration.
pub(crate) fn loop_overhead(kind: ComprehensionKind) -> (u64, u64) {
    match kind {
        ComprehensionKind::All => (1, 3),
        ComprehensionKind::Exists => (1, 4),
        ComprehensionKind::ExistsOne => (2, 2),
        ComprehensionKind::Filter => (LIST_BASE_COST + 1, LIST_BASE_COST + 3),
        ComprehensionKind::Map => (LIST_BASE_COST + 1, LIST_BASE_COST + 2),
        ComprehensionKind::SortBy => (2 * LIST_BASE_COST + 2, LIST_BASE_COST + 2),
        ComprehensionKind::TransformMap => (MAP_BASE_COST + 1, 3),
        ComprehensionKind::TransformMapEntry => (MAP_BASE_COST + 1, 2),
    }
}

pub(crate) fn estimate_comprehension<'t>(
    kind: ComprehensionKind,
    range: &CostEstimate<'t>,
    condition: Option<&CostEstimate<'t>>,
    body: &CostEstimate<'t>,
) -> CostEstimate<'t> {
    let (fixed, per_iteration) = loop_overhead(kind);
    let step =
        per_iteration.saturating_add(body.cost).saturating_add(condition.map_or(0, |it| it.cost));
    let mut cost = range.size.saturating_mul(step).saturating_add(fixed).saturating_add(range.cost);
    if kind == ComprehensionKind::SortBy {
        cost = cost.saturating_add(range.size.saturating_mul(range.size).saturating_mul(2));
    }
    match kind {
        ComprehensionKind::All | ComprehensionKind::Exists | ComprehensionKind::ExistsOne => {
            CostEstimate::sized(cost, 1)
        }
        ComprehensionKind::Filter | ComprehensionKind::SortBy => {
            range.with_cost(cost).without_path()
        }
        ComprehensionKind::Map
        | ComprehensionKind::TransformMap
        | ComprehensionKind::TransformMapEntry => {
            CostEstimate { element_size: body.size, ..CostEstimate::sized(cost, range.size) }
        }
    }
}

/// The maximum number of characters or elements in a value of this type. Numbers have size 0.
pub(crate) fn size_max(ty: &Type) -> u64 {
    let available = REQUEST_BYTES_MAX - 2; // The quotes or brackets take two bytes.
    match ty {
        Type::AtMost(_, size) => *size,
        Type::Nullable(inner) | Type::Optional(inner) => size_max(inner),
        Type::String | Type::Bytes | Type::Dyn => available,
        Type::Duration | Type::Timestamp => 32,
        Type::List(element) | Type::Set(element) | Type::MapList { element, .. } => {
            available / (bytes_min(element) + 1)
        }
        Type::Map(element) => available / (bytes_min(element) + 6),
        Type::Null
        | Type::Bool
        | Type::Int
        | Type::Uint
        | Type::Double
        | Type::Object { .. }
        | Type::Opaque(_) => 0,
    }
}

/// The minimum serialized size of a value of this type.
pub(crate) fn bytes_min(ty: &Type) -> u64 {
    match ty {
        Type::AtMost(inner, _) | Type::Nullable(inner) | Type::Optional(inner) => bytes_min(inner),
        Type::Bool | Type::Null => 4,
        Type::Int | Type::Uint | Type::Double | Type::Dyn | Type::Opaque(_) => 1,
        Type::Duration => 3,
        Type::Timestamp => 12,
        _ => 2,
    }
}
