//! Type-checks CEL calls by finding the overloads that match the arguments.

use std::sync::Arc;

use super::{CheckedExpr, TypeChecker};
use crate::checked_type::{CheckedType, TypeVariables};
use crate::estimate::{self, CostEstimate, ElementClass};
use crate::functions::{self, regexes::REGEX_FUNCTIONS};
use crate::parser;
use crate::pattern::CompiledRegex;
use crate::re2;
use crate::syntax::{AstNode, CallExpr, Expression};
use crate::value::{StringValue, Value};

/// Maximum number of precompiled regexes in one expression. Further ones are compiled on use.
const REGEXES_MAX: usize = 100;

impl<'t> TypeChecker<'t> {
    pub(super) fn check_call(&mut self, offset: usize, call: &mut CallExpr) -> CheckedExpr<'t> {
        resolve_namespace(call);
        let mut arguments = Vec::with_capacity(call.arguments.len());
        let is_format = call.is_method && call.name == "format";
        self.format_depth += usize::from(is_format);
        for argument in &mut call.arguments {
            arguments.push(self.check_node(argument));
        }
        self.format_depth -= usize::from(is_format);
        if is_format {
            self.check_format(offset, call);
        }
        let elements = arguments.first().map_or(ElementClass::Other, |it| element_class(&it.ty));
        let estimates: Vec<CostEstimate<'t>> = arguments.iter().map(|it| it.estimate).collect();
        let mut result: Option<CheckedExpr<'t>> = None;
        for overload in functions::overloads(&call.name) {
            let mut type_variables = TypeVariables::default();
            let is_match = overload.is_method == call.is_method
                && overload.parameters.len() == arguments.len()
                && overload
                    .parameters
                    .iter()
                    .zip(&arguments)
                    .all(|(it, argument)| type_variables.match_argument(it, &argument.ty));
            if !is_match {
                continue;
            }
            call.overloads.push(overload);
            let ty = type_variables.substitute(&overload.result);
            let estimate = estimate::estimate_call(overload, &estimates, elements, self.root_size);
            result = Some(match result {
                None => CheckedExpr { ty, estimate },
                // The overload is chosen at run time, so the result type is known only if all candidates agree.
                Some(previous) => CheckedExpr {
                    ty: if previous.ty.to_string() == ty.to_string() {
                        ty
                    } else {
                        CheckedType::Dyn
                    },
                    estimate: previous
                        .estimate
                        .union(&estimate, previous.estimate.cost.max(estimate.cost)),
                },
            });
        }
        match result {
            Some(result) => {
                self.check_availability(offset, call);
                self.check_literal_argument(call);
                result
            }
            None => CheckedExpr {
                ty: self.no_overload_error(offset, call, &arguments),
                estimate: CostEstimate::sized(1, 1),
            },
        }
    }

    fn no_overload_error(
        &mut self,
        offset: usize,
        call: &CallExpr,
        arguments: &[CheckedExpr<'t>],
    ) -> CheckedType<'t> {
        if functions::overloads(&call.name).next().is_none() {
            return self.undeclared_error(offset, &call.name);
        }
        if arguments.iter().any(|it| matches!(it.ty, CheckedType::Error)) {
            return CheckedType::Error;
        }
        let argument_types: Vec<String> = arguments.iter().map(|it| it.ty.to_string()).collect();
        let signature = match argument_types.split_first() {
            Some((target, others)) if call.is_method => format!("{target}.({})", others.join(", ")),
            _ => format!("({})", argument_types.join(", ")),
        };
        let name = &call.name;
        self.error(
            offset,
            format!("found no matching overload for '{name}' applied to '{signature}'"),
        )
    }

    /// Records calls that Kubernetes does not offer in this context, and constant conversions that it would fail to
    /// fold at compile time.
    fn check_availability(&mut self, offset: usize, call: &CallExpr) {
        match (call.name.as_str(), call.arguments.as_slice()) {
            ("sign", _) if call.is_method => self.record_incompatibility(
                offset,
                "found no matching overload for 'sign' applied to 'kubernetes.Quantity.()'",
            ),
            ("jsonpatch.escapeKey", _) if !self.env.has_message("JSONPatch") => {
                self.record_incompatibility(
                    offset,
                    "undeclared reference to 'jsonpatch' (in container '')",
                );
            }
            ("bool" | "int" | "uint" | "double" | "string" | "timestamp", [argument]) => {
                let Expression::Literal(value) = &argument.expression else { return };
                let values = std::slice::from_ref(value);
                let overload = call.overloads.iter().find(|it| it.accepts(values));
                if let Some(Err(error)) = overload.map(|it| (it.run)(values)) {
                    self.record_incompatibility(offset, error.to_string());
                }
            }
            _ => {}
        }
    }

    /// Validates literal regexes, durations and timestamps at compile time.
    fn check_literal_argument(&mut self, call: &mut CallExpr) {
        let name = call.name.as_str();
        let is_regex_function = REGEX_FUNCTIONS.contains(&name);
        let index = usize::from(is_regex_function);
        let Some(argument) = call.arguments.get_mut(index) else { return };
        let Some(text) = literal_text(argument) else { return };
        if is_regex_function && self.regex_count < REGEXES_MAX {
            self.regex_count += 1;
            match CompiledRegex::new(&text) {
                Ok(pattern) => {
                    if re2::check_syntax(&text).is_err() {
                        self.record_incompatibility(
                            argument.offset,
                            format!("invalid {name} argument"),
                        );
                    }
                    let text = StringValue::Regex(Arc::new(pattern));
                    argument.expression = Expression::Literal(Value::String(text));
                }
                Err(_) => {
                    self.error(argument.offset, format!("invalid {name} argument"));
                }
            }
        } else if name == "duration" || name == "timestamp" {
            let values = [Value::text(text)];
            let run = call.overloads.iter().find(|it| it.accepts(&values)).map(|it| it.run);
            if run.is_some_and(|run| run(&values).is_err()) {
                self.error(argument.offset, format!("invalid {name} argument"));
            }
        }
    }
}

fn element_class(ty: &CheckedType<'_>) -> ElementClass {
    match ty.non_null() {
        CheckedType::List(element)
            if matches!(element.non_null(), CheckedType::String | CheckedType::Bytes) =>
        {
            ElementClass::Strings
        }
        other if other.is_dynamic() => ElementClass::Unknown,
        _ => ElementClass::Other,
    }
}

fn literal_text(node: &AstNode) -> Option<String> {
    match &node.expression {
        Expression::Literal(value) => value.as_str().map(str::to_owned),
        _ => None,
    }
}

/// Resolves a namespaced function: `sets.contains(a, b)` is not a method call on `sets`.
fn resolve_namespace(call: &mut CallExpr) {
    if !call.is_method {
        return;
    }
    let Some(path) = call.arguments.first().and_then(parser::dotted_name) else { return };
    let name = format!("{path}.{}", call.name);
    if functions::overloads(&name).next().is_some() {
        call.arguments.remove(0);
        call.name = name;
        call.is_method = false;
    }
}
