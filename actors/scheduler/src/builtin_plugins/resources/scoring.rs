//! The scoring strategies of NodeResourcesFitArgs.

use serde::Deserialize;

use crate::plugin::arguments::{ConfigFieldError, check_range};
use crate::plugin::{PendingPod, SCORE_MAX};
use crate::state::node_cache::NodeInfoCache;

/// Shape points have scores from 0 to 10.
const SHAPE_SCORE_MAX: i64 = 10;
const WEIGHT_MAX: i64 = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
enum AllocationStrategy {
    /// Prefers nodes with lower utilization.
    LeastAllocated,
    MostAllocated,
    /// (utilization percent, score) points, interpolated linearly.
    RequestedToCapacityRatio(Vec<(i64, i64)>),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Scoring {
    strategy: AllocationStrategy,
    /// (resource name, weight)
    resources: Vec<(String, i64)>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct ScoringStrategy {
    #[serde(rename = "type")]
    kind: String,
    resources: Vec<ResourceSpec>,
    requested_to_capacity_ratio: Option<RequestedToCapacityRatioArgs>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ResourceSpec {
    pub name: String,
    #[serde(default)]
    pub weight: i64,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RequestedToCapacityRatioArgs {
    shape: Vec<ShapePoint>,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ShapePoint {
    utilization: i64,
    score: i64,
}

impl Default for Scoring {
    fn default() -> Self {
        let resources = vec![("cpu".to_owned(), 1), ("memory".to_owned(), 1)];
        Self { strategy: AllocationStrategy::LeastAllocated, resources }
    }
}

impl Scoring {
    pub(super) fn new(args: ScoringStrategy) -> Result<Self, ConfigFieldError> {
        let ratio = "requestedToCapacityRatio";
        let strategy = match (args.kind.as_str(), args.requested_to_capacity_ratio) {
            ("" | "LeastAllocated", None) => AllocationStrategy::LeastAllocated,
            ("MostAllocated", None) => AllocationStrategy::MostAllocated,
            ("RequestedToCapacityRatio", Some(it)) => {
                let points =
                    parse_shape(&it.shape).map_err(|it| it.within(&format!("{ratio}.shape")));
                AllocationStrategy::RequestedToCapacityRatio(points?)
            }
            ("RequestedToCapacityRatio", None) => {
                let message = "must be specified when type is RequestedToCapacityRatio";
                return Err(ConfigFieldError::new(ratio, message));
            }
            ("" | "LeastAllocated" | "MostAllocated", Some(_)) => {
                let message = "must be nil when type is not RequestedToCapacityRatio";
                return Err(ConfigFieldError::new(ratio, message));
            }
            (other, _) => {
                let message = format!(
                    "{other:?} is not one of LeastAllocated, MostAllocated, RequestedToCapacityRatio"
                );
                return Err(ConfigFieldError::new("type", message));
            }
        };
        let mut resources = Vec::new();
        for (index, it) in args.resources.into_iter().enumerate() {
            let weight = if it.weight == 0 { 1 } else { it.weight };
            check_range(&format!("resources[{index}].weight"), weight, 1, WEIGHT_MAX)?;
            resources.push((it.name, weight));
        }
        if resources.is_empty() {
            resources = Self::default().resources;
        }
        Ok(Self { strategy, resources })
    }

    /// Scores the node as if the pod were placed on it.
    pub(super) fn score(&self, pod: &PendingPod, nodes: &NodeInfoCache, node: usize) -> i64 {
        let uses_ratio = matches!(self.strategy, AllocationStrategy::RequestedToCapacityRatio(_));
        let (mut sum, mut weights) = (0_i64, 0_i64);
        for (name, weight) in &self.resources {
            let capacity = nodes.allocatable[node].get(name);
            // `scored` is the requests with defaults for containers that set none (Kubernetes' NonZeroRequested).
            let pod_request = pod.spec.scored.get(name);
            if capacity <= 0 || (pod_request == 0 && is_scalar(name)) {
                continue;
            }
            let requested = nodes.scored[node].get(name).saturating_add(pod_request);
            let score = self.strategy.score(requested, capacity);
            if score > 0 || !uses_ratio {
                sum += score * weight;
                weights += weight;
            }
        }
        match weights {
            0 => 0,
            _ if uses_ratio => (2 * sum + weights) / (2 * weights), // round to nearest
            _ => sum / weights,
        }
    }
}

impl AllocationStrategy {
    fn score(&self, requested: i64, capacity: i64) -> i64 {
        let percent = |amount: i64| {
            let part = i128::from(amount.clamp(0, capacity)) * i128::from(SCORE_MAX);
            (part / i128::from(capacity)) as i64
        };
        match self {
            AllocationStrategy::LeastAllocated => percent(capacity.saturating_sub(requested)),
            AllocationStrategy::MostAllocated => percent(requested),
            AllocationStrategy::RequestedToCapacityRatio(points) => {
                interpolate(points, percent(requested))
            }
        }
    }
}

/// Whether this is a scalar resource. Such a resource is only scored for pods that request it.
pub(super) fn is_scalar(resource: &str) -> bool {
    resource.contains('/')
        || resource.starts_with("hugepages-")
        || resource.starts_with("attachable-volumes-")
}

pub(crate) fn parse_shape(shape: &[ShapePoint]) -> Result<Vec<(i64, i64)>, ConfigFieldError> {
    if shape.is_empty() {
        return Err(ConfigFieldError::new("", "at least one point must be specified"));
    }
    let mut points: Vec<(i64, i64)> = Vec::new();
    for (index, it) in shape.iter().enumerate() {
        let utilization = format!("[{index}].utilization");
        check_range(&utilization, it.utilization, 0, 100)?;
        check_range(&format!("[{index}].score"), it.score, 0, SHAPE_SCORE_MAX)?;
        if points.last().is_some_and(|previous| previous.0 >= it.utilization) {
            return Err(ConfigFieldError::new(
                utilization,
                "values must be sorted in increasing order",
            ));
        }
        points.push((it.utilization, it.score * (SCORE_MAX / SHAPE_SCORE_MAX)));
    }
    Ok(points)
}

/// Interpolates linearly. The score is constant before the first point and after the last.
pub(crate) fn interpolate(points: &[(i64, i64)], utilization: i64) -> i64 {
    let next = points.partition_point(|it| it.0 < utilization);
    match (next.checked_sub(1).map(|it| points[it]), points.get(next)) {
        (Some(a), Some(b)) => a.1 + (b.1 - a.1) * (utilization - a.0) / (b.0 - a.0),
        (Some(only), None) => only.1,
        (None, first) => first.map_or(0, |it| it.1),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::plugin::arguments::read;

    fn scoring(args: &Value) -> Result<Scoring, ConfigFieldError> {
        Scoring::new(read(args)?)
    }

    #[test]
    fn strategies_score_utilization() {
        let shape =
            json!({"shape": [{"utilization": 20, "score": 0}, {"utilization": 70, "score": 10}]});
        let ratio = json!({"type": "RequestedToCapacityRatio", "requestedToCapacityRatio": shape});
        // The capacity is 200.
        for (args, expected) in [
            (json!({}), [100, 75, 50, 0, 0]),
            (json!({"type": "MostAllocated"}), [0, 25, 50, 100, 100]),
            (ratio, [0, 10, 60, 100, 100]),
        ] {
            let strategy = scoring(&args).unwrap().strategy;
            assert_eq!(
                [0, 50, 100, 200, 300].map(|it| strategy.score(it, 200)),
                expected,
                "{args}"
            );
        }
    }

    #[test]
    fn rejects_invalid_strategy_with_field_path() {
        let with_shape = |shape: Value| json!({"type": "RequestedToCapacityRatio", "requestedToCapacityRatio": {"shape": shape}});
        for (args, expected) in [
            (json!({"type": "Best"}), "type: \"Best\" is not one of"),
            (json!({"resources": [{"name": "cpu", "weight": 101}]}), "resources[0].weight: 101"),
            (json!({"resources": [{"weight": 1}]}), "resources[0]: missing field `name`"),
            (json!({"type": "RequestedToCapacityRatio"}), "requestedToCapacityRatio: must be"),
            (json!({"requestedToCapacityRatio": {}}), "requestedToCapacityRatio: must be nil"),
            (with_shape(json!([])), "requestedToCapacityRatio.shape: at least one"),
            (
                with_shape(json!([{"utilization": 5, "score": 1}, {"utilization": 5, "score": 2}])),
                "requestedToCapacityRatio.shape[1].utilization: values must be sorted",
            ),
            (
                with_shape(json!([{"utilization": 5, "score": 11}])),
                "requestedToCapacityRatio.shape[0].score: 11 is not in valid range [0, 10]",
            ),
        ] {
            let error = scoring(&args).unwrap_err().to_string();
            assert!(error.starts_with(expected), "{args}: {error}");
        }
    }
}
