//! Finds calls to a Service that go to an HTTP proxy because `no_proxy` lacks the cluster's names.

use kactor_model::meta;

use super::addresses::{self, Address};
use super::case::{Case, Suspect};
use crate::code::WRONG_ADDRESS;
use crate::dns::has_service;
use crate::service::names::split_host;

const URLS_MAX: usize = 4;

/// Clients differ in what an entry matches, so this accepts what any of them does.
fn is_exempt(no_proxy: &str, host: &str) -> bool {
    no_proxy.split([',', ' ']).any(|entry| {
        let domain = entry.split(':').next().unwrap_or(entry).trim_start_matches(['*', '.']);
        entry == "*"
            || entry.contains("$(")
            || host == domain
            || host.ends_with(&format!(".{domain}"))
    })
}

/// The proxy's address can contain a password, so only its variable is named.
pub(super) async fn suspect(case: &Case<'_>) -> Option<Suspect> {
    let config = &case.config;
    let both = |name: &str| [config.variable(name), config.variable(&name.to_uppercase())];
    let mut urls = addresses::configured(case);
    urls.retain(|it| it.is_explicit && it.scheme.starts_with("http") && !config.is_partial);
    for Address { scheme, host, .. } in urls.iter().take(URLS_MAX) {
        let [lower, upper] = both(&format!("{scheme}_proxy"));
        let Some(proxy) = lower.or(upper).filter(|it| !it.value.is_empty()) else { continue };
        let is_direct = both("no_proxy").iter().flatten().any(|it| is_exempt(&it.value, host));
        let service = split_host(host, meta::namespace(case.container.pod)).filter(|_| !is_direct);
        let Some((name, namespace)) = service else { continue };
        if !has_service(case.cluster, namespace, name).await {
            continue;
        }
        let reason = format!(
            "its calls to Service {name} go to the proxy in {}, as no_proxy lacks {host}",
            proxy.name
        );
        let fix = format!(
            "Add {host},.svc,.cluster.local to both no_proxy and NO_PROXY, and restart the pod."
        );
        return Some(Suspect::new(WRONG_ADDRESS, reason, fix).about(host));
    }
    None
}
