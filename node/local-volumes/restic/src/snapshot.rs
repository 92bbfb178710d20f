//! What a snapshot file says about its backup. All of it is in tags, because `restic copy` and `restic tag` drop the
//! fields that they do not know. kactor 0.2 reads the description and the summary, so those are written too.

use kactor_protocol::Timestamp;
use kactor_volume_model::backup::{Backup, BackupRequest, Consistency};
use rustic_core::repofile::{SnapshotFile, SnapshotSummary};

/// The path of the volume in a backup, which is the same on every host.
pub(crate) const ROOT_PATH: &str = "/volume";
const CONSISTENCY: &str = "consistency=";
const DESCRIPTION: &str = "description=";
const BYTES: &str = "bytes=";
const FILES: &str = "files=";
const DISK_BYTES: &str = "disk-bytes=";

pub(crate) struct BackupTotals {
    pub bytes: u64,
    pub files: u64,
    /// What the files' content takes on the disk; `None` if the file system does not tell.
    pub disk_bytes: Option<u64>,
}

fn is_reserved(tag: &str) -> bool {
    [CONSISTENCY, DESCRIPTION, BYTES, FILES, DISK_BYTES].iter().any(|it| tag.starts_with(it))
}

pub(crate) fn new_snapshot(
    request: &BackupRequest,
    consistency: Consistency,
    totals: &BackupTotals,
) -> SnapshotFile {
    let mut snapshot = SnapshotFile {
        program_version: concat!("kactor ", env!("CARGO_PKG_VERSION")).to_owned(),
        hostname: request.hostname.clone(),
        description: request.description.clone(),
        ..SnapshotFile::default()
    };
    snapshot.paths.add(ROOT_PATH.to_owned());
    let summary = snapshot.summary.insert(SnapshotSummary::default());
    (summary.total_bytes_processed, summary.total_files_processed) = (totals.bytes, totals.files);
    // restic's commands separate tags with commas.
    let description =
        request.description.as_ref().map(|it| it.replace('%', "%25").replace(',', "%2C"));
    let own = [
        (CONSISTENCY, Some(consistency.name().to_owned())),
        (DESCRIPTION, description),
        (BYTES, Some(totals.bytes.to_string())),
        (FILES, Some(totals.files.to_string())),
        (DISK_BYTES, totals.disk_bytes.map(|it| it.to_string())),
    ];
    let own = own.into_iter().filter_map(|(key, value)| value.map(|it| format!("{key}{it}")));
    for tag in request.tags.iter().filter(|it| !is_reserved(it)).cloned().chain(own) {
        snapshot.tags.add(tag);
    }
    snapshot
}

fn text<'a>(snapshot: &'a SnapshotFile, key: &str) -> Option<&'a str> {
    snapshot.tags.iter().find_map(|it| it.strip_prefix(key))
}

fn number(snapshot: &SnapshotFile, key: &str) -> Option<u64> {
    text(snapshot, key)?.parse().ok()
}

pub(crate) fn disk_bytes(snapshot: &SnapshotFile) -> Option<u64> {
    number(snapshot, DISK_BYTES)
}

pub(crate) fn describe(snapshot: &SnapshotFile) -> Backup {
    let (summary, consistency) = (snapshot.summary.as_ref(), text(snapshot, CONSISTENCY));
    let description =
        text(snapshot, DESCRIPTION).map(|it| it.replace("%2C", ",").replace("%25", "%"));
    Backup {
        id: snapshot.id.to_hex().as_str().to_owned(),
        time: Timestamp(snapshot.time.timestamp().as_millisecond().max(0).cast_unsigned()),
        hostname: snapshot.hostname.clone(),
        tags: snapshot.tags.iter().filter(|it| !is_reserved(it)).cloned().collect(),
        description: description.or_else(|| snapshot.description.clone()),
        bytes: number(snapshot, BYTES).or(summary.map(|it| it.total_bytes_processed)),
        files: number(snapshot, FILES).or(summary.map(|it| it.total_files_processed)).unwrap_or(0),
        consistency: Consistency::ALL.into_iter().find(|it| Some(it.name()) == consistency),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_both_formats_and_writes_the_second() {
        let [first, second] =
            [include_str!("formats/snapshot.1.json"), include_str!("formats/snapshot.2.json")]
                .map(|it| serde_json::from_str::<SnapshotFile>(it).unwrap());
        let request = BackupRequest {
            tags: vec!["volume=pvc-1".to_owned()],
            description: Some(r#"{"a":1,"b":"%2C"}"#.to_owned()),
            ..BackupRequest::default()
        };
        for (snapshot, consistency) in [(&first, Consistency::Live), (&second, Consistency::Frozen)]
        {
            let backup = describe(snapshot);
            assert_eq!((&backup.tags, &backup.description), (&request.tags, &request.description));
            assert_eq!((backup.bytes, backup.files), (Some(9000), 2));
            assert_eq!(backup.consistency, Some(consistency));
        }
        assert_eq!([&first, &second].map(disk_bytes), [None, Some(8192)]);
        let totals = BackupTotals { bytes: 9000, files: 2, disk_bytes: Some(8192) };
        let written = new_snapshot(&request, Consistency::Frozen, &totals);
        assert_eq!((written.tags, written.description), (second.tags, first.description));
    }
}
