//! The chain of one service port: who is masqueraded, which endpoint a connection meets, which one a client met before.
//!
//! The kernel finds chains by a hash but sets by a search through all of them, so a set for each service would make a
//! large cluster's first load take the square of its size. Few endpoints are therefore drawn rule by rule, and only many
//! have a map.
//!
//! Affinity is kube-proxy's: each endpoint has a set of its clients, which packets fill and time empties. The set goes with
//! the endpoint, so one that comes back draws nobody away from where they went meanwhile.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::{
    CREATE, Compare, Data, FIRST, Field, Meta, NEW_SET, Rule, Shape, TYPE_NUMBER, TYPE_PORT, Table,
    Verdict, address_in, joined, mark, padded, word,
};
use crate::cidr::{Cidr, octets};
use crate::ruleset::{Balance, Ruleset, Source};
use crate::view::Affinity;

/// Most endpoints that have a rule each.
const DRAWN_MAX: usize = 16;
/// NFT_SET_TIMEOUT and NFT_SET_EVAL.
const SET_IS_FILLED_BY_PACKETS: u32 = 0x10 | 0x20;

/// The sets of clients that the rules need.
pub fn client_sets(rules: &Ruleset) -> BTreeSet<String> {
    let chains = rules.chains.iter().filter(|(_, it)| it.affinity != Affinity::None);
    chains.flat_map(|(chain, it)| it.endpoints.iter().map(|at| clients(chain, at))).collect()
}

/// The map that `Table::balance` makes for a chain, if it makes one.
pub(super) fn endpoint_map(chain: &str, balance: &Balance) -> Option<String> {
    (balance.endpoints.len() > DRAWN_MAX).then(|| format!("{chain}.endpoints"))
}

/// Without the chain's first word: a client meets one endpoint by all ways to a service's port.
fn clients(chain: &str, endpoint: &SocketAddr) -> String {
    let (_, port) = chain.split_once('-').unwrap_or(("", chain));
    format!("clients-{port}/{}/{}", endpoint.ip(), endpoint.port())
}

impl Table<'_> {
    /// Without a size: the kernel then lets it grow to 65,535 clients, and takes no memory ahead.
    pub(super) fn client_set(&mut self, set: &str) {
        let (table, id) = (self.name, self.n_sets);
        let (kind, len) = self.address();
        self.n_sets += 1;
        self.batch.message(NEW_SET, CREATE, format!("set {set}"), |it| {
            it.text(1, table);
            it.text(2, set);
            it.number(3, SET_IS_FILLED_BY_PACKETS);
            it.number(4, kind);
            it.number(5, len);
            it.number(10, id);
        });
    }

    /// Spreads connections over the endpoints. The chain is empty, and its sets of clients are there.
    pub(super) fn balance(&mut self, chain: &str, balance: &Balance, pod_cidr: Cidr) {
        if let Some(inside) = &balance.inside {
            self.rule(chain, |it| {
                address_in(it, Field::Source, pod_cidr, Compare::Equal);
                it.verdict(Verdict::Goto(inside));
            });
            self.rule(chain, |it| {
                // The address that it leaves with may be one that endpoints do not answer through this host.
                mark(it.is_own(Field::Source, FIRST)).verdict(Verdict::Goto(inside));
            });
        }
        if balance.endpoints.is_empty() {
            return self.rule(chain, |it| {
                it.verdict(Verdict::Drop);
            });
        }
        if balance.source == Source::Masqueraded {
            self.rule(chain, |it| {
                address_in(it, Field::Source, pod_cidr, Compare::Differs);
                mark(it);
            });
        }
        if let Affinity::ClientIp { seconds } = balance.affinity {
            self.affinity(chain, balance, seconds);
        }
        // With affinity: for clients that full sets have no room for.
        match endpoint_map(chain, balance) {
            Some(map) => self.look_up(chain, balance, &map),
            None => self.draw(chain, balance, |_, _| {}),
        }
    }

    /// A known client goes where it went, a new one is drawn; both are remembered from now on.
    fn affinity(&mut self, chain: &str, balance: &Balance, seconds: u32) {
        let remember = |rule: &mut Rule<'_, '_>, at: &SocketAddr| {
            rule.payload(Field::Source, FIRST).remember(&clients(chain, at), FIRST, seconds);
        };
        for at in &balance.endpoints {
            self.rule(chain, |it| {
                of_protocol(it, balance);
                it.payload(Field::Source, FIRST).in_set(&clients(chain, at), FIRST);
                remember(it, at);
                translate(it, at);
            });
        }
        self.draw(chain, balance, remember);
    }

    /// The first of n endpoints takes one in n, the next one in n - 1 of the rest: all are as likely.
    fn draw(
        &mut self,
        chain: &str,
        balance: &Balance,
        when_drawn: impl Fn(&mut Rule<'_, '_>, &SocketAddr),
    ) {
        for (at, n_left) in balance.endpoints.iter().zip((1..=n_endpoints(balance)).rev()) {
            self.rule(chain, |it| {
                of_protocol(it, balance);
                if n_left > 1 {
                    it.random(n_left, FIRST).compare(FIRST, Compare::Equal, &[0; 4]);
                }
                when_drawn(it, at);
                translate(it, at);
            });
        }
    }

    /// Picks a number and looks its endpoint up.
    fn look_up(&mut self, chain: &str, balance: &Balance, map: &str) {
        let element = |(index, at): (u32, &SocketAddr)| {
            let value = [&octets(at.ip())[..], &padded(&at.port().to_be_bytes())].concat();
            (index.to_ne_bytes().to_vec(), Data::Bytes(value))
        };
        let elements: Vec<_> = (0..).zip(&balance.endpoints).map(element).collect();
        let value = joined(&[self.address(), (TYPE_PORT, 4)]);
        self.set(map, &Shape { key: (TYPE_NUMBER, 4), data: Some(value) }, &elements);
        self.rule(chain, |it| {
            of_protocol(it, balance);
            it.random(n_endpoints(balance), FIRST);
            let port = it.behind_address(0);
            it.value_of(map, FIRST, FIRST).destination_nat(FIRST, port);
        });
    }
}

fn n_endpoints(balance: &Balance) -> u32 {
    u32::try_from(balance.endpoints.len()).expect("`ENDPOINTS_MAX` is far below")
}

/// The kernel translates ports only behind a check of the protocol.
fn of_protocol(rule: &mut Rule<'_, '_>, balance: &Balance) {
    rule.meta(Meta::Protocol, FIRST).compare(FIRST, Compare::Equal, &[balance.protocol.number()]);
}

fn translate(rule: &mut Rule<'_, '_>, to: &SocketAddr) {
    rule.constant(&octets(to.ip()), FIRST).constant(&to.port().to_be_bytes(), word(4));
    rule.destination_nat(FIRST, word(4));
}
