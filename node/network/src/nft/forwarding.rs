//! Adds rules to other programs' firewall chains so that pod traffic passes them, as kube-proxy and CNI plugins do.
//!
//! The rules accept packets forwarded from or to the bridge, and connections that kactor's own table has marked: node
//! ports with an endpoint on another host, other nodes' tunnel packets, and a pod's connections to cluster DNS or to a
//! Service on the host itself. The firewall's rules for other host ports are unaffected. Each rule has this node's
//! table name as its comment.

use super::expression::{CompareOp, MetaKey, NftVerdict, REG1, RuleBuilder};
use super::foreign::{BaseChain, ForeignExpression, ForeignRule, ForeignTable, Hook, read_tables};
use super::message::{CREATE, NftBatch};
use super::table::MASQUERADE_MARK;
use super::{NftError, TableId, commit};
use crate::cidr::IpFamily;
use crate::names::NetworkNames;

const NEW_RULE: u16 = 6;
const DELETE_RULE: u16 = 8;
const HANDLE: u16 = 3; // NFTA_RULE_HANDLE
const USER_DATA: u16 = 7; // NFTA_RULE_USERDATA

/// The kinds of accept rules that kactor adds to another program's chain, by the traffic that they match.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AcceptRule {
    FromBridge,
    ToBridge,
    /// Marked connections, in the form that `nft` can save and restore.
    Marked,
    /// Marked connections, in the form that iptables can save and restore.
    MarkedXt,
}

/// Keeps kactor's accept rules in other programs' chains up to date.
#[derive(Debug, Default)]
pub struct FirewallRuleWriter {
    /// Set once the kernel has rejected iptables' `connmark` match.
    is_xt_unsupported: bool,
    /// Set whenever `update` changes a rule.
    pub has_written: bool,
}

impl FirewallRuleWriter {
    /// Ensures that the table's chains have exactly the rules that this node needs. Writes nothing if they already do.
    pub fn update(
        &mut self,
        names: &NetworkNames,
        families: &[IpFamily],
        table: &ForeignTable,
    ) -> Result<(), NftError> {
        let wants_xt = !self.is_xt_unsupported && table.is_iptables();
        let write = |mark_rule| write_rules(names, families, table, mark_rule);
        let has_written =
            match write(if wants_xt { AcceptRule::MarkedXt } else { AcceptRule::Marked }) {
                Err(NftError::Rejected { source, .. })
                    if wants_xt && source.raw_os_error() == Some(libc::ENOENT) =>
                {
                    write(AcceptRule::Marked)?;
                    self.is_xt_unsupported = true;
                    true
                }
                other => other?,
            };
        self.has_written |= has_written;
        Ok(())
    }
}

/// Returns whether the chain needs kactor's rules. iptables' `filter FORWARD` always does, because Docker changes its
/// policy whenever it starts.
fn needs_rules(table: &ForeignTable, chain: &BaseChain) -> bool {
    table.denies_by_default(chain) || (table.name == "filter" && chain.name == "FORWARD")
}

/// Returns whether anything had to be changed.
fn write_rules(
    names: &NetworkNames,
    families: &[IpFamily],
    table: &ForeignTable,
    mark_rule: AcceptRule,
) -> Result<bool, NftError> {
    let is_used = families.iter().any(|it| table.filters_family(*it));
    let mut batch = NftBatch::new(table.family);
    for chain in &table.base_chains {
        let desired = match chain.hook {
            _ if !is_used || !needs_rules(table, chain) => vec![],
            Hook::Input => vec![mark_rule],
            Hook::Forward => {
                vec![AcceptRule::FromBridge, AcceptRule::ToBridge, mark_rule]
            }
            Hook::Output => vec![AcceptRule::ToBridge, mark_rule],
        };
        let kactor_rules = || table.rules_with_comment(&chain.name, &names.table);
        let mut existing: Vec<Option<AcceptRule>> = kactor_rules().map(classify).collect();
        existing.sort();
        if existing.into_iter().eq(desired.iter().copied().map(Some)) {
            continue;
        }
        kactor_rules().for_each(|rule| delete_rule(&mut batch, &table.name, &chain.name, rule));
        for accept_rule in desired {
            insert_rule(&mut batch, names, (&table.name, &chain.name), accept_rule);
        }
    }
    if batch.n_messages() == 0 { Ok(false) } else { commit(batch, &table.name).map(|()| true) }
}

fn classify(rule: &ForeignRule) -> Option<AcceptRule> {
    match rule.expressions.first()? {
        ForeignExpression::InputInterfaceName => Some(AcceptRule::FromBridge),
        ForeignExpression::OutputInterfaceName => Some(AcceptRule::ToBridge),
        ForeignExpression::Conntrack => Some(AcceptRule::Marked),
        ForeignExpression::XtConnmark => Some(AcceptRule::MarkedXt),
        _ => None,
    }
}

fn insert_rule(
    batch: &mut NftBatch,
    names: &NetworkNames,
    (table, chain): (&str, &str),
    accept_rule: AcceptRule,
) {
    // iptables treats a name without a terminating NUL as a prefix, and older versions misread a padded one.
    let bridge = [names.bridge.as_bytes(), &[0]].concat();
    let (family, mark) = (batch.family(), MASQUERADE_MARK.to_ne_bytes());
    // Without the append flag the rule goes to the head of the chain.
    batch.message(NEW_RULE, CREATE, format!("add a rule to {table} {chain}"), |it| {
        it.text(1, table);
        it.text(2, chain);
        it.nested(4, |it| {
            let mut rule = RuleBuilder(it, family);
            match accept_rule {
                AcceptRule::FromBridge => rule.meta(MetaKey::InputInterfaceName, REG1).compare(
                    REG1,
                    CompareOp::Equal,
                    &bridge,
                ),
                AcceptRule::ToBridge => rule.meta(MetaKey::OutputInterfaceName, REG1).compare(
                    REG1,
                    CompareOp::Equal,
                    &bridge,
                ),
                AcceptRule::Marked => rule
                    .connection_mark(REG1)
                    .bitwise(REG1, mark, [0; 4])
                    .compare(REG1, CompareOp::Equal, &mark),
                AcceptRule::MarkedXt => rule.xt_connmark(MASQUERADE_MARK),
            };
            rule.counter().verdict(NftVerdict::Accept);
        });
        it.bytes(USER_DATA, &comment(&names.table));
    });
}

fn delete_rule(batch: &mut NftBatch, table: &str, chain: &str, rule: &ForeignRule) {
    batch.message(DELETE_RULE, 0, format!("delete a rule of {table} {chain}"), |it| {
        it.text(1, table);
        it.text(2, chain);
        it.bytes(HANDLE, &rule.handle);
    });
}

/// Removes this node's rules from all foreign chains.
pub fn remove_rules(names: &NetworkNames) -> Result<(), NftError> {
    for table in read_tables()?.iter().filter(|it| !it.is_owned) {
        write_rules(names, &[], table, AcceptRule::Marked)?;
    }
    Ok(())
}

/// Returns the handles of this node's rules in iptables' `filter FORWARD`, or `None` if there is no such table.
/// `kactor_table` identifies the node.
pub fn forward_rule_handles<'a>(
    kactor_table: impl Into<TableId<'a>>,
) -> Result<Option<Vec<Vec<u8>>>, NftError> {
    let TableId { family, name } = kactor_table.into();
    let tables = read_tables()?;
    let filter = tables.iter().find(|it| it.family == family.into() && it.name == "filter");
    Ok(filter
        .map(|it| it.rules_with_comment("FORWARD", name).map(|it| it.handle.clone()).collect()))
}

/// Encodes a rule comment: type 0, the length including the terminating NUL, and the text.
fn comment(table: &str) -> Vec<u8> {
    let text = &table.as_bytes()[..table.len().min(200)];
    let len = u8::try_from(text.len() + 1).expect("truncated to 200 bytes above");
    [&[0, len][..], text, &[0]].concat()
}
