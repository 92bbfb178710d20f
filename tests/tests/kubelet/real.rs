//! The kubelet API with real containers: usage metrics, logs and exec.

use kactor_tests::harness::cluster::NODE;
use kactor_tests::harness::kubectl::newest_kubectl;
use kactor_tests::harness::{NodeRuntime, TestCluster, busybox, skip, wait_until};

use crate::containers::{container_cluster, pod_manifest};
use crate::kubelet::client::{KubeletClient, parse_metrics};

const BUSY: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: busy}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: main
    image: busybox:latest
    imagePullPolicy: IfNotPresent
    command: [sh, -c, "echo started; while true; do sleep 0.1; done"]
    resources: {requests: {cpu: 100m}, limits: {memory: 64Mi}}
    readinessProbe: {exec: {command: ["true"]}, periodSeconds: 1, timeoutSeconds: 60}
"#;

#[test]
fn reports_usage_and_serves_logs_and_exec() {
    if !nix::unistd::geteuid().is_root() || !busybox::is_available() {
        return skip("real containers need root and Debian's busybox-static");
    }
    let cluster = TestCluster::start(NodeRuntime::Embedded);
    let image = busybox::tarball(cluster.dir());
    let imported = cluster.kactor(&["image", "import", &image.display().to_string()]);
    assert!(imported.is_ok(), "{}", imported.combined());
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    kubectl.set_up(BUSY);
    kubectl.ok(&["wait", "--for=condition=Ready", "pod/busy", "--timeout=90s"]);
    let kubelet = KubeletClient::new(&cluster);
    let namespace = kubectl.field("pod/busy", ".metadata.namespace");
    let main_labels = [("namespace", namespace.as_str()), ("pod", "busy"), ("container", "main")];

    let cpu_seconds = || {
        let page = kubelet.metrics(&cluster, "/metrics/resource");
        let samples = page.samples("container_cpu_usage_seconds_total", &main_labels);
        samples.first().map(|it| it.value).ok_or_else(|| "the metric is missing".to_owned())
    };
    // The pod has only just become Ready, so its container may not have been sampled yet.
    let first = wait_until("the container is measured", cpu_seconds);
    wait_until("the container's CPU time increases", || match cpu_seconds()? {
        current if current > first && current > 0.0 => Ok(()),
        current => Err(format!("it was {first} and is now {current}")),
    });
    // The kernel updates memory statistics in batches, so those of a small container can be zero for a moment.
    for family in
        ["container_memory_working_set_bytes", "container_memory_rss", "container_processes"]
    {
        wait_until(&format!("{family} is positive"), || {
            let page = kubelet.metrics(&cluster, "/metrics/cadvisor");
            let value = page.single_sample(family, &main_labels).value;
            if value > 0.0 { Ok(()) } else { Err(value.to_string()) }
        });
    }
    let page = kubelet.metrics(&cluster, "/metrics/cadvisor");
    let limit = page.single_sample("container_spec_memory_limit_bytes", &main_labels).value;
    assert_eq!(limit, f64::from(64 << 20));
    assert_eq!(page.single_sample("container_oom_events_total", &main_labels).value, 0.0);
    assert!(page.single_sample("machine_cpu_cores", &[]).value >= 1.0);
    let pod_labels = [("pod", "busy"), ("namespace", namespace.as_str()), ("interface", "eth0")];
    assert_eq!(page.samples("container_network_receive_bytes_total", &pod_labels).len(), 1);
    wait_until("the summary reports the CPU usage rate", || {
        let summary = kubelet.json(&cluster, "/stats/summary");
        let pods = summary["pods"].as_array().cloned().unwrap_or_default();
        let pod = pods.into_iter().find(|it| it["podRef"]["namespace"] == namespace.as_str());
        let rate = pod.map(|it| it["containers"][0]["cpu"]["usageNanoCores"].clone());
        match rate.as_ref().and_then(serde_json::Value::as_u64) {
            Some(1..) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    wait_until("probes are counted", || {
        let page = parse_metrics(&kubelet.text(&cluster, "/metrics/probes"));
        let ready =
            [main_labels[0], main_labels[1], ("probe_type", "Readiness"), ("result", "successful")];
        match page.samples("prober_probe_total", &ready).len() {
            1 => Ok(()),
            n => Err(format!("{n} samples")),
        }
    });
    let logs = format!("/containerLogs/{namespace}/busy/main?tailLines=5");
    wait_until("the log has the container's output", || match kubelet.text(&cluster, &logs) {
        log if log == "started\n" => Ok(()),
        log => Err(log),
    });
    exec(&cluster, &kubelet.address, &format!("/exec/{namespace}/busy/main"));
    let proxied_path = format!("/api/v1/nodes/{NODE}/proxy/exec/{namespace}/busy/main");
    exec(&cluster, &format!("127.0.0.1:{}", cluster.port()), &proxied_path);
}

#[test]
fn summary_reports_disk_usage_of_pod_containers_and_volumes() {
    let Some(cluster) = container_cluster() else { return };
    let Some(kubectl) = newest_kubectl(&cluster) else { return };
    let script = "for f in /a /scratch/b /data/c; do dd if=/dev/urandom of=$f bs=1M count=4; done; sync /a /scratch/b
        echo written; exec sleep 100000";
    let claim = "{accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}";
    kubectl.set_up(&pod_manifest(
        "writer",
        script,
        "volumeMounts: [{name: scratch, mountPath: /scratch}, {name: data, mountPath: /data}]",
        &format!(
            "volumes: [{{name: scratch, emptyDir: {{}}}}, {{name: data, ephemeral: {{volumeClaimTemplate: {{spec: {claim}}}}}}}]"
        ),
    ));
    kubectl.wait_for(&["logs", "writer"], |it| it.contains("written"));
    let kubelet = KubeletClient::new(&cluster);
    let pod = wait_until("the pod is measured", || {
        let pod = kubelet.json(&cluster, "/stats/summary")["pods"][0].clone();
        if pod["ephemeral-storage"].is_object() { Ok(pod) } else { Err(pod.to_string()) }
    });
    let mebibytes = |it: &serde_json::Value| it["usedBytes"].as_u64().map(|it| it >> 20);
    let volume = |name: &str| {
        pod["volume"].as_array().unwrap().iter().find(|it| it["name"] == name).unwrap()
    };
    let used = [&pod["ephemeral-storage"], &pod["containers"][0]["rootfs"], volume("scratch")];
    assert_eq!(used.map(mebibytes), [Some(8), Some(4), Some(4)], "{pod}");
    assert!(pod["containers"][0]["logs"]["usedBytes"].as_u64() > Some(0), "{pod}");
    assert_eq!(volume("data")["pvcRef"]["name"], "writer-data");
    assert!(mebibytes(volume("data")) >= Some(4), "{pod}");
    wait_until("the PVC has metrics", || {
        let page = kubelet.metrics(&cluster, "/metrics");
        let labels = [("persistentvolumeclaim", "writer-data")];
        page.samples("kubelet_volume_stats_capacity_bytes", &labels)
            .first()
            .map(|_| ())
            .ok_or_else(String::new)
    });
}

/// Runs a command over SPDY, and over WebSocket as `wscat` would: stdout arrives on channel 1 and the status on channel
/// 3.
fn exec(cluster: &TestCluster, address: &str, path: &str) {
    let query = "command=sh&command=-c&command=echo+hello%3B+exit+7&output=1&error=1";
    let frames = crate::kubelet::socket::websocket(cluster, address, &format!("{path}?{query}"));
    let channel_text = |channel: u8| -> String {
        let messages = frames.iter().filter(|it| it.first() == Some(&channel));
        messages.map(|it| String::from_utf8_lossy(&it[1..]).into_owned()).collect()
    };
    assert_eq!(channel_text(1), "hello\n", "{path}: {frames:?}");
    assert!(
        channel_text(3).contains("\"reason\":\"NonZeroExitCode\""),
        "{path}: {}",
        channel_text(3)
    );
    assert!(channel_text(3).contains("\"message\":\"7\""), "{path}: {}", channel_text(3));
    let output = crate::kubelet::socket::spdy(cluster, address, &format!("{path}?{query}"));
    assert_eq!(output.get("stdout").map(String::as_str), Some("hello\n"), "{path}: {output:?}");
    assert!(output["error"].contains("\"message\":\"7\""), "{path}: {output:?}");
}
