//! Access, token and self-subject reviews, which get a response and are never stored.
//!
//! Each returns the posted object with its `status` filled in. Reference: Kubernetes pkg/registry/authorization and
//! pkg/registry/authentication.

use std::sync::Arc;

use kactor_json::{Value, json};
use kactor_objects::json::{entries, get, list, text};
use kactor_objects::registry::Kind;
use kactor_objects::status::Status;
use kactor_rules::rbac::PolicyRule;

use crate::api::Api;
use crate::authorize::attributes::Attributes;
use crate::authorize::privileged_paths;
use crate::request::{GROUP_MASTERS, Request, Resource, User};
use crate::token::TokenError;
use crate::user_info::to_user_info;

mod selectors;

/// Handles a posted review. Returns `None` if the kind is not a review.
pub(crate) async fn review(
    api: &Api,
    request: &Request,
    kind: &Kind,
    review: &Value,
) -> Option<Result<Value, Status>> {
    let user = &request.caller.user;
    let status = match kind.kind {
        "SelfSubjectAccessReview" => access_review(api, request, review, Some(user)).await,
        "SubjectAccessReview" => access_review(api, request, review, None).await,
        "LocalSubjectAccessReview" => {
            let namespace = request.resource.namespace.as_deref().unwrap_or_default();
            if text(review, "spec.resourceAttributes.namespace") == namespace {
                access_review(api, request, review, None).await
            } else {
                Err(Status::bad_request(format!(
                    "spec.resourceAttributes.namespace must match namespace: {namespace}"
                )))
            }
        }
        "SelfSubjectRulesReview" => rules_review(api, review, user),
        "SelfSubjectReview" => Ok(json!({"userInfo": to_user_info(user)})),
        "TokenReview" => token_review(api, request, review).await,
        _ => return None,
    };
    Some(status.map(|status| {
        let mut result = review.clone();
        result["status"] = status;
        result
    }))
}

async fn access_review(
    api: &Api,
    request: &Request,
    review: &Value,
    caller: Option<&User>,
) -> Result<Value, Status> {
    let spec = get(review, "spec");
    let user = match caller {
        Some(user) => user.clone(),
        None => reviewed_user(spec)?,
    };
    let (resource, path) = (get(spec, "resourceAttributes"), get(spec, "nonResourceAttributes"));
    let mut errors = Vec::new();
    let attributes = match (resource.is_object(), path.is_object()) {
        (true, false) => resource_attributes(&user, resource, &mut errors),
        (false, true) => Attributes::path(&user, text(path, "verb"), text(path, "path")),
        _ => {
            return Err(Status::bad_request(
                "exactly one of nonResourceAttributes or resourceAttributes must be specified",
            ));
        }
    };
    let decision = api.authorize_with_webhooks(&attributes, request.deadline).await;
    let mut status = json!({"allowed": decision.is_allowed()});
    if !decision.reason().is_empty() {
        status["reason"] = json!(decision.reason());
    }
    if decision.is_denied() {
        status["denied"] = json!(true);
    }
    let errors: Vec<String> =
        decision.error().map(str::to_owned).into_iter().chain(errors).collect();
    if !errors.is_empty() {
        status["evaluationError"] = json!(errors.join("; "));
    }
    Ok(status)
}

fn reviewed_user(spec: &Value) -> Result<User, Status> {
    let strings = |it: &Value, path: &str| {
        list(it, path).iter().filter_map(Value::as_str).map(str::to_owned).collect::<Vec<_>>()
    };
    let user = User {
        name: text(spec, "user").to_owned(),
        uid: text(spec, "uid").to_owned(),
        groups: strings(spec, "groups"),
        extra: entries(spec, "extra")
            .map(|(key, values)| (key.to_owned(), strings(values, "")))
            .collect(),
    };
    if user.name.is_empty() && user.groups.is_empty() {
        return Err(Status::bad_request("at least one of user or group must be specified"));
    }
    Ok(user)
}

fn resource_attributes(user: &User, requested: &Value, errors: &mut Vec<String>) -> Attributes {
    let optional = |path: &str| Some(text(requested, path).to_owned()).filter(|it| !it.is_empty());
    let resource = Resource {
        group: text(requested, "group").to_owned(),
        version: text(requested, "version").to_owned(),
        resource: text(requested, "resource").to_owned(),
        subresource: optional("subresource"),
        namespace: optional("namespace"),
        name: optional("name"),
    };
    let (fields, labels) = (
        selectors::field_selector(requested, errors),
        selectors::label_selector(requested, errors),
    );
    let attributes = Attributes::new(user, text(requested, "verb"), &resource);
    attributes.with_field_selector(fields.as_deref()).with_label_selector(labels.as_deref())
}

fn rules_review(api: &Api, review: &Value, user: &User) -> Result<Value, Status> {
    let namespace = text(review, "spec.namespace");
    if namespace.is_empty() {
        return Err(Status::bad_request("no namespace on request"));
    }
    let mut rules = match api.authorizer().has_rbac() {
        true => api.authorizer().builtin().with_policy(|it| it.rules_for(user, namespace)),
        false => Vec::new(),
    };
    if user.is_in_group(GROUP_MASTERS) {
        let wildcard = || vec!["*".to_owned()];
        let cluster_admin_rules = [
            PolicyRule {
                verbs: wildcard(),
                api_groups: wildcard(),
                resources: wildcard(),
                ..PolicyRule::default()
            },
            PolicyRule {
                verbs: wildcard(),
                non_resource_urls: wildcard(),
                ..PolicyRule::default()
            },
        ];
        // The cluster-admin role may already contribute these rules.
        let missing: Vec<Arc<PolicyRule>> = cluster_admin_rules
            .into_iter()
            .map(Arc::new)
            .filter(|it| !rules.contains(it))
            .collect();
        rules.extend(missing);
    }
    let (paths, resources): (Vec<&PolicyRule>, Vec<&PolicyRule>) =
        rules.iter().map(|it| &**it).partition(|it| !it.non_resource_urls.is_empty());
    let paths: Vec<Value> = paths
        .into_iter()
        .map(|it| json!({"verbs": it.verbs, "nonResourceURLs": it.non_resource_urls}))
        .collect();
    // A node's permissions depend on its pods and cannot be listed as rules.
    let incomplete = user.node_name().is_some();
    let mut status =
        json!({"resourceRules": resources, "nonResourceRules": paths, "incomplete": incomplete});
    // A rule cannot express an exception to its wildcard.
    if let Some(exception) = privileged_paths::describe_unmatched(&rules) {
        status["evaluationError"] = json!(exception);
    }
    if api.authorizer().has_webhook() {
        status["incomplete"] = json!(true);
        status["evaluationError"] = json!("the rules of an authorization webhook cannot be listed");
    }
    Ok(status)
}

async fn token_review(api: &Api, request: &Request, review: &Value) -> Result<Value, Status> {
    let bearer_token = text(review, "spec.token");
    if bearer_token.is_empty() {
        return Err(Status::bad_request("token is required for TokenReview in authentication"));
    }
    let audiences: Vec<String> = list(review, "spec.audiences")
        .iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect();
    let requested_audiences =
        if audiences.is_empty() { api.config().audiences.clone() } else { audiences };
    match api.authenticate(bearer_token, &requested_audiences, request.deadline).await {
        Ok(verified) => Ok(json!({
            "authenticated": true,
            "user": to_user_info(&verified.user),
            "audiences": verified.audiences,
        })),
        Err(TokenError::Unrecognized) => Ok(json!({"user": {}, "error": "invalid bearer token"})),
        Err(error) => Ok(json!({"user": {}, "error": error.to_string()})),
    }
}
