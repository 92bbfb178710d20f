//! Expands macros: `has`, the comprehensions over lists and maps, `cel.bind` and `optMap`.

use std::sync::Arc;

use super::{new_node, parent_depth};
use crate::error::SourceError;
use crate::syntax::{AstNode, CallExpr, Comprehension, ComprehensionKind, Expression};

/// Each comprehension macro: its name, number of arguments, kind, number of variables, and whether a filter follows the
/// variables.
const COMPREHENSIONS: &[(&str, usize, ComprehensionKind, usize, bool)] = &[
    ("all", 2, ComprehensionKind::All, 1, false),
    ("all", 3, ComprehensionKind::All, 2, false),
    ("exists", 2, ComprehensionKind::Exists, 1, false),
    ("exists", 3, ComprehensionKind::Exists, 2, false),
    ("exists_one", 2, ComprehensionKind::ExistsOne, 1, false),
    ("exists_one", 3, ComprehensionKind::ExistsOne, 2, false),
    ("existsOne", 2, ComprehensionKind::ExistsOne, 1, false),
    ("existsOne", 3, ComprehensionKind::ExistsOne, 2, false),
    ("filter", 2, ComprehensionKind::Filter, 1, false),
    ("map", 2, ComprehensionKind::Map, 1, false),
    ("map", 3, ComprehensionKind::Map, 1, true),
    ("sortBy", 2, ComprehensionKind::SortBy, 1, false),
    ("transformList", 3, ComprehensionKind::Map, 2, false),
    ("transformList", 4, ComprehensionKind::Map, 2, true),
    ("transformMap", 3, ComprehensionKind::TransformMap, 2, false),
    ("transformMap", 4, ComprehensionKind::TransformMap, 2, true),
    ("transformMapEntry", 3, ComprehensionKind::TransformMapEntry, 2, false),
    ("transformMapEntry", 4, ComprehensionKind::TransformMapEntry, 2, true),
];

pub(super) fn expand_call(
    offset: usize,
    target: Option<AstNode>,
    name: String,
    arguments: Vec<AstNode>,
) -> Result<AstNode, SourceError> {
    let Some(target) = target else {
        if name == "has" && arguments.len() == 1 {
            return expand_has(offset, arguments);
        }
        return plain_call(offset, name, arguments, false);
    };
    let is_cel = matches!(&target.expression, Expression::Identifier(it) if &**it == "cel");
    if is_cel && name == "bind" && arguments.len() == 3 {
        return expand_bind(offset, arguments);
    }
    if (name == "optMap" || name == "optFlatMap") && arguments.len() == 2 {
        return expand_optional_map(offset, target, name == "optFlatMap", arguments);
    }
    let entry = COMPREHENSIONS.iter().find(|it| it.0 == name && it.1 == arguments.len());
    if let Some((_, _, kind, variables, has_condition)) = entry {
        return expand_comprehension(
            offset,
            target,
            *kind,
            *variables,
            (*has_condition, arguments),
        );
    }
    let mut with_receiver = vec![target];
    with_receiver.extend(arguments);
    plain_call(offset, name, with_receiver, true)
}

fn plain_call(
    offset: usize,
    name: String,
    arguments: Vec<AstNode>,
    is_method: bool,
) -> Result<AstNode, SourceError> {
    let depth = parent_depth(arguments.iter());
    new_node(
        offset,
        depth,
        Expression::Call(CallExpr { name, arguments, is_method, overloads: Vec::new() }),
    )
}

fn expand_has(offset: usize, mut arguments: Vec<AstNode>) -> Result<AstNode, SourceError> {
    let Some(argument) = arguments.pop() else {
        return Err(SourceError::new(offset, "invalid argument to has() macro"));
    };
    match argument.expression {
        Expression::Select { operand, field, is_optional: false } => {
            new_node(offset, argument.depth, Expression::Has { operand, field })
        }
        _ => Err(SourceError::new(argument.offset, "invalid argument to has() macro")),
    }
}

fn simple_name(node: &AstNode) -> Result<Arc<str>, SourceError> {
    match &node.expression {
        Expression::Identifier(name) => Ok(name.clone()),
        _ => Err(SourceError::new(node.offset, "argument must be a simple name")),
    }
}

fn expand_bind(offset: usize, mut arguments: Vec<AstNode>) -> Result<AstNode, SourceError> {
    let (body, value) = (arguments.pop(), arguments.pop());
    let (Some(body), Some(value), Some(name)) = (body, value, arguments.pop()) else {
        return Err(SourceError::new(offset, "cel.bind() takes a name, a value and an expression"));
    };
    let name = simple_name(&name)?;
    let depth = 1 + body.depth.max(value.depth);
    new_node(offset, depth, Expression::Bind { name, value: Box::new(value), body: Box::new(body) })
}

fn expand_optional_map(
    offset: usize,
    operand: AstNode,
    is_flat: bool,
    mut arguments: Vec<AstNode>,
) -> Result<AstNode, SourceError> {
    let (Some(body), Some(name)) = (arguments.pop(), arguments.pop()) else {
        return Err(SourceError::new(offset, "optMap() takes a name and an expression"));
    };
    let name = simple_name(&name)?;
    let depth = 1 + body.depth.max(operand.depth);
    let (operand, body) = (Box::new(operand), Box::new(body));
    new_node(offset, depth, Expression::OptionalMap { name, operand, body, is_flat })
}

fn expand_comprehension(
    offset: usize,
    range: AstNode,
    kind: ComprehensionKind,
    variable_count: usize,
    (has_condition, mut arguments): (bool, Vec<AstNode>),
) -> Result<AstNode, SourceError> {
    let error = || SourceError::new(offset, "too few arguments");
    let body = arguments.pop().ok_or_else(error)?;
    let condition = if has_condition { Some(arguments.pop().ok_or_else(error)?) } else { None };
    let mut names: Vec<Arc<str>> = Vec::new();
    for argument in arguments.iter().take(variable_count) {
        let name = simple_name(argument)?;
        if names.contains(&name) {
            return Err(SourceError::new(
                argument.offset,
                format!("duplicate variable name: {name}"),
            ));
        }
        names.push(name);
    }
    let depth = parent_depth([&range, &body].into_iter().chain(&condition));
    let comprehension = Comprehension { kind, range, variables: names, condition, body };
    new_node(offset, depth, Expression::Comprehension(Box::new(comprehension)))
}
