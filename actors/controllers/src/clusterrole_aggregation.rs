//! ClusterRole aggregation controller: a role with an `aggregationRule` gets the rules of all roles that its selectors
//! match.
//!
//! Follows Kubernetes' pkg/controller/clusterroleaggregation. Rules are deduplicated and ordered by selector, then by
//! role name; manually added rules are replaced. The authorizer aggregates on its own, so access never waits for this
//! controller. The result is for users and tools that read the role.

use kactor_cache::watches::{self, Watches};
use kactor_cache::{ClusterCache, ClusterRole, Object, ObjectChange};
use kactor_protocol::store::Key;
use serde_json::{Value, json};

use crate::controller::{Controller, NoState, ReconcileContext};
use crate::plan::Plan;

pub struct ClusterRoleAggregation;

impl Controller for ClusterRoleAggregation {
    const NAME: &'static str = "clusterrole-aggregation-controller";
    const WATCHES: Watches = Watches::Only(&[watches::CLUSTER_ROLES]);
    type KeyState = NoState;

    /// Aggregation can be nested, so any change requeues all aggregated roles. There are only a few.
    fn affected_keys(&self, change: &ObjectChange, cache: &ClusterCache) -> Vec<Key> {
        if !matches!(change.object(), Some(Object::ClusterRole(_))) {
            return Vec::new();
        }
        let aggregated =
            cache.cluster_roles().iter().filter(|it| it.aggregation_selectors().is_some());
        aggregated.map(|it| it.meta.key.clone()).collect()
    }

    fn reconcile(&self, ctx: &ReconcileContext<'_>, _: &mut NoState) -> Plan {
        let mut plan = Plan::new();
        let Some(role) = ctx.cache.cluster_roles().get(ctx.key) else {
            return plan;
        };
        if let Some(rules) = aggregated_rules(role, ctx.cache).filter(|it| *it != role.rules) {
            plan.patch_if_unchanged(&role.meta, json!({"rules": rules}));
        }
        plan
    }
}

/// Returns `None` if the role is not aggregated.
fn aggregated_rules(role: &ClusterRole, cache: &ClusterCache) -> Option<Vec<Value>> {
    let mut rules: Vec<Value> = Vec::new();
    let mut seen = std::collections::BTreeSet::new();
    for selector in role.aggregation_selectors()? {
        let others = cache.cluster_roles().iter().filter(|it| it.meta.key != role.meta.key);
        for other in others.filter(|it| selector.matches(&it.meta.labels)) {
            for rule in &other.rules {
                if seen.insert(rule.to_string()) {
                    rules.push(rule.clone());
                }
            }
        }
    }
    Some(rules)
}

#[cfg(test)]
mod tests {
    use kactor_cache::fixture::key_of;

    use super::*;
    use crate::testing::FakeCluster;

    const ROLES: &str = r#"
clusterrole/view  .rules=[{"verbs":["manual"]}] .aggregationRule={"clusterRoleSelectors":[{"matchLabels":{"to-view":"true"}}]} label=to-edit:true
clusterrole/edit  .aggregationRule={"clusterRoleSelectors":[{"matchLabels":{"to-edit":"true"}}]}
clusterrole/b     label=to-view:true .rules=[{"verbs":["get"]},{"verbs":["list"]}]
clusterrole/a     label=to-view:true .rules=[{"verbs":["list"]}]
clusterrole/own   .rules=[{"verbs":["own"]}]
"#;

    fn rules(fake: &FakeCluster, role: &str) -> String {
        fake.fixture.body(&key_of(role)).unwrap()["rules"].to_string()
    }

    #[test]
    fn aggregates_rules_of_matching_roles() {
        let mut fake = FakeCluster::new(ROLES);
        fake.settle(&ClusterRoleAggregation);
        let expected = r#"[{"verbs":["list"]},{"verbs":["get"]}]"#;
        assert_eq!(
            rules(&fake, "clusterrole/view"),
            expected,
            "sorted by role name, deduplicated, without manual rules"
        );
        assert_eq!(rules(&fake, "clusterrole/edit"), expected, "aggregation is transitive");
        assert_eq!(rules(&fake, "clusterrole/own"), r#"[{"verbs":["own"]}]"#);
        fake.fixture.delete(&key_of("clusterrole/b"));
        fake.settle(&ClusterRoleAggregation);
        assert_eq!(rules(&fake, "clusterrole/view"), r#"[{"verbs":["list"]}]"#);
        assert_eq!(rules(&fake, "clusterrole/edit"), r#"[{"verbs":["list"]}]"#);
    }
}
