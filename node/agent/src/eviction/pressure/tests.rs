//! Table tests of thresholds, pressure conditions and victim selection.

use kactor_interfaces::ResourceStats;

use super::*;
use crate::eviction::thresholds;

const MIB: u64 = 1 << 20;

fn pod(uid: &str, spec: &str) -> Pod {
    let json = format!(r#"{{"metadata":{{"uid":"{uid}"}},"spec":{{{spec}}}}}"#);
    kactor_pod::spec::parse(json.as_bytes()).unwrap()
}

fn containers_requesting(resource: &str, amount: &str) -> String {
    format!(
        r#""containers":[{{"name":"a","resources":{{"requests":{{"{resource}":"{amount}"}}}}}}]"#
    )
}

fn hard_breach(resource: EvictionResource) -> ThresholdBreach {
    let (threshold, available) = (100 * MIB, 95 * MIB);
    ThresholdBreach { resource, threshold, reclaim_target: threshold, available, is_soft: false }
}

/// A host with a capacity of 1000 for every resource.
fn host_stats(memory: u64, disk: u64, inodes: u64, pids: u64) -> HostStats {
    let stats = |available| Some(ResourceStats { capacity: 1000, available });
    HostStats { memory: stats(memory), disk: stats(disk), inodes: stats(inodes), pids: stats(pids) }
}

const ALL_AVAILABLE: [u64; 4] = [1000; 4];

fn at_second(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

#[test]
fn detects_breaches_with_memory_first() {
    use EvictionResource::{Inodes, Memory, Pids, Storage};
    let all_thresholds =
        "pid.available<5%,nodefs.inodesFree<2%,nodefs.available<200,memory.available<100";
    let all_thresholds = thresholds::parse_hard(all_thresholds).unwrap();
    let no_inode_limit = HostStats {
        inodes: Some(ResourceStats { capacity: 0, available: 0 }),
        ..HostStats::default()
    };
    for (stats, expected) in [
        (host_stats(100, 200, 20, 50), vec![]),
        (host_stats(99, 200, 20, 50), vec![Memory]),
        (host_stats(0, 199, 19, 49), vec![Memory, Storage, Inodes, Pids]),
        (no_inode_limit, vec![]),
    ] {
        let breaches = PressureTracker::default().observe(&all_thresholds, &stats, at_second(0));
        assert_eq!(
            breaches.iter().map(|it| it.resource).collect::<Vec<_>>(),
            expected,
            "{stats:?}"
        );
    }
}

#[test]
fn condition_lasts_five_minutes_and_is_reported_once() {
    let all_thresholds = thresholds::parse_hard("memory.available<100").unwrap();
    let [memory, disk, inodes, pids] = ALL_AVAILABLE;
    let (low_memory, enough_memory) =
        (host_stats(99, disk, inodes, pids), host_stats(memory, disk, inodes, pids));
    let mut pressure = PressureTracker::default();
    for (second, stats, unreported, is_set) in [
        (0, &low_memory, vec![EvictionResource::Memory], true),
        (10, &low_memory, vec![], true),
        (20, &enough_memory, vec![], true),
        (30, &low_memory, vec![], true),
        (329, &enough_memory, vec![], true),
        (330, &enough_memory, vec![], false),
        (340, &low_memory, vec![EvictionResource::Memory], true),
    ] {
        let breaches = pressure.observe(&all_thresholds, stats, at_second(second));
        assert_eq!(pressure.take_unreported(&breaches), unreported, "{second}");
        assert_eq!(pressure.has_condition(MEMORY_PRESSURE), is_set, "{second}");
    }
}

#[test]
fn soft_threshold_waits_and_applies_minimum_reclaim() {
    let mut all_thresholds =
        thresholds::parse_soft("nodefs.available<100", "nodefs.available=1m").unwrap();
    thresholds::apply_minimum_reclaim(&mut all_thresholds, "nodefs.available=50").unwrap();
    let mut pressure = PressureTracker::default();
    for (second, disk, is_due) in [
        (0, 99, false),
        (59, 99, false),
        (60, 149, true),
        (70, 150, false),
        (80, 149, false),
        (90, 99, false),
        (149, 99, false),
        (150, 99, true),
    ] {
        let breaches = pressure.observe(
            &all_thresholds,
            &host_stats(1000, disk, 1000, 1000),
            at_second(second),
        );
        assert_eq!(!breaches.is_empty(), is_due, "{second}");
        assert!(breaches.iter().all(|it| it.is_soft && it.reclaim_target == 150), "{second}");
        for (disk, is_enough) in [(149, false), (150, true)] {
            let is_resolved =
                |it: &ThresholdBreach| it.recheck(&host_stats(0, disk, 0, 0)).is_none();
            assert!(breaches.iter().all(|it| is_resolved(it) == is_enough), "{second} {disk}");
        }
    }
}

#[test]
fn admits_only_tolerant_pods_under_pressure() {
    let (memory, disk) =
        (hard_breach(EvictionResource::Memory), hard_breach(EvictionResource::Storage));
    let best_effort = r#""containers":[{"name":"a"}]"#;
    let tolerant = r#""containers":[{"name":"a"}],"tolerations":[{"key":"node.kubernetes.io/memory-pressure","operator":"Exists","effect":"NoSchedule"}]"#;
    let critical = r#""containers":[{"name":"a"}],"priority":2000000000"#;
    let pids = hard_breach(EvictionResource::Pids);
    let burstable = containers_requesting("memory", "1Mi");
    for (breaches, spec, expected) in [
        (vec![], best_effort, None),
        (vec![memory], best_effort, Some("[MemoryPressure]")),
        (vec![memory], burstable.as_str(), None),
        (vec![memory], tolerant, None),
        (vec![disk], burstable.as_str(), Some("[DiskPressure]")),
        (vec![disk], tolerant, Some("[DiskPressure]")),
        (vec![memory, disk], burstable.as_str(), Some("[DiskPressure MemoryPressure]")),
        (vec![memory, disk], critical, None),
        (vec![pids], burstable.as_str(), Some("[PIDPressure]")),
    ] {
        let active = breaches.iter().map(|it| (it.resource.condition(), Duration::ZERO));
        let pressure =
            PressureTracker { conditions: active.collect(), ..PressureTracker::default() };
        let rejection = pressure.admit(&pod("u", spec)).err();
        assert!(rejection.iter().all(|it| it.reason == "Evicted"));
        let expected =
            expected.map(|it| format!("Pod was rejected: The node had condition: {it}. "));
        assert_eq!(rejection.map(|it| it.message), expected, "{spec}");
    }
}

#[test]
fn ranks_by_excess_then_priority_then_usage() {
    let candidate = |uid: &str, requested: &str, priority: i32, used: u64| {
        let spec =
            format!(r#"{},"priority":{priority}"#, containers_requesting("memory", requested));
        let containers = BTreeMap::from([("a".to_owned(), used * MIB)]);
        let used = PodResourceUsage { containers, ..PodResourceUsage::default() };
        EvictionCandidate { pod: Arc::new(pod(uid, &spec)), usage: used }
    };
    let within_requests = candidate("within-requests", "900Mi", -5, 800);
    let high_priority = candidate("high-priority", "10Mi", 7, 500);
    let small_excess = candidate("small", "10Mi", 0, 20);
    let large_excess = candidate("large", "50Mi", 0, 70);
    let critical = candidate("critical", "0", 2_000_001_000, 999);
    let breach = hard_breach(EvictionResource::Memory);
    for (candidates, expected) in [
        (vec![&critical], None),
        (vec![&critical, &within_requests], Some("within-requests")),
        (vec![&within_requests, &high_priority], Some("high-priority")),
        (vec![&within_requests, &high_priority, &small_excess], Some("small")),
        (vec![&within_requests, &high_priority, &small_excess, &large_excess], Some("large")),
    ] {
        let candidates: Vec<EvictionCandidate> = candidates.into_iter().cloned().collect();
        let chosen = select_victim(&breach, &candidates, 0).map(|it| it.uid);
        assert_eq!(chosen.as_deref(), expected);
    }
}

#[test]
fn eviction_message_matches_upstream() {
    let used = |containers| PodResourceUsage { containers, ..PodResourceUsage::default() };
    let reason_for = |resource: EvictionResource, amount: &str, bytes: u64| {
        let pod = Arc::new(pod("u", &containers_requesting(resource.name(), amount)));
        let used = used(BTreeMap::from([("a".to_owned(), bytes)]));
        select_victim(&hard_breach(resource), &[EvictionCandidate { pod, usage: used }], 0)
            .unwrap()
            .reason
    };
    let memory = reason_for(EvictionResource::Memory, "10Mi", 70 * MIB);
    assert_eq!(memory.reason, "Evicted");
    assert_eq!(
        memory.message,
        "The node was low on resource: memory. Threshold quantity: 100Mi, available: 95Mi. Container a was using 70Mi, request is 10Mi, has larger consumption of memory. "
    );
    assert_eq!(
        reason_for(EvictionResource::Storage, "1Gi", MIB).message,
        "The node was low on resource: ephemeral-storage. Threshold quantity: 100Mi, available: 95Mi. "
    );
}

#[test]
fn soft_threshold_caps_grace_period() {
    let spec = r#""containers":[{"name":"a"}],"terminationGracePeriodSeconds":40"#;
    for (is_soft, max, expected) in
        [(false, 90, 1), (true, 0, 1), (true, 20, 20), (true, 90, 40), (true, -1, 40)]
    {
        let breach = ThresholdBreach { is_soft, ..hard_breach(EvictionResource::Memory) };
        let candidate =
            EvictionCandidate { pod: Arc::new(pod("u", spec)), usage: PodResourceUsage::default() };
        let victim = select_victim(&breach, &[candidate], max).unwrap();
        assert_eq!(victim.grace_seconds, expected, "{is_soft} {max}");
    }
}

#[test]
fn mirror_annotation_does_not_prevent_eviction() {
    let json = r#"{"metadata":{"uid":"u","annotations":{"kubernetes.io/config.mirror":"x"}},"spec":{"containers":[{"name":"a"}]}}"#;
    let pod = Arc::new(kactor_pod::spec::parse(json.as_bytes()).unwrap());
    let candidate = EvictionCandidate { pod: pod.clone(), usage: PodResourceUsage::default() };
    assert!(select_victim(&hard_breach(EvictionResource::Memory), &[candidate], 0).is_some());
    let active = BTreeMap::from([(EvictionResource::Storage.condition(), Duration::ZERO)]);
    assert!(
        PressureTracker { conditions: active, ..PressureTracker::default() }.admit(&pod).is_err()
    );
}
