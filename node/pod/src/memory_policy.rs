//! Memory QoS and swap: derives a container's memory protection, throttling and swap limit from its request.
//!
//! Upstream: the kubelet's `generateLinuxContainerResources` and `GetContainerSwapBehavior`; KEP-2570 and KEP-2400.

use kactor_drivers::memory_controls::MemoryControls;
use kactor_json::Map;
use kactor_model::QosClass;
use kactor_model::well_known::MIRROR_POD_ANNOTATION;

use crate::limits::get_quantity;
use crate::requests::qos_class;
use crate::spec::{Container, Pod};
use crate::termination::CRITICAL_PRIORITY;

/// The kernel rounds down further on hosts with larger pages.
const PAGE_BYTES: u64 = 4096;

/// A node's memory settings. The default enables nothing, as in the kubelet.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct MemoryPolicy {
    /// Where throttling starts between a container's request (0) and its limit (1).
    pub throttling_factor: Option<f64>,
    /// Whether requests are protected from reclaim (`TieredReservation`).
    pub protects_requests: bool,
    /// The host's swap space, if pods may use it (`LimitedSwap`).
    pub swap_bytes: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub struct NodeMemory {
    pub capacity_bytes: u64,
    pub allocatable_bytes: u64,
}

impl MemoryPolicy {
    /// Returns `None` if the policy enables nothing.
    pub fn controls(
        &self,
        pod: &Pod,
        container: &Container,
        node: NodeMemory,
    ) -> Option<MemoryControls> {
        if *self == Self::default() {
            return None;
        }
        let (class, request) = (qos_class(pod), memory_request_bytes(container));
        let limit = memory_bytes(&container.resources.limits);
        let mut controls = MemoryControls { request_bytes: request, ..MemoryControls::default() };
        match class {
            QosClass::Guaranteed if self.protects_requests => controls.min_bytes = request,
            QosClass::Burstable if self.protects_requests => controls.low_bytes = request,
            _ => {}
        }
        if class == QosClass::Guaranteed || limit == Some(request) {
            return Some(controls);
        }
        if let Some(factor) = self.throttling_factor {
            let ceiling = limit.or_else(|| memory_bytes(&pod.spec.resources.limits));
            let headroom = ceiling.unwrap_or(node.allocatable_bytes).saturating_sub(request);
            let high = request.saturating_add((headroom as f64 * factor) as u64);
            controls.high_bytes = Some(high - high % PAGE_BYTES).filter(|it| *it > request);
        }
        let is_critical = pod.spec.priority.is_some_and(|it| it >= CRITICAL_PRIORITY)
            || pod.metadata.annotations.contains_key(MIRROR_POD_ANNOTATION);
        if let Some(swap) = self.swap_bytes
            && !is_critical
            && request <= node.capacity_bytes
        {
            let share =
                u128::from(swap) * u128::from(request) / u128::from(node.capacity_bytes.max(1));
            controls.swap_max_bytes = u64::try_from(share).unwrap_or(swap);
        }
        Some(controls)
    }
}

/// A missing request defaults to the limit.
pub fn memory_request_bytes(container: &Container) -> u64 {
    let resources = &container.resources;
    let request = get_quantity(&resources.requests, "memory");
    let request = request.or_else(|| get_quantity(&resources.limits, "memory"));
    request.and_then(|it| u64::try_from(it.value()).ok()).unwrap_or(0)
}

fn memory_bytes(limits: &Map) -> Option<u64> {
    let limit = get_quantity(limits, "memory")?;
    u64::try_from(limit.value()).ok().filter(|it| *it > 0)
}

#[cfg(test)]
mod tests {
    use kactor_drivers::spec::CgroupLimits;

    use super::*;
    use crate::container_spec::{resize_method, resized_resources};

    const NODE: NodeMemory =
        NodeMemory { capacity_bytes: 1000 << 20, allocatable_bytes: 900 << 20 };
    const POLICY: MemoryPolicy = MemoryPolicy {
        throttling_factor: Some(0.5),
        protects_requests: true,
        swap_bytes: Some(100 << 20),
    };
    const BURSTABLE: &str = r#""requests":{"memory":"100Mi"},"limits":{"memory":"200Mi"}"#;

    fn pod(resources: &str, fields: &str) -> Pod {
        let container = format!(r#"{{"name":"a","resources":{{{resources}}}}}"#);
        let text = format!(
            r#"{{"metadata":{{"uid":"u"}},"spec":{{{fields}"containers":[{container}]}}}}"#
        );
        crate::spec::parse(text.as_bytes()).unwrap()
    }

    fn controls(policy: MemoryPolicy, pod: &Pod) -> Option<MemoryControls> {
        policy.controls(pod, &pod.spec.containers[0], NODE)
    }

    #[test]
    fn controls_follow_qos_class_request_and_limit() {
        let request_only = r#""requests":{"memory":"100Mi"}"#;
        let pod_limit = r#""resources":{"limits":{"memory":"300Mi"}},"#;
        let mut mirror = pod(BURSTABLE, "");
        mirror.metadata.annotations.insert(MIRROR_POD_ANNOTATION.to_owned(), "x".to_owned());
        // The values are min, low, high and swap, in MiB.
        for (pod, expected) in [
            (pod(r#""limits":{"cpu":"1","memory":"100Mi"}"#, ""), (100, 0, None, 0)),
            (pod(r#""limits":{"memory":"100Mi"}"#, ""), (0, 100, None, 0)),
            (pod(BURSTABLE, ""), (0, 100, Some(150), 10)),
            (pod(request_only, ""), (0, 100, Some(500), 10)),
            (pod(request_only, pod_limit), (0, 100, Some(200), 10)),
            (pod(BURSTABLE, r#""priority":2000000000,"#), (0, 100, Some(150), 0)),
            (mirror, (0, 100, Some(150), 0)),
            (pod("", ""), (0, 0, Some(450), 0)),
        ] {
            let it = controls(POLICY, &pod).unwrap();
            let high = it.high_bytes.map(|it| it >> 20);
            let actual = (it.min_bytes >> 20, it.low_bytes >> 20, high, it.swap_max_bytes >> 20);
            assert_eq!(actual, expected, "{:?}", pod.spec.containers[0].resources);
            assert_eq!(controls(MemoryPolicy::default(), &pod), None);
        }
    }

    #[test]
    fn changed_request_needs_resize_only_with_controls() {
        let (before, after) = (pod(BURSTABLE, ""), pod(&BURSTABLE.replace("100Mi", "50Mi"), ""));
        let plain =
            resized_resources(&before, &before.spec.containers[0], &CgroupLimits::default());
        let plain = plain.unwrap();
        let managed = CgroupLimits {
            memory_controls: controls(POLICY, &before).map(Box::new),
            ..plain.clone()
        };
        for (pod, actual, expected) in
            [(&before, &managed, false), (&after, &managed, true), (&after, &plain, false)]
        {
            assert_eq!(resize_method(pod, &pod.spec.containers[0], actual).is_some(), expected);
        }
    }
}
