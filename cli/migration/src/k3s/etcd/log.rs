//! Reads etcd's write-ahead log.
//!
//! A file is a series of records, each after its length, and then the zeros with which it was allocated. One CRC runs
//! through the records of all files. etcd cuts off a record that a power cut has torn. That is not done here, because
//! damage can look the same, and would drop every later write unnoticed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};

use super::message::Message;

const ENTRY_RECORD: u64 = 2;
const STATE_RECORD: u64 = 3;
const CRC_RECORD: u64 = 4;
const SNAPSHOT_RECORD: u64 = 5;
/// The other entries change the cluster's members.
const NORMAL_ENTRY: u64 = 0;
/// etcd starts a new file once it has written this much.
const SEGMENT_BYTES: usize = 64_000_000;
const FILE_BYTES_MAX: u64 = 512 << 20;

/// `SEQUENCE-INDEX.wal`, where the index is that of the first entry.
struct LogFile {
    sequence: u64,
    first_index: u64,
    path: PathBuf,
}

#[derive(Default)]
struct LogReader {
    applied_index: u64,
    /// `None` before the first record.
    crc: Option<u32>,
    /// The requests after `applied_index`.
    entries: BTreeMap<u64, Vec<u8>>,
    last_index: u64,
    commit_index: u64,
    /// Whether the file that was read last has no room left.
    is_full: bool,
}

/// Returns the requests that the database lacks, by index.
///
/// That includes those that the log does not show as committed. A member learns of a commit after the client, so they
/// may have been acknowledged, and a write that was in flight may take effect.
pub(super) fn read_entries_after(
    dir: &Path,
    applied_index: u64,
) -> anyhow::Result<BTreeMap<u64, Vec<u8>>> {
    let files = list_files(dir).with_context(|| format!("failed to list {}", dir.display()))?;
    let first = files.iter().rposition(|it| it.first_index <= applied_index);
    let files = &files[first.context("the start of its write-ahead log is missing")?..];
    ensure!(
        files.windows(2).all(|it| it[0].sequence + 1 == it[1].sequence),
        "a file of its write-ahead log is missing"
    );
    let mut reader = LogReader { applied_index, ..LogReader::default() };
    for LogFile { path, .. } in files {
        reader.read_file(path).with_context(|| format!("failed to read {}", path.display()))?;
    }
    let LogReader { entries, last_index, commit_index, is_full, .. } = reader;
    ensure!(!is_full, "the last file of its write-ahead log is missing");
    ensure!(
        last_index >= applied_index.max(commit_index),
        "its write-ahead log lacks the newest writes"
    );
    ensure!(
        entries.keys().copied().eq(applied_index + 1..=last_index),
        "its write-ahead log lacks entries after {applied_index}, where its database ends"
    );
    Ok(entries)
}

fn list_files(dir: &Path) -> std::io::Result<Vec<LogFile>> {
    let parse = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.strip_suffix(".wal")?;
        let (sequence, index) = name.split_once('-')?;
        let [sequence, index] = [sequence, index].map(|it| u64::from_str_radix(it, 16).ok());
        Some(LogFile { sequence: sequence?, first_index: index?, path })
    };
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        files.extend(parse(entry?.path()));
    }
    files.sort_by_key(|it| it.sequence);
    Ok(files)
}

fn is_all_zeros(bytes: &[u8]) -> bool {
    const ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|it| it == &ZEROS[..it.len()])
}

impl LogReader {
    fn read_file(&mut self, path: &Path) -> anyhow::Result<()> {
        ensure!(path.metadata()?.len() <= FILE_BYTES_MAX, "it is too large for etcd's log");
        let content = fs::read(path)?;
        let mut rest = content.as_slice();
        while let Some((header, body)) = rest.split_first_chunk::<8>().filter(|it| *it.0 != [0; 8])
        {
            let offset = content.len() - rest.len();
            // The highest byte holds the length of the padding.
            let len = (u64::from_le_bytes(*header) & (u64::MAX >> 8)) as usize;
            let padded = body.split_at_checked(len + usize::from(header[7] & 7));
            let (record, next) =
                padded.with_context(|| format!("the record at byte {offset} is cut short"))?;
            self.read_record(&record[..len])
                .with_context(|| format!("the record at byte {offset} is damaged"))?;
            rest = next;
        }
        let end = content.len() - rest.len();
        ensure!(is_all_zeros(rest), "it has a gap at byte {end}");
        self.is_full = end >= SEGMENT_BYTES;
        Ok(())
    }

    fn read_record(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let record = Message::parse(bytes)?;
        let (kind, expected, data) = (record.number(1), record.number(2) as u32, record.bytes(3));
        let crc = match self.crc {
            None if kind == CRC_RECORD => expected,
            previous => crc32c::crc32c_append(previous.unwrap_or(0), data),
        };
        ensure!(crc == expected && (1..=SNAPSHOT_RECORD).contains(&kind), "its CRC does not match");
        self.crc = Some(crc);
        match kind {
            ENTRY_RECORD => self.add_entry(&Message::parse(data)?),
            STATE_RECORD => self.commit_index = Message::parse(data)?.number(3),
            SNAPSHOT_RECORD => {
                self.last_index = self.last_index.max(Message::parse(data)?.number(1));
            }
            _ => {}
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: &Message<'_>) {
        self.last_index = entry.number(3);
        // A new leader replaces the entries that were never committed.
        self.entries.split_off(&self.last_index);
        if self.last_index > self.applied_index {
            let request = if entry.number(1) == NORMAL_ENTRY { entry.bytes(4) } else { &[] };
            self.entries.insert(self.last_index, request.to_vec());
        }
    }
}
