//! Checks CEL's `'…'.format([…])` when both operands are literals, because Kubernetes validates the clauses against the
//! list at compile time. `record_incompatibility` records an error that only Kubernetes' compiler would report.

use super::TypeChecker;
use crate::checked_type::CheckedType;
use crate::functions::format::{FormatSegment, FormatSegments, type_error_message};
use crate::syntax::{CallExpr, Expression};

impl TypeChecker<'_> {
    /// Must be called right after the arguments are checked, so that `last_list_types` describes this call's list.
    pub(super) fn check_format(&mut self, offset: usize, call: &CallExpr) {
        let [target, list] = call.arguments.as_slice() else { return };
        let (Expression::Literal(text), Expression::List(elements)) =
            (&target.expression, &list.expression)
        else {
            return;
        };
        let element_types = std::mem::take(&mut self.last_list_types);
        let mut clause_count = 0;
        for segment in FormatSegments::new(text.as_str().unwrap_or_default()) {
            let verb = match segment {
                Ok(FormatSegment::Literal(_)) => continue,
                Ok(FormatSegment::Clause { verb, .. }) => verb,
                Err(error) => return self.record_incompatibility(offset, error.to_string()),
            };
            let Some((element, ty)) =
                elements.get(clause_count).zip(element_types.get(clause_count))
            else {
                return self
                    .record_incompatibility(offset, format!("index {clause_count} out of range"));
            };
            if !accepts(verb, ty.non_null()) {
                let message = type_error_message(verb, &ty.to_string());
                return self.record_incompatibility(element.value.offset, message);
            }
            clause_count += 1;
        }
        if elements.len() > clause_count {
            let counts = format!("expected {clause_count}, got {}", elements.len());
            self.record_incompatibility(
                offset,
                format!("too many arguments supplied to string.format ({counts})"),
            );
        }
    }
}

fn accepts(verb: char, ty: &CheckedType<'_>) -> bool {
    match (verb, ty) {
        (_, CheckedType::Error | CheckedType::Unconstrained | CheckedType::Dyn)
        | ('d' | 'o' | 'b' | 'x' | 'X', CheckedType::Int | CheckedType::Uint)
        | ('b', CheckedType::Bool)
        | ('x' | 'X', CheckedType::String | CheckedType::Bytes)
        | ('f' | 'e', CheckedType::Double | CheckedType::String) => true,
        ('s', ty) => !matches!(
            ty,
            CheckedType::Object(..) | CheckedType::Optional(_) | CheckedType::Opaque(_)
        ),
        _ => false,
    }
}
