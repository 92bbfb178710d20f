//! Counts, for each pod, the packets that a policy drops and the connections that are refused for lack of endpoints.
//!
//! A rule that stops a packet first jumps to the chain of its kind of failure, so accepted packets cost nothing. That
//! chain has one rule for each pod, which counts the packet in a set of the pod's own. The set has a fixed size and is
//! named after the pod's UID, so no other pod can displace its entries or inherit them.
//!
//! Invariant: these chains only ever return. The tables create them empty, and a separate transaction fills them, so a
//! full set or a kernel that rejects these rules changes no verdict.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use kactor_facts::{ConnectionFailure, FailedConnection};
use kactor_protocol::{ErrorChain, Timestamp};
use kactor_runtime::report;
use sha2::{Digest, Sha256};

use super::policies::{INVALID_OR_UNTRACKED, match_state};
use super::service_chain::SET_IS_DYNAMIC;
use super::{
    CREATE, CompareOp, MetaKey, NEW_ELEMENTS, NEW_SET, NftBatch, NftVerdict, PacketField, REG1,
    TableWriter, failure_chain, write_data,
};
use crate::cidr::{IpFamily, octets};
use crate::ipam::Protocol;
use crate::nft::expression::ConntrackKey;
use crate::nft::message::{attributes, encode_dump_request};
use crate::nft::{GET_SET, NftError, TableId, commit, dump, list_names};

/// For each pod, kind of failure and IP family. A full set keeps counting the entries that it has.
const ENTRIES_MAX: u32 = 64;
/// An entry is forgotten this long after its last packet.
const RETENTION: Duration = Duration::from_secs(3600);
/// By default, the kernel would wake up for each set every second.
const GC_INTERVAL_MS: u32 = 300_000;
const SET_PREFIX: &str = "failed-";
pub(super) const GET_ELEMENTS: u16 = 13;

/// Identifies a pod in the names of its sets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PodKey(u64);

impl PodKey {
    pub fn of(uid: &str) -> Self {
        let digest = Sha256::digest(uid.as_bytes());
        Self(digest[..8].iter().fold(0, |key, byte| key << 8 | u64::from(*byte)))
    }
}

/// The pods for which one table counts each failure. The table must have the chain of every failure that is listed.
pub type CountedPods = BTreeMap<ConnectionFailure, Vec<(IpAddr, PodKey)>>;

fn set_name(failure: ConnectionFailure, pod: PodKey) -> String {
    format!("{}/{:016x}", failure_chain(failure), pod.0)
}

/// An element of a set, whose key is the peer's address, the protocol and the destination port.
struct Entry {
    key: Vec<u8>,
    n_packets: u64,
    expires_in_ms: u64,
}

type EntriesBySet = BTreeMap<String, Vec<Entry>>;

/// Maintains the counting rules of one table, in each IP family.
#[derive(Default)]
pub struct FailureCounter {
    written: BTreeMap<IpFamily, CountedPods>,
}

impl FailureCounter {
    /// Starts counting the failed connections of these pods, and drops the counts of all other pods.
    pub fn update(&mut self, table: TableId<'_>, pods: CountedPods) {
        if self.written.get(&table.family) != Some(&pods) {
            self.write(table, pods, &EntriesBySet::new());
        }
    }

    /// Like `update`, after `replace` has replaced the whole table. The counts so far are carried over.
    pub fn replace_table(
        &mut self,
        table: TableId<'_>,
        pods: CountedPods,
        replace: impl FnOnce() -> Result<(), NftError>,
    ) -> Result<(), NftError> {
        let read = |set: String| Some((set.clone(), read_entries(table, &set).ok()??));
        let earlier = set_names(&pods).into_iter().filter_map(read).collect();
        replace()?;
        self.write(table, pods, &earlier);
        Ok(())
    }

    /// A failure is not retried until the pods change, because it must not delay the rules that matter.
    fn write(&mut self, table: TableId<'_>, pods: CountedPods, earlier: &EntriesBySet) {
        if !pods.is_empty()
            && let Err(error) = write_rules(table, &pods, earlier)
        {
            report::warn("failed to count failed connections for `kactor why`", ErrorChain(&error));
        }
        self.written.insert(table.family, pods);
    }

    /// Returns `None` if the table does not count this failure for the pod.
    pub fn read(
        &self,
        table: TableId<'_>,
        (failure, pod): (ConnectionFailure, PodKey),
        now: Timestamp,
    ) -> Result<Option<Vec<FailedConnection>>, NftError> {
        let entries = read_entries(table, &set_name(failure, pod))?;
        Ok(entries.map(|it| it.iter().filter_map(|it| it.describe(failure, now)).collect()))
    }
}

fn set_names(pods: &CountedPods) -> BTreeSet<String> {
    let names = pods.iter().map(|(failure, pods)| pods.iter().map(|it| set_name(*failure, it.1)));
    names.flatten().collect()
}

fn write_rules(
    table: TableId<'_>,
    pods: &CountedPods,
    earlier: &EntriesBySet,
) -> Result<(), NftError> {
    let mut existing = list_names(table, GET_SET, 2)?;
    existing.retain(|it| it.starts_with(SET_PREFIX));
    let (desired, mut batch) = (set_names(pods), NftBatch::new(table.family));
    let mut writer = TableWriter { table_name: table.name, batch: &mut batch, n_sets: 0 };
    pods.keys().for_each(|it| writer.flush(failure_chain(*it)));
    existing.difference(&desired).for_each(|it| writer.delete_set(it));
    for set in desired.difference(&existing) {
        writer.add_failure_set(set);
        writer.add_entries(set, earlier.get(set).map_or(&[], Vec::as_slice));
    }
    pods.iter().for_each(|(failure, pods)| writer.write_counting_rules(*failure, pods));
    commit(batch, table.name)
}

impl TableWriter<'_> {
    pub(super) fn add_failure_set(&mut self, set: &str) {
        let (table, id, (kind, len)) = (self.table_name, self.n_sets, self.address_tuple_type());
        self.n_sets += 1;
        self.batch.message(NEW_SET, CREATE, format!("set {set}"), |it| {
            it.text(1, table);
            it.text(2, set);
            it.number(3, SET_IS_DYNAMIC);
            it.number(4, kind);
            it.number(5, len);
            it.nested(9, |it| it.number(1, ENTRIES_MAX));
            it.number(10, id);
            it.bytes(11, &(RETENTION.as_secs() * 1000).to_be_bytes());
            it.number(12, GC_INTERVAL_MS);
        });
    }

    fn add_entries(&mut self, set: &str, entries: &[Entry]) {
        if entries.is_empty() {
            return;
        }
        let table = self.table_name;
        self.batch.message(NEW_ELEMENTS, CREATE, format!("elements of set {set}"), |it| {
            it.text(1, table);
            it.text(2, set);
            it.nested(3, |list| {
                for entry in entries.iter().take(ENTRIES_MAX as usize) {
                    list.nested(1, |it| {
                        write_data(it, 1, &entry.key);
                        it.bytes(5, &entry.expires_in_ms.to_be_bytes());
                        it.nested(7, |it| {
                            it.text(1, "counter");
                            it.nested(2, |it| it.bytes(2, &entry.n_packets.to_be_bytes()));
                        });
                    });
                }
            });
        });
    }

    fn write_counting_rules(&mut self, failure: ConnectionFailure, pods: &[(IpAddr, PodKey)]) {
        const REPLY: u8 = 1; // IP_CT_DIR_REPLY
        let chain = failure_chain(failure);
        // The late packets of a closed connection are dropped too, but nothing has failed.
        self.rule(chain, |it| {
            match_state(it, INVALID_OR_UNTRACKED).verdict(NftVerdict::Return);
        });
        self.rule(chain, |it| {
            it.conntrack(ConntrackKey::Direction, REG1);
            it.compare(REG1, CompareOp::Equal, &[REPLY]).verdict(NftVerdict::Return);
        });
        self.rule(chain, |it| {
            for protocol in [Protocol::Tcp, Protocol::Udp, Protocol::Sctp] {
                it.meta(MetaKey::Protocol, REG1);
                it.compare(REG1, CompareOp::NotEqual, &[protocol.number()]);
            }
            it.verdict(NftVerdict::Return);
        });
        let (own, peer) = match failure {
            ConnectionFailure::IngressDenied => (PacketField::Destination, PacketField::Source),
            _ => (PacketField::Source, PacketField::Destination),
        };
        for (address, pod) in pods {
            self.rule(chain, |it| {
                let (protocol, port) = (it.reg_after_address(0), it.reg_after_address(1));
                it.payload(own, REG1).compare(REG1, CompareOp::Equal, &octets(*address));
                it.payload(peer, REG1).meta(MetaKey::Protocol, protocol);
                it.payload(PacketField::DestinationPort, port);
                it.count_in_set(&set_name(failure, *pod), REG1);
            });
        }
    }
}

/// Returns `None` if the set does not exist.
fn read_entries(table: TableId<'_>, set: &str) -> Result<Option<Vec<Entry>>, NftError> {
    let request = encode_dump_request(table.family, GET_ELEMENTS, |it| {
        it.text(1, table.name);
        it.text(2, set);
    });
    let Some(messages) = dump(&request, table.name)? else { return Ok(None) };
    let lists = messages.iter().flatten().filter(|it| it.0 == 3);
    Ok(Some(lists.flat_map(|it| attributes(&it.1)).filter_map(|it| Entry::parse(it.1)).collect()))
}

/// Returns the attribute at the end of a path through nested attributes.
pub(super) fn find<'a>(bytes: &'a [u8], path: &[u16]) -> Option<&'a [u8]> {
    path.iter().try_fold(bytes, |bytes, kind| Some(attributes(bytes).find(|it| it.0 == *kind)?.1))
}

impl Entry {
    fn parse(element: &[u8]) -> Option<Self> {
        let number = |path: &[u16]| Some(u64::from_be_bytes(find(element, path)?.try_into().ok()?));
        Some(Self {
            key: find(element, &[1, 1])?.to_vec(),
            n_packets: number(&[7, 2, 2])?,
            // When an element is added, zero stands for the whole timeout.
            expires_in_ms: number(&[5]).filter(|it| *it > 0)?,
        })
    }

    fn describe(&self, failure: ConnectionFailure, now: Timestamp) -> Option<FailedConnection> {
        let (address, &[protocol, _, _, _, high, low, _, _]) = self.key.split_last_chunk::<8>()?;
        let peer = match <[u8; 4]>::try_from(address) {
            Ok(it) => IpAddr::from(it),
            Err(_) => IpAddr::from(<[u8; 16]>::try_from(address).ok()?),
        };
        let protocol = match i32::from(protocol) {
            libc::IPPROTO_TCP => kactor_facts::Protocol::Tcp,
            libc::IPPROTO_UDP => kactor_facts::Protocol::Udp,
            libc::IPPROTO_SCTP => kactor_facts::Protocol::Sctp,
            _ => return None,
        };
        let age = RETENTION.saturating_sub(Duration::from_millis(self.expires_in_ms));
        let (port, count) = (u16::from_be_bytes([high, low]), self.n_packets);
        Some(FailedConnection { failure, protocol, peer, port, count, last_seen: now.minus(age) })
    }
}
