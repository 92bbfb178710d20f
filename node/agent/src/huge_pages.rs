//! Huge pages: which size a volume has that names none, and how containers are bounded. Pure.
//!
//! Upstream: pkg/volume/emptydir `getPageSizeMountOption`, kubelet `GetHugepageLimitsFromResources`.

use std::collections::BTreeMap;

use kactor_objects::quantity::{self, Quantity};
use kactor_volumes::plan::{Source, Volume};

use crate::spec::{Pod, Resources};

/// Resources are named by it and the size of a page: `hugepages-2Mi`.
pub const PREFIX: &str = "hugepages-";

/// The kernel's own default where the pod asks for pages of several sizes, or for none.
pub fn choose(pod: &Pod, volumes: &mut [Volume]) {
    let containers = pod.spec.init_containers.iter().chain(&pod.spec.containers);
    let lists = containers.map(|it| &it.resources).chain([&pod.spec.resources]);
    let names = lists.flat_map(|it| it.requests.keys().chain(it.limits.keys()));
    let mut pages: Vec<&str> = names.filter_map(|it| it.strip_prefix(PREFIX)).collect();
    pages.sort_unstable();
    pages.dedup();
    let [only] = pages.as_slice() else { return };
    for volume in volumes {
        if let Source::HugePages { page } = &mut volume.source
            && page.is_empty()
        {
            *page = (*only).to_owned();
        }
    }
}

/// Bytes by the size of a page, as cgroups name it: `2MB`.
pub fn limits(resources: &Resources) -> BTreeMap<String, i64> {
    let limits = resources.limits.iter();
    let limits = limits.filter_map(|(name, it)| {
        let page: Quantity = name.strip_prefix(PREFIX)?.parse().ok()?;
        Some((in_cgroups(page.value()), quantity::of_json(it).ok()?.value()))
    });
    limits.collect()
}

fn in_cgroups(page_bytes: i64) -> String {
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
    fn pages_are_named_as_volumes_and_cgroups_want_them() {
        for (limits_of_it, expected, page) in [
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
                {{"name":"a","resources":{{"limits":{{{limits_of_it}}}}}}}]}}}}"#
            );
            let pod = crate::spec::parse(text.as_bytes()).unwrap();
            let found = limits(&pod.spec.containers[0].resources);
            let found: Vec<(&str, i64)> = found.iter().map(|(it, n)| (it.as_str(), *n)).collect();
            assert_eq!(found, expected);
            let source = Source::HugePages { page: String::new() };
            let mut volumes = [Volume { name: "v".to_owned(), source }];
            choose(&pod, &mut volumes);
            assert_eq!(volumes[0].source, Source::HugePages { page: page.to_owned() });
        }
    }
}
