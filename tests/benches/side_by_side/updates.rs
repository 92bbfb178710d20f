//! What is left of many changes to few objects: memory and disk afterwards, and after a restart.

use std::path::Path;
use std::time::{Duration, Instant};

use kactor_tests::harness::{Access, Call, Cluster, Runtime};
use serde_json::json;

use crate::table::Row;
use crate::{CONFIGS, answers, send_all, soon, usage};

const OBJECTS: usize = 100;
const UPDATES: usize = 100_000;
const OBJECT_BYTES: usize = 3_000;
/// The leader halves the past every five seconds, until it is small; what is free is given back every thirty.
const SETTLE: Duration = Duration::from_secs(40);

pub async fn measure(rows: &mut Vec<Row>) {
    let mut cluster = Cluster::start(Runtime::None);
    let access = Access::admin(&cluster);
    let name = |nth: usize| format!("o{}", nth % OBJECTS);
    let object = |nth: usize| {
        let text = format!("{nth:x>OBJECT_BYTES$}");
        json!({"metadata": {"name": name(nth)}, "data": {"text": text}})
    };
    send_all(&access, OBJECTS, |nth| Call::post(CONFIGS, &object(nth))).await;
    let before = taken(&cluster);
    let update = |nth| Call::put(&format!("{CONFIGS}/{}", name(nth)), &object(OBJECTS + nth));
    send_all(&access, UPDATES, update).await;
    let what = format!("{UPDATES} updates of {OBJECTS} objects: memory, disk");
    rows.push(Row::of(&what, taken(&cluster), &format!("before: {before}")));
    tokio::time::sleep(SETTLE).await;
    rows.push(Row::of(&format!("the same {} s later", SETTLE.as_secs()), taken(&cluster), ""));
    cluster.kill();
    cluster.spawn();
    soon(Instant::now(), || answers(&cluster, "/readyz", |it| it == "ok")).await;
    rows.push(Row::of("the same after kill -9 and a start", taken(&cluster), ""));
}

fn taken(cluster: &Cluster) -> String {
    let disk = bytes_below(&cluster.data_dir()) as f64 / 1e6;
    format!("{:.0} MB, {disk:.0} MB", usage::resident_mb(&[cluster.pid()]))
}

/// What goes meanwhile counts for nothing.
fn bytes_below(path: &Path) -> u64 {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|it| bytes_below(&it.path())).sum(),
        Err(_) => path.metadata().map_or(0, |it| it.len()),
    }
}
