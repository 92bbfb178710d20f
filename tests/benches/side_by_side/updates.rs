//! Measures memory and disk use after many updates to few objects, and again after a restart.

use std::path::Path;
use std::time::{Duration, Instant};

use kactor_tests::harness::{ClientAccess, NodeRuntime, RestRequest, TestCluster};
use serde_json::json;

use crate::table::ResultRow;
use crate::{CONFIGMAPS, responds, send_all, time_until, usage};

const OBJECTS: usize = 100;
const UPDATES: usize = 100_000;
const OBJECT_BYTES: usize = 3_000;
/// The leader compacts half of the history every 5 seconds until it is small; free space is released every 30 seconds.
const SETTLE: Duration = Duration::from_secs(40);

pub async fn measure(rows: &mut Vec<ResultRow>) {
    let mut cluster = TestCluster::start(NodeRuntime::None);
    let access = ClientAccess::admin(&cluster);
    let name = |nth: usize| format!("o{}", nth % OBJECTS);
    let object = |nth: usize| {
        let text = format!("{nth:x>OBJECT_BYTES$}");
        json!({"metadata": {"name": name(nth)}, "data": {"text": text}})
    };
    send_all(&access, OBJECTS, |nth| RestRequest::post(CONFIGMAPS, &object(nth))).await;
    let before = memory_and_disk(&cluster);
    let update =
        |nth| RestRequest::put(&format!("{CONFIGMAPS}/{}", name(nth)), &object(OBJECTS + nth));
    send_all(&access, UPDATES, update).await;
    let what = format!("{UPDATES} updates of {OBJECTS} objects: memory, disk");
    rows.push(ResultRow::new(&what, memory_and_disk(&cluster), &format!("before: {before}")));
    tokio::time::sleep(SETTLE).await;
    rows.push(ResultRow::new(
        &format!("memory, disk {} s later", SETTLE.as_secs()),
        memory_and_disk(&cluster),
        "",
    ));
    cluster.kill();
    cluster.spawn();
    time_until(Instant::now(), || responds(&cluster, "/readyz", |it| it == "ok")).await;
    rows.push(ResultRow::new(
        "memory, disk after kill -9 and a restart",
        memory_and_disk(&cluster),
        "",
    ));
}

fn memory_and_disk(cluster: &TestCluster) -> String {
    let disk = dir_size(&cluster.data_dir()) as f64 / 1e6;
    format!("{:.0} MB, {disk:.0} MB", usage::resident_mb(&[cluster.pid()]))
}

/// Files that are deleted during the walk count as zero.
fn dir_size(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| dir_size(&it.path())).sum(),
        Err(_) => path.metadata().map_or(0, |it| it.len()),
    }
}
