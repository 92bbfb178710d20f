//! Queries for data that is not in the cache, such as scale subresources and metrics.
//!
//! The next reconcile receives the results. Only the last plan's results are kept, so a reconcile that lacks one result
//! must repeat all its queries.

use std::fmt;

use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::certificate_requests::SigningRequest;

/// A read request. Empty strings mean unset. Without a resource, it is a discovery request to an aggregated API server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct PlanQuery {
    pub group: String,
    pub version: String,
    pub resource: String,
    pub namespace: String,
    /// Empty for a list request.
    pub name: String,
    pub subresource: String,
    pub label_selector: String,
    /// The label selector for the series of a custom metric.
    pub metric_selector: String,
    /// The JSON body of a review request.
    pub review: String,
    /// A certificate to sign. This goes to the CA instead of the API.
    pub certificate: Option<Box<SigningRequest>>,
}

impl PlanQuery {
    /// A discovery request for an aggregated group version.
    pub fn discovery(group: &str, version: &str) -> Self {
        Self { group: group.to_owned(), version: version.to_owned(), ..Self::default() }
    }

    /// A SubjectAccessReview with this `spec`.
    pub fn access_review(spec: &Value) -> Self {
        let (group, kind) = ("authorization.k8s.io", "SubjectAccessReview");
        let review = json!({"apiVersion": format!("{group}/v1"), "kind": kind, "spec": spec});
        Self {
            group: group.to_owned(),
            version: "v1".to_owned(),
            resource: "subjectaccessreviews".to_owned(),
            review: review.to_string(),
            ..Self::default()
        }
    }

    /// A request for a certificate from the cluster's CA.
    pub fn certificate(request: SigningRequest) -> Self {
        Self { certificate: Some(Box::new(request)), ..Self::default() }
    }

    /// Reads an object's `scale` subresource.
    pub fn scale(target: &Key, version: &str) -> Self {
        Self {
            group: target.group().to_owned(),
            version: version.to_owned(),
            resource: target.resource().to_owned(),
            namespace: target.namespace().to_owned(),
            name: target.name().to_owned(),
            subresource: "scale".to_owned(),
            ..Self::default()
        }
    }
}

/// Formats as `deployments.apps/web/scale` or `pods.metrics.k8s.io?app=web`.
impl fmt::Display for PlanQuery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(request) = &self.certificate {
            return write!(f, "certificate from {}", request.signer);
        }
        if self.resource.is_empty() {
            return write!(f, "discovery of {}/{}", self.group, self.version);
        }
        f.write_str(&self.resource)?;
        if !self.group.is_empty() {
            write!(f, ".{}", self.group)?;
        }
        for part in [&self.name, &self.subresource].into_iter().filter(|it| !it.is_empty()) {
            write!(f, "/{part}")?;
        }
        for selector in [&self.label_selector, &self.metric_selector] {
            if !selector.is_empty() {
                write!(f, "?{selector}")?;
            }
        }
        Ok(())
    }
}
