//! `/configz`: this kubelet's settings as a v1beta1 `KubeletConfiguration`.
//!
//! It contains only the fields that kactor has values for. Tools that compare nodes read it.

use std::net::SocketAddr;
use std::time::Duration;

use kactor_interfaces::KubeletSettings;
use kactor_json::{Value, json};

pub fn configz(listen: SocketAddr, dns: Option<&str>, settings: &KubeletSettings) -> Value {
    let seconds = |it: Duration| format!("{}s", it.as_secs());
    let by_priority = settings.shutdown_grace_period_by_pod_priority.iter().map(|(priority, it)| {
        json!({ "priority": *priority, "shutdownGracePeriodSeconds": it.as_secs() })
    });
    let by_priority: Vec<Value> = by_priority.collect();
    json!({
        "kubeletconfig": {
            "kind": "KubeletConfiguration",
            "apiVersion": "kubelet.config.k8s.io/v1beta1",
            "address": listen.ip().to_string(),
            "port": listen.port(),
            "authentication": {
                "anonymous": { "enabled": false },
                "webhook": { "enabled": true, "cacheTTL": "2m0s" },
                "x509": {},
            },
            "authorization": {
                "mode": "Webhook",
                "webhook": { "cacheAuthorizedTTL": "5m0s", "cacheUnauthorizedTTL": "30s" },
            },
            "clusterDomain": settings.cluster_domain,
            "clusterDNS": dns.into_iter().collect::<Vec<_>>(),
            "maxPods": settings.max_pods,
            "crashLoopBackOff": { "maxContainerRestartPeriod": seconds(settings.max_container_restart_period) },
            "cpuManagerPolicy": settings.cpu_manager_policy,
            "reservedSystemCPUs": settings.reserved_system_cpus,
            "topologyManagerPolicy": settings.topology_manager_policy,
            "shutdownGracePeriod": seconds(settings.shutdown_grace_period),
            "shutdownGracePeriodCriticalPods": seconds(settings.shutdown_grace_period_critical_pods),
            "shutdownGracePeriodByPodPriority": by_priority,
            "memoryThrottlingFactor": settings.memory_throttling_factor,
            "memoryReservationPolicy": settings.memory_reservation_policy,
            "memorySwap": { "swapBehavior": settings.swap_behavior },
            "enableServer": true,
            "enableSystemLogQuery": settings.is_system_log_query_enabled,
            "nodeStatusReportFrequency": "5m0s",
            "nodeLeaseDurationSeconds": 40,
        },
    })
}
