//! The values of Kubernetes' CEL authorizer library: a check under construction, and its decision.

use std::fmt;

/// Authorizes the user of the current request, unless the attributes name a service account.
pub trait Authorizer: fmt::Debug + Send + Sync {
    fn decide(&self, attributes: &AuthorizerAttributes) -> AuthorizerDecision;
}

/// The attributes of an authorization check. Those that the expression does not set are empty strings.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthorizerAttributes {
    /// The namespace and name of a service account.
    pub service_account: Option<(String, String)>,
    /// The URL path, for a non-resource request.
    pub path: String,
    pub group: String,
    pub resource: String,
    pub subresource: String,
    pub namespace: String,
    pub name: String,
    pub field_selector: String,
    pub label_selector: String,
    pub verb: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuthorizerDecision {
    pub allowed: bool,
    pub reason: String,
    /// The error that prevented a decision.
    pub error: Option<String>,
}

/// A partially built authorization check.
#[derive(Debug, Clone)]
pub struct AuthorizerCheck<'a> {
    pub(crate) authorizer: &'a dyn Authorizer,
    pub(crate) attributes: AuthorizerAttributes,
    pub(crate) type_name: &'static str,
}

pub(crate) const AUTHORIZER: &str = "kubernetes.authorization.Authorizer";

impl<'a> AuthorizerCheck<'a> {
    pub(crate) fn new(authorizer: &'a dyn Authorizer) -> Self {
        Self { authorizer, attributes: AuthorizerAttributes::default(), type_name: AUTHORIZER }
    }

    pub(crate) fn type_name(&self) -> &'static str {
        self.type_name
    }
}
