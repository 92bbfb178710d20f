//! An API request, prepared for matching against admission policies and for evaluating their CEL expressions. Objects
//! are converted to the API version of the matching rule.

use std::borrow::Cow;
use std::sync::Arc;

use kactor_json::Value;
use kactor_objects::admission_cel::{AdmissionInput, Authorizer};
use kactor_objects::meta;
use kactor_objects::registry::Kind;

use super::super::call::{AdmissionAttributes, UserAuthorizer};
use super::super::review;
use super::matches::MatchedVersion;
use crate::unset_fields;

pub(super) struct PolicyRequest<'a> {
    pub attributes: &'a AdmissionAttributes<'a>,
    pub object: Option<&'a Value>,
    pub old: Option<&'a Value>,
    pub name: &'a str,
    /// The other versions of the kind.
    pub other_versions: Vec<Arc<Kind>>,
}

/// The CEL variables of a request, except `params`.
pub(super) struct PolicyVariables<'a> {
    request: Value,
    object: Option<Cow<'a, Value>>,
    old: Option<Cow<'a, Value>>,
    namespace: Option<Value>,
}

impl<'a> PolicyRequest<'a> {
    pub fn new(
        attributes: &'a AdmissionAttributes<'a>,
        object: Option<&'a Value>,
        old: Option<&'a Value>,
    ) -> Self {
        let name = attributes.request.resource.name.as_deref();
        let name = name.or_else(|| object.or(old).map(meta::name)).unwrap_or_default();
        Self { attributes, object, old, name, other_versions: attributes.other_versions() }
    }

    /// Returns the request's namespace. For a Namespace, that is its own name.
    pub fn namespace(&self) -> &'a str {
        match self.attributes.is_namespace_request() {
            true => self.name,
            false => self.attributes.request.resource.namespace.as_deref().unwrap_or_default(),
        }
    }

    pub fn authorizer(&self) -> UserAuthorizer<'a> {
        self.attributes.authorizer()
    }

    pub fn variables(&self, version: &MatchedVersion) -> PolicyVariables<'a> {
        let (attributes, equivalent_kind) = (self.attributes, version.equivalent_kind());
        let convert = |it: &'a Value| attributes.convert_to(equivalent_kind, it);
        let (object, old) = (self.object.map(convert), self.old.map(convert));
        PolicyVariables::new(attributes, equivalent_kind.unwrap_or(attributes.kind), object, old)
    }
}

impl<'a> PolicyVariables<'a> {
    /// The objects must already be converted to `kind`.
    pub fn new(
        attributes: &AdmissionAttributes<'_>,
        kind: &Kind,
        object: Option<Cow<'a, Value>>,
        old: Option<Cow<'a, Value>>,
    ) -> Self {
        let [object, old] =
            [object, old].map(|it| it.map(|it| unset_fields::add_for_cel(kind, it)));
        let request = review::request(attributes, kind, object.as_deref(), old.as_deref());
        let namespace = match attributes.is_namespace_request() {
            true => None,
            false => attributes.request.resource.namespace.as_deref(),
        };
        Self { request, object, old, namespace: namespace.and_then(|it| attributes.namespace(it)) }
    }

    pub fn with_params<'s>(
        &'s self,
        params: Option<&'s Value>,
        authorizer: &'s dyn Authorizer,
    ) -> AdmissionInput<'s> {
        AdmissionInput {
            object: self.object.as_deref(),
            old_object: self.old.as_deref(),
            request: &self.request,
            params,
            namespace: self.namespace.as_ref(),
            authorizer,
        }
    }
}
