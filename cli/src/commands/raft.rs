//! `kactor raft`: renders the status of this host's Raft replica and store.
//!
//! The journal is the WAL. The leader epoch is a fencing token that each new leader increments, the restore epoch
//! increases with each restore or recovery, and the feature level is like etcd's cluster version.

use kactor_replica::{CheckpointReport, LogReport, ResourceReport, StoreReport, TransferReport};
use kactor_text::format::{format_bytes, format_duration, format_micros};
use kactor_text::terminal::escape;

use crate::print::table;

/// Renders the state of the `store` actor as text.
pub fn render(store: &StoreReport) -> String {
    let StoreReport { log, journal, state, .. } = store;
    let sync = &journal.sync_us;
    let role = match (store.is_leader, store.leader) {
        (true, _) => "leader".to_owned(),
        (false, Some(leader)) => format!("follower of replica {leader}"),
        (false, None) => "no leader is known".to_owned(),
    };
    let mut rows = vec![
        ("replica", format!("{}, {role}", store.replica)),
        (
            "term",
            format!(
                "{}, leader epoch {}, restore epoch {}, feature level {}",
                store.term, store.leader_epoch, store.restore_epoch, store.feature_level
            ),
        ),
        ("log", format!("last {}, committed {}, applied {}", log.last, log.committed, log.applied)),
        ("retained", describe_retained(log)),
        ("revision", format!("{}; oldest readable revision {}", store.revision, store.compacted)),
        (
            "journal",
            format!(
                "{} on disk, {} in use",
                format_bytes(journal.bytes),
                format_segment_count(journal.segments)
            ),
        ),
        (
            "syncs",
            format!(
                "{}; last {}: p50 {}, p99 {}; max since start {}",
                journal.syncs,
                sync.n_recent,
                format_micros(sync.p50),
                format_micros(sync.p99),
                format_micros(sync.max)
            ),
        ),
        ("checkpoint", describe_checkpoint(&store.checkpoint)),
        (
            "state",
            format!(
                "{} objects, {}; {} of history; checksum {}",
                state.objects,
                format_bytes(state.live_bytes),
                format_bytes(state.history_bytes),
                state.checksum
            ),
        ),
        (
            "clients",
            format!("{} watchers, {} pending proposals", store.watchers, store.proposals_waiting),
        ),
        ("writes", store.write_status.clone()),
        ("problem", escape(store.problem.as_deref().unwrap_or("none")).into_owned()),
    ];
    rows.extend(transfer_rows(store));
    let lines: String = rows.iter().map(|(name, value)| format!("{name:<11} {value}\n")).collect();
    format!("{lines}\n{}", resources_table(&state.resources))
}

/// Returns one row for each snapshot that this host is sending or receiving.
pub fn transfer_rows(store: &StoreReport) -> Vec<(&'static str, String)> {
    let row = |it: &TransferReport| {
        let (name, direction) =
            if it.is_outgoing() { ("sending", "to") } else { ("receiving", "from") };
        let total =
            it.bytes_total.map_or_else(String::new, |total| format!(" of {}", format_bytes(total)));
        let (transferred, elapsed) = (format_bytes(it.bytes), format_duration(it.age_ms / 1000));
        (name, format!("snapshot {direction} {}: {transferred}{total} in {elapsed}", it.host))
    };
    store.transfers.iter().map(row).collect()
}

fn describe_retained(log: &LogReport) -> String {
    let LogReport { first, first_in_journal, last, .. } = *log;
    match log.sled_bytes {
        0 => format!("entries {first} to {last}, in the journal"),
        n_bytes => format!(
            "entries {first} to {last}; those before {first_in_journal} in sled, {}",
            format_bytes(n_bytes)
        ),
    }
}

fn format_segment_count(n: u64) -> String {
    format!("{n} segment{}", if n == 1 { "" } else { "s" })
}

fn describe_checkpoint(checkpoint: &CheckpointReport) -> String {
    let latest = match (checkpoint.index, checkpoint.age_ms) {
        (None, _) => "none yet".to_owned(),
        (Some(index), None) => format!("at entry {index}, written before kactor started"),
        (Some(index), Some(age)) => {
            format!("at entry {index}, {} ago", format_duration(age / 1000))
        }
    };
    format!(
        "{latest}; {} of later changes only in the journal; {} on disk",
        format_bytes(checkpoint.pending_bytes),
        format_bytes(checkpoint.disk_bytes)
    )
}

/// Renders a table of resources, largest first.
fn resources_table(resources: &[ResourceReport]) -> String {
    let mut sorted: Vec<&ResourceReport> = resources.iter().collect();
    sorted.sort_by_key(|it| std::cmp::Reverse(it.bytes));
    let row = |it: &ResourceReport| {
        vec![it.resource.clone(), it.objects.to_string(), format_bytes(it.bytes)]
    };
    table(&["KIND", "OBJECTS", "SIZE"], &sorted.into_iter().map(row).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use kactor_client::admin_api::parse;
    use kactor_json::json;

    fn render(response: &kactor_json::Value) -> String {
        super::render(&parse(response).unwrap())
    }

    #[test]
    fn renders_snapshot_transfer() {
        let sent = json!({
            "direction": "to", "replica": 3, "host": "c3", "bytes": 41_943_040, "bytes_total": 314_572_800, "age_ms": 12_400,
        });
        let output = render(&json!({ "transfers": [sent] }));
        let row = "sending     snapshot to c3: 40.0 MiB of 300.0 MiB in 12s\n";
        assert!(output.contains(row), "{output}");
    }

    #[test]
    fn renders_full_report() {
        // Released JSON keys: `leads` (is leader), `reign` (leader epoch), `epoch` (restore epoch), `of_last` (number
        // of samples), `past_bytes` (size of the history) and `trouble` (problem).
        let report = json!({
            "replica": 1, "leader": 1, "leads": true, "term": 2, "reign": 3, "epoch": 0,
            "revision": 98, "compacted": 12, "feature_level": 1,
            "log": {
                "first": 1, "first_in_journal": 70, "sled_bytes": 2048, "last": 120, "committed": 120, "applied": 119,
            },
            "journal": {
                "bytes": 50_331_648, "segments": 1, "syncs": 210,
                "sync_us": {"last": 400, "p50": 420, "p99": 3100, "max": 9000, "of_last": 210},
            },
            "checkpoint": {"index": 80, "age_ms": 75_000, "pending_bytes": 4300, "disk_bytes": 524_288},
            "state": {
                "objects": 3, "live_bytes": 900, "past_bytes": 0, "checksum": "00ab",
                "kinds": [
                    {"kind": "pods", "objects": 1, "bytes": 200},
                    {"kind": "deployments.apps", "objects": 2, "bytes": 700},
                ],
            },
            "watchers": 4, "proposals_waiting": 0, "writes": "open", "trouble": null,
        });
        let expected = "replica     1, leader
term        2, leader epoch 3, restore epoch 0, feature level 1
log         last 120, committed 120, applied 119
retained    entries 1 to 120; those before 70 in sled, 2.0 KiB
revision    98; oldest readable revision 12
journal     48.0 MiB on disk, 1 segment in use
syncs       210; last 210: p50 0.4 ms, p99 3.1 ms; max since start 9.0 ms
checkpoint  at entry 80, 1m15s ago; 4.2 KiB of later changes only in the journal; 512.0 KiB on disk
state       3 objects, 900 B; 0 B of history; checksum 00ab
clients     4 watchers, 0 pending proposals
writes      open
problem     none

KIND              OBJECTS  SIZE
deployments.apps  2        700 B
pods              1        200 B
";
        assert_eq!(render(&report), expected);
        assert!(render(&json!({})).starts_with("replica     0, no leader is known\n"));
    }
}
