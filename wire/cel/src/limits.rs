//! Cost and size limits for CEL expressions. The cost limits and units are those of Kubernetes.

/// The cost limit of one evaluation. This is Kubernetes' per-call limit, which takes about 0.1 seconds there.
pub const EVALUATION_COST_MAX: u64 = 1_000_000;
/// The total cost limit of all expressions for one object, which callers use as their `CostBudget`.
pub const OBJECT_COST_MAX: u64 = 10_000_000;
/// The limit on the estimated cost of one CRD rule.
pub const ESTIMATED_COST_MAX: u64 = 10_000_000;
/// The limit on the total estimated cost of a CRD's rules.
pub const ESTIMATED_CRD_COST_MAX: u64 = 100_000_000;

/// The maximum request size, which bounds every string, list and map that has no limit in its schema.
pub const REQUEST_BYTES_MAX: u64 = 3 * 1024 * 1024;

/// Maximum length of an expression, in bytes.
pub(crate) const SOURCE_BYTES_MAX: usize = 100_000;
/// Maximum nesting depth of an expression. Each level uses stack during parsing, checking and evaluation.
pub(crate) const DEPTH_MAX: u32 = 100;
/// Maximum number of errors reported by one compilation.
pub(crate) const ISSUES_MAX: usize = 100;
/// Maximum length of a string or list that a function creates.
pub(crate) const VALUE_LEN_MAX: usize = 4 * 1024 * 1024;
/// Maximum total size of the values that one evaluation creates, because the cost limit alone does not bound memory.
pub(crate) const ALLOCATED_TOTAL_MAX: usize = 16 * VALUE_LEN_MAX;
/// Maximum size of a compiled regex.
pub(crate) const PATTERN_BYTES_MAX: usize = 1024 * 1024;
