//! The NodeResourcesFit plugin (scoring strategies are in `scoring.rs`) and the NodeResourcesBalancedAllocation plugin.
//! `PerClassFilter` and `PerClassScore` results can be reused for all nodes of an equivalence class.

pub(super) mod scoring;

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::Deserialize;
use serde_json::Value;

use self::scoring::{ResourceSpec, Scoring, ScoringStrategy, is_scalar};
use crate::plugin::arguments::{self, ConfigFieldError};
use crate::plugin::{
    Filter, PendingPod, PerClassFilter, PerClassScore, Plugin, PreFilterResult, PreScoreResult,
    QueueingHint, SCORE_MAX, Score, Verdict,
};
use crate::state::node_cache::NodeInfoCache;

/// Fractions are in millionths, because integer arithmetic gives the same result on every host.
const FRACTION_SCALE: i64 = 1_000_000;

/// Rejects nodes with `Insufficient …` or `Too many pods`. By default, it prefers the least allocated node.
#[derive(Default)]
pub struct NodeResourcesFit {
    ignored: Arc<IgnoredResources>,
    scoring: Arc<Scoring>,
}

/// Extended resources that the filter ignores, by name and by group (the part before the slash).
#[derive(Default)]
struct IgnoredResources {
    names: BTreeSet<String>,
    groups: BTreeSet<String>,
}

impl IgnoredResources {
    fn contains(&self, resource: &str) -> bool {
        let Some((group, _)) = resource.split_once('/') else { return false };
        self.names.contains(resource) || self.groups.contains(group)
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct FitArgs {
    ignored_resources: BTreeSet<String>,
    ignored_resource_groups: BTreeSet<String>,
    scoring_strategy: ScoringStrategy,
}

impl Plugin for NodeResourcesFit {
    fn name(&self) -> &'static str {
        "NodeResourcesFit"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        let args: FitArgs = arguments::read(args)?;
        if let Some(group) = args.ignored_resource_groups.iter().find(|it| it.contains('/')) {
            let reason = format!("{group:?}: resource group name can't contain '/'");
            return Err(ConfigFieldError::new("ignoredResourceGroups", reason));
        }
        let scoring = Scoring::new(args.scoring_strategy);
        let scoring = scoring.map_err(|it| it.within("scoringStrategy"))?;
        let ignored = IgnoredResources {
            names: args.ignored_resources,
            groups: args.ignored_resource_groups,
        };
        Ok(Arc::new(Self { ignored: Arc::new(ignored), scoring: Arc::new(scoring) }))
    }

    fn filter(&self) -> Option<&dyn Filter> {
        Some(self)
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

impl Filter for NodeResourcesFit {
    fn prepare<'a>(&self, pod: &'a PendingPod, nodes: &'a NodeInfoCache) -> PreFilterResult<'a> {
        let ignored = self.ignored.clone();
        PerClassFilter(Box::new(move |node| {
            let (allocatable, requested) = (&nodes.allocatable[node], &nodes.requested[node]);
            let mut reasons = Vec::new();
            let n_pods = i64::try_from(nodes.pods[node].len()).unwrap_or(i64::MAX);
            if n_pods + 1 > allocatable.get("pods") {
                reasons.push("Too many pods".to_owned());
            }
            for (name, amount) in pod.spec.requests.iter().filter(|it| it.1 > 0) {
                let available = allocatable.get(name).saturating_sub(requested.get(name));
                if amount > available
                    && !ignored.contains(name)
                    && nodes.device_class_providing(name, node).is_none()
                {
                    reasons.push(format!("Insufficient {name}"));
                }
            }
            if reasons.is_empty() { Verdict::Fits } else { Verdict::Refused(reasons) }
        }))
    }

    fn hints(&self) -> &'static [QueueingHint] {
        &[QueueingHint::NodeAdded, QueueingHint::NodeChanged, QueueingHint::PodLeft]
    }
}

impl Score for NodeResourcesFit {
    fn is_absolute(&self) -> bool {
        true
    }

    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        _: &'a [usize],
    ) -> PreScoreResult<'a> {
        let scoring = self.scoring.clone();
        PerClassScore(Box::new(move |node| scoring.score(pod, nodes, node)))
    }
}

/// Prefers nodes where the pod brings the utilization of these resources closer together.
pub struct NodeResourcesBalancedAllocation {
    resources: Arc<[String]>,
}

impl Default for NodeResourcesBalancedAllocation {
    fn default() -> Self {
        Self { resources: ["cpu", "memory"].map(str::to_owned).into() }
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct BalanceArgs {
    resources: Vec<ResourceSpec>,
}

impl Plugin for NodeResourcesBalancedAllocation {
    fn name(&self) -> &'static str {
        "NodeResourcesBalancedAllocation"
    }

    fn configured(&self, args: &Value) -> Result<Arc<dyn Plugin>, ConfigFieldError> {
        let args: BalanceArgs = arguments::read(args)?;
        let mut resources: Vec<String> = Vec::new();
        for (index, it) in args.resources.into_iter().enumerate() {
            if !(0..=1).contains(&it.weight) {
                return Err(ConfigFieldError::new(
                    format!("resources[{index}].weight"),
                    "must be 1",
                ));
            }
            if resources.contains(&it.name) {
                let reason = format!("Duplicate value: {:?}", it.name);
                return Err(ConfigFieldError::new(format!("resources[{index}].name"), reason));
            }
            resources.push(it.name);
        }
        let plugin = match resources.is_empty() {
            true => Self::default(),
            false => Self { resources: resources.into() },
        };
        Ok(Arc::new(plugin))
    }

    fn score(&self) -> Option<&dyn Score> {
        Some(self)
    }
}

impl Score for NodeResourcesBalancedAllocation {
    fn is_absolute(&self) -> bool {
        true
    }

    fn prepare<'a>(
        &self,
        pod: &'a PendingPod,
        nodes: &'a NodeInfoCache,
        _: &'a [usize],
    ) -> PreScoreResult<'a> {
        if self.resources.iter().all(|it| pod.spec.requests.get(it) == 0) {
            return PreScoreResult::Skip; // a pod without requests does not change the balance
        }
        let resources = self.resources.clone();
        PerClassScore(Box::new(move |node| {
            let fraction = |name: &String, n_incoming_pods: i64| {
                let capacity = nodes.allocatable[node].get(name);
                let pod_request = pod.spec.requests.get(name);
                if capacity <= 0 || (pod_request == 0 && is_scalar(name)) {
                    return None;
                }
                let requested =
                    nodes.requested[node].get(name).saturating_add(pod_request * n_incoming_pods);
                let fraction =
                    i128::from(requested) * i128::from(FRACTION_SCALE) / i128::from(capacity);
                Some(i64::try_from(fraction).unwrap_or(FRACTION_SCALE).min(FRACTION_SCALE))
            };
            let [score_without_pod, score_with_pod] = [0, 1].map(|n_incoming_pods| {
                let fractions: Vec<i64> =
                    resources.iter().filter_map(|it| fraction(it, n_incoming_pods)).collect();
                (FRACTION_SCALE - standard_deviation(&fractions)) * SCORE_MAX / FRACTION_SCALE
            });
            // Both scores are in 50..=100, and so is the result; it is 75 if the balance does not change.
            SCORE_MAX / 2 + (SCORE_MAX / 2 + score_with_pod - score_without_pod) / 2
        }))
    }
}

/// The standard deviation. For two values, it is half their difference.
fn standard_deviation(fractions: &[i64]) -> i64 {
    match fractions {
        [] | [_] => 0,
        [a, b] => (a - b).abs() / 2,
        many => {
            let n = i64::try_from(many.len()).unwrap_or(i64::MAX);
            let mean = many.iter().sum::<i64>() / n;
            (many.iter().map(|it| (it - mean).pow(2)).sum::<i64>() / n).isqrt()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computes_standard_deviation() {
        let cases: [(&[i64], i64); 4] =
            [(&[], 0), (&[5], 0), (&[200, 800], 300), (&[100, 400, 700], 244)];
        for (fractions, expected) in cases {
            assert_eq!(standard_deviation(fractions), expected, "{fractions:?}");
        }
    }

    #[test]
    fn scores_by_change_in_balance() {
        for (existing, pod, expected) in [
            ("", "cpu=1 memory=2Gi", 75),
            ("cpu=2", "cpu=1 memory=2Gi", 75),
            ("cpu=2", "memory=4Gi", 87),
            ("", "cpu=4", 50),
        ] {
            let fixture = kactor_cache::fixture::parse(&format!(
                "node/a\npod/x node=a {existing}\npod/p {pod} <- subject"
            ));
            let mut nodes = NodeInfoCache::default();
            fixture
                .cache()
                .objects()
                .for_each(|it| nodes.apply(&kactor_cache::ObjectChange::added(it.clone())));
            let pending_pod =
                PendingPod::new(fixture.cache().pods().get(fixture.subject()).unwrap(), Vec::new());
            let plugin = NodeResourcesBalancedAllocation::default();
            let PerClassScore(score) = plugin.prepare(&pending_pod, &nodes, &[0]) else {
                panic!("{pod}")
            };
            assert_eq!(score(0), expected, "{existing}; {pod}");
        }
    }

    #[test]
    fn ignores_only_extended_resources() {
        let names = ["a.com/gpu".to_owned(), "cpu".to_owned()].into();
        let ignored = IgnoredResources { names, groups: ["b.com".to_owned()].into() };
        let is_ignored =
            ["a.com/gpu", "a.com/fpga", "b.com/x", "cpu"].map(|it| ignored.contains(it));
        assert_eq!(is_ignored, [true, false, true, false]);
    }
}
