//! Kubernetes' authorizer library: `authorizer.group('apps').resource('deployments').check('create').allowed()`.
//!
//! This module builds the request attributes; the caller's `Authorizer` makes the decision.

use std::sync::Arc;

use crate::cost::CostRule;
use crate::error::EvaluateError;
use crate::overload::TypePattern::{Bool, Opaque, Str};
use crate::overload::{Overload, TypePattern, method, string_arg};
use crate::value::authorizer::{
    AUTHORIZER, AuthorizerAttributes, AuthorizerCheck, AuthorizerDecision,
};
use crate::value::{EvalResult, Value};

const PATH_CHECK: &str = "kubernetes.authorization.PathCheck";
const GROUP_CHECK: &str = "kubernetes.authorization.GroupCheck";
const RESOURCE_CHECK: &str = "kubernetes.authorization.ResourceCheck";
const RESOURCE: TypePattern = Opaque(RESOURCE_CHECK);
const DECISION: TypePattern = Opaque("kubernetes.authorization.Decision");

/// The cost of an authorization check. The cost limit of one evaluation allows two checks.
const CHECK_COST: CostRule = CostRule::Fixed(350_000);

pub(super) const FUNCTIONS: &[Overload] = &[
    method(
        "serviceAccount",
        &[Opaque(AUTHORIZER), Str, Str],
        Opaque(AUTHORIZER),
        CostRule::One,
        |it| {
            let account = (string_arg(it, 1)?.to_owned(), string_arg(it, 2)?.to_owned());
            with_attribute(it, AUTHORIZER, |attributes, _| {
                attributes.service_account = Some(account.clone())
            })
        },
    ),
    method("path", &[Opaque(AUTHORIZER), Str], Opaque(PATH_CHECK), CostRule::One, |it| {
        with_attribute(it, PATH_CHECK, |attributes, text| attributes.path = text)
    }),
    method("group", &[Opaque(AUTHORIZER), Str], Opaque(GROUP_CHECK), CostRule::One, |it| {
        with_attribute(it, GROUP_CHECK, |attributes, text| attributes.group = text)
    }),
    method("resource", &[Opaque(GROUP_CHECK), Str], RESOURCE, CostRule::One, |it| {
        with_attribute(it, RESOURCE_CHECK, |attributes, text| attributes.resource = text)
    }),
    method("subresource", &[RESOURCE, Str], RESOURCE, CostRule::One, |it| {
        with_attribute(it, RESOURCE_CHECK, |attributes, text| attributes.subresource = text)
    }),
    method("namespace", &[RESOURCE, Str], RESOURCE, CostRule::One, |it| {
        with_attribute(it, RESOURCE_CHECK, |attributes, text| attributes.namespace = text)
    }),
    method("name", &[RESOURCE, Str], RESOURCE, CostRule::One, |it| {
        with_attribute(it, RESOURCE_CHECK, |attributes, text| attributes.name = text)
    }),
    method("fieldSelector", &[RESOURCE, Str], RESOURCE, CostRule::Selector, |it| {
        with_attribute(it, RESOURCE_CHECK, |attributes, text| attributes.field_selector = text)
    }),
    method("labelSelector", &[RESOURCE, Str], RESOURCE, CostRule::Selector, |it| {
        with_attribute(it, RESOURCE_CHECK, |attributes, text| attributes.label_selector = text)
    }),
    method("check", &[Opaque(PATH_CHECK), Str], DECISION, CHECK_COST, run_check),
    method("check", &[RESOURCE, Str], DECISION, CHECK_COST, run_check),
    method("allowed", &[DECISION], Bool, CostRule::One, |it| {
        Ok(Value::Bool(decision_arg(it)?.allowed))
    }),
    method("reason", &[DECISION], Str, CostRule::One, |it| {
        Ok(Value::text(decision_arg(it)?.reason.as_str()))
    }),
    method("errored", &[DECISION], Bool, CostRule::One, |it| {
        Ok(Value::Bool(decision_arg(it)?.error.is_some()))
    }),
    method("error", &[DECISION], Str, CostRule::One, |it| {
        Ok(Value::text(decision_arg(it)?.error.as_deref().unwrap_or_default()))
    }),
];

/// Returns a copy of the check with one more attribute set.
fn with_attribute<'a>(
    args: &[Value<'a>],
    type_name: &'static str,
    set: impl Fn(&mut AuthorizerAttributes, String),
) -> EvalResult<'a> {
    let Some(Value::AuthorizerCheck(check)) = args.first() else {
        return Err(EvaluateError::no_overload());
    };
    let mut check = AuthorizerCheck::clone(check);
    check.type_name = type_name;
    set(&mut check.attributes, string_arg(args, 1)?.to_owned());
    Ok(Value::AuthorizerCheck(Arc::new(check)))
}

fn run_check<'a>(args: &[Value<'a>]) -> EvalResult<'a> {
    let Some(Value::AuthorizerCheck(check)) = args.first() else {
        return Err(EvaluateError::no_overload());
    };
    let attributes =
        AuthorizerAttributes { verb: string_arg(args, 1)?.to_owned(), ..check.attributes.clone() };
    Ok(Value::AuthorizerDecision(Arc::new(check.authorizer.decide(&attributes))))
}

fn decision_arg<'v>(args: &'v [Value<'_>]) -> Result<&'v AuthorizerDecision, EvaluateError> {
    match args.first() {
        Some(Value::AuthorizerDecision(it)) => Ok(it),
        _ => Err(EvaluateError::no_overload()),
    }
}
