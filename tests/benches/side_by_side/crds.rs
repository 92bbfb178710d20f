//! Measures how a large number of CRDs affects clients that do not use them: startup time and writes, with and without
//! the CRDs.

use std::time::Instant;

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestRequest, TestCluster};
use serde_json::{Value, json};

use crate::metric::{Metric, Unit};
use crate::ready::{restart, wait_for};
use crate::{create_configmap, load, scaled, usage};

const CRDS: usize = 2_000;
const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

pub async fn measure() -> Vec<Metric> {
    let mut metrics =
        measure_restart_and_writes("no CRDs", &mut TestCluster::start(NodeRuntime::None)).await;
    let mut cluster = TestCluster::start(NodeRuntime::None);
    let (access, n_crds, start) = (ClientAccess::admin(&cluster), scaled(CRDS), Instant::now());
    load::send_all(&access, n_crds, |nth| RestRequest::post(PATH, &crd(nth))).await;
    for nth in 0..n_crds {
        wait_for(&access, &format!("/apis/{}/v1/things{nth}", group(nth)), |_| true).await;
    }
    let name = format!("{n_crds} CRDs");
    metrics.push(Metric::duration(format!("{name}: created and served"), start.elapsed()));
    metrics.extend(measure_restart_and_writes(&name, &mut cluster).await);
    metrics
}

async fn measure_restart_and_writes(name: &str, cluster: &mut TestCluster) -> Vec<Metric> {
    let restart_time = restart(cluster, &[]).await;
    let memory = usage::resident_mb(&[cluster.pid()]);
    let rate = load::measure(&ClientAccess::admin(cluster), 64, create_configmap).await;
    vec![
        Metric::duration(format!("{name}: restart"), restart_time),
        Metric::new(format!("{name}: memory"), memory, Unit::Megabytes),
        Metric::new(format!("{name}: ConfigMap creates, 64 clients"), rate, Unit::PerSecond),
    ]
}

fn group(nth: usize) -> String {
    format!("g{}.example.com", nth / 20)
}

/// Returns a CRD with twenty fields and one validation rule.
fn crd(nth: usize) -> Value {
    let fields: serde_json::Map<String, Value> =
        (0..20).map(|it| (format!("f{it}"), json!({"type": "string", "maxLength": 64}))).collect();
    let rules = json!([{"rule": "!has(self.f0) || self.f0 != 'no'"}]);
    let spec = json!({"type": "object", "properties": fields, "x-kubernetes-validations": rules});
    json!({
        "metadata": {"name": format!("things{nth}.{}", group(nth))},
        "spec": {
            "group": group(nth),
            "scope": "Namespaced",
            "names": {"plural": format!("things{nth}"), "kind": format!("Thing{nth}")},
            "versions": [{
                "name": "v1", "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}},
            }],
        },
    })
}
