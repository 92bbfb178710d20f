//! Whether a table is still as it was written: a firewall's reload takes tables away or empties them, and nobody tells.
//!
//! The kernel numbers tables and rules, and gives no number twice. So another table in its place is seen as well.

use super::message::Hooks;
use super::{NftError, TableId, dump, message, number};

const GET_RULE: u16 = 7;
const RULE_HANDLE: u16 = 3; // NFTA_RULE_HANDLE

/// The numbers of a table and of the rules of one chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mark {
    /// `None`: there is no such table.
    table: Option<Vec<u8>>,
    rules: Vec<Vec<u8>>,
}

/// Costs the same however large the table is. `chain` is one that has rules whenever the table is there.
pub fn read<'a>(table: impl Into<TableId<'a>>, chain: &str) -> Result<Mark, NftError> {
    let table = table.into();
    read_in(table.family.into(), table.name, chain)
}

/// The same of a table that may be the bridges'.
pub fn read_in(hooks: Hooks, table: &str, chain: &str) -> Result<Mark, NftError> {
    let request = message::dump_request_in(hooks, GET_RULE, |it| {
        it.text(1, table);
        it.text(2, chain);
    });
    let rules = dump(&request, table)?.unwrap_or_default().into_iter().flatten();
    let rules = rules.filter(|it| it.0 == RULE_HANDLE).map(|it| it.1).collect();
    Ok(Mark { table: number(hooks, table)?, rules })
}
