//! `/stats/summary`: the stats v1alpha1 JSON that monitoring agents and eviction tools read.
//!
//! Reference: kubernetes staging/src/k8s.io/kubelet/pkg/apis/stats/v1alpha1/types.go. Optional fields that are not
//! measured here (the inodes that a pod uses, pressure stalls, accelerators) are omitted, which the format allows.

use std::sync::Arc;

use kactor_drivers::status::ContainerStats;
use kactor_interfaces::{ContainerDiskUsage, PodDiskUsage};
use kactor_json::{Map, Value, json};
use kactor_protocol::Timestamp;

use crate::disk_usage::DiskUsageByPod;
use crate::host_stats::{FileSystemStats, HostUsage, InterfaceStats};
use crate::sample::{ContainerSample, PodSample, StatsSample};
use crate::volumes;

pub fn summary(node_name: &str, sample: &StatsSample, disk_usage: &DiskUsageByPod) -> Value {
    let mut node = json!({ "nodeName": node_name });
    if let Some(totals) = &sample.node {
        node["startTime"] = json!(totals.boot_time.to_string());
        node["cpu"] = cpu(sample.timestamp, totals.cpu_usage_ns, sample.node_cpu_nano_cores);
        node["memory"] = node_memory(sample.timestamp, totals);
        node["swap"] = json!({
            "time": sample.timestamp.to_string(),
            "swapAvailableBytes": totals.swap_free_bytes,
            "swapUsageBytes": totals.swap_total_bytes.saturating_sub(totals.swap_free_bytes),
        });
    }
    if let Some(network) = network(sample.timestamp, &sample.interfaces) {
        node["network"] = network;
    }
    if let Some(it) = &sample.file_system {
        let disk = file_system(sample.timestamp, it);
        node["fs"] = disk.clone();
        node["runtime"] = json!({ "imageFs": disk, "containerFs": disk });
    }
    if let Some(it) = &sample.pids {
        let in_use = it.capacity.saturating_sub(it.available);
        node["rlimit"] = json!({ "time": sample.timestamp.to_string(), "maxpid": it.capacity, "curproc": in_use });
    }
    let pod_with_disk = |it: &PodSample| pod(sample, it, disk_usage.get(&it.uid).map(Arc::as_ref));
    let pods: Vec<Value> = sample.pods.iter().map(pod_with_disk).collect();
    json!({ "node": node, "pods": pods })
}

fn cpu(timestamp: Timestamp, used_ns: u64, nano_cores: Option<u64>) -> Value {
    let mut cpu = json!({ "time": timestamp.to_string(), "usageCoreNanoSeconds": used_ns });
    if let Some(rate) = nano_cores {
        cpu["usageNanoCores"] = json!(rate);
    }
    cpu
}

fn node_memory(timestamp: Timestamp, it: &HostUsage) -> Value {
    json!({
        "time": timestamp.to_string(),
        "availableBytes": it.memory_total_bytes.saturating_sub(it.memory_working_set_bytes),
        "usageBytes": it.memory_usage_bytes,
        "workingSetBytes": it.memory_working_set_bytes,
        "rssBytes": it.memory_rss_bytes,
    })
}

/// `availableBytes` is set only if there is a limit.
fn memory(timestamp: Timestamp, it: &ContainerStats, limit_bytes: Option<u64>) -> Value {
    let mut memory = json!({
        "time": timestamp.to_string(),
        "usageBytes": it.memory_usage_bytes,
        "workingSetBytes": it.memory_working_set_bytes,
        "rssBytes": it.memory_rss_bytes,
        "pageFaults": it.page_faults,
        "majorPageFaults": it.major_page_faults,
    });
    if let Some(limit) = limit_bytes {
        memory["availableBytes"] = json!(limit.saturating_sub(it.memory_working_set_bytes));
    }
    memory
}

/// Reports the default interface inline, as upstream does, plus the list of all interfaces.
fn network(timestamp: Timestamp, interfaces: &[InterfaceStats]) -> Option<Value> {
    let counters = |it: &InterfaceStats| {
        json!({
            "name": it.name,
            "rxBytes": it.rx_bytes,
            "rxErrors": it.rx_errors,
            "txBytes": it.tx_bytes,
            "txErrors": it.tx_errors,
        })
    };
    let default_interface = interfaces.iter().find(|it| it.name == "eth0").or(interfaces.first())?;
    let mut network: Map =
        counters(default_interface).as_object().cloned().expect("`counters` returns a JSON object");
    network.insert("time", json!(timestamp.to_string()));
    let all_counters: Vec<Value> = interfaces.iter().map(counters).collect();
    network.insert("interfaces".to_owned(), all_counters.into());
    Some(network.into())
}

fn file_system(timestamp: Timestamp, it: &FileSystemStats) -> Value {
    json!({
        "time": timestamp.to_string(),
        "availableBytes": it.available_bytes,
        "capacityBytes": it.capacity_bytes,
        "usedBytes": it.used_bytes,
        "inodes": it.inodes,
        "inodesFree": it.inodes_free,
        "inodesUsed": it.inodes.saturating_sub(it.inodes_free),
    })
}

/// Describes files on the node's file system: `usedBytes` is theirs, and the rest is the file system's.
fn files(sample: &StatsSample, disk: &PodDiskUsage, used_bytes: u64) -> Value {
    let mut stats = json!({ "time": disk.measured_at.to_string(), "usedBytes": used_bytes });
    if let Some(it) = &sample.file_system {
        stats["availableBytes"] = json!(it.available_bytes);
        stats["capacityBytes"] = json!(it.capacity_bytes);
        stats["inodes"] = json!(it.inodes);
        stats["inodesFree"] = json!(it.inodes_free);
    }
    stats
}

fn pod(sample: &StatsSample, it: &PodSample, disk: Option<&PodDiskUsage>) -> Value {
    let (timestamp, total) = (sample.timestamp, it.total());
    let mut pod = json!({
        "podRef": { "name": it.name, "namespace": it.namespace, "uid": it.uid },
        "startTime": it.started.to_string(),
        "containers": it.containers.iter().map(|it| container(sample, it, disk)).collect::<Vec<_>>(),
    });
    if !it.containers.is_empty() {
        pod["cpu"] = cpu(timestamp, total.cpu_usage_ns, it.cpu_nano_cores());
        pod["memory"] = memory(timestamp, &total, None);
        pod["process_stats"] = json!({ "process_count": total.n_processes });
    }
    if let Some(used) = it.swap_bytes() {
        pod["swap"] = json!({ "time": timestamp.to_string(), "swapUsageBytes": used });
    }
    if let Some(network) = network(timestamp, &it.interfaces) {
        pod["network"] = network;
    }
    let volumes = volumes::merge(it.volumes.clone(), disk);
    if !volumes.is_empty() {
        pod["volume"] =
            volumes.iter().map(|volume| volumes::summary_json(&it.namespace, volume)).collect();
    }
    if let Some(disk) = disk {
        pod["ephemeral-storage"] = files(sample, disk, disk.ephemeral_bytes);
    }
    pod
}

fn container(sample: &StatsSample, it: &ContainerSample, disk: Option<&PodDiskUsage>) -> Value {
    let limit = it.limits.memory_limit_bytes.and_then(|it| u64::try_from(it).ok());
    let mut container = json!({
        "name": it.name,
        "startTime": it.started.to_string(),
        "cpu": cpu(it.timestamp, it.stats.cpu_usage_ns, it.cpu_nano_cores),
        "memory": memory(it.timestamp, &it.stats, limit),
    });
    if let Some(used) = it.stats.counters.memory_swap_bytes {
        container["swap"] = json!({ "time": it.timestamp.to_string(), "swapUsageBytes": used });
        if let Some(controls) = &it.limits.memory_controls {
            container["swap"]["swapAvailableBytes"] =
                json!(controls.swap_max_bytes.saturating_sub(used));
        }
    }
    if let Some(disk) = disk
        && let Some(&ContainerDiskUsage { writable_layer_bytes, log_bytes }) =
            disk.containers.get(&it.name)
    {
        container["logs"] = files(sample, disk, log_bytes);
        if let Some(bytes) = writable_layer_bytes {
            container["rootfs"] = files(sample, disk, bytes);
        }
    }
    container
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::fixture;

    #[test]
    fn summarizes_node_pods_and_containers_with_rates() {
        let stats_summary = summary("n1", &fixture::with_rates(), &DiskUsageByPod::new());
        assert_eq!(stats_summary["node"]["nodeName"], "n1");
        assert_eq!(stats_summary["node"]["cpu"]["usageNanoCores"], 500_000_000);
        assert_eq!(stats_summary["node"]["memory"]["availableBytes"], (1_u64 << 30) - (1 << 28));
        let pod = &stats_summary["pods"][0];
        assert_eq!(pod["podRef"]["name"], "busy");
        assert_eq!(pod["cpu"]["usageCoreNanoSeconds"], 3_000_000_000_u64);
        assert_eq!(pod["network"]["name"], "eth0");
        assert_eq!(pod["network"]["interfaces"][0]["txBytes"], 20);
        let app = &pod["containers"][0];
        assert_eq!(app["cpu"]["usageNanoCores"], 500_000_000);
        assert_eq!(app["memory"]["availableBytes"], 8192 - 3072);
        assert_eq!(app["startTime"], "1970-01-01T00:00:01Z");

        let first = summary("n1", &fixture::sample(1, 1), &DiskUsageByPod::new());
        assert_eq!(first["pods"][0]["containers"][0]["cpu"].get("usageNanoCores"), None);
        assert_eq!(first["node"].get("fs"), None, "unknown values must be omitted");
    }
}
