//! A pod's total requests and limits, computed from its containers.
//!
//! Upstream: component-helpers `resource.PodLimits`, kubelet `cm.ResourceConfigForPod`, and
//! `calculateEmptyDirMemorySize` of pkg/volume/emptydir.

use kactor_json::{Map, Value};
use kactor_model::ResourceList;
use kactor_model::pod_resources::{ResourceQuantities, aggregate};
use kactor_model::quantity::{self, Quantity};
use kactor_mounts::volume_spec::{Volume, VolumeSource};

use crate::requests::containers_with_roles;
use crate::spec::{Container, Pod};

fn limit(container: &Container, resource: &str) -> Option<Quantity> {
    container.resources.limits.get(resource).and_then(|it| quantity::from_json(it).ok())
}

/// Returns the pod's effective limit: the pod-level limit if set, otherwise the peak of the containers that run
/// concurrently (containers plus sidecars, or an init container plus the sidecars before it). `None` if nothing sets
/// the resource.
pub fn pod_limit(pod: &Pod, resource: &str) -> Option<Quantity> {
    get_quantity(&pod.spec.resources.limits, resource)
        .or_else(|| concurrent_peak(pod, resource, |it| &it.resources.limits))
}

/// Returns the pod's effective request, computed like its limit.
pub fn pod_request(pod: &Pod, resource: &str) -> Option<Quantity> {
    let pod_level = get_quantity(&pod.spec.resources.requests, resource);
    pod_level.or_else(|| concurrent_peak(pod, resource, |it| &it.resources.requests))
}

/// Parses one entry of a resource list.
pub fn get_quantity(resources: &Map, resource: &str) -> Option<Quantity> {
    resources.get(resource).and_then(|it| quantity::from_json(it).ok())
}

fn concurrent_peak(
    pod: &Pod,
    resource: &str,
    select_list: fn(&Container) -> &Map,
) -> Option<Quantity> {
    let lists = containers_with_roles(pod)
        .map(|(role, it)| (role, ResourceList::from_entries(select_list(it))));
    aggregate(lists).remove(resource)
}

/// A pod as a whole has a limit if it sets one at pod level, or if all of its containers do. The kubelet counts the
/// limits of the sidecars towards each later init container, which therefore needs none.
pub(crate) fn complete_limit(pod: &Pod, resource: &str) -> Option<Quantity> {
    let init = pod.spec.init_containers.iter();
    let first_init = init.clone().take_while(|it| !it.is_sidecar());
    let mut containers =
        first_init.chain(init.filter(|it| it.is_sidecar())).chain(&pod.spec.containers);
    let is_limited = get_quantity(&pod.spec.resources.limits, resource).is_some()
        || containers.all(|it| limit(it, resource).is_some_and(|it| it.value() > 0));
    is_limited.then(|| pod_limit(pod, resource)).flatten()
}

pub(crate) fn pod_memory_limit(pod: &Pod) -> Option<i64> {
    complete_limit(pod, "memory").map(|it| it.value())
}

/// Sets the size of memory-backed emptyDirs to the smallest of `sizeLimit`, the pod's memory limit and the node's
/// allocatable memory.
pub fn limit_memory_volumes(pod: &Pod, allocatable_bytes: i64, volumes: &mut [Volume]) {
    let memory_limit = pod_memory_limit(pod);
    for volume in volumes {
        let VolumeSource::EmptyDir { in_memory: true, size_limit } = &mut volume.source else {
            continue;
        };
        let volume_limit = size_limit.as_ref().and_then(|it| quantity::from_json(it).ok());
        let bounds = [volume_limit.map(|it| it.value()), memory_limit, Some(allocatable_bytes)];
        let smallest = bounds.into_iter().flatten().filter(|it| *it > 0).min();
        *size_limit = smallest.map(|it| Value::from(it.to_string()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(spec: &str) -> Pod {
        crate::spec::parse(format!(r#"{{"metadata":{{"uid":"u"}},"spec":{{{spec}}}}}"#).as_bytes())
            .unwrap()
    }

    fn container(name: &str, limits: &str, extra_fields: &str) -> String {
        format!(r#"{{"name":"{name}","resources":{{"limits":{{{limits}}}}}{extra_fields}}}"#)
    }

    #[test]
    fn pod_limit_is_peak_of_concurrent_containers() {
        let disk = |size: &str| format!(r#""ephemeral-storage":"{size}""#);
        let sidecar = container("s", &disk("1Mi"), r#","restartPolicy":"Always""#);
        let (init, a) = (container("i", &disk("9Mi"), ""), container("a", &disk("5Mi"), ""));
        let b = container("b", "", "");
        let limit_of =
            |spec: String| pod_limit(&pod(&spec), "ephemeral-storage").map(|it| it.to_string());
        let spec = format!(r#""initContainers":[{sidecar},{init}],"containers":[{a},{b}]"#);
        assert_eq!(limit_of(spec).as_deref(), Some("10Mi"));
        let spec = format!(r#""initContainers":[{sidecar}],"containers":[{a},{b}]"#);
        assert_eq!(limit_of(spec).as_deref(), Some("6Mi"));
        assert_eq!(limit_of(format!(r#""containers":[{b}]"#)), None);
    }

    #[test]
    fn init_container_after_a_sidecar_needs_no_limit() {
        let sidecar = container("s", r#""memory":"1""#, r#","restartPolicy":"Always""#);
        let (init, a) = (container("i", "", ""), container("a", r#""memory":"2""#, ""));
        let limit_with = |init: String| {
            pod_memory_limit(&pod(&format!(r#""initContainers":[{init}],"containers":[{a}]"#)))
        };
        assert_eq!(limit_with(format!("{sidecar},{init}")), Some(3));
        assert_eq!(limit_with(format!("{init},{sidecar}")), None);
    }

    #[test]
    fn memory_volume_size_is_smallest_limit() {
        const NODE_MEMORY_BYTES: i64 = 256 << 20;
        let (limited, unlimited) = (r#""memory":"32Mi""#, "");
        for (limits, size_limit, mebibytes) in [
            (limited, Some("64Mi"), 32),
            (limited, Some("1Mi"), 1),
            (limited, None, 32),
            (unlimited, Some("64Mi"), 64),
            (unlimited, Some("0"), 256),
            (unlimited, Some("1Gi"), 256),
            (unlimited, None, 256),
        ] {
            let it = pod(&format!(r#""containers":[{}]"#, container("a", limits, "")));
            let size_limit = size_limit.map(Value::from);
            let source = VolumeSource::EmptyDir { in_memory: true, size_limit: size_limit.clone() };
            let mut volumes = [Volume { name: "m".to_owned(), source }];
            limit_memory_volumes(&it, NODE_MEMORY_BYTES, &mut volumes);
            let expected = Some(Value::from((mebibytes << 20).to_string()));
            let expected_source = VolumeSource::EmptyDir { in_memory: true, size_limit: expected };
            assert_eq!(volumes[0].source, expected_source, "{limits} {size_limit:?}");
        }
        // A single container without a limit makes the pod unlimited.
        let spec = format!(
            r#""containers":[{},{}]"#,
            container("a", limited, ""),
            container("b", unlimited, "")
        );
        assert_eq!(pod_memory_limit(&pod(&spec)), None);
    }
}
