//! Builds a snapshot file of etcd: its bbolt database, followed by the SHA-256 of that.

use ring::digest::{SHA256, digest};

use super::bolt::{self, BoltEntry};

/// The buckets of etcd 3.4 to 3.6, sorted.
const BUCKETS: [&str; 10] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "key",
    "lease",
    "members",
    "members_removed",
    "meta",
];

pub(super) struct EtcdSnapshot {
    /// Everything up to this revision counts as compacted, so a client that watches from there lists again.
    compacted: u64,
    entries: Vec<BoltEntry>,
}

impl EtcdSnapshot {
    pub(super) fn new(compacted: u64) -> Self {
        Self { compacted, entries: Vec::new() }
    }

    pub(super) fn revision(&self) -> u64 {
        self.compacted + self.entries.len() as u64
    }

    /// Creates a key in a revision of its own.
    pub(super) fn put(&mut self, key: &str, value: &[u8]) {
        let revision = self.revision() + 1;
        // `mvccpb.KeyValue`: key, create_revision, mod_revision, version, value.
        let mut message = Vec::new();
        put_field(&mut message, 0x0a, key.len() as u64, key.as_bytes());
        put_field(&mut message, 0x10, revision, &[]);
        put_field(&mut message, 0x18, revision, &[]);
        put_field(&mut message, 0x20, 1, &[]);
        put_field(&mut message, 0x2a, value.len() as u64, value);
        self.entries.push((revision_key(revision), message));
    }

    pub(super) fn finish(self) -> Vec<u8> {
        // A restore replaces the Raft state. etcd 3.6 recognizes the schema of 3.5 by `confState` and `term`.
        let meta: [BoltEntry; 5] = [
            ("confState", br#"{"voters":[1],"auto_leave":false}"#.to_vec()),
            ("consistent_index", 1_u64.to_be_bytes().to_vec()),
            ("finishedCompactRev", revision_key(self.compacted)),
            ("scheduledCompactRev", revision_key(self.compacted)),
            ("term", 1_u64.to_be_bytes().to_vec()),
        ]
        .map(|(key, value)| (key.as_bytes().to_vec(), value));
        let buckets = BUCKETS.map(|name| {
            let entries: &[BoltEntry] = match name {
                "key" => &self.entries,
                "meta" => &meta,
                _ => &[],
            };
            (name, entries)
        });
        let mut file = bolt::build(&buckets);
        let hash = digest(&SHA256, &file);
        file.extend_from_slice(hash.as_ref());
        file
    }
}

/// The revision, and the position of a write within it.
fn revision_key(revision: u64) -> Vec<u8> {
    let mut key = revision.to_be_bytes().to_vec();
    key.push(b'_');
    key.extend([0_u8; 8]);
    key
}

/// Writes a protobuf tag, a varint and the bytes that follow it.
fn put_field(out: &mut Vec<u8>, tag: u8, mut number: u64, bytes: &[u8]) {
    out.push(tag);
    while number > 0x7f {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
    out.extend_from_slice(bytes);
}
