//! APIService projection: the group version and the Service of the aggregated API server.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiService {
    pub meta: Arc<Meta>,
    /// The raw `spec`, for comparison with the desired one.
    pub spec: Value,
    /// `spec.service`; `None` if the version is served locally.
    pub server: Option<ServiceReference>,
    pub conditions: Vec<Condition>,
}

/// The Service and port of an aggregated API server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceReference {
    pub namespace: String,
    pub name: String,
    pub port: i64,
}

impl ApiService {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let service = json::find(body, "/spec/service").filter(|it| it.is_object());
        let server = service.map(|it| ServiceReference {
            namespace: json::text(it, "/namespace").to_owned(),
            name: json::text(it, "/name").to_owned(),
            port: json::int(it, "/port").unwrap_or(443),
        });
        Self {
            meta,
            spec: body.get("spec").cloned().unwrap_or_default(),
            server,
            conditions: Condition::parse_all(body, "/status/conditions"),
        }
    }

    /// Whether the APIService is backed by this Service.
    pub fn is_backed_by(&self, namespace: &str, service: &str) -> bool {
        self.server.as_ref().is_some_and(|it| it.namespace == namespace && it.name == service)
    }
}

impl Projected for ApiService {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
