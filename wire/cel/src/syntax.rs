//! The CEL syntax tree. Macros have their own nodes, so that each is checked, estimated and evaluated directly.

use std::sync::Arc;

use crate::overload::Overload;
use crate::value::Value;

#[derive(Debug)]
pub(crate) struct AstNode {
    /// The byte offset that cel-go reports: the parenthesis of a call, the operator, or the dot of a field.
    pub(crate) offset: usize,
    /// The height of the subtree, including this node. It is bounded, because all passes are recursive.
    pub(crate) depth: u32,
    pub(crate) expression: Expression,
}

#[derive(Debug)]
pub(crate) enum Expression {
    Literal(Value<'static>),
    Identifier(Arc<str>),
    Select {
        operand: Box<AstNode>,
        field: String,
        is_optional: bool,
    },
    Has {
        operand: Box<AstNode>,
        field: String,
    },
    /// `has(variables.replicas)` on a single dotted variable, which is present if it evaluates successfully.
    HasVariable(Arc<str>),
    Call(CallExpr),
    And(Vec<AstNode>),
    Or(Vec<AstNode>),
    Conditional(Box<[AstNode; 3]>),
    List(Vec<ListElement>),
    Map(Vec<MapEntry>),
    /// A message literal in a mutating policy, such as `Object.spec{replicas: 3}`.
    Message {
        name: String,
        fields: Vec<MessageField>,
    },
    Comprehension(Box<Comprehension>),
    /// `cel.bind(name, value, body)`.
    Bind {
        name: Arc<str>,
        value: Box<AstNode>,
        body: Box<AstNode>,
    },
    /// `operand.optMap(name, body)`, or `optFlatMap`, whose body returns an optional.
    OptionalMap {
        name: Arc<str>,
        operand: Box<AstNode>,
        body: Box<AstNode>,
        is_flat: bool,
    },
}

#[derive(Debug)]
pub(crate) struct CallExpr {
    pub(crate) name: String,
    /// The receiver of a method is the first argument.
    pub(crate) arguments: Vec<AstNode>,
    pub(crate) is_method: bool,
    /// The candidates that the type checker found. The run-time types of the arguments select one.
    pub(crate) overloads: Vec<&'static Overload>,
}

#[derive(Debug)]
pub(crate) struct ListElement {
    pub(crate) is_optional: bool,
    pub(crate) value: AstNode,
}

#[derive(Debug)]
pub(crate) struct MapEntry {
    pub(crate) is_optional: bool,
    pub(crate) key: AstNode,
    pub(crate) value: AstNode,
}

#[derive(Debug)]
pub(crate) struct MessageField {
    pub(crate) is_optional: bool,
    pub(crate) name: String,
    pub(crate) value: AstNode,
}

/// A macro that iterates over a list or map.
#[derive(Debug)]
pub(crate) struct Comprehension {
    pub(crate) kind: ComprehensionKind,
    pub(crate) range: AstNode,
    /// A single variable is the list element or map key. With two, the first is the index or key.
    pub(crate) variables: Vec<Arc<str>>,
    /// Elements that fail this filter are skipped.
    pub(crate) condition: Option<AstNode>,
    pub(crate) body: AstNode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ComprehensionKind {
    All,
    Exists,
    ExistsOne,
    Filter,
    /// `map` and `transformList`.
    Map,
    SortBy,
    TransformMap,
    TransformMapEntry,
}
