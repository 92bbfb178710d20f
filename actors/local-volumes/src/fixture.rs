//! For tests: the volume `pvc-1` of the host `a`, and evidence about it in a few words.

use kactor_json::{Value, json};
use kactor_model::well_known::COPY_ANNOTATION;
use kactor_protocol::Timestamp;
use kactor_protocol::node::LOCAL_PV_NODE_LABEL;
use kactor_protocol::node_calls::ClusterIds;
use kactor_volume_model::backup::{Backup, Consistency};
use kactor_volume_model::identity::{CopyIdentity, GenerationId, Point};
use kactor_volume_model::records::{RestoreOrder, claim_of};
use kactor_volume_model::report::{
    CopyState, Departure, HostCopy, HostReport, MissingDisk, TrashCause,
};
use kactor_volume_model::tags::backup_tags;

use crate::evidence::{Evidence, HostAnswer};
use crate::plan::Stamp;

pub const STAMP: Stamp = Stamp { now: Timestamp(1000), generation: GenerationId(99) };

pub fn identity(name: &str) -> Option<CopyIdentity> {
    let first = |cluster: &str, volume: &str| CopyIdentity::first(Some(cluster.to_owned()), volume);
    let own = first("us", "pvc-1");
    Some(match name {
        "first" => own,
        "partial" => own.copied_at(Point(40)),
        "moved" => own.moved(Point(50), GenerationId(1)),
        "restored" => own.copied_at(Point(1)).succeed(GenerationId(3), &[&own]),
        "undone" => own.succeed(GenerationId(4), &[&identity("restored")?]),
        "undone-moved" => identity("undone")?.moved(Point(50), GenerationId(5)),
        "rebuilt" => own.copied_at(Point(1)).succeed(GenerationId(2), &[]),
        "later" => first("us", "pvc-2"),
        "them" | "others" => first(name, name),
        _ => return None,
    })
}

pub fn volume(generation: &str) -> Value {
    let annotations = json!({ COPY_ANNOTATION: identity(generation).map(|it| it.to_annotation()) });
    json!({
        "metadata": { "name": "pvc-1", "labels": { LOCAL_PV_NODE_LABEL: "a" }, "annotations": annotations },
        "spec": { "claimRef": { "namespace": "shop", "name": "db", "uid": "u" }, "local": { "path": "/v/pvc-1" } },
    })
}

/// Each word is `HOST:WHAT:IDENTITY`. The hosts `a` and `b` are blank by default. Backups get the IDs 1, 2 and so on.
pub fn evidence(words: &str) -> Evidence {
    let hosts = ["a", "b"].map(|it| (it.to_owned(), HostAnswer::Report(HostReport::default())));
    let cluster = Some(ClusterIds { uid: "us".to_owned(), store: "us".to_owned() });
    let mut evidence =
        Evidence { hosts: hosts.into(), cluster, is_listed: true, ..Evidence::default() };
    for word in words.split_whitespace() {
        let parts: Vec<&str> = word.split(':').chain([""]).collect();
        let (host, what, identity) = (parts[0].to_owned(), parts[1], identity(parts[2]));
        let mut report = evidence.report(&host).cloned().unwrap_or_default();
        match what {
            "backup" | "live" | "untagged" | "trial" => {
                let number = evidence.backups.len() as u64 + 1;
                evidence.backups.push(backup(host, what, &identity.unwrap(), number));
                continue;
            }
            "unlisted" => {
                evidence.is_listed = false;
                continue;
            }
            "damaged" => {
                evidence.unreadable.push("9".to_owned());
                continue;
            }
            "recorded" => {
                evidence.last_successes.insert("pvc-1".to_owned(), Timestamp(2));
                continue;
            }
            "replaced" => {
                evidence.replaced.insert(host);
                continue;
            }
            "gone" => {
                evidence.hosts.remove(&host);
                continue;
            }
            "silent" | "old" => {
                evidence.hosts.insert(
                    host,
                    HostAnswer::of_response(if what == "old" { 404 } else { 500 }, b""),
                );
                continue;
            }
            "unmounted" => report.missing_disks.push(MissingDisk {
                dir: "/v".into(),
                advice: "mount it".into(),
                has_failed: false,
            }),
            "failed" => report.missing_disks.push(MissingDisk {
                dir: "/v".into(),
                advice: "repair it".into(),
                has_failed: true,
            }),
            "sent" => report
                .departures
                .push(Departure { identity: identity.unwrap(), target: "b".into() }),
            _ => report.copies.push(HostCopy {
                volume: "pvc-1".to_owned(),
                claim: Some(claim_of(&volume(""))),
                path: what.to_owned(),
                identity,
                state: match (what, host.as_str()) {
                    ("dir", "a") => CopyState::Assigned,
                    ("dir", _) => CopyState::Orphan,
                    _ => CopyState::Trash {
                        cause: if what == "left" { TrashCause::Moved } else { TrashCause::Deleted },
                        deleted_at_ms: 0,
                        expires_at_ms: 0,
                    },
                },
                capacity_bytes: None,
                used_bytes: None,
            }),
        }
        evidence.hosts.insert(host, HostAnswer::Report(report));
    }
    evidence
}

fn backup(hostname: String, kind: &str, of: &CopyIdentity, number: u64) -> Backup {
    let store = if kind == "trial" { kind } else { of.cluster.as_deref().unwrap() };
    let mut tags = backup_tags(&of.copied_at(Point(number)), store, &of.lineage, "x");
    tags.truncate(if kind == "untagged" { 3 } else { 4 });
    let consistency = Some(if kind == "live" { Consistency::Live } else { Consistency::Frozen });
    let (id, time) = (number.to_string(), Timestamp(number));
    Backup { id, time, hostname, tags, description: None, bytes: None, files: 0, consistency }
}

pub fn describe(order: &RestoreOrder) -> String {
    let source = order.local.as_ref().map(|it| it.path.as_str()).or(order.backup.as_deref());
    let verb = if order.only_if_missing { "fill" } else { "take" };
    format!("{verb} {} on {}", source.unwrap_or("newest"), order.host)
}
