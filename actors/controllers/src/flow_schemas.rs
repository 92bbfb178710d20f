//! FlowSchema controller: maintains the `Dangling` condition, which reports whether the referenced priority level
//! exists.
//!
//! Follows k8s.io/apiserver pkg/util/flowcontrol, where the API server writes the condition itself. The condition is
//! informational; request handling does not read it.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, Condition, Object, ObjectChange};
use kactor_objects::kinds::flow_schema::{DANGLING, GROUP, dangling_condition};
use kactor_protocol::store::Key;
use serde_json::json;

use crate::conditions;
use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::Plan;

const PRIORITY_LEVELS_RESOURCE: &str = "prioritylevelconfigurations";

pub struct FlowSchemaController;

impl Controller for FlowSchemaController {
    const NAME: &'static str = "flowschema-controller";
    const WATCHES: Watches = Watches::Only(&[watches::FLOW_SCHEMAS, watches::PRIORITY_LEVELS]);
    type KeyState = NoState;

    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        if let Some(Object::FlowSchema(schema)) = change.object() {
            return vec![schema.meta.key.clone()];
        }
        if change.key.group() != GROUP || change.key.resource() != PRIORITY_LEVELS_RESOURCE {
            return Vec::new();
        }
        let referencing = cache.flow_schemas().iter().filter(|it| it.level == change.key.name());
        referencing.map(|it| it.meta.key.clone()).collect()
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(schema) = ctx.cache.flow_schemas().get(ctx.key) else {
            return plan;
        };
        let level = Key::new(GROUP, PRIORITY_LEVELS_RESOURCE, "", &schema.level).ok();
        let exists = level.is_some_and(|it| ctx.cache.meta(&it).is_some());
        let (status, reason, message) = dangling_condition(&schema.level, exists);
        let current = Condition::find(&schema.conditions, DANGLING);
        if current.is_some_and(|it| it.status == status && it.message == message) {
            return plan;
        }
        let mut new_conditions = schema.conditions.clone();
        conditions::set(&mut new_conditions, DANGLING, (status, reason, &message), ctx.now);
        plan.patch_status_if_unchanged(
            &schema.meta,
            json!({"conditions": conditions::values(&new_conditions)}),
        );
        plan
    }
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;

    use super::*;
    use crate::testing::FakeCluster;

    fn dangling(fake: &FakeCluster) -> String {
        let schema = fake.fixture.body(&key_of("flow/a")).unwrap();
        let condition = &schema["status"]["conditions"][0];
        let text = |field: &str| condition[field].as_str().unwrap().to_owned();
        format!("{} {}: {}", text("status"), text("reason"), text("message"))
    }

    #[test]
    fn sets_dangling_condition() {
        let mut fake = FakeCluster::new(r#"flow/a .spec.priorityLevelConfiguration={"name":"x"}"#);
        fake.settle(&FlowSchemaController);
        let prefix =
            r#"This FlowSchema references the PriorityLevelConfiguration object named "x""#;
        let missing = format!("True NotFound: {prefix} but there is no such object");
        assert_eq!(dangling(&fake), missing);
        fake.fixture.apply_line("level/x");
        fake.settle(&FlowSchemaController);
        assert_eq!(dangling(&fake), format!("False Found: {prefix} and it exists"));
        fake.fixture.delete(&key_of("level/x"));
        fake.settle(&FlowSchemaController);
        assert_eq!(dangling(&fake), missing);
    }
}
