//! Detects whether a table has changed since it was written. A firewall reload can delete or flush tables without
//! notice.
//!
//! The kernel never reuses the handles of tables and rules, so a replaced table is detected too.

use super::message::NftFamily;
use super::{NftError, TableId, dump, message, table_handle};

const GET_RULE: u16 = 7;
const RULE_HANDLE: u16 = 3; // NFTA_RULE_HANDLE

/// The handles of a table and of the rules in one of its chains.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableFingerprint {
    /// `None` if the table does not exist.
    table: Option<Vec<u8>>,
    rules: Vec<Vec<u8>>,
}

/// Reads a fingerprint. The cost does not depend on the table's size. `chain` must have rules whenever the table
/// exists.
pub fn read<'a>(table: impl Into<TableId<'a>>, chain: &str) -> Result<TableFingerprint, NftError> {
    let table = table.into();
    read_in(table.family.into(), table.name, chain)
}

/// Like `read`, for any nftables family.
pub fn read_in(family: NftFamily, table: &str, chain: &str) -> Result<TableFingerprint, NftError> {
    let request = message::encode_dump_request(family, GET_RULE, |it| {
        it.text(1, table);
        it.text(2, chain);
    });
    let rules = dump(&request, table)?.unwrap_or_default().into_iter().flatten();
    let rules = rules.filter(|it| it.0 == RULE_HANDLE).map(|it| it.1).collect();
    Ok(TableFingerprint { table: table_handle(family, table)?, rules })
}
