//! Type-checks the CEL macros that bind variables to the contents of a list, a map or an optional.

use std::rc::Rc;
use std::sync::Arc;

use super::{CheckedExpr, TypeChecker};
use crate::checked_type::CheckedType;
use crate::estimate;
use crate::syntax::{AstNode, Comprehension, ComprehensionKind};

impl<'t> TypeChecker<'t> {
    pub(super) fn check_comprehension(
        &mut self,
        comprehension: &mut Comprehension,
    ) -> CheckedExpr<'t> {
        let range = self.check_node(&mut comprehension.range);
        let key_estimate =
            range.estimate.keys().element(1).child_of(&range.estimate, self.root_size);
        let element_estimate = range.estimate.element(1).child_of(&range.estimate, self.root_size);
        let (key, element) = match range.ty.non_null() {
            CheckedType::List(inner) => (CheckedType::Int, (**inner).clone()),
            CheckedType::Map(key, value) if comprehension.kind != ComprehensionKind::SortBy => {
                ((**key).clone(), (**value).clone())
            }
            other if other.is_dynamic() => (CheckedType::Dyn, CheckedType::Dyn),
            other => {
                let detail = "cannot be range of a comprehension (must be list, map, or dynamic)";
                self.error(
                    comprehension.range.offset,
                    format!("expression of type '{other}' {detail}"),
                );
                (CheckedType::Error, CheckedType::Error)
            }
        };
        let is_map = matches!(range.ty.non_null(), CheckedType::Map(..));
        let key_checked = CheckedExpr { ty: key.clone(), estimate: key_estimate };
        let element_checked = CheckedExpr { ty: element, estimate: element_estimate };
        let single_variable = if is_map { key_checked.clone() } else { element_checked.clone() };
        let variables = match comprehension.variables.as_slice() {
            [first] => vec![(first.clone(), single_variable.clone())],
            [first, second] => {
                vec![(first.clone(), key_checked), (second.clone(), element_checked)]
            }
            _ => Vec::new(),
        };
        let (condition, body) = self.with_locals(variables, |it| {
            let condition = comprehension.condition.as_mut().map(|node| {
                let checked = it.check_node(node);
                it.expect_bool(node.offset, &checked.ty);
                checked
            });
            (condition, it.check_node(&mut comprehension.body))
        });
        let ty = match comprehension.kind {
            ComprehensionKind::All
            | ComprehensionKind::Exists
            | ComprehensionKind::ExistsOne
            | ComprehensionKind::Filter => {
                self.expect_bool(comprehension.body.offset, &body.ty);
                match comprehension.kind {
                    ComprehensionKind::Filter => CheckedType::List(Rc::new(single_variable.ty)),
                    _ => CheckedType::Bool,
                }
            }
            ComprehensionKind::SortBy => CheckedType::List(Rc::new(single_variable.ty)),
            ComprehensionKind::Map => CheckedType::List(Rc::new(body.ty.clone())),
            ComprehensionKind::TransformMap => {
                CheckedType::Map(Rc::new(key), Rc::new(body.ty.clone()))
            }
            ComprehensionKind::TransformMapEntry => {
                self.check_map_entry(comprehension.body.offset, &body.ty)
            }
        };
        let condition = condition.map(|it| it.estimate);
        let range = if is_map { range.estimate.keys() } else { range.estimate };
        let estimate = estimate::estimate_comprehension(
            comprehension.kind,
            &range,
            condition.as_ref(),
            &body.estimate,
        );
        CheckedExpr { ty, estimate }
    }

    fn check_map_entry(&mut self, offset: usize, body: &CheckedType<'t>) -> CheckedType<'t> {
        match body.non_null() {
            CheckedType::Map(..) => body.clone(),
            other if other.is_dynamic() => CheckedType::Dyn,
            other => {
                let expected =
                    CheckedType::Map(Rc::new(CheckedType::Dyn), Rc::new(CheckedType::Dyn));
                self.mismatch_error(offset, &expected, other)
            }
        }
    }

    pub(super) fn check_optional_map(
        &mut self,
        (offset, name): (usize, Arc<str>),
        operand: &mut AstNode,
        body: &mut AstNode,
        is_flat: bool,
    ) -> CheckedExpr<'t> {
        let operand = self.check_node(operand);
        let inner = match operand.ty.non_null() {
            CheckedType::Optional(inner) => (**inner).clone(),
            other if other.is_dynamic() => CheckedType::Dyn,
            other => {
                let message = "found no matching overload for 'hasValue' applied to";
                self.error(offset, format!("{message} '{other}.()'"))
            }
        };
        let body_offset = body.offset;
        let variable = CheckedExpr { ty: inner, estimate: operand.estimate.without_path() };
        let body = self.with_locals(vec![(name, variable)], |it| it.check_node(body));
        let ty = match (is_flat, body.ty.non_null()) {
            (false, _) => CheckedType::Optional(Rc::new(body.ty.clone())),
            (true, CheckedType::Optional(_)) => body.ty.clone(),
            (true, other) if other.is_dynamic() => CheckedType::Dyn,
            (true, other) => {
                let expected = CheckedType::Optional(Rc::new(other.clone()));
                self.mismatch_error(body_offset, &expected, other)
            }
        };
        let cost = operand.estimate.cost.saturating_add(body.estimate.cost).saturating_add(3);
        CheckedExpr { ty, estimate: body.estimate.with_cost(cost).without_path() }
    }
}
