//! nftables over netlink: one instance's table of each family, replaced or amended in one transaction of the kernel.
//!
//! The host's `nft` is not started and no library is linked: `message` encodes nfnetlink, `expression` what rules
//! consist of, `table` a `Ruleset`. Reference: linux/netfilter/nf_tables.h; the listing of `nft list table`
//! reads back what is written here.

use std::collections::BTreeSet;
use std::io;

use netlink_sys::{Socket, SocketAddr, protocols::NETLINK_NETFILTER};

use self::message::Hooks;
use self::table::senders::Senders;
use self::table::tunnel::Guard;
use crate::cidr::Family;
use crate::policies::Policies;
use crate::ruleset::Ruleset;
use crate::ruleset::planner::Change;

pub mod expression;
pub mod forwarding;
pub mod mark;
pub mod message;
pub mod table;

/// What the kernel takes in one send: 50,000 service ports with a few endpoints each.
const BATCH_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A table: each family has its own of a name. A name alone means that of IPv4.
#[derive(Debug, Clone, Copy)]
pub struct TableId<'a> {
    pub family: Family,
    pub name: &'a str,
}

impl<'a, T: AsRef<str> + ?Sized> From<&'a T> for TableId<'a> {
    fn from(name: &'a T) -> Self {
        Self { family: Family::V4, name: name.as_ref() }
    }
}

impl<'a> TableId<'a> {
    fn of(rules: &'a Ruleset) -> Self {
        Self { family: rules.family(), name: &rules.table }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum NftError {
    #[error("no netfilter socket: is nf_tables in this kernel, and are we root?")]
    Socket(#[source] io::Error),
    #[error("the rules have {bytes} bytes, at most {BATCH_BYTES_MAX} can be sent at once")]
    TooLarge { bytes: usize },
    #[error("the kernel took no rules ({bytes} bytes)")]
    Send { bytes: usize, source: io::Error },
    #[error("the kernel refused the rules of table {table} at message {sequence}, {what}")]
    Refused { table: String, sequence: u32, what: String, source: io::Error },
}

/// Makes the instance's table say this and nothing else, and lets the bridge forward. The network namespace is the calling thread's.
pub fn replace(rules: &Ruleset) -> Result<(), NftError> {
    match replace_around_clients(rules) {
        Ok(true) => return let_forward(rules),
        Ok(false) => {}
        Err(error) => {
            let text = kactor_drivers::error::chain(&error);
            tracing::warn!(text, "clients of services with affinity may meet other endpoints now");
        }
    }
    let mut batch = message::Batch::of(rules.family());
    table::write(rules, &mut batch);
    commit(batch, &rules.table)?;
    let_forward(rules)
}

/// So that a restart of kactor moves no client. False, and nothing is done, if none is remembered.
fn replace_around_clients(rules: &Ruleset) -> Result<bool, NftError> {
    const GET_CHAIN: u16 = 4;
    const GET_SET: u16 = 10;
    let wanted = table::client_sets(rules);
    let sets =
        if wanted.is_empty() { BTreeSet::new() } else { names(TableId::of(rules), GET_SET, 2)? };
    if sets.is_disjoint(&wanted) {
        return Ok(false);
    }
    let standing = table::Standing { chains: names(TableId::of(rules), GET_CHAIN, 3)?, sets };
    let mut batch = message::Batch::of(rules.family());
    table::rewrite(rules, &standing, &mut batch);
    commit(batch, &rules.table).map(|()| true)
}

/// Of the table's chains or sets; `attribute` is the one that has the name.
fn names(table: TableId<'_>, request: u16, attribute: u16) -> Result<BTreeSet<String>, NftError> {
    let TableId { family, name: table } = table;
    let text = |object: &message::Found, kind: u16| {
        let (_, value) = object.iter().find(|it| it.0 == kind)?;
        Some(String::from_utf8_lossy(value).trim_end_matches('\0').to_owned())
    };
    let all = dump(&message::dump_request_in(family, request, |it| it.text(1, table)), table)?;
    // Chains come of all tables, whichever is asked for.
    let ours = all.iter().flatten().filter(|it| text(it, 1).as_deref() == Some(table));
    Ok(ours.filter_map(|it| text(it, attribute)).collect())
}

/// Makes a table that says what was before the change say what is after it. A refusal leaves it as it was.
pub fn amend(change: &Change) -> Result<(), NftError> {
    let mut batch = message::Batch::of(change.after.family());
    table::amend(change, &mut batch);
    if batch.n_messages() == 0 {
        return Ok(());
    }
    commit(batch, &change.after.table)?;
    let_forward(&change.after)
}

/// Lets the bridge forward where another program's chain would not; doing it again does nothing.
pub fn let_forward(rules: &Ruleset) -> Result<(), NftError> {
    // A host that lets all forwarding through, or has no such chain, has nothing to be asked.
    match forwarding::allow(rules) {
        Err(NftError::Refused { source, .. }) if source.raw_os_error() == Some(libc::ENOENT) => {
            Ok(())
        }
        other => other,
    }
}

/// Makes the table of policies say this and nothing else.
pub fn replace_policies<'a>(
    table: impl Into<TableId<'a>>,
    policies: &Policies,
) -> Result<(), NftError> {
    replace_policies_with(table.into(), policies, None)
}

/// The same, and keeps pods from the tunnel's port.
pub(crate) fn replace_policies_with(
    TableId { family, name: table }: TableId<'_>,
    policies: &Policies,
    guard: Option<&Guard>,
) -> Result<(), NftError> {
    let mut batch = message::Batch::of(family);
    table::policies::write_with(table, policies, guard, &mut batch);
    commit(batch, table)
}

/// Makes these pods send under their own addresses alone, and no others.
pub fn replace_senders(table: &str, senders: &Senders) -> Result<(), NftError> {
    // A kernel without rules for bridges would refuse even that there are none.
    if senders.is_empty() && number(Hooks::BRIDGES, table)?.is_none() {
        return Ok(());
    }
    let mut batch = message::Batch::of(Hooks::BRIDGES);
    table::senders::write(table, senders, &mut batch);
    commit(batch, table)
}

/// Whether the kernel takes rules of this family; nothing stays of the try.
pub fn try_out(family: Family, table: &str) -> Result<(), NftError> {
    let table = format!("{table}.try");
    let mut batch = message::Batch::of(family);
    table::try_out(&table, &mut batch);
    commit(batch, &table)
}

/// Removes the table of each family and that of bridges; one that does not exist is fine.
pub fn remove(name: &str) -> Result<(), NftError> {
    for family in Family::BOTH {
        forwarding::withdraw(TableId { family, name })?;
        // Asked first: a kernel may have no rules of this family at all.
        if exists(TableId { family, name })? {
            let mut batch = message::Batch::of(family);
            // Created first, so that the deletion finds one whatever came in between.
            table::create_table(name, &mut batch);
            table::delete_table(name, &mut batch);
            commit(batch, name)?;
        }
    }
    replace_senders(name, &Senders::new())
}

/// True if the kernel has the table.
pub fn exists<'a>(table: impl Into<TableId<'a>>) -> Result<bool, NftError> {
    let table = table.into();
    Ok(number(table.family.into(), table.name)?.is_some())
}

/// The kernel's number of the table, if there is one.
fn number(hooks: Hooks, table: &str) -> Result<Option<Vec<u8>>, NftError> {
    const HANDLE: u16 = 4; // NFTA_TABLE_HANDLE
    let request = table::get_table_in(hooks, table);
    let socket = open()?;
    send(&socket, &request)?;
    let (answer, _) = socket.recv_from_full().map_err(NftError::Socket)?;
    match message::errors(&answer).first() {
        Some(error) if error.code == libc::ENOENT => Ok(None),
        Some(error) if error.code != 0 => Err(NftError::Refused {
            table: table.to_owned(),
            sequence: error.sequence,
            what: "asking for the table".to_owned(),
            source: io::Error::from_raw_os_error(error.code),
        }),
        _ => {
            let mut found = message::objects(&answer).into_iter().flatten();
            Ok(Some(found.find(|it| it.0 == HANDLE).map(|it| it.1).unwrap_or_default()))
        }
    }
}

/// All answers to a dump; `None` if what is asked for is not there.
fn dump(request: &[u8], table: &str) -> Result<Option<Vec<message::Found>>, NftError> {
    let socket = open()?;
    send(&socket, request)?;
    let mut out = Vec::new();
    loop {
        let (answer, _) = socket.recv_from_full().map_err(NftError::Socket)?;
        match message::errors(&answer).first() {
            Some(error) if error.code == libc::ENOENT => return Ok(None),
            Some(error) if error.code != 0 => {
                return Err(NftError::Refused {
                    table: table.to_owned(),
                    sequence: error.sequence,
                    what: "listing rules".to_owned(),
                    source: io::Error::from_raw_os_error(error.code),
                });
            }
            _ => out.extend(message::objects(&answer)),
        }
        if message::is_last(&answer) {
            return Ok(Some(out));
        }
    }
}

fn open() -> Result<Socket, NftError> {
    let mut socket = Socket::new(NETLINK_NETFILTER).map_err(NftError::Socket)?;
    socket.bind_auto().map_err(NftError::Socket)?;
    socket.connect(&SocketAddr::new(0, 0)).map_err(NftError::Socket)?;
    Ok(socket)
}

fn send(socket: &Socket, bytes: &[u8]) -> Result<(), NftError> {
    let failed = |source| NftError::Send { bytes: bytes.len(), source };
    let sent = socket.send(bytes, 0).map_err(failed)?;
    if sent != bytes.len() {
        return Err(failed(io::ErrorKind::WriteZero.into()));
    }
    Ok(())
}

/// The kernel works through the batch before `send` returns, and reports only what went wrong.
pub fn commit(batch: message::Batch, table: &str) -> Result<(), NftError> {
    let table =
        if batch.family() == Family::V4 { table.to_owned() } else { format!("ip6 {table}") };
    let sent = batch.end();
    if sent.bytes.len() > BATCH_BYTES_MAX {
        return Err(NftError::TooLarge { bytes: sent.bytes.len() });
    }
    let socket = open()?;
    allow_size(&socket, sent.bytes.len());
    send(&socket, &sent.bytes)?;
    socket.set_non_blocking(true).map_err(NftError::Socket)?;
    loop {
        let answer = match socket.recv_from_full() {
            Ok((answer, _)) => answer,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
            Err(error) => return Err(NftError::Socket(error)),
        };
        if let Some(error) = message::errors(&answer).into_iter().find(|it| it.code != 0) {
            return Err(NftError::Refused {
                table,
                sequence: error.sequence,
                what: sent.title(error.sequence),
                source: io::Error::from_raw_os_error(error.code),
            });
        }
    }
}

/// A batch is one datagram; the usual bound of a socket is far below a large cluster's rules.
fn allow_size(socket: &Socket, bytes: usize) {
    use nix::sys::socket::{setsockopt, sockopt::SndBufForce};
    let room = bytes.saturating_mul(2).max(1 << 20);
    // Refused without CAP_NET_ADMIN; the send then says so itself.
    let _ = setsockopt(socket, SndBufForce, &room);
}

#[cfg(test)]
mod tests;
