//! The current keys of an etcd, and what the requests in its log do to them.
//!
//! Revisions must come out exactly as in etcd, because kube-apiserver makes each write depend on one. The numbers are
//! those of the fields in etcd's `raft_internal.proto` and `rpc.proto`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::{bail, ensure};

use super::message::Message;

const NESTING_MAX: usize = 16;

#[derive(Default)]
pub(super) struct Keyspace {
    pub keys: BTreeMap<Vec<u8>, StoredKey>,
    pub leases: BTreeSet<u64>,
    pub revision: u64,
    /// With an alarm, such as for a full database, etcd logs writes and then rejects some of them.
    pub has_alarm: bool,
}

#[derive(Default)]
pub(super) struct StoredKey {
    pub created: u64,
    pub modified: u64,
    pub version: u64,
    pub lease: u64,
    pub value: Vec<u8>,
}

enum Write<'a> {
    Put(Message<'a>),
    DeleteRange(Message<'a>),
}

impl Keyspace {
    /// Applies an `InternalRaftRequest`.
    pub(super) fn apply(&mut self, request: &[u8]) -> anyhow::Result<()> {
        let request = Message::parse(request)?;
        // A request of the v2 store, in which members announce themselves. Its other fields mean something else.
        if !request.bytes(2).is_empty() {
            return Ok(());
        }
        let mut writes = Vec::from_iter(request.child(4)?.map(Write::Put));
        writes.extend(request.child(5)?.map(Write::DeleteRange));
        if let Some(transaction) = request.child(6)? {
            self.choose_writes(&transaction, 0, &mut writes)?;
        }
        ensure!(
            writes.is_empty() || !self.has_alarm,
            "etcd had an alarm, so it may have rejected this write"
        );
        self.commit(&writes);
        if let Some(grant) = request.child(8)? {
            self.leases.insert(grant.number(2));
        }
        if let Some(revocation) = request.child(9)? {
            self.revoke(revocation.number(1));
        }
        // The action 0 only lists the alarms.
        self.has_alarm |= request.child(10)?.is_some_and(|it| it.number(1) != 0);
        Ok(())
    }

    /// All comparisons of a transaction, also nested ones, see the keys as they were before it.
    fn choose_writes<'a>(
        &self,
        transaction: &Message<'a>,
        depth: usize,
        writes: &mut Vec<Write<'a>>,
    ) -> anyhow::Result<()> {
        ensure!(depth < NESTING_MAX, "its transactions are nested too deeply");
        let mut succeeds = true;
        for comparison in transaction.repeated(1) {
            succeeds &= self.holds(&Message::parse(comparison)?)?;
        }
        for operation in transaction.repeated(if succeeds { 2 } else { 3 }) {
            let operation = Message::parse(operation)?;
            writes.extend(operation.child(2)?.map(Write::Put));
            writes.extend(operation.child(3)?.map(Write::DeleteRange));
            if let Some(nested) = operation.child(4)? {
                self.choose_writes(&nested, depth + 1, writes)?;
            }
        }
        Ok(())
    }

    fn holds(&self, comparison: &Message<'_>) -> anyhow::Result<bool> {
        let (target, missing) = (comparison.number(2), StoredKey::default());
        let names = self.names_in(comparison.bytes(3), comparison.bytes(64));
        let mut keys: Vec<&StoredKey> = names.iter().filter_map(|it| self.keys.get(it)).collect();
        match (keys.is_empty(), target) {
            // A missing key has no value, but its numbers are zero.
            (true, 3) => return Ok(false),
            (true, _) => keys.push(&missing),
            (false, _) => {}
        }
        let mut holds = true;
        for key in keys {
            let order = match target {
                0 => key.version.cmp(&comparison.number(4)),
                1 => key.created.cmp(&comparison.number(5)),
                2 => key.modified.cmp(&comparison.number(6)),
                3 => key.value.as_slice().cmp(comparison.bytes(7)),
                4 => key.lease.cmp(&comparison.number(8)),
                _ => bail!("it compares the unknown field {target}"),
            };
            holds &= match comparison.number(1) {
                0 => order == Ordering::Equal,
                1 => order == Ordering::Greater,
                2 => order == Ordering::Less,
                _ => order != Ordering::Equal,
            };
        }
        Ok(holds)
    }

    /// An empty `end` selects one key, and a zero byte all from `start` on.
    fn names_in(&self, start: &[u8], end: &[u8]) -> Vec<Vec<u8>> {
        let names = self.keys.range(start.to_vec()..).map(|it| it.0);
        let is_inside = |name: &&Vec<u8>| match end {
            [] => name.as_slice() == start,
            [0] => true,
            _ => name.as_slice() < end,
        };
        names.take_while(is_inside).cloned().collect()
    }

    /// A put fails its whole transaction if its lease has ended, or if it keeps a part of a missing key.
    fn is_valid(&self, write: &Write<'_>) -> bool {
        let Write::Put(put) = write else { return true };
        let keeps_a_part = put.number(5) != 0 || put.number(6) != 0;
        (put.number(3) == 0 || self.leases.contains(&put.number(3)))
            && (!keeps_a_part || self.keys.contains_key(put.bytes(1)))
    }

    fn commit(&mut self, writes: &[Write<'_>]) {
        if !writes.iter().all(|it| self.is_valid(it)) {
            return;
        }
        let revision = self.revision + 1;
        for write in writes {
            match write {
                Write::Put(put) => {
                    let new = || StoredKey { created: revision, ..StoredKey::default() };
                    let key = self.keys.entry(put.bytes(1).to_vec()).or_insert_with(new);
                    (key.modified, key.version) = (revision, key.version + 1);
                    if put.number(5) == 0 {
                        key.value = put.bytes(2).to_vec();
                    }
                    if put.number(6) == 0 {
                        key.lease = put.number(3);
                    }
                    self.revision = revision;
                }
                Write::DeleteRange(range) => {
                    for name in self.names_in(range.bytes(1), range.bytes(2)) {
                        self.keys.remove(&name);
                        self.revision = revision;
                    }
                }
            }
        }
    }

    fn revoke(&mut self, lease: u64) {
        let n_keys = self.keys.len();
        if self.leases.remove(&lease) {
            self.keys.retain(|_, it| it.lease != lease);
        }
        self.revision += u64::from(self.keys.len() < n_keys);
    }
}
