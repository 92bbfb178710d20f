//! Huge pages: the default page size of a volume, and container limits.
//!
//! Upstream: pkg/volume/emptydir `getPageSizeMountOption`, kubelet `GetHugepageLimitsFromResources`.

use std::collections::BTreeMap;

use kactor_model::quantity::{self, Quantity};
use kactor_mounts::volume_spec::{Volume, VolumeSource};

use crate::spec::{Pod, ResourceRequirements};

/// The prefix of huge page resource names, as in `hugepages-2Mi`.
pub const HUGE_PAGES_PREFIX: &str = "hugepages-";

/// Sets the page size of volumes that have none to the size that the pod requests. If the pod requests several sizes or
/// none, the kernel's default applies.
pub fn set_default_page_size(pod: &Pod, volumes: &mut [Volume]) {
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let resources = containers.map(|it| &it.resources).chain([&pod.spec.resources]);
    let names = resources.flat_map(|it| it.requests.keys().chain(it.limits.keys()));
    let mut page_sizes: Vec<&str> =
        names.filter_map(|it| it.strip_prefix(HUGE_PAGES_PREFIX)).collect();
    page_sizes.sort_unstable();
    page_sizes.dedup();
    let [page_size] = page_sizes.as_slice() else { return };
    for volume in volumes {
        if let VolumeSource::HugePages { page_size: page } = &mut volume.source
            && page.is_empty()
        {
            *page = (*page_size).to_owned();
        }
    }
}

/// Returns the limits in bytes by cgroup page size name, such as `2MB`.
pub fn limits(resources: &ResourceRequirements) -> BTreeMap<String, i64> {
    let limits = resources.limits.iter();
    let limits = limits.filter_map(|(name, it)| {
        let page: Quantity = name.strip_prefix(HUGE_PAGES_PREFIX)?.parse().ok()?;
        Some((cgroup_page_size_name(page.value()), quantity::from_json(it).ok()?.value()))
    });
    limits.collect()
}

fn cgroup_page_size_name(page_bytes: i64) -> String {
    match page_bytes {
        ..0x10_0000 => format!("{}KB", page_bytes >> 10),
        0x10_0000..0x4000_0000 => format!("{}MB", page_bytes >> 20),
        _ => format!("{}GB", page_bytes >> 30),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn converts_page_sizes_for_volumes_and_cgroups() {
        for (limit_json, expected, page) in [
            (r#""hugepages-2Mi":"64Mi""#, vec![("2MB", 64 << 20)], "2Mi"),
            (r#""hugepages-1Gi":"1Gi","memory":"1Gi""#, vec![("1GB", 1 << 30)], "1Gi"),
            (
                r#""hugepages-64Ki":"64Ki","hugepages-2Mi":"2Mi""#,
                vec![("2MB", 2 << 20), ("64KB", 64 << 10)],
                "",
            ),
        ] {
            let text = format!(
                r#"{{"metadata":{{"uid":"u"}},"spec":{{"containers":[
                {{"name":"a","resources":{{"limits":{{{limit_json}}}}}}}]}}}}"#
            );
            let pod = crate::spec::parse(text.as_bytes()).unwrap();
            let actual = limits(&pod.spec.containers[0].resources);
            let actual: Vec<(&str, i64)> = actual.iter().map(|(it, n)| (it.as_str(), *n)).collect();
            assert_eq!(actual, expected);
            let source = VolumeSource::HugePages { page_size: String::new() };
            let mut volumes = [Volume { name: "v".to_owned(), source }];
            set_default_page_size(&pod, &mut volumes);
            assert_eq!(volumes[0].source, VolumeSource::HugePages { page_size: page.to_owned() });
        }
    }
}
