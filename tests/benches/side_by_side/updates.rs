//! Measures memory and disk use after many updates to few objects, and again after a restart.

use std::path::Path;

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestRequest, TestCluster};
use serde_json::json;

use crate::load::send_all;
use crate::metric::{Metric, Unit};
use crate::{CONFIGMAPS, ready, scaled, usage, wait_seconds};

const OBJECTS: usize = 100;
const UPDATES: usize = 100_000;
const OBJECT_BYTES: usize = 3_000;
/// kactor returns freed memory to the operating system every 30 seconds.
const SETTLE_SECONDS: usize = 40;

pub async fn measure() -> Vec<Metric> {
    let mut cluster = TestCluster::start(NodeRuntime::None);
    let access = ClientAccess::admin(&cluster);
    let name = |nth: usize| format!("o{}", nth % OBJECTS);
    let object = |nth: usize| {
        let text = format!("{nth:x>OBJECT_BYTES$}");
        json!({"metadata": {"name": name(nth)}, "data": {"text": text}})
    };
    send_all(&access, OBJECTS, |nth| RestRequest::post(CONFIGMAPS, &object(nth))).await;
    let mut metrics = memory_and_disk(&format!("{OBJECTS} objects of 3 kB"), &cluster);
    let update =
        |nth| RestRequest::put(&format!("{CONFIGMAPS}/{}", name(nth)), &object(OBJECTS + nth));
    send_all(&access, scaled(UPDATES), update).await;
    metrics.extend(memory_and_disk(&format!("after {} updates", scaled(UPDATES)), &cluster));
    wait_seconds(SETTLE_SECONDS).await;
    metrics.extend(memory_and_disk(&format!("{} s later", scaled(SETTLE_SECONDS)), &cluster));
    ready::restart(&mut cluster, &[]).await;
    metrics.extend(memory_and_disk("after kill -9 and a restart", &cluster));
    metrics
}

fn memory_and_disk(when: &str, cluster: &TestCluster) -> Vec<Metric> {
    let disk = dir_size(&cluster.data_dir()) as f64 / 1e6;
    [("memory", usage::resident_mb(&[cluster.pid()])), ("disk", disk)]
        .map(|(what, size)| Metric::new(format!("{when}: {what}"), size, Unit::Megabytes))
        .into()
}

/// Files that are deleted during the walk count as zero.
fn dir_size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| dir_size(&it.path())).sum(),
        Err(_) => path.metadata().map_or(0, |it| it.len()),
    }
}
