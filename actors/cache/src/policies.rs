//! Projections of ClusterRole (for aggregation) and PodDisruptionBudget.

use std::sync::Arc;

use serde_json::Value;

use crate::json;
use crate::meta::{Condition, Meta};
use crate::selector::Selector;
use crate::table::Projected;
use crate::workloads::IntOrPercent;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterRole {
    pub meta: Arc<Meta>,
    #[doc(hidden)] // Read it with `aggregation_selectors`.
    pub gathers: Option<Vec<Selector>>,
    /// The raw rules, for comparison with the desired ones.
    pub rules: Vec<Value>,
}

impl ClusterRole {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let selectors = |rule: &Value| {
            let selectors = json::list(rule, "/clusterRoleSelectors").iter();
            selectors.map(|it| Selector::parse(Some(it))).collect()
        };
        Self {
            meta,
            gathers: body.get("aggregationRule").filter(|it| it.is_object()).map(selectors),
            rules: json::list(body, "/rules").to_vec(),
        }
    }

    /// The selectors of `aggregationRule`; `None` if the role is not aggregated.
    pub fn aggregation_selectors(&self) -> Option<&[Selector]> {
        self.gathers.as_deref()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DisruptionBudgetStatus {
    pub observed_generation: i64,
    pub expected: i64,
    pub desired_healthy: i64,
    pub healthy: i64,
    pub allowed: i64,
    pub conditions: Vec<Condition>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisruptionBudget {
    pub meta: Arc<Meta>,
    /// A missing selector matches no pods; an empty one matches all.
    pub selector: Selector,
    pub min_available: Option<IntOrPercent>,
    pub max_unavailable: Option<IntOrPercent>,
    pub status: DisruptionBudgetStatus,
}

impl DisruptionBudget {
    pub fn parse(meta: Arc<Meta>, body: &Value) -> Self {
        let count = |pointer| json::int(body, pointer).unwrap_or(0);
        Self {
            meta,
            selector: Selector::parse(json::find(body, "/spec/selector")),
            min_available: IntOrPercent::parse(json::find(body, "/spec/minAvailable")),
            max_unavailable: IntOrPercent::parse(json::find(body, "/spec/maxUnavailable")),
            status: DisruptionBudgetStatus {
                observed_generation: count("/status/observedGeneration"),
                expected: count("/status/expectedPods"),
                desired_healthy: count("/status/desiredHealthy"),
                healthy: count("/status/currentHealthy"),
                allowed: count("/status/disruptionsAllowed"),
                conditions: Condition::parse_all(body, "/status/conditions"),
            },
        }
    }
}

macro_rules! projected {
    ($($kind:ty),*) => {$(
        impl Projected for $kind {
            fn meta(&self) -> &Arc<Meta> {
                &self.meta
            }
        }
    )*};
}

projected!(ClusterRole, DisruptionBudget);
