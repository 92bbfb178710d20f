//! Measures how a large number of CRDs affects clients that do not use them: startup time and writes, with and without
//! the CRDs.

use std::time::Instant;

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestRequest, TestCluster};
use serde_json::{Value, json};

use crate::table::ResultRow;
use crate::{
    create_configmap, load, load_duration, responds, seconds, send_all, time_until, usage,
};

const CRDS: usize = 2_000;
const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

pub async fn measure(rows: &mut Vec<ResultRow>) {
    let without_crds = start_and_write(&mut TestCluster::start(NodeRuntime::None)).await;
    let mut cluster = TestCluster::start(NodeRuntime::None);
    let start_time = Instant::now();
    send_all(&ClientAccess::admin(&cluster), CRDS, |nth| RestRequest::post(PATH, &crd(nth))).await;
    for nth in 0..CRDS {
        let path = format!("/apis/{}/v1/things{nth}", group(nth));
        time_until(Instant::now(), || responds(&cluster, &path, |_| true)).await;
    }
    let name = format!("{CRDS} CRDs");
    rows.push(ResultRow::new(
        &format!("{name}: created and served"),
        seconds(start_time.elapsed()),
        "",
    ));
    let with_crds = start_and_write(&mut cluster).await;
    rows.push(ResultRow::new(
        &format!("{name}: start, memory, creates"),
        with_crds,
        &format!("without CRDs: {without_crds}"),
    ));
}

async fn start_and_write(cluster: &mut TestCluster) -> String {
    cluster.kill();
    let start_time = Instant::now();
    cluster.spawn();
    let start = time_until(start_time, || responds(cluster, "/readyz", |it| it == "ok")).await;
    let memory = usage::resident_mb(&[cluster.pid()]);
    let rate =
        load::measure(&ClientAccess::admin(cluster), 64, load_duration(), create_configmap).await;
    format!("{}, {memory:.0} MB, {:.0}/s", seconds(start), rate.per_second)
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
