//! The table of a host that encrypts: no packet from or to a pod passes a link in clear.
//!
//! Routes alone would not do: they stop nothing that comes in, and an administrator's wins over ours. What comes in is judged before
//! any translation and what goes out behind that of its destination, so the nodes' own addresses serve as ever.

use super::{
    Batch, Compare, FIRST, Field, Meta, Rule, Table, Verdict, address_in, create_table,
    delete_table, link_name,
};
use crate::cidr::{Cidr, Family};
use crate::names::Names;
use crate::nft::{NftError, commit};

/// Replaces the table in the family of `own`, this node's pod network. `networks`: where pods may be.
pub fn replace(names: &Names, own: Cidr, networks: &[Cidr]) -> Result<(), NftError> {
    write(names, own.family(), Some(own), networks)
}

/// The part that drops, for a node that has not heard yet which network is its own.
pub(crate) fn close(names: &Names, family: Family, networks: &[Cidr]) -> Result<(), NftError> {
    write(names, family, None, networks)
}

fn write(
    names: &Names,
    family: Family,
    own: Option<Cidr>,
    networks: &[Cidr],
) -> Result<(), NftError> {
    let (name, mut batch) = (&names.encrypted_table, Batch::of(family));
    create_table(name, &mut batch);
    delete_table(name, &mut batch);
    create_table(name, &mut batch);
    let mut table = Table { name, batch: &mut batch, n_sets: 0 };
    for (chain, hook, link, fields) in [
        ("in", ("filter", 0, -300), Meta::InputName, &[Field::Source, Field::Destination][..]),
        ("out", ("filter", 4, 0), Meta::OutputName, &[Field::Destination]),
    ] {
        table.chain(chain, Some(hook));
        for ours in [names.bridge.as_str(), &names.encrypted, "lo"] {
            table.rule(chain, |it| {
                is_link(it, link, ours);
                it.verdict(Verdict::Accept);
            });
        }
        for cidr in networks.iter().filter(|it| it.family() == family) {
            for field in fields {
                table.rule(chain, |it| {
                    address_in(it, *field, *cidr, Compare::Equal);
                    it.verdict(Verdict::Drop);
                });
            }
        }
    }
    if let Some(own) = own {
        // An answer to any other source, the host's own address among them, would not come back through the device.
        table.chain("sources", Some(("nat", 4, 101)));
        table.rule("sources", |it| {
            is_link(it, Meta::OutputName, &names.encrypted);
            address_in(it, Field::Source, own, Compare::Differs);
            it.masquerade();
        });
    }
    commit(batch, name)
}

fn is_link(rule: &mut Rule<'_, '_>, side: Meta, name: &str) {
    rule.meta(side, FIRST).compare(FIRST, Compare::Equal, &link_name(name));
}
