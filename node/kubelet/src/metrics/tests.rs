//! Snapshot tests of the metrics pages.

use crate::sample::fixture;

use super::*;

#[test]
fn resource_page_has_node_pod_and_container_samples() {
    expect_test::expect![[r##"
        # HELP container_cpu_usage_seconds_total Cumulative cpu time consumed by the container in core-seconds
        # TYPE container_cpu_usage_seconds_total counter
        container_cpu_usage_seconds_total{container="app",namespace="default",pod="busy"} 3 12000
        container_cpu_usage_seconds_total{container="side",namespace="default",pod="busy"} 0 12000
        container_cpu_usage_seconds_total{container="app",namespace="default",pod="idle"} 0 12000
        # HELP container_memory_working_set_bytes Current working set of the container in bytes
        # TYPE container_memory_working_set_bytes gauge
        container_memory_working_set_bytes{container="app",namespace="default",pod="busy"} 3072 12000
        container_memory_working_set_bytes{container="side",namespace="default",pod="busy"} 3072 12000
        container_memory_working_set_bytes{container="app",namespace="default",pod="idle"} 0 12000
        # HELP container_start_time_seconds Start time of the container since unix epoch in seconds
        # TYPE container_start_time_seconds gauge
        container_start_time_seconds{container="app",namespace="default",pod="busy"} 1.5
        container_start_time_seconds{container="side",namespace="default",pod="busy"} 1.5
        container_start_time_seconds{container="app",namespace="default",pod="idle"} 1.5
        # HELP node_cpu_usage_seconds_total Cumulative cpu time consumed by the node in core-seconds
        # TYPE node_cpu_usage_seconds_total counter
        node_cpu_usage_seconds_total 8 12000
        # HELP node_memory_working_set_bytes Current working set of the node in bytes
        # TYPE node_memory_working_set_bytes gauge
        node_memory_working_set_bytes 268435456 12000
        # HELP node_swap_usage_bytes Current swap usage of the node in bytes
        # TYPE node_swap_usage_bytes gauge
        node_swap_usage_bytes 0 12000
        # HELP pod_cpu_usage_seconds_total Cumulative cpu time consumed by the pod in core-seconds
        # TYPE pod_cpu_usage_seconds_total counter
        pod_cpu_usage_seconds_total{namespace="default",pod="busy"} 3 12000
        pod_cpu_usage_seconds_total{namespace="default",pod="idle"} 0 12000
        # HELP pod_memory_working_set_bytes Current working set of the pod in bytes
        # TYPE pod_memory_working_set_bytes gauge
        pod_memory_working_set_bytes{namespace="default",pod="busy"} 6144 12000
        pod_memory_working_set_bytes{namespace="default",pod="idle"} 0 12000
        # HELP resource_scrape_error 1 if there was an error while getting container metrics, 0 otherwise
        # TYPE resource_scrape_error gauge
        resource_scrape_error 0
        # HELP scrape_error 1 if there was an error while getting container metrics, 0 otherwise
        # TYPE scrape_error gauge
        scrape_error 0
    "##]].assert_eq(&render_resource_metrics(&fixture::with_rates()));
}

#[test]
fn reports_scrape_error_on_read_failure() {
    let mut sample = fixture::sample(1, 1);
    sample.failures.push("failed to read stats".to_owned());
    sample.node = None;
    let page = render_resource_metrics(&sample);
    assert!(page.contains("\nscrape_error 1\n"), "{page}");
    assert!(!page.contains("node_cpu"), "unknown values must be omitted: {page}");
}

#[test]
fn cadvisor_page_has_expected_families_and_labels() {
    let mut sample = fixture::with_rates();
    sample.pods[0].containers[0].stats.counters.oom_kills = Some(2);
    let page = render_cadvisor_metrics(&sample);
    let lines = [
        r#"container_cpu_usage_seconds_total{container="app",cpu="total",id="/kubepods/burstable/poduid-busy/id-app",image="busybox:latest",name="id-app",namespace="default",pod="busy"} 3 12000"#,
        r#"container_cpu_usage_seconds_total{container="",cpu="total",id="/",image="",name="",namespace="",pod=""} 8 12000"#,
        r#"container_memory_failures_total{container="app",failure_type="pgmajfault",id="/kubepods/burstable/poduid-busy/id-app",image="busybox:latest",name="id-app",namespace="default",pod="busy",scope="container"} 1 12000"#,
        r#"container_network_transmit_bytes_total{container="",id="/kubepods/burstable/poduid-busy",image="",interface="eth0",name="",namespace="default",pod="busy"} 20 12000"#,
        r#"container_spec_memory_limit_bytes{container="side",id="/kubepods/burstable/poduid-busy/id-side",image="busybox:latest",name="id-side",namespace="default",pod="busy"} 8192 12000"#,
        r#"container_oom_events_total{container="app",id="/kubepods/burstable/poduid-busy/id-app",image="busybox:latest",name="id-app",namespace="default",pod="busy"} 2 12000"#,
        "machine_cpu_cores 4",
        "machine_memory_bytes 1073741824",
    ];
    for line in lines {
        assert!(page.lines().any(|it| it == line), "{line}\nis not in\n{page}");
    }
    assert!(!page.contains("container_spec_cpu_quota"), "no container has a CPU quota: {page}");
}

#[test]
fn probes_page_counts_by_type_and_result() {
    let entry = ProbeMetric {
        namespace: "default".to_owned(),
        pod: "web".to_owned(),
        uid: "u".to_owned(),
        container: "app".to_owned(),
        kind: ProbeKind::Liveness,
        count: ProbeCount { successful: 3, failed: 0 },
    };
    let page = render_probe_metrics(&[entry]);
    let expected = r#"prober_probe_total{container="app",namespace="default",pod="web",pod_uid="u",probe_type="Liveness",result="successful"} 3"#;
    assert_eq!(page.lines().last(), Some(expected));
    assert_eq!(render_probe_metrics(&[]), "");
}

#[test]
fn terminations_are_labeled_by_container_type_exit_code_and_reason() {
    let reason = "OOMKilled".into();
    let labels = TerminationLabels { container_type: "init_container", exit_code: 137, reason };
    expect_test::expect![[r##"
        # HELP kubelet_terminated_containers_total Cumulative number of container terminations.
        # TYPE kubelet_terminated_containers_total counter
        kubelet_terminated_containers_total{container_type="init_container",exit_code="137",reason="OOMKilled"} 2
    "##]]
    .assert_eq(&render_termination_metrics(&[(labels, 2)].into()));
}

#[test]
fn reports_swap_of_containers_and_pods() {
    use kactor_drivers::memory_controls::MemoryControls;

    let mut sample = fixture::with_rates();
    for container in &mut sample.pods[0].containers {
        container.stats.counters.memory_swap_bytes = Some(3);
        container.limits.memory_controls =
            Some(Box::new(MemoryControls { swap_max_bytes: 8, ..MemoryControls::default() }));
    }
    let page = render_resource_metrics(&sample);
    for line in [
        r#"container_swap_limit_bytes{container="app",namespace="default",pod="busy"} 8 12000"#,
        r#"container_swap_usage_bytes{container="app",namespace="default",pod="busy"} 3 12000"#,
        r#"pod_swap_usage_bytes{namespace="default",pod="busy"} 6 12000"#,
    ] {
        assert!(page.lines().any(|it| it == line), "{line}\nis not in\n{page}");
    }
    let summary = crate::summary::summary("n", &sample, &Default::default());
    assert_eq!(summary["pods"][0]["swap"]["swapUsageBytes"], 6);
    assert_eq!(summary["pods"][0]["containers"][0]["swap"]["swapAvailableBytes"], 5);
}
