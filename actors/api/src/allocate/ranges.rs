//! The ranges that cluster IPs are allocated from: `--service-cidr` first, then additional ServiceCIDRs.

use std::net::IpAddr;

use kactor_json::Value;
use kactor_objects::{json, meta};
use kactor_protocol::store::Key;
use kactor_runtime::env::Env;

use super::RANDOM_ATTEMPTS;
use super::ServiceAllocator;
use crate::service_range::{IpFamilyRange, ServiceRange};

/// Maximum number of ServiceCIDRs that are used, in name order.
const SERVICE_CIDRS_MAX: usize = 1000;

pub(super) struct ServiceRanges {
    configured: ServiceRange,
    /// Only ranges of the families that the cluster is configured with.
    additional: Vec<IpFamilyRange>,
}

impl ServiceRanges {
    pub fn load(allocator: &ServiceAllocator) -> Self {
        let configured = allocator.service_range;
        let prefix = Key::resource_prefix("networking.k8s.io", "servicecidrs");
        let page = allocator.store.range(&prefix, None, SERVICE_CIDRS_MAX, None);
        let mut additional: Vec<IpFamilyRange> = Vec::new();
        for stored in page.map(|it| it.items).unwrap_or_default() {
            let object = kactor_json::parse(&stored.value.body).unwrap_or_default();
            if is_ready(&object) {
                let cidrs = json::list(&object, "spec.cidrs").iter().filter_map(Value::as_str);
                additional.extend(cidrs.filter_map(IpFamilyRange::parse));
            }
        }
        additional.retain(|range| {
            configured.families().any(|it| it.family() == range.family() && it != *range)
        });
        Self { configured, additional }
    }

    fn all(&self) -> impl Iterator<Item = IpFamilyRange> {
        self.configured.families().chain(self.additional.iter().copied())
    }

    pub fn has_family(&self, family: &str) -> bool {
        self.all().any(|it| it.family() == family)
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.all().any(|it| it.contains(address))
    }

    /// Formats the family's ranges for a message, or all ranges if the cluster lacks the family.
    pub fn describe(&self, family: Option<&str>) -> String {
        let family = family.filter(|it| self.has_family(it));
        let ranges = self.all().filter(|it| family.is_none_or(|family| it.family() == family));
        ranges.map(|it| it.to_string()).collect::<Vec<_>>().join(",")
    }

    /// The addresses to try, in order.
    pub fn candidates(&self, env: &Env, family: &str) -> impl Iterator<Item = IpAddr> {
        let has_family = move |it: &IpFamilyRange| it.family() == family;
        // The first address of the configured range is reserved for the `kubernetes` Service.
        let configured = self.configured.families().filter(has_family);
        let configured = configured.flat_map(move |it| candidate_addresses(env, it, 1));
        let additional = self.additional.iter().copied().filter(has_family);
        let additional = additional.flat_map(move |it| candidate_addresses(env, it, 0));
        configured.chain(additional.filter(move |it| !self.configured.contains(*it)))
    }
}

/// A new ServiceCIDR has no conditions yet and is usable immediately.
fn is_ready(service_cidr: &Value) -> bool {
    let is_unready = |it: &Value| it["type"] == "Ready" && it["status"] != "True";
    !meta::is_terminating(service_cidr)
        && !json::list(service_cidr, "status.conditions").iter().any(is_unready)
}

/// Returns the addresses to try, starting at `first_offset`. The lower band of the range is reserved for static IPs and
/// is used only when the rest is full.
fn candidate_addresses(
    env: &Env,
    range: IpFamilyRange,
    first_offset: u64,
) -> impl Iterator<Item = IpAddr> {
    let size = range.size();
    let static_band = u64::from(range.static_band()).min(size - 1);
    let random =
        (0..RANDOM_ATTEMPTS).map(move |_| static_band + env.random_u64() % (size - static_band));
    random.chain(static_band..size).chain(first_offset..static_band).map(move |it| range.nth(it))
}
