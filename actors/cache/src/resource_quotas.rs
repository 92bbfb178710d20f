//! ResourceQuota projection.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::Meta;
use crate::table::Projected;

/// Unparsed quantities by resource name.
type QuantityStrings = BTreeMap<String, String>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResourceQuota {
    pub meta: Arc<Meta>,
    /// `spec.hard`
    pub bounds: QuantityStrings,
    /// `status.hard`: the limits that admission enforces.
    pub enforced: QuantityStrings,
    pub used: QuantityStrings,
}

impl ResourceQuota {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self {
            meta,
            bounds: json::text_map(body, "/spec/hard"),
            enforced: json::text_map(body, "/status/hard"),
            used: json::text_map(body, "/status/used"),
        }
    }

    /// Whether the status reports limits and usage for exactly the resources in `spec.hard`.
    pub fn is_status_current(&self) -> bool {
        self.enforced == self.bounds && self.bounds.keys().eq(self.used.keys())
    }
}

impl Projected for ResourceQuota {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
