//! The cached fields of a ControllerRevision, which is one version of the pod template of a StatefulSet or DaemonSet.

use std::sync::Arc;

use kactor_protocol::Timestamp;
use serde_json::Value;

use crate::json;
use crate::meta::Meta;
use crate::table::Projected;
use crate::workloads::PodTemplate;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ControllerRevision {
    pub meta: Arc<Meta>,
    /// The `revision` field. The latest ControllerRevision has the highest number.
    pub number: i64,
    pub template: PodTemplate,
}

impl ControllerRevision {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let mut template = json::find(body, "/data/spec/template").cloned().unwrap_or_default();
        if let Value::Object(fields) = &mut template {
            // `data` is a strategic merge patch; its `$patch: replace` directive is not part of the template.
            fields.remove("$patch");
        }
        Self {
            meta,
            number: json::int(body, "/revision").unwrap_or(0),
            template: PodTemplate::parse(Some(&template)),
        }
    }

    /// Sort key that orders revisions from oldest to newest.
    pub fn age_order(&self) -> (i64, Timestamp, &str) {
        (self.number, self.meta.created, self.meta.name())
    }
}

impl Projected for ControllerRevision {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}
