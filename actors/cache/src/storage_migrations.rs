//! StorageVersionMigration projection: the resource to migrate, and the progress.

use std::sync::Arc;

use kactor_protocol::Revision;
use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StorageVersionMigration {
    pub meta: Arc<Meta>,
    pub group: String,
    pub resource: String,
    /// `status.resourceVersion`: objects that were written after it need no migration.
    pub started_at: Option<Revision>,
    pub conditions: Vec<Condition>,
}

impl StorageVersionMigration {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let version = json::opt_text(body, "/status/resourceVersion");
        Self {
            meta,
            group: json::text(body, "/spec/resource/group").to_owned(),
            resource: json::text(body, "/spec/resource/resource").to_owned(),
            started_at: version.map(|it| Revision(it.parse().unwrap_or(u64::MAX))),
            conditions: Condition::parse_all(body, "/status/conditions"),
        }
    }

    /// Whether the condition of this type is true.
    pub fn is(&self, condition_type: &str) -> bool {
        Condition::find(&self.conditions, condition_type).is_some_and(Condition::is_true)
    }
}

impl Projected for StorageVersionMigration {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
