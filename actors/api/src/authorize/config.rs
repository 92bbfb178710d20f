//! Parses and validates an `apiserver.config.k8s.io/v1` AuthorizationConfiguration, reporting every error with its
//! field path.
//!
//! Reference: k8s.io/apiserver pkg/apis/apiserver/validation, and v1/defaults.go.

use std::error::Error;
use std::path::Path as FilePath;
use std::sync::Arc;
use std::time::Duration;

use kactor_objects::field_error::{FieldError, FieldPath};
use kactor_objects::names;

use super::chain::{AuthorizerChain, ChainedAuthorizer};
use super::conditions::AuthorizerConditions;
use super::webhook::{AuthorizerFailurePolicy, WebhookAuthorizer};
use crate::config_file::{self, ConfigError, ConfigErrors, ConfigNode};
use crate::go_duration::parse_go_duration;
use crate::webhook_client::WebhookEndpoint;
use crate::webhook_client::reviewer::{ReviewClient, ReviewClientConfig, ReviewVersion};

const TYPES: [&str; 3] = ["Node", "RBAC", "Webhook"];
const WEBHOOK_FIELDS: [&str; 10] = [
    "timeout",
    "authorizedTTL",
    "cacheAuthorizedRequests",
    "unauthorizedTTL",
    "cacheUnauthorizedRequests",
    "subjectAccessReviewVersion",
    "matchConditionSubjectAccessReviewVersion",
    "failurePolicy",
    "connectionInfo",
    "matchConditions",
];
const CONDITIONS_MAX: usize = 64;
const TIMEOUT_MAX: Duration = Duration::from_secs(30);
const AUTHORIZED_TTL: Duration = Duration::from_secs(5 * 60);
const UNAUTHORIZED_TTL: Duration = Duration::from_secs(30);

/// Loads a kubeconfig file.
type KubeconfigLoader<'a> = &'a dyn Fn(&FilePath) -> Result<WebhookEndpoint, Box<dyn Error>>;

impl AuthorizerChain {
    /// Parses a configuration file. `load_kubeconfig` loads each `kubeConfigFile`.
    pub fn parse(text: &str, load_kubeconfig: KubeconfigLoader<'_>) -> Result<Self, ConfigError> {
        let kind = "AuthorizationConfiguration";
        let json = config_file::parse(text, "apiserver.config.k8s.io/v1", kind)?;
        let (root, mut errors) = (ConfigNode::root(&json), ConfigErrors::default());
        root.check_fields(&["apiVersion", "kind", "authorizers"], &mut errors);
        let items = root.items("authorizers", &mut errors);
        if items.is_empty() {
            let detail = "at least one authorization mode must be defined";
            errors.add(FieldError::required(FieldPath::new("authorizers"), detail));
        }
        let mut authorizers = Vec::new();
        for (index, node) in items.iter().enumerate() {
            authorizers.extend(parse_authorizer(
                node,
                &items[..index],
                load_kubeconfig,
                &mut errors,
            ));
        }
        errors.finish(Self { authorizers })
    }
}

/// Parses one authorizer. Returns `None` only after reporting an error.
fn parse_authorizer(
    node: &ConfigNode<'_>,
    previous: &[ConfigNode<'_>],
    load_kubeconfig: KubeconfigLoader<'_>,
    errors: &mut ConfigErrors,
) -> Option<ChainedAuthorizer> {
    node.check_fields(&["type", "name", "webhook"], errors);
    let is_duplicate = |field: &str| previous.iter().any(|it| it.value[field] == node.value[field]);
    let (name, name_path) = (node.string("name", errors), node.path.child("name"));
    if name.is_empty() {
        errors.add(FieldError::required(name_path, ""));
    } else if is_duplicate("name") {
        errors.add(FieldError::duplicate(name_path, name.as_str()));
    } else {
        let invalid = FieldError::each_invalid(&name_path, &name, names::dns1123_subdomain(&name));
        invalid.into_iter().for_each(|it| errors.add(it));
    }
    let (kind, settings) = (one_of(node, "type", &TYPES, errors)?, node.child("webhook"));
    let error = match (kind, settings.value.is_null()) {
        ("Webhook", false) => {
            return parse_webhook(name, &settings, load_kubeconfig, errors)
                .map(ChainedAuthorizer::Webhook);
        }
        ("Webhook", true) => FieldError::required(settings.path, "required when type=Webhook"),
        (_, false) => {
            FieldError::forbidden(settings.path, "may only be specified when type=Webhook")
        }
        _ if is_duplicate("type") => FieldError::duplicate(node.path.child("type"), kind),
        ("Node", _) => return Some(ChainedAuthorizer::Node),
        _ => return Some(ChainedAuthorizer::Rbac),
    };
    errors.add(error);
    None
}

fn parse_webhook(
    name: String,
    node: &ConfigNode<'_>,
    load_kubeconfig: KubeconfigLoader<'_>,
    errors: &mut ConfigErrors,
) -> Option<WebhookAuthorizer> {
    node.check_fields(&WEBHOOK_FIELDS, errors);
    let timeout = parse_duration(node, "timeout", errors);
    if node.child("timeout").value.is_null() {
        errors.add(FieldError::required(node.path.child("timeout"), ""));
    } else if timeout.is_some_and(|it| it.is_zero() || it > TIMEOUT_MAX) {
        let ConfigNode { value, path } = node.child("timeout");
        errors.add(FieldError::invalid(path, value.clone(), "must be > 0s and <= 30s"));
    }
    let mut cache_ttl = |ttl_field: &str, enabled_field: &str, default: Duration| {
        // In Go, 0s is indistinguishable from unset.
        let ttl =
            parse_duration(node, ttl_field, errors).filter(|it| !it.is_zero()).unwrap_or(default);
        if node.boolean(enabled_field, errors) == Some(false) { Duration::ZERO } else { ttl }
    };
    let allowed_ttl = cache_ttl("authorizedTTL", "cacheAuthorizedRequests", AUTHORIZED_TTL);
    let denied_ttl = cache_ttl("unauthorizedTTL", "cacheUnauthorizedRequests", UNAUTHORIZED_TTL);
    let version = one_of(node, "subjectAccessReviewVersion", &ReviewVersion::NAMES, errors);
    let policy = one_of(node, "failurePolicy", &["NoOpinion", "Deny"], errors);
    let conditions = parse_conditions(node, errors);
    let endpoint =
        Arc::new(parse_connection_info(&node.child("connectionInfo"), load_kubeconfig, errors)?);
    Some(WebhookAuthorizer {
        name,
        version: ReviewVersion::parse(version?)?,
        failure_policy: if policy? == "Deny" {
            AuthorizerFailurePolicy::Deny
        } else {
            AuthorizerFailurePolicy::NoOpinion
        },
        conditions,
        reviewer: ReviewClient::new(ReviewClientConfig {
            endpoint,
            timeout: timeout?,
            allowed_ttl,
            denied_ttl,
        }),
    })
}

fn parse_conditions(webhook: &ConfigNode<'_>, errors: &mut ConfigErrors) -> AuthorizerConditions {
    const VERSION: &str = "matchConditionSubjectAccessReviewVersion";
    let items = webhook.items("matchConditions", errors);
    if !items.is_empty() || !webhook.child(VERSION).value.is_null() {
        one_of(webhook, VERSION, &["v1"], errors);
    }
    if items.len() > CONDITIONS_MAX {
        let path = webhook.path.child("matchConditions");
        errors.add(FieldError::too_many(path, items.len(), CONDITIONS_MAX));
    }
    let mut conditions = AuthorizerConditions::default();
    for node in items.iter().take(CONDITIONS_MAX) {
        node.check_fields(&["expression"], errors);
        let (text, path) = (node.string("expression", errors), node.path.child("expression"));
        if text.trim().is_empty() {
            errors.add(FieldError::required(path, ""));
        } else if conditions.contains(&text) {
            errors.add(FieldError::duplicate(path, text));
        } else if let Err(error) = conditions.add(&text) {
            errors.add(FieldError::invalid(path, text, error.to_string()));
        }
    }
    conditions
}

fn parse_connection_info(
    node: &ConfigNode<'_>,
    load_kubeconfig: KubeconfigLoader<'_>,
    errors: &mut ConfigErrors,
) -> Option<WebhookEndpoint> {
    node.check_fields(&["type", "kubeConfigFile"], errors);
    // InClusterConfig is not supported, because the API server does not run in a pod.
    one_of(node, "type", &["KubeConfigFile"], errors)?;
    let (file, path) = (node.string("kubeConfigFile", errors), node.path.child("kubeConfigFile"));
    let detail = match FilePath::new(&file) {
        it if it.is_absolute() => match load_kubeconfig(it) {
            Ok(endpoint) => return Some(endpoint),
            Err(error) => error.to_string(),
        },
        _ => "must be an absolute path".to_owned(),
    };
    errors.add(FieldError::invalid(path, file, detail));
    None
}

/// Reads a required field that must have one of the allowed values.
fn one_of<'w>(
    node: &ConfigNode<'_>,
    field: &str,
    allowed: &[&'w str],
    errors: &mut ConfigErrors,
) -> Option<&'w str> {
    let ConfigNode { value, path } = node.child(field);
    let matched = allowed.iter().copied().find(|it| value.as_str() == Some(it));
    match matched {
        None if value.is_null() => errors.add(FieldError::required(path, allowed.join(" or "))),
        None => errors.add(FieldError::not_supported(path, value.clone(), allowed)),
        Some(_) => {}
    }
    matched
}

fn parse_duration(
    node: &ConfigNode<'_>,
    field: &str,
    errors: &mut ConfigErrors,
) -> Option<Duration> {
    let ConfigNode { value, path } = node.child(field);
    let parsed = value.as_str().and_then(parse_go_duration);
    if parsed.is_none() && !value.is_null() {
        errors.add(FieldError::invalid(path, value.clone(), "must be a duration such as 3s or 5m"));
    }
    parsed
}

#[cfg(test)]
mod tests {
    use super::*;

    const VALID_CONFIG: &str = "apiVersion: apiserver.config.k8s.io/v1
kind: AuthorizationConfiguration
authorizers:
- {type: Node, name: node}
- type: Webhook
  name: authz
  webhook:
    timeout: 3s
    authorizedTTL: 1m30s
    subjectAccessReviewVersion: v1
    matchConditionSubjectAccessReviewVersion: v1
    failurePolicy: Deny
    connectionInfo: {type: KubeConfigFile, kubeConfigFile: /etc/authz}
    matchConditions:
    - expression: has(request.resourceAttributes)
    - expression: request.user != 'joe'
- {type: RBAC, name: rbac}
";

    fn parse_error(text: &str) -> String {
        let load_kubeconfig = |file: &FilePath| match file.to_str() {
            Some("/etc/authz") => Ok(WebhookEndpoint::default()),
            _ => Err("no such file".into()),
        };
        AuthorizerChain::parse(text, &load_kubeconfig)
            .map_or_else(|it| it.to_string(), |_| String::new())
    }

    #[test]
    fn reports_each_error_once_with_field_path() {
        assert_eq!(parse_error(VALID_CONFIG), "");
        assert_eq!(parse_error(&VALID_CONFIG.replace('\n', "\r\n")), "");
        const SECOND_CONDITION: &str = "request.user != 'joe'";
        for (valid, invalid, expected) in [
            ("type: RBAC", "type: ABAC", "authorizers[2].type: Unsupported value: \"ABAC\""),
            ("type: RBAC", "type: Node", "authorizers[2].type: Duplicate"),
            ("type: RBAC", "type: Webhook", "authorizers[2].webhook: Required"),
            ("name: rbac", "name: rbac, webhook: {}", "authorizers[2].webhook: Forbidden"),
            ("name: rbac", "name: node", "authorizers[2].name: Duplicate"),
            ("name: rbac", "name: A_B", "authorizers[2].name: Invalid"),
            (", name: rbac", "", "authorizers[2].name: Required"),
            ("    timeout: 3s\n", "", "authorizers[1].webhook.timeout: Required"),
            ("3s", "31s", "timeout: Invalid value: \"31s\": must be > 0s and <= 30s"),
            ("3s", "0s", "must be > 0s"),
            ("3s", "3", "timeout: Invalid value: 3: must be a duration"),
            ("1m30s", "-1s", "authorizedTTL: Invalid"),
            ("authorizedTTL", "authorisedTTL", "authorisedTTL: Forbidden"),
            (" subjectAccessReviewVersion: v1", " subjectAccessReviewVersion: v2", "Unsupported"),
            ("    matchConditionSubjectAccessReviewVersion: v1\n", "", "Version: Required"),
            ("    failurePolicy: Deny\n", "", "failurePolicy: Required value: NoOpinion or Deny"),
            ("type: KubeConfigFile", "type: InClusterConfig", "connectionInfo.type: Unsupported"),
            ("/etc/authz", "authz", "kubeConfigFile: Invalid value: \"authz\": must be an abs"),
            ("/etc/authz", "/etc/other", "\"/etc/other\": no such file"),
            (
                SECOND_CONDITION,
                "request.user",
                "[1].expression: Invalid value: \"request.user\": must eval",
            ),
            (SECOND_CONDITION, "request.usr == 'a'", "compilation failed"),
            (SECOND_CONDITION, "has(request.resourceAttributes)", "[1].expression: Duplicate"),
            (SECOND_CONDITION, "' '", "[1].expression: Required"),
        ] {
            let actual = parse_error(&VALID_CONFIG.replace(valid, invalid));
            assert!(
                actual.contains(expected) && actual.matches("authorizers[").count() == 1,
                "{actual}"
            );
        }
        let without_authorizers = VALID_CONFIG.split("- {type: Node").next().unwrap();
        assert!(
            parse_error(without_authorizers)
                .starts_with("authorizers: Required value: at least one")
        );
    }
}
