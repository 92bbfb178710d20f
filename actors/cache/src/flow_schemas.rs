//! The FlowSchema fields that the informer cache keeps.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FlowSchema {
    pub meta: Arc<Meta>,
    /// The name of its PriorityLevelConfiguration.
    pub level: String,
    pub conditions: Vec<Condition>,
}

impl FlowSchema {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        Self {
            meta,
            level: json::text(body, "/spec/priorityLevelConfiguration/name").to_owned(),
            conditions: Condition::parse_all(body, "/status/conditions"),
        }
    }
}

impl Projected for FlowSchema {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
