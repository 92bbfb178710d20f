//! The DeviceTaintRule projection: a taint that an administrator puts on DRA devices.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::table::Projected;

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeviceTaintRule {
    pub meta: Arc<Meta>,
    /// `spec.deviceSelector`; null selects no device, and an empty object selects all.
    pub selector: Value,
    /// `spec.taint`, in the same form as the taints of a device in a ResourceSlice.
    pub taint: Value,
    pub conditions: Vec<Condition>,
}

impl DeviceTaintRule {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let field = |pointer: &str| json::find(body, pointer).cloned().unwrap_or_default();
        Self {
            meta,
            selector: field("/spec/deviceSelector"),
            taint: field("/spec/taint"),
            conditions: Condition::parse_all(body, "/status/conditions"),
        }
    }

    /// Whether the rule's taint applies to the device.
    pub fn selects(&self, driver: &str, pool: &str, device: &str) -> bool {
        let matches = |wanted: Option<&str>, actual: &str| wanted.is_none_or(|it| it == actual);
        self.selector.is_object()
            && matches(json::opt_text(&self.selector, "/driver"), driver)
            && matches(json::opt_text(&self.selector, "/pool"), pool)
            && matches(json::opt_text(&self.selector, "/device"), device)
    }
}

impl Projected for DeviceTaintRule {
    fn meta(&self) -> &Arc<Meta> {
        &self.meta
    }
}

#[cfg(test)]
mod tests {
    use crate::fixture;

    #[test]
    fn selects_by_driver_pool_and_device() {
        for (spec, expected) in [
            ("{}", false),
            (r#"{"deviceSelector":{}}"#, true),
            (r#"{"deviceSelector":{"driver":"x.y","pool":"p","device":"d"}}"#, true),
            (r#"{"deviceSelector":{"driver":"z.z"}}"#, false),
            (r#"{"deviceSelector":{"pool":"q"}}"#, false),
            (r#"{"deviceSelector":{"driver":"x.y","device":"e"}}"#, false),
        ] {
            let fixture = fixture::parse(&format!("taintrule/r .spec={spec}"));
            let rule = fixture.cache().device_taint_rules().iter().next().unwrap();
            assert_eq!(rule.selects("x.y", "p", "d"), expected, "{spec}");
        }
    }
}
