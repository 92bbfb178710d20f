//! Validates admission policies and compiles all their expressions, with upstream's messages
//! (pkg/apis/admissionregistration/validation).

use std::collections::BTreeSet;

use kactor_json::Value;

use super::matching;
use crate::admission_cel::ParamsVariable;
use crate::descriptor::split_api_version;
use crate::field_error::{FieldError, FieldPath};
use crate::json;
use crate::match_conditions;
use crate::meta;
use crate::names;
use crate::policy::{ExpressionRole, PolicyCompiler};

const ANNOTATIONS_MAX: usize = 20;
const ANNOTATION_EXPRESSION_BYTES_MAX: usize = 5 * 1024;
const REASONS: &[&str] = &["Forbidden", "Invalid", "RequestEntityTooLarge"];
const PATCH_TYPES: &[&str] = &["ApplyConfiguration", "JSONPatch"];

pub(super) fn validate_validating(policy: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(policy, "spec"), FieldPath::new("spec"));
    let mut compiler = PolicyCompiler::new(spec);
    let mut errors = validate(spec, &compiler, &path);
    let (validations_path, annotations_path) =
        (path.child("validations"), path.child("auditAnnotations"));
    if json::list(spec, "validations").is_empty() && json::list(spec, "auditAnnotations").is_empty()
    {
        let detail = "validations or auditAnnotations must contain at least one item";
        errors.push(FieldError::required(validations_path, detail));
        errors.push(FieldError::required(annotations_path, detail));
        return errors;
    }
    for (index, it) in json::list(spec, "validations").iter().enumerate() {
        errors.extend(validate_validation(it, &mut compiler, &validations_path.index(index)));
    }
    let audit_annotations = json::list(spec, "auditAnnotations");
    if audit_annotations.len() > ANNOTATIONS_MAX {
        let detail = format!("must not have more than {ANNOTATIONS_MAX} auditAnnotations");
        errors.push(FieldError::invalid(
            annotations_path.clone(),
            audit_annotations.to_vec(),
            detail,
        ));
    }
    let mut seen = BTreeSet::new();
    for (index, it) in audit_annotations.iter().enumerate() {
        let (path, key) = (annotations_path.index(index), json::text(it, "key"));
        let name = format!("{}/{key}", meta::name(policy));
        let messages = names::qualified_name(&name);
        errors.extend(FieldError::each_invalid(&path.child("key"), &name, messages));
        errors.extend(validate_annotation(it, &mut compiler, &path.child("valueExpression")));
        if !seen.insert(key) {
            errors.push(FieldError::duplicate(path.child("key"), key));
        }
    }
    errors
}

pub(super) fn validate_mutating(policy: &Value) -> Vec<FieldError> {
    let (spec, path) = (json::get(policy, "spec"), FieldPath::new("spec"));
    let mut compiler = PolicyCompiler::new(spec);
    let mut errors = validate(spec, &compiler, &path);
    let match_constraints = json::get(spec, "matchConstraints");
    errors.extend(matching::validate_mutating_operations(
        match_constraints,
        &path.child("matchConstraints"),
    ));
    let (mutations, mutations_path) = (json::list(spec, "mutations"), path.child("mutations"));
    if mutations.is_empty() {
        let detail = "mutations must contain at least one item";
        errors.push(FieldError::required(mutations_path.clone(), detail));
    }
    for (index, it) in mutations.iter().enumerate() {
        errors.extend(validate_mutation(it, &mut compiler, &mutations_path.index(index)));
    }
    let reinvocation_path = path.child("reinvocationPolicy");
    match json::text(spec, "reinvocationPolicy") {
        "" => errors.push(FieldError::required(reinvocation_path, "")),
        "IfNeeded" | "Never" => {}
        other => {
            let supported = ["IfNeeded", "Never"];
            errors.push(FieldError::not_supported(reinvocation_path, other, &supported));
        }
    }
    errors
}

/// Validates the fields that validating and mutating policies share.
fn validate(spec: &Value, compiler: &PolicyCompiler, path: &FieldPath) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (policy, supported) = (json::text(spec, "failurePolicy"), ["Fail", "Ignore"]);
    if !supported.contains(&policy) {
        errors.push(FieldError::not_supported(path.child("failurePolicy"), policy, &supported));
    }
    errors.extend(validate_param_kind(json::get(spec, "paramKind"), &path.child("paramKind")));
    let (match_constraints, matches_path) =
        (json::get(spec, "matchConstraints"), path.child("matchConstraints"));
    errors.extend(matching::validate(match_constraints, &matches_path));
    if match_constraints.is_null() {
        errors.push(FieldError::required(matches_path, ""));
    } else if json::list(match_constraints, "resourceRules").is_empty() {
        errors.push(FieldError::required(matches_path.child("resourceRules"), ""));
    }
    let (conditions, params) =
        (json::list(spec, "matchConditions"), ParamsVariable::for_policy(spec));
    let conditions_path = path.child("matchConditions");
    errors.extend(match_conditions::validate(conditions, params, &conditions_path));
    for (index, it) in json::list(spec, "variables").iter().enumerate() {
        let path = path.child("variables").index(index);
        let (name, name_path) = (json::text(it, "name"), path.child("name"));
        if name.trim().is_empty() {
            errors.push(FieldError::required(name_path, "name is not specified"));
        } else if !is_identifier(name) {
            let detail = "name is not a valid CEL identifier";
            errors.push(FieldError::invalid(name_path, name, detail));
        }
        let (text, expression_path) = (json::text(it, "expression"), path.child("expression"));
        if text.trim().is_empty() {
            errors.push(FieldError::required(expression_path, "expression is not specified"));
        } else if let Some(error) = compiler.variable_error(index) {
            errors.push(FieldError::invalid(expression_path, text, error.to_string()));
        }
    }
    errors
}

fn is_identifier(name: &str) -> bool {
    let is_word = |it: char| it.is_ascii_alphanumeric() || it == '_';
    name.chars().all(is_word)
        && !name.starts_with(|it: char| it.is_ascii_digit())
        && !kactor_cel::is_reserved(name)
}

fn validate_param_kind(kind: &Value, path: &FieldPath) -> Vec<FieldError> {
    if kind.is_null() {
        return Vec::new();
    }
    let mut errors = Vec::new();
    let (api_version, version_path) = (json::text(kind, "apiVersion"), path.child("apiVersion"));
    let (group, version) = split_api_version(api_version);
    let mut messages: Vec<(&str, String)> = Vec::new();
    if api_version.is_empty() {
        errors.push(FieldError::required(version_path.clone(), ""));
    } else if version.contains('/') {
        messages.push((api_version, format!("unexpected GroupVersion string: {api_version}")));
    } else {
        if !group.is_empty() {
            messages.push((group, names::dns1123_subdomain(group).join(",")));
        }
        messages.push(match version {
            "" => (api_version, "version must be specified".to_owned()),
            _ => (version, names::dns1035_label(version).join(",")),
        });
    }
    let messages = messages.into_iter().filter(|(_, detail)| !detail.is_empty());
    errors.extend(
        messages.map(|(text, detail)| FieldError::invalid(version_path.clone(), text, detail)),
    );
    let (name, name_path) = (json::text(kind, "kind"), path.child("kind"));
    let messages = names::dns1035_label(&name.to_ascii_lowercase());
    if name.is_empty() {
        errors.push(FieldError::required(name_path, ""));
    } else if !messages.is_empty() {
        let detail =
            format!("may have mixed case, but should otherwise match: {}", messages.join(","));
        errors.push(FieldError::invalid(name_path, name, detail));
    }
    errors
}

/// Compiles a non-empty expression and returns its error, if any.
fn compile_error(
    text: &str,
    role: ExpressionRole,
    compiler: &mut PolicyCompiler,
    path: FieldPath,
) -> Option<FieldError> {
    let expression = compiler.compile(text, role);
    expression.error().map(|error| FieldError::invalid(path, text, error.to_string()))
}

fn validate_validation(
    validation: &Value,
    compiler: &mut PolicyCompiler,
    path: &FieldPath,
) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let (text, expression_path) = (json::text(validation, "expression"), path.child("expression"));
    match text.trim() {
        "" => errors.push(FieldError::required(expression_path, "expression is not specified")),
        _ => errors.extend(compile_error(
            text,
            ExpressionRole::Validation,
            compiler,
            expression_path,
        )),
    }
    let (text, expression_path) =
        (json::text(validation, "messageExpression"), path.child("messageExpression"));
    match text.trim() {
        "" if text.is_empty() => {}
        "" => errors.push(FieldError::invalid(
            expression_path,
            text,
            "must be non-empty if specified",
        )),
        _ => errors.extend(compile_error(text, ExpressionRole::Message, compiler, expression_path)),
    }
    let (message, message_path) = (json::text(validation, "message"), path.child("message"));
    let detail = match message.trim() {
        "" if !message.is_empty() => "message must be non-empty if specified",
        text if text.contains(['\n', '\r']) => "message must not contain line breaks",
        _ => "",
    };
    if !detail.is_empty() {
        errors.push(FieldError::invalid(message_path, message, detail));
    }
    errors.extend(FieldError::check_enum(validation, "reason", path, REASONS));
    errors
}

fn validate_annotation(
    annotation: &Value,
    compiler: &mut PolicyCompiler,
    path: &FieldPath,
) -> Option<FieldError> {
    match json::text(annotation, "valueExpression").trim() {
        "" => Some(FieldError::required(path.clone(), "valueExpression is not specified")),
        text if text.len() > ANNOTATION_EXPRESSION_BYTES_MAX => {
            let detail =
                format!("must not exceed {ANNOTATION_EXPRESSION_BYTES_MAX} bytes in length");
            Some(FieldError::required(path.clone(), detail))
        }
        text => compile_error(text, ExpressionRole::Annotation, compiler, path.clone()),
    }
}

fn validate_mutation(
    mutation: &Value,
    compiler: &mut PolicyCompiler,
    path: &FieldPath,
) -> Vec<FieldError> {
    let patch_type = json::text(mutation, "patchType");
    let (field, other_field, role) = match patch_type {
        "JSONPatch" => ("jsonPatch", "applyConfiguration", ExpressionRole::JsonPatch),
        "ApplyConfiguration" => {
            ("applyConfiguration", "jsonPatch", ExpressionRole::ApplyConfiguration)
        }
        "" => return vec![FieldError::required(path.child("patchType"), "")],
        _ => {
            return vec![FieldError::not_supported(
                path.child("patchType"),
                patch_type,
                PATCH_TYPES,
            )];
        }
    };
    let mut errors = Vec::new();
    let expression_path = path.child(field).child("expression");
    let (patch, text) =
        (json::get(mutation, field), json::text(json::get(mutation, field), "expression").trim());
    if patch.is_null() {
        let detail = format!("must be specified when patchType is {patch_type}");
        errors.push(FieldError::required(path.child(field), detail));
    } else if text.is_empty() {
        errors.push(FieldError::required(expression_path, ""));
    } else {
        errors.extend(compile_error(text, role, compiler, expression_path));
    }
    if !json::get(mutation, other_field).is_null() {
        let detail = format!("must not be specified when patchType is {patch_type}");
        errors.push(FieldError::invalid(
            path.child(other_field),
            format!("{{{other_field}}}"),
            detail,
        ));
    }
    errors
}
