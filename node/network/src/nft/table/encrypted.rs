//! The nftables table for `--pod-encryption`. It drops pod packets on all interfaces except the pod bridge, loopback
//! and the encrypted tunnel's TUN device.
//!
//! Routes alone are not enough: they do not stop incoming packets, and an administrator's route takes precedence over
//! kactor's. Incoming packets are checked before NAT and outgoing packets after DNAT, so the nodes' own addresses keep
//! working.

use super::{
    CompareOp, MetaKey, NftBatch, NftVerdict, PacketField, REG1, RuleBuilder, TableWriter,
    create_table, delete_table, match_address, padded_link_name,
};
use crate::cidr::{Cidr, IpFamily};
use crate::names::NetworkNames;
use crate::nft::{NftError, commit};

/// Replaces the table in the family of `pod_cidr`, this node's pod network. `networks` are all networks that may
/// contain pods.
pub fn replace(names: &NetworkNames, pod_cidr: Cidr, networks: &[Cidr]) -> Result<(), NftError> {
    write(names, pod_cidr.family(), Some(pod_cidr), networks)
}

/// Writes only the drop rules, for a node that does not know its pod CIDR yet.
pub(crate) fn block_unencrypted(
    names: &NetworkNames,
    family: IpFamily,
    networks: &[Cidr],
) -> Result<(), NftError> {
    write(names, family, None, networks)
}

fn write(
    names: &NetworkNames,
    family: IpFamily,
    pod_cidr: Option<Cidr>,
    networks: &[Cidr],
) -> Result<(), NftError> {
    let (name, mut batch) = (&names.encrypted_table, NftBatch::new(family));
    create_table(name, &mut batch);
    delete_table(name, &mut batch);
    create_table(name, &mut batch);
    let mut table = TableWriter { table_name: name, batch: &mut batch, n_sets: 0 };
    for (chain, hook, interface_key, fields) in [
        (
            "in",
            ("filter", 0, -300),
            MetaKey::InputInterfaceName,
            &[PacketField::Source, PacketField::Destination][..],
        ),
        ("out", ("filter", 4, 0), MetaKey::OutputInterfaceName, &[PacketField::Destination]),
    ] {
        table.chain(chain, Some(hook));
        for allowed_interface in [names.bridge.as_str(), &names.encrypted_tunnel, "lo"] {
            table.rule(chain, |it| {
                match_interface(it, interface_key, allowed_interface);
                it.verdict(NftVerdict::Accept);
            });
        }
        for cidr in networks.iter().filter(|it| it.family() == family) {
            for field in fields {
                table.rule(chain, |it| {
                    match_address(it, *field, *cidr, CompareOp::Equal);
                    it.verdict(NftVerdict::Drop);
                });
            }
        }
    }
    if let Some(pod_cidr) = pod_cidr {
        masquerade_foreign_sources(&mut table, names, pod_cidr);
    }
    commit(batch, name)
}

/// Masquerades packets that enter the TUN device with a source outside this node's pod CIDR, such as the host's own
/// address. Replies to such a source would not return through the device.
pub(super) fn masquerade_foreign_sources(
    table: &mut TableWriter<'_>,
    names: &NetworkNames,
    pod_cidr: Cidr,
) {
    table.chain("sources", Some(("nat", 4, 101)));
    table.rule("sources", |it| {
        match_interface(it, MetaKey::OutputInterfaceName, &names.encrypted_tunnel);
        match_address(it, PacketField::Source, pod_cidr, CompareOp::NotEqual);
        it.masquerade();
    });
}

fn match_interface(rule: &mut RuleBuilder<'_, '_>, key: MetaKey, name: &str) {
    rule.meta(key, REG1).compare(REG1, CompareOp::Equal, &padded_link_name(name));
}
