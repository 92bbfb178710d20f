//! Tries each kind of table, chain, set and expression that kactor's rules use, one transaction for each.
//!
//! The trials leave their tables behind, so they must run in a network namespace that is thrown away.

use std::error::Error;

use super::{SetType, TYPE_NUMBER, TYPE_PORT, TableWriter, concat_type, create_table};
use crate::cidr::{IpFamily, octets};
use crate::kernel_features::{KernelFeature, Purpose, TrialResult};
use crate::netns;
use crate::nft::expression::kind::ExpressionKind;
use crate::nft::expression::{
    CompareOp, ConntrackKey, MetaKey, NftVerdict, PacketField, REG1, RuleBuilder,
};
use crate::nft::message::{EncodedBatch, NftBatch, NftFamily};

const CHAIN: &str = "trial";
const SET: &str = "trial";
const CORE_OPTION: &str = "CONFIG_NF_TABLES";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NftTrial {
    /// A table with a filter chain.
    Table,
    NatChain,
    /// Sets and maps, with concatenated keys and values.
    Sets,
    Expression(ExpressionKind),
}

/// Commits a batch for the named table.
type SendBatch<E> = fn(&EncodedBatch, String) -> Result<(), E>;

/// Runs all trials of all families, in the calling thread's namespace.
pub(crate) fn run_all<E: Error + 'static>(send: SendBatch<E>) -> Vec<TrialResult> {
    let families = [IpFamily::V4.into(), IpFamily::V6.into(), NftFamily::BRIDGE];
    families.into_iter().flat_map(|it| run(it, send, |_| true)).collect()
}

/// Returns the features that a message uses and that the kernel lacks. It tries them in a namespace of its own.
pub(crate) fn find_missing<E: Error + 'static>(
    family: NftFamily,
    message: &[u8],
    send: SendBatch<E>,
) -> Vec<KernelFeature> {
    let results = netns::run_in_new(|| run(family, send, |it| it.is_named_in(message)));
    let failed = results.unwrap_or_default().into_iter().filter(|it| it.error.is_some());
    failed.map(|it| it.feature).collect()
}

fn run<E: Error + 'static>(
    family: NftFamily,
    send: SendBatch<E>,
    is_selected: impl Fn(NftTrial) -> bool,
) -> Vec<TrialResult> {
    let mut results = Vec::new();
    for (index, trial) in NftTrial::of_family(family).into_iter().enumerate() {
        if !is_selected(trial) {
            continue;
        }
        let table = format!("trial-{index}");
        let outcome = send(&trial.encode(family, &table).finish(), table);
        let lacks_family = trial == NftTrial::Table && outcome.is_err();
        results.push(TrialResult::new(trial.feature(family), outcome));
        if lacks_family {
            break;
        }
    }
    results
}

impl NftTrial {
    fn of_family(family: NftFamily) -> Vec<Self> {
        if family == NftFamily::BRIDGE {
            return vec![Self::Table]; // Its rules use only the expressions of nftables' core.
        }
        if !IpFamily::BOTH.into_iter().any(|it| family == it.into()) {
            return Vec::new(); // Only other programs have such tables.
        }
        let expressions = ExpressionKind::ALL.iter().copied().map(Self::Expression);
        [Self::Table, Self::NatChain, Self::Sets].into_iter().chain(expressions).collect()
    }

    fn is_named_in(self, message: &[u8]) -> bool {
        let name = match self {
            Self::Table | Self::Sets => return true,
            Self::NatChain => "nat",
            Self::Expression(kind) => kind.name(),
        };
        let text = [name.as_bytes(), &[0]].concat();
        message.windows(text.len()).any(|it| it == text)
    }

    fn feature(self, family: NftFamily) -> KernelFeature {
        if family == NftFamily::BRIDGE {
            let name = "nftables for bridges".to_owned();
            let options = "CONFIG_NF_TABLES_BRIDGE";
            return KernelFeature { name, options, purpose: Purpose::AntiSpoofing };
        }
        let is_ipv6 = family == IpFamily::V6.into();
        let (name, options) = match self {
            Self::Table if is_ipv6 => ("nftables".to_owned(), "CONFIG_NF_TABLES_IPV6"),
            Self::Table => ("nftables".to_owned(), "CONFIG_NF_TABLES, CONFIG_NF_TABLES_IPV4"),
            Self::NatChain => ("nftables NAT chains".to_owned(), "CONFIG_NFT_NAT"),
            Self::Sets => ("nftables sets".to_owned(), CORE_OPTION),
            Self::Expression(kind) => {
                (format!("the nftables expression {}", kind.name()), options_of(kind, is_ipv6))
            }
        };
        let purpose = match self {
            Self::Expression(ExpressionKind::Counter) => Purpose::HostFirewall,
            Self::Expression(ExpressionKind::Duplicate) => Purpose::HandOver,
            Self::Expression(ExpressionKind::XtConnmark) => Purpose::IptablesListing,
            Self::Expression(ExpressionKind::SetCounter) => Purpose::FailedConnections,
            _ if is_ipv6 => Purpose::DualStack,
            _ => Purpose::Pods,
        };
        let name = if is_ipv6 { format!("{name} for IPv6") } else { name };
        KernelFeature { name, options, purpose }
    }

    fn encode(self, family: NftFamily, table_name: &str) -> NftBatch {
        let mut batch = NftBatch::new(family);
        create_table(table_name, &mut batch);
        let mut table = TableWriter { table_name, batch: &mut batch, n_sets: 0 };
        match self {
            Self::Table => table.chain(CHAIN, Some(("filter", 0, 0))),
            Self::NatChain => table.chain(CHAIN, Some(("nat", 0, 0))),
            Self::Sets => {
                table.write_shared_sets();
                let value = concat_type(&[table.address_type(), (TYPE_PORT, 4)]);
                table.set(SET, &SetType { key: (TYPE_NUMBER, 4), data: Some(value) }, &[]);
            }
            Self::Expression(kind) => {
                match kind {
                    ExpressionKind::Lookup | ExpressionKind::SetUpdate => {
                        table.add_affinity_set(SET)
                    }
                    ExpressionKind::SetCounter => table.add_failure_set(SET),
                    _ => {}
                }
                // Without a hook, the kernel allows every expression.
                table.chain(CHAIN, None);
                table.rule(CHAIN, |it| write_rule(kind, it));
            }
        }
        batch
    }
}

fn options_of(kind: ExpressionKind, is_ipv6: bool) -> &'static str {
    use ExpressionKind as Kind;
    match kind {
        Kind::Conntrack => "CONFIG_NFT_CT",
        Kind::ConntrackMark => "CONFIG_NFT_CT, CONFIG_NF_CONNTRACK_MARK",
        Kind::Counter | Kind::SetCounter => "CONFIG_NFT_COUNTER",
        Kind::Duplicate if is_ipv6 => "CONFIG_NFT_DUP_IPV6",
        Kind::Duplicate => "CONFIG_NFT_DUP_IPV4",
        Kind::Fib if is_ipv6 => "CONFIG_NFT_FIB_IPV6",
        Kind::Fib => "CONFIG_NFT_FIB_IPV4",
        Kind::Masquerade => "CONFIG_NFT_MASQ",
        Kind::Nat => "CONFIG_NFT_NAT",
        Kind::NumberGenerator => "CONFIG_NFT_NUMGEN",
        Kind::Reject => "CONFIG_NFT_REJECT",
        Kind::XtConnmark => "CONFIG_NFT_COMPAT, CONFIG_NETFILTER_XT_CONNMARK",
        Kind::Bitwise
        | Kind::ByteOrder
        | Kind::Compare
        | Kind::ExtensionHeader
        | Kind::Immediate
        | Kind::Lookup
        | Kind::Meta
        | Kind::Payload
        | Kind::Route
        | Kind::SetUpdate => CORE_OPTION,
    }
}

/// Besides `kind`, a rule uses only the expressions of nftables' core, so that its failure has one cause.
fn write_rule(kind: ExpressionKind, rule: &mut RuleBuilder<'_, '_>) {
    use ExpressionKind as Kind;
    // The kernel rejects a rule that reads a register before it has written it.
    let address = octets(rule.1.all_addresses().first_address());
    match kind {
        Kind::Bitwise => rule.constant(&address, REG1).bitwise(REG1, [1], [0]),
        Kind::ByteOrder | Kind::ExtensionHeader | Kind::Route => rule.clamp_mss(),
        Kind::Compare => rule.constant(&address, REG1).compare(REG1, CompareOp::Equal, &address),
        Kind::Conntrack => rule.conntrack(ConntrackKey::Client, REG1),
        Kind::ConntrackMark => rule.connection_mark(REG1).set_connection_mark(REG1),
        Kind::Counter => rule.counter(),
        Kind::Duplicate => rule.constant(&address, REG1).duplicate_to(REG1),
        Kind::Fib => rule.match_local_address(PacketField::Destination, REG1),
        Kind::Immediate => rule.verdict(NftVerdict::Accept),
        Kind::Lookup => rule.constant(&address, REG1).in_set(SET, REG1),
        Kind::Masquerade => rule.masquerade(),
        Kind::Meta => rule.meta(MetaKey::Mark, REG1).set_meta(MetaKey::Mark, REG1),
        Kind::Nat => rule.constant(&address, REG1).source_nat(REG1),
        Kind::NumberGenerator => rule.random(2, REG1),
        Kind::Payload => rule.payload(PacketField::Source, REG1),
        Kind::Reject => rule.reject(),
        Kind::SetCounter => rule.destination_tuple().count_in_set(SET, REG1),
        Kind::SetUpdate => rule.constant(&address, REG1).update_set(SET, REG1, 1),
        Kind::XtConnmark => rule.xt_connmark(1),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trial_sends_what_it_is_named_after() {
        for family in IpFamily::BOTH.map(NftFamily::from) {
            for trial in NftTrial::of_family(family) {
                assert!(trial.is_named_in(&trial.encode(family, "t").finish().bytes), "{trial:?}");
            }
        }
    }
}
