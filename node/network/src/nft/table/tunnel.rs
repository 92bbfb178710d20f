//! Chains in the table of policies that keep pods from the port of the tunnel between hosts.
//!
//! A host unpacks whatever comes to that port, and policies would believe the source inside. Another host can't tell a pod's
//! masqueraded packet from its host's own, so each one stops those of its pods. The tunnel listens on IPv4 alone.

use std::collections::BTreeSet;

use super::{Compare, FIRST, Field, Meta, Rule, Table, Verdict, address_in, link_name};
use crate::cidr::Cidr;
use crate::ipam::Protocol;
use crate::links::remote::TUNNEL_PORT;

/// Where pods are, in IPv4.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Guard {
    pub(crate) bridge: String,
    pub(crate) own: Cidr,
    /// Of all nodes. What goes there is not masqueraded.
    pub(crate) networks: BTreeSet<Cidr>,
}

impl Table<'_> {
    /// Both hooks stand behind the translation of services: a pod may serve on that port.
    pub(super) fn guard_tunnel(&mut self, guard: &Guard) {
        let from_pods = |rule: &mut Rule<'_, '_>| {
            to_tunnel(rule);
            rule.meta(Meta::InputName, FIRST);
            rule.compare(FIRST, Compare::Equal, &link_name(&guard.bridge));
        };
        self.chain("tunnel-here", Some(("filter", 1, 0)));
        self.rule("tunnel-here", |it| {
            from_pods(it);
            it.verdict(Verdict::Drop);
        });
        // The gateway's address, which other hosts let their pods send to and never use themselves.
        self.rule("tunnel-here", |it| {
            to_tunnel(it);
            address_in(it, Field::Destination, guard.own, Compare::Equal);
            it.verdict(Verdict::Drop);
        });
        self.chain("tunnel-elsewhere", Some(("filter", 2, 5)));
        self.chain("pods-alone", None);
        self.rule("tunnel-elsewhere", |it| {
            from_pods(it);
            it.verdict(Verdict::Goto("pods-alone"));
        });
        for cidr in [&guard.own].into_iter().chain(&guard.networks) {
            self.rule("pods-alone", |it| {
                address_in(it, Field::Destination, *cidr, Compare::Equal);
                it.verdict(Verdict::Accept);
            });
        }
        self.rule("pods-alone", |it| {
            it.verdict(Verdict::Drop);
        });
    }
}

fn to_tunnel(rule: &mut Rule<'_, '_>) {
    rule.meta(Meta::Protocol, FIRST).compare(FIRST, Compare::Equal, &[Protocol::Udp.number()]);
    rule.payload(Field::DestinationPort, FIRST);
    rule.compare(FIRST, Compare::Equal, &TUNNEL_PORT.to_be_bytes());
}
