//! Parses and validates an `apiserver.config.k8s.io/v1` AuthenticationConfiguration, reporting every error with its
//! field path.
//!
//! Reference: k8s.io/apiserver pkg/apis/apiserver/validation.

use kactor_cel::InvalidExpressionError;
use kactor_objects::field_error::{FieldError, FieldPath};
use kactor_objects::names;
use x509_parser::pem::Pem;

use super::claims::{
    ClaimExpression, ClaimMappings, ClaimSource, ClaimValidationRule, ExpressionInput,
};
use super::keys::{KeyCache, KeySource};
use super::{AuthenticationConfig, OidcIssuer};
use crate::config_file::{self, ConfigError, ConfigErrors, ConfigNode};

const ISSUERS_MAX: usize = 64;
const MATCH_ANY: &str = "MatchAny";
const BOTH_SET: &str = "claim and expression can't both be set";

impl AuthenticationConfig {
    /// Parses a configuration file. No OIDC issuer may have the same URL as `service_account_issuer`.
    pub fn parse(text: &str, service_account_issuer: &str) -> Result<Self, ConfigError> {
        let kind = "AuthenticationConfiguration";
        let json = config_file::parse(text, "apiserver.config.k8s.io/v1", kind)?;
        let (root, mut errors) = (ConfigNode::root(&json), ConfigErrors::default());
        root.check_fields(&["apiVersion", "kind", "jwt", "anonymous"], &mut errors);
        let anonymous_paths = parse_anonymous_paths(&root.child("anonymous"), &mut errors);
        let items = root.items("jwt", &mut errors);
        if items.len() > ISSUERS_MAX {
            errors.add(FieldError::too_many(FieldPath::new("jwt"), items.len(), ISSUERS_MAX));
        }
        let mut issuers: Vec<OidcIssuer> = Vec::new();
        for node in items.iter().take(ISSUERS_MAX) {
            let issuer = parse_jwt_authenticator(node, service_account_issuer, &mut errors);
            let path = node.path.child("issuer");
            if issuers.iter().any(|it| it.url == issuer.url) {
                errors.add(FieldError::duplicate(path.child("url"), issuer.url.as_str()));
            }
            issuers.push(issuer);
        }
        errors.finish(Self { issuers, anonymous_paths })
    }
}

/// Parses the `anonymous` section. Returns the paths that allow anonymous requests, or `None` for all paths.
fn parse_anonymous_paths(node: &ConfigNode<'_>, errors: &mut ConfigErrors) -> Option<Vec<String>> {
    node.check_fields(&["enabled", "conditions"], errors);
    let is_enabled = node.boolean("enabled", errors).unwrap_or(node.value.is_null());
    let mut paths = Vec::new();
    for condition in node.items("conditions", errors) {
        condition.check_fields(&["path"], errors);
        let path = condition.string("path", errors);
        if !path.starts_with('/') {
            let detail = "must be an absolute path, such as /readyz";
            errors.add(FieldError::invalid(condition.path.child("path"), path.as_str(), detail));
        }
        paths.push(path);
    }
    if !is_enabled && !paths.is_empty() {
        let detail = "may only be set if enabled is true";
        errors.add(FieldError::forbidden(node.path.child("conditions"), detail));
    }
    (!is_enabled || !paths.is_empty()).then_some(paths)
}

fn parse_jwt_authenticator(
    node: &ConfigNode<'_>,
    service_account_issuer: &str,
    errors: &mut ConfigErrors,
) -> OidcIssuer {
    let fields = ["issuer", "claimValidationRules", "claimMappings", "userValidationRules"];
    node.check_fields(&fields, errors);
    let issuer_node = node.child("issuer");
    let fields =
        ["url", "discoveryURL", "certificateAuthority", "audiences", "audienceMatchPolicy"];
    issuer_node.check_fields(&fields, errors);
    let url = issuer_node.string("url", errors);
    let url_path = issuer_node.path.child("url");
    match url.as_str() {
        "" => errors.add(FieldError::required(url_path, "")),
        it if it == service_account_issuer => {
            let detail =
                format!("URL must not overlap with disallowed issuers: [{service_account_issuer}]");
            errors.add(FieldError::invalid(url_path, it, detail));
        }
        it => check_url(it, &url_path, errors),
    }
    let mut discovery_url = issuer_node.string("discoveryURL", errors);
    if discovery_url.is_empty() {
        discovery_url = format!("{}/.well-known/openid-configuration", url.trim_end_matches('/'));
    } else {
        let path = issuer_node.path.child("discoveryURL");
        if discovery_url.trim_end_matches('/') == url.trim_end_matches('/') {
            let detail = "discoveryURL must be different from URL";
            errors.add(FieldError::invalid(path.clone(), discovery_url.as_str(), detail));
        }
        check_url(&discovery_url, &path, errors);
    }
    OidcIssuer {
        audiences: parse_audiences(&issuer_node, errors),
        mappings: parse_mappings(node, errors),
        source: KeySource {
            issuer: url.clone(),
            discovery_url,
            ca_bundle: parse_ca_bundle(&issuer_node, errors),
        },
        keys: KeyCache::default(),
        url,
    }
}

fn check_url(url: &str, path: &FieldPath, errors: &mut ConfigErrors) {
    let mut add = |detail: &str| errors.add(FieldError::invalid(path.clone(), url, detail));
    let Some(rest) = url.strip_prefix("https://") else {
        return add("URL scheme must be https");
    };
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if host.is_empty() {
        add("URL must have a host");
    }
    if host.contains('@') {
        add("URL must not contain a username or password");
    }
    if rest.split('#').next().is_some_and(|it| it.contains('?')) {
        add("URL must not contain a query");
    }
    if rest.contains('#') {
        add("URL must not contain a fragment");
    }
}

fn parse_audiences(issuer: &ConfigNode<'_>, errors: &mut ConfigErrors) -> Vec<String> {
    let (audiences, path) = (issuer.strings("audiences", errors), issuer.path.child("audiences"));
    if audiences.is_empty() {
        let detail = format!("at least one {path} is required");
        errors.add(FieldError::required(path, detail));
        return audiences;
    }
    for (index, audience) in audiences.iter().enumerate() {
        if audience.is_empty() {
            errors.add(FieldError::required(path.index(index), ""));
        }
        if audiences[..index].contains(audience) {
            errors.add(FieldError::duplicate(path.index(index), audience.as_str()));
        }
    }
    let policy = issuer.string("audienceMatchPolicy", errors);
    let detail = match audiences.len() {
        _ if policy == MATCH_ANY => return audiences,
        1 if policy.is_empty() => return audiences,
        1 => "audienceMatchPolicy must be empty or MatchAny for single audience",
        _ => "audienceMatchPolicy must be MatchAny for multiple audiences",
    };
    errors.add(FieldError::invalid(issuer.path.child("audienceMatchPolicy"), policy, detail));
    audiences
}

fn parse_ca_bundle(issuer: &ConfigNode<'_>, errors: &mut ConfigErrors) -> Vec<u8> {
    let pem = issuer.string("certificateAuthority", errors).into_bytes();
    let mut blocks = Pem::iter_from_buffer(&pem);
    let has_certificate = blocks.any(|it| it.is_ok_and(|it| it.parse_x509().is_ok()));
    if !pem.is_empty() && !has_certificate {
        let path = issuer.path.child("certificateAuthority");
        let detail = "data does not contain any valid RSA or ECDSA certificates";
        errors.add(FieldError::invalid(path, "<omitted>", detail));
    }
    pem
}

fn parse_mappings(node: &ConfigNode<'_>, errors: &mut ConfigErrors) -> ClaimMappings {
    let mappings = node.child("claimMappings");
    mappings.check_fields(&["username", "groups", "uid", "extra"], errors);
    let username = parse_claim_source(&mappings.child("username"), PrefixField::Supported, errors);
    if username.is_none() {
        let path = mappings.path.child("username");
        errors.add(FieldError::required(path, "claim or expression is required"));
    }
    let placeholder = ClaimSource::Claim { name: String::new(), prefix: String::new() };
    let parsed = ClaimMappings {
        username: username.unwrap_or(placeholder),
        groups: parse_claim_source(&mappings.child("groups"), PrefixField::Supported, errors),
        uid: parse_claim_source(&mappings.child("uid"), PrefixField::Unsupported, errors),
        extra: parse_extra(&mappings, errors),
        claim_rules: parse_rules(node, ExpressionInput::Claims, errors),
        user_rules: parse_rules(node, ExpressionInput::User, errors),
    };
    check_email(&parsed, &mappings.path.child("username.expression"), errors);
    parsed
}

/// Whether a claim mapping supports a `prefix` field.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PrefixField {
    Supported,
    Unsupported,
}

fn parse_claim_source(
    node: &ConfigNode<'_>,
    prefix: PrefixField,
    errors: &mut ConfigErrors,
) -> Option<ClaimSource> {
    let fields = ["claim", "expression", "prefix"];
    node.check_fields(
        if prefix == PrefixField::Supported { &fields[..] } else { &fields[..2] },
        errors,
    );
    let (claim, text) = (node.string("claim", errors), node.string("expression", errors));
    let has_prefix = !node.child("prefix").value.is_null();
    let prefix_path = node.path.child("prefix");
    match (claim.is_empty(), text.is_empty()) {
        (true, true) => None,
        (false, false) => {
            errors.add(FieldError::invalid(node.path.clone(), "", BOTH_SET));
            Some(ClaimSource::Claim { name: claim, prefix: String::new() })
        }
        (false, true) => {
            if prefix == PrefixField::Supported && !has_prefix {
                let detail = "prefix is required when claim is set. It can be set to an empty string to disable prefixing";
                errors.add(FieldError::required(prefix_path, detail));
            }
            Some(ClaimSource::Claim { name: claim, prefix: node.string("prefix", errors) })
        }
        (true, false) => {
            if prefix == PrefixField::Supported && has_prefix {
                let detail = "may not be specified when expression is set";
                let prefix_value = node.string("prefix", errors);
                errors.add(FieldError::invalid(prefix_path, prefix_value, detail));
            }
            let compiled = ClaimExpression::compile(&text, ExpressionInput::Claims);
            let compiled =
                report_compile_error(compiled, &text, node.path.child("expression"), errors);
            // Return a placeholder for an expression that does not compile, so that it is not also reported as missing.
            let placeholder = ClaimSource::Claim { name: String::new(), prefix: String::new() };
            Some(compiled.map_or(placeholder, ClaimSource::Expression))
        }
    }
}

fn report_compile_error(
    compiled: Result<ClaimExpression, InvalidExpressionError>,
    text: &str,
    path: FieldPath,
    errors: &mut ConfigErrors,
) -> Option<ClaimExpression> {
    compiled.map_err(|error| errors.add(FieldError::invalid(path, text, error.to_string()))).ok()
}

fn parse_extra(
    mappings: &ConfigNode<'_>,
    errors: &mut ConfigErrors,
) -> Vec<(String, ClaimExpression)> {
    let mut extra: Vec<(String, ClaimExpression)> = Vec::new();
    for node in mappings.items("extra", errors) {
        node.check_fields(&["key", "valueExpression"], errors);
        let (key, text) = (node.string("key", errors), node.string("valueExpression", errors));
        let (key_path, expression_path) =
            (node.path.child("key"), node.path.child("valueExpression"));
        let domain = key.split_once('/').filter(|(_, path)| !path.is_empty()).map(|it| it.0);
        let is_reserved = |it: &str| {
            ["k8s.io", "kubernetes.io"].iter().any(|suffix| {
                it.strip_suffix(suffix).is_some_and(|it| it.is_empty() || it.ends_with('.'))
            })
        };
        let detail = match domain {
            None => "must be a domain-prefixed path (such as \"acme.io/foo\")",
            Some(_) if key != key.to_lowercase() => "must be lowercase",
            Some(it) if !names::dns1123_subdomain(it).is_empty() => {
                "must start with a valid domain name (such as \"acme.io/foo\")"
            }
            Some(it) if is_reserved(it) => {
                "k8s.io, kubernetes.io and their subdomains are reserved for Kubernetes use"
            }
            Some(_) => "",
        };
        if !detail.is_empty() {
            errors.add(FieldError::invalid(key_path.clone(), key.as_str(), detail));
        }
        if extra.iter().any(|it| it.0 == key) {
            errors.add(FieldError::duplicate(key_path, key.as_str()));
        }
        if text.is_empty() {
            errors.add(FieldError::required(expression_path, ""));
            continue;
        }
        let compiled = ClaimExpression::compile(&text, ExpressionInput::Claims);
        extra.extend(
            report_compile_error(compiled, &text, expression_path, errors).map(|it| (key, it)),
        );
    }
    extra
}

/// Parses `claimValidationRules` or `userValidationRules`. Only the former may have a `claim` field.
fn parse_rules(
    issuer: &ConfigNode<'_>,
    input: ExpressionInput,
    errors: &mut ConfigErrors,
) -> Vec<ClaimValidationRule> {
    let fields = ["expression", "message", "claim", "requiredValue"];
    let (name, fields) = match input {
        ExpressionInput::Claims => ("claimValidationRules", &fields[..]),
        ExpressionInput::User => ("userValidationRules", &fields[..2]),
    };
    let mut rules = Vec::new();
    for node in issuer.items(name, errors) {
        node.check_fields(fields, errors);
        let mut text = |name: &str| node.string(name, errors);
        let (expression, message) = (text("expression"), text("message"));
        let (claim, value) = (text("claim"), text("requiredValue"));
        let conflict = |name: &str, value: &str, other: &str| {
            let detail = format!("may not be specified when {other} is set");
            FieldError::invalid(node.path.child(name), value, detail)
        };
        match (claim.is_empty(), expression.is_empty()) {
            (false, false) => {
                errors.add(FieldError::invalid(node.path.clone(), claim, BOTH_SET));
            }
            (true, true) if input == ExpressionInput::User => {
                errors.add(FieldError::required(node.path.child("expression"), ""));
            }
            (true, true) => {
                let detail = "claim or expression is required";
                errors.add(FieldError::required(node.path.clone(), detail));
            }
            (false, true) => {
                if !message.is_empty() {
                    errors.add(conflict("message", &message, "claim"));
                }
                rules.push(ClaimValidationRule::Claim { name: claim, value });
            }
            (true, false) => {
                if !value.is_empty() {
                    errors.add(conflict("requiredValue", &value, "expression"));
                }
                let compiled = ClaimExpression::compile_rule(&expression, input);
                let compiled = report_compile_error(
                    compiled,
                    &expression,
                    node.path.child("expression"),
                    errors,
                );
                rules.extend(compiled.map(|it| ClaimValidationRule::Expression(it, message)));
            }
        }
    }
    rules
}

/// Requires a check of `email_verified` if the username expression uses the email claim.
fn check_email(parsed: &ClaimMappings, path: &FieldPath, errors: &mut ConfigErrors) {
    let ClaimSource::Expression(username) = &parsed.username else { return };
    let rules = parsed.claim_rules.iter().filter_map(|it| match it {
        ClaimValidationRule::Expression(it, _) => Some(it),
        ClaimValidationRule::Claim { .. } => None,
    });
    let mut expressions = rules.chain(parsed.extra.iter().map(|it| &it.1)).chain([username]);
    if references_claim(username, "email")
        && !expressions.any(|it| references_claim(it, "email_verified"))
    {
        let detail = "claims.email_verified must be used in claimMappings.username.expression or claimMappings.extra[*].valueExpression or claimValidationRules[*].expression when claims.email is used in claimMappings.username.expression";
        errors.add(FieldError::invalid(path.clone(), username.text.as_str(), detail));
    }
}

/// Whether the expression references `claims.CLAIM`.
fn references_claim(expression: &ClaimExpression, claim: &str) -> bool {
    let is_word = |it: char| it.is_ascii_alphanumeric() || it == '_';
    expression.text.split("claims.").skip(1).any(|rest| {
        let name = rest.trim_start_matches('?');
        name.split(|it: char| !is_word(it)).next() == Some(claim)
    })
}

#[cfg(test)]
mod tests;
