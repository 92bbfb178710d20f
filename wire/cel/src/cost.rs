//! The cost of a call as a function of its argument sizes. The same rule gives the static estimate and the run-time
//! charge.
//!
//! Units and factors are those of cel-go and Kubernetes: reading ten characters costs as much as one simple operation.

use crate::limits::EVALUATION_COST_MAX;
use crate::value::{StringValue, Value, count_nested};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CostRule {
    One,
    Fixed(u64),
    /// The length of the argument at this index, times a factor.
    StringLength(usize, u64),
    /// The length of the shorter of two arguments.
    ShorterLength,
    /// The combined length of two arguments.
    Concat,
    /// The product of the lengths of two strings.
    Contains,
    /// A regex search, assuming about four pattern characters per state.
    Regex,
    /// The number of elements in the argument at this index.
    ElementCount(usize),
    /// The number of elements in a list, plus their characters.
    Traverse,
    /// Creating a list from another list.
    CopyList,
    /// Creating a list whose length is the argument.
    RangeList,
    /// Comparing every pair of elements in a list.
    Quadratic,
    /// Comparing every element of one list with every element of another, times a factor.
    CrossProduct(u64),
    /// The length of all strings in a list, plus the separators.
    Join,
    /// Parsing a selector into requirements.
    Selector,
    /// Matching a named format's regex.
    ValidateFormat,
}

/// The base cost of creating a list, a map or a message.
pub(crate) const LIST_BASE_COST: u64 = 10;
pub(crate) const MAP_BASE_COST: u64 = 30;
pub(crate) const MESSAGE_BASE_COST: u64 = 40;

/// The cost per character of a non-literal regex. Upstream recompiles it on every call without charging for that.
const REGEX_COMPILE_COST: u64 = 10;

/// The number of nested values that a comparison may visit per cost unit. Upstream charges lists and maps by length
/// only, regardless of their contents.
const NESTED_VALUES_PER_UNIT: u64 = 16;
/// Comparing this many nested values uses up the cost limit of an evaluation.
const NESTED_VALUES_MAX: u64 = EVALUATION_COST_MAX * NESTED_VALUES_PER_UNIT;

/// The size of one argument.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ArgumentSize {
    pub(crate) size: u64,
    /// The total length of the strings in a list.
    pub(crate) characters: u64,
    /// The value of an integer argument.
    pub(crate) number: u64,
}

pub(crate) fn string_traversal_cost(size: u64) -> u64 {
    size.div_ceil(10)
}

impl CostRule {
    pub(crate) fn for_sizes(self, sizes: &[ArgumentSize]) -> u64 {
        let argument = |index: usize| sizes.get(index).copied().unwrap_or_default();
        let size = |index: usize| argument(index).size;
        match self {
            CostRule::One => 1,
            CostRule::Fixed(cost) => cost,
            CostRule::StringLength(index, factor) => {
                string_traversal_cost(size(index).saturating_mul(factor))
            }
            CostRule::ShorterLength => string_traversal_cost(size(0).min(size(1))),
            CostRule::Concat => string_traversal_cost(size(0).saturating_add(size(1))),
            CostRule::Contains => {
                string_traversal_cost(size(0)).saturating_mul(string_traversal_cost(size(1)))
            }
            CostRule::Regex => {
                string_traversal_cost(size(0).saturating_add(1)).saturating_mul(size(1).div_ceil(4))
            }
            CostRule::ElementCount(index) => size(index),
            CostRule::Traverse => {
                size(0).saturating_add(string_traversal_cost(argument(0).characters))
            }
            CostRule::CopyList => size(0).saturating_add(LIST_BASE_COST + 1),
            CostRule::RangeList => argument(0).number.saturating_add(LIST_BASE_COST + 1),
            CostRule::Quadratic => {
                size(0).saturating_mul(size(0)).saturating_mul(2).saturating_add(LIST_BASE_COST + 1)
            }
            CostRule::CrossProduct(factor) => {
                size(0).saturating_mul(size(1)).saturating_mul(factor).saturating_add(1)
            }
            CostRule::Join => {
                let separators = size(0).saturating_sub(1).saturating_mul(size(1));
                string_traversal_cost(argument(0).characters.saturating_add(separators))
            }
            CostRule::Selector => {
                let requirements =
                    size(1).div_ceil(2).saturating_mul(LIST_BASE_COST + MESSAGE_BASE_COST);
                requirements
                    .saturating_add(string_traversal_cost(size(1)))
                    .saturating_add(LIST_BASE_COST)
            }
            CostRule::ValidateFormat => {
                string_traversal_cost(size(1).saturating_add(1)).saturating_mul(16)
            }
        }
    }

    /// The run-time cost of the call with these arguments.
    pub(crate) fn for_values(self, arguments: &[Value<'_>]) -> u64 {
        if self == CostRule::One {
            return 1; // No need to measure the arguments.
        }
        let needs_characters = matches!(self, CostRule::Traverse | CostRule::Join);
        let measure = |value: &Value<'_>| ArgumentSize {
            size: value.size(),
            characters: if needs_characters { total_string_len(value) } else { 0 },
            number: match value {
                Value::Int(it) => u64::try_from(*it).unwrap_or(0),
                _ => 0,
            },
        };
        let sizes: Vec<ArgumentSize> = arguments.iter().map(measure).collect();
        let compile_cost = match arguments.get(1) {
            Some(Value::String(StringValue::Regex(_))) | None => 0,
            Some(_) if self != CostRule::Regex => 0,
            Some(pattern) => pattern.size().saturating_mul(REGEX_COMPILE_COST),
        };
        self.for_sizes(&sizes)
            .saturating_add(compile_cost)
            .saturating_add(self.nested_comparison_cost(arguments))
    }

    /// The extra cost of comparing nested values. Values can be shared, so a short expression can build an
    /// exponentially large tree.
    fn nested_comparison_cost(self, arguments: &[Value<'_>]) -> u64 {
        let size = |index: usize| arguments.get(index).map_or(0, Value::size);
        let factor = match self {
            CostRule::ShorterLength | CostRule::ElementCount(_) | CostRule::Traverse => 1,
            CostRule::Quadratic => size(0),
            CostRule::CrossProduct(factor) => size(0).max(size(1)).saturating_mul(factor),
            _ => return 0,
        };
        count_nested(arguments, NESTED_VALUES_MAX).saturating_mul(factor) / NESTED_VALUES_PER_UNIT
    }
}

fn total_string_len(value: &Value<'_>) -> u64 {
    let Value::List(list) = value else { return 0 };
    let elements = (0..list.len()).filter_map(|index| list.get(index).ok());
    elements.filter(|it| it.as_str().is_some()).map(|it| it.size()).sum()
}
